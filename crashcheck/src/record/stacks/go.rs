//! Reads the function table (pclntab) of a program built with Go 1.18 or later, for unwinding and for names.
//!
//! Go emits no `.eh_frame`, but its runtime needs this table, so stripping keeps it. The table is found through the
//! runtime's module data, because an external linker may merge its section into another. The file is untrusted: every
//! read is bounds-checked, every loop has a limit, and anything unexpected gives `None`.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use object::read::ReadCache;
use object::{Object, ObjectSection, ObjectSegment};

/// The size limit of a table, and of each section that is searched for it.
pub(crate) const MOST_BYTES: u64 = 256 << 20;
/// Limits on the length of a name, the entries of a PC-value table, and the depth of inlining.
const MOST_NAME: usize = 1024;
const MOST_STEPS: usize = 1 << 16;
const MOST_INLINED: usize = 32;
/// How many places that look like module data are tried.
const MOST_CANDIDATES: usize = 64;

/// Indexes of words in the module data: the table's header, the function records and their length, and the code.
const HEADER: usize = 0;
const RECORDS: usize = 13;
const RECORDS_LEN: usize = 14;
const TEXT: usize = 22;
/// How many words of the module data are read.
const MODULE_WORDS: usize = 41;

/// Offsets in a function record.
const NAME: usize = 4;
const STACK_DEPTHS: usize = 16;
const FILES: usize = 20;
const LINES: usize = 24;
const PC_TABLES: usize = 28;
const UNIT: usize = 32;
/// The PC-value table that gives the inlined call at an address, and the function data that lists those calls.
const INLINE_INDEX: usize = 2;
const INLINE_TREE: usize = 3;
/// The flags of a function that has no caller, and of one that switches stacks.
const IS_OUTERMOST: u8 = 1;
const SWITCHES_STACKS: u8 = 2;

/// The top-level directories of the standard library, for programs built with `-trimpath`.
const STANDARD: &str = "archive bufio bytes cmp compress container context crypto database debug embed encoding errors \
    expvar flag fmt go hash html image index internal io iter log maps math mime net os path plugin reflect regexp \
    runtime slices sort strconv strings structs sync syscall testing text time unicode unique vendor weak";

/// What differs between versions of the format.
#[derive(Clone, Copy, Debug)]
struct Layout {
    /// The word of the module data that points to function data.
    function_data: usize,
    /// The size of a function record. Its flags are 3 bytes before the end, and its count of function data is last.
    record: usize,
    /// The size of an inlined call, and the offset of its name, which its caller's PC follows.
    inlined: u64,
    inlined_name: u64,
}

impl Layout {
    fn of(magic: u32) -> Option<Self> {
        match magic {
            // Go 1.18 and 1.19.
            0xffff_fff0 => Some(Self { function_data: 38, record: 40, inlined: 20, inlined_name: 12 }),
            0xffff_fff1 => Some(Self { function_data: 40, record: 44, inlined: 16, inlined_name: 4 }),
            _ => None,
        }
    }
}

/// An executable, read by virtual address.
#[derive(Debug)]
struct Image {
    file: File,
    /// The addresses and the file offset of each segment.
    segments: Vec<(Range<u64>, u64)>,
}

impl Image {
    fn read(&self, address: u64, len: u64) -> Option<Vec<u8>> {
        let end = address.checked_add(len).filter(|_| len <= MOST_BYTES)?;
        let (at, offset) = self.segments.iter().find(|(at, _)| at.start <= address && end <= at.end)?;
        let mut bytes = vec![0; usize::try_from(len).ok()?];
        self.file.read_exact_at(&mut bytes, offset.checked_add(address - at.start)?).ok()?;
        Some(bytes)
    }
}

/// The function table of a Go program.
pub(crate) struct Table {
    image: Image,
    bytes: Vec<u8>,
    layout: Layout,
    /// The addresses that code and function data are relative to.
    text: u64,
    function_data: u64,
    functions: usize,
    /// Where the parts of the table begin in `bytes`.
    names: usize,
    units: usize,
    files: usize,
    values: usize,
    records: usize,
    /// The directory of the standard library's sources. It is empty after `-trimpath`.
    root: String,
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("functions", &self.functions).finish_non_exhaustive()
    }
}

/// A place in a function: the function's record, and the distance from its entry.
#[derive(Clone, Copy)]
struct FunctionOffset {
    record: usize,
    pc: u32,
}

/// How to find the return address of a Go frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// It is this many bytes above the stack pointer.
    Above(u64),
    /// The frame called C on the thread's own stack. It is this many bytes above the goroutine's stack pointer.
    OnGoroutine(u64),
    /// There is none, or it cannot be found.
    Unknown,
}

/// A function at an address, possibly inlined.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) function: String,
    pub(crate) file: String,
    pub(crate) line: i32,
    /// Whether it belongs to the runtime, the standard library, a system call wrapper or generated glue.
    pub(crate) is_language: bool,
}

impl Table {
    /// Reads the table of a Go program, if it has at most `most` bytes.
    pub(crate) fn read(file: &File, most: u64) -> Option<Self> {
        let (image, words) = module_data(file)?;
        let (module, layout) = words
            .windows(MODULE_WORDS)
            .filter(|module| looks_like_module(module))
            .take(MOST_CANDIDATES)
            .find_map(|module| Some((module, Layout::of(int(&image.read(module[HEADER], 4)?, 0)?)?)))?;
        let len = module[RECORDS].checked_add(module[RECORDS_LEN])?.checked_sub(module[HEADER])?;
        let bytes = image.read(module[HEADER], Some(len).filter(|len| *len <= most)?)?;
        let field =
            |index: usize| usize::try_from(word(&bytes, index * 8)?).ok().filter(|n| *n <= bytes.len());
        let mut table = Self {
            layout,
            text: module[TEXT],
            function_data: module[layout.function_data],
            functions: field(1)?,
            names: field(4)?,
            units: field(5)?,
            files: field(6)?,
            values: field(7)?,
            records: field(8)?,
            root: String::new(),
            image,
            bytes,
        };
        table.root = table.standard_library().unwrap_or_default();
        Some(table)
    }

    /// How many bytes it holds.
    pub(crate) fn size(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// How to leave the frame at an address, on x86-64. Returns `None` if the address is not in Go code.
    pub(crate) fn caller(&self, address: u64) -> Option<Caller> {
        let spot = self.spot(address)?;
        let flags = *self.bytes.get(spot.record + self.layout.record - 3)?;
        // With internal linking, C functions have records too, but no depths.
        let depth = u64::try_from(self.value(spot, STACK_DEPTHS)?).ok()?;
        Some(match flags & (IS_OUTERMOST | SWITCHES_STACKS) {
            0 => Caller::Above(depth),
            _ if self.is_named(spot.record, b"runtime.asmcgocall\0") => Caller::OnGoroutine(depth),
            _ => Caller::Unknown,
        })
    }

    /// The functions at an address, the innermost inlined one first. Returns `None` if it is not in Go code.
    pub(crate) fn calls(&self, address: u64) -> Option<Vec<Call>> {
        let mut spot = self.spot(address)?;
        let mut calls = Vec::new();
        while calls.len() < MOST_INLINED {
            let Some(index) = self.inline_index(spot) else {
                calls.push(self.call(spot, self.offset(spot.record + NAME)?)?);
                return Some(calls);
            };
            let (name, caller) = self.inlined(spot.record, index)?;
            calls.push(self.call(spot, name as usize)?);
            spot.pc = caller;
        }
        Some(calls)
    }

    fn call(&self, spot: FunctionOffset, name: usize) -> Option<Call> {
        let (function, file) = (self.string(self.names + name)?, self.file(spot)?);
        let is_standard = file.strip_prefix(&self.root).is_some_and(|rest| {
            let top = rest.split('/').next();
            !self.root.is_empty() || STANDARD.split(' ').any(|standard| top == Some(standard))
        });
        let is_generated = file == "<autogenerated>" || file.ends_with("_cgo_gotypes.go");
        let is_language = is_standard || is_generated || function.contains("golang.org/x/sys/");
        Some(Call { function, file, line: self.value(spot, LINES)?, is_language })
    }

    /// Finds the standard library's directory from the source file of `runtime.main`.
    fn standard_library(&self) -> Option<String> {
        let mut records = (0..self.functions).map_while(|index| self.record(index));
        let record = records.find(|record| self.is_named(*record, b"runtime.main\0"))?;
        Some(self.file(FunctionOffset { record, pc: 0 })?.strip_suffix("runtime/proc.go")?.to_owned())
    }

    /// Searches the index, which pairs each function's entry with its record, and ends with the end of the code.
    fn spot(&self, address: u64) -> Option<FunctionOffset> {
        let pc = u32::try_from(address.checked_sub(self.text)?).ok()?;
        let entry = |index: usize| int(&self.bytes, self.records + index * 8);
        let (mut low, mut high) = (0, self.functions);
        if pc >= entry(high)? {
            return None;
        }
        while high - low > 1 {
            let middle = low.midpoint(high);
            if entry(middle)? <= pc { low = middle } else { high = middle }
        }
        Some(FunctionOffset { record: self.record(low)?, pc: pc.checked_sub(entry(low)?)? })
    }

    fn record(&self, index: usize) -> Option<usize> {
        Some(self.records + self.offset(self.records + index * 8 + 4)?)
    }

    fn is_named(&self, record: usize, name: &[u8]) -> bool {
        let rest = self.offset(record + NAME).and_then(|at| self.bytes.get(self.names + at..));
        rest.is_some_and(|rest| rest.starts_with(name))
    }

    fn file(&self, spot: FunctionOffset) -> Option<String> {
        let index = self.offset(spot.record + UNIT)? + usize::try_from(self.value(spot, FILES)?).ok()?;
        self.string(self.files + self.offset(self.units + index * 4)?)
    }

    /// The number of the inlined call that covers a spot, if one does.
    fn inline_index(&self, spot: FunctionOffset) -> Option<u64> {
        self.offset(spot.record + PC_TABLES).filter(|tables| *tables > INLINE_INDEX)?;
        u64::try_from(self.value(spot, self.layout.record + INLINE_INDEX * 4)?).ok()
    }

    /// The name of an inlined function, and a PC that has the source position of its call.
    fn inlined(&self, record: usize, index: u64) -> Option<(u32, u32)> {
        let end = record + self.layout.record;
        self.bytes.get(end - 1).filter(|count| usize::from(**count) > INLINE_TREE)?;
        let tree = int(&self.bytes, end + (self.offset(record + PC_TABLES)? + INLINE_TREE) * 4)?;
        let offset = u64::from(tree) + index * self.layout.inlined + self.layout.inlined_name;
        let call = self.image.read(self.function_data.checked_add(offset)?, 8)?;
        Some((int(&call, 0)?, int(&call, 4)?))
    }

    /// Looks a spot up in the PC-value table that a field of its record points to. The table is a list of varint
    /// pairs: a zigzag-encoded change of the value, which starts at -1, and the length of the code that has that value.
    fn value(&self, spot: FunctionOffset, field: usize) -> Option<i32> {
        let start = self.offset(spot.record + field).filter(|start| *start != 0)?;
        let mut bytes = self.bytes.get(self.values + start..)?.iter().copied();
        let instruction = u64::from(*self.bytes.get(6)?);
        let (mut value, mut end) = (-1_i32, 0_u64);
        for step in 0..MOST_STEPS {
            let change = varint(&mut bytes).filter(|change| *change != 0 || step == 0)?;
            value = value.wrapping_add((change >> 1).cast_signed() ^ -(change & 1).cast_signed());
            end += u64::from(varint(&mut bytes)?) * instruction;
            if u64::from(spot.pc) < end {
                return Some(value);
            }
        }
        None
    }

    fn offset(&self, at: usize) -> Option<usize> {
        int(&self.bytes, at).map(|offset| offset as usize)
    }

    /// A NUL-terminated string, cut to [`MOST_NAME`] bytes.
    fn string(&self, at: usize) -> Option<String> {
        let rest = self.bytes.get(at..)?;
        let text = rest[..rest.len().min(MOST_NAME)].split(|byte| *byte == 0).next()?;
        (!text.is_empty()).then(|| String::from_utf8_lossy(text).into_owned())
    }
}

/// Reads the section that holds the module data as words, with its pointers relocated.
fn module_data(file: &File) -> Option<(Image, Vec<u64>)> {
    let cache = ReadCache::new(file);
    let elf = object::File::parse(&cache).ok().filter(|elf| elf.is_64() && elf.is_little_endian())?;
    let section = elf.section_by_name(".go.module").or_else(|| elf.section_by_name(".noptrdata"))?;
    let segments = elf.segments().filter_map(|segment| {
        let (offset, len) = segment.file_range();
        Some((segment.address()..segment.address().checked_add(len)?, offset))
    });
    let image = Image { file: file.try_clone().ok()?, segments: segments.collect() };
    let bytes = image.read(section.address(), section.size())?;
    let mut words: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
    // In a position-independent executable, a pointer may be zero in the file and have its value in a relocation.
    let relocations = elf.section_by_name(".rela.dyn").or_else(|| elf.section_by_name(".rela"));
    let relocations = relocations.and_then(|all| image.read(all.address(), all.size())).unwrap_or_default();
    for relocation in relocations.as_chunks::<24>().0 {
        let index = word(relocation, 0)?.wrapping_sub(section.address()) / 8;
        let is_relative = matches!(
            u32::try_from(word(relocation, 8)?).map(object::elf::RelocationType),
            Ok(object::elf::R_X86_64_RELATIVE | object::elf::R_AARCH64_RELATIVE)
        );
        if let Some(pointer) = words.get_mut(usize::try_from(index).ok()?).filter(|_| is_relative) {
            *pointer = word(relocation, 16)?;
        }
    }
    Some((image, words))
}

/// Module data begins with a pointer to the table's header, and five slices of the parts that follow it.
fn looks_like_module(words: &[u64]) -> bool {
    let is_slice =
        |at: usize| words[at] > words[HEADER] && words[at + 1] > 0 && words[at + 1] == words[at + 2];
    (1..=RECORDS).step_by(3).all(is_slice) && words[1] - words[HEADER] < 4096
}

fn int(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
}

fn word(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().copied().map(u64::from_le_bytes)
}

fn varint(bytes: &mut impl Iterator<Item = u8>) -> Option<u32> {
    let mut number = 0;
    for (shift, byte) in (0..32).step_by(7).zip(bytes) {
        number |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table with one function of 16 bytes at 0x1000. Its second half is inlined from `os.Rename`.
    fn table() -> Table {
        let ints = |ints: &[u32]| ints.iter().flat_map(|int| int.to_le_bytes()).collect::<Vec<u8>>();
        let parts = [
            b"\0\0\0\0\0\0\x01\x08".to_vec(),
            b"main.f\0os.Rename\0".to_vec(),
            ints(&[0, 9]),
            b"app/a.go\0os/file.go\0".to_vec(),
            // Stack depths at 1, files at 6, lines at 11, and inline indexes at 16.
            vec![0, 2, 4, 48, 12, 0, 2, 8, 2, 8, 0, 14, 8, 20, 8, 0, 0, 8, 2, 8, 0],
            ints(&[0, 12, 16, 0, 0, 0, 0, 1, 6, 11, 3, 0, 0, 4 << 24, 0, 0, 16, 0, 0, 0, 0]),
        ];
        let [names, units, files, values, records] = [1, 2, 3, 4, 5].map(|n| parts[..n].concat().len());
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&ints(&[0, 7, 2, 0]), 0).unwrap();
        Table {
            image: Image { file, segments: vec![(0..16, 0)] },
            bytes: parts.concat(),
            layout: Layout::of(0xffff_fff1).unwrap(),
            text: 0x1000,
            function_data: 0,
            functions: 1,
            names,
            units,
            files,
            values,
            records,
            root: String::new(),
        }
    }

    #[test]
    fn inlined_calls_and_stack_depths_are_decoded() {
        let table = table();
        let calls = table.calls(0x1009).unwrap();
        let calls: Vec<_> = calls.iter().map(|c| (&*c.function, &*c.file, c.line, c.is_language)).collect();
        assert_eq!(calls, [("os.Rename", "os/file.go", 16, true), ("main.f", "app/a.go", 6, false)]);
        let callers = [0xfff, 0x1003, 0x1004, 0x1010].map(|address| table.caller(address));
        assert_eq!(callers, [None, Some(Caller::Above(0)), Some(Caller::Above(24)), None]);
    }

    #[test]
    fn decoding_terminates_on_a_call_inlined_into_itself() {
        let table = table();
        table.image.file.write_all_at(&9_u32.to_le_bytes(), 8).unwrap();
        assert_eq!(table.calls(0x1009).unwrap().len(), MOST_INLINED);
    }

    #[test]
    fn a_corrupt_or_truncated_table_does_not_panic() {
        let mut table = table();
        let intact = table.bytes.clone();
        let mut rejected = 0;
        for at in 0..intact.len() {
            for byte in [Some(0), Some(0x7f), Some(0x80), Some(0xff), None] {
                table.bytes.clone_from(&intact);
                match byte {
                    Some(byte) => table.bytes[at] = byte,
                    None => table.bytes.truncate(at),
                }
                let found = (table.caller(0x1009), table.calls(0x1009), table.standard_library());
                rejected += usize::from(found.1.is_none());
            }
        }
        assert!(rejected > intact.len(), "{rejected}");
    }
}
