//! A cache of the executables and libraries that programs map, with the ELF sections needed for unwinding.

use std::collections::HashMap;
use std::ffi::CStr;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use framehop::ExplicitModuleSectionInfo;
use gimli::{BaseAddresses, EhFrame, EhFrameHdr, NativeEndian, UnwindSection};
use object::read::elf::ElfFile64;
use object::read::{ReadCache, ReadRef};
use object::{Endianness, Object, ObjectSection, ObjectSegment, ObjectSymbol, SymbolKind};

use super::go;
use super::script::{self, Call};
use crate::sandbox::temp_dirs::named;
use crate::trace::recording::{Frame, Module};

/// The limit on script functions, which a program can generate endlessly.
const MOST_FUNCTIONS: usize = 1 << 14;
/// The limit on the total size of Go function tables.
const MOST_GO_BYTES: u64 = 2 * go::MOST_BYTES;

/// The modules seen so far.
#[derive(Debug)]
pub(super) struct Modules {
    /// Each recorded directory, with a descriptor that bypasses the mount over it.
    recorded: Vec<(PathBuf, File)>,
    list: Vec<Module>,
    /// Each by its device, inode number and length.
    known: HashMap<(u64, u64, u64), Option<Arc<Code>>>,
    /// The functions of scripts, by file and name.
    functions: HashMap<(String, String), u32>,
    /// The total size of the Go function tables in `known`.
    go_bytes: u64,
    pub(super) loads: Arc<Loads>,
}

/// Tells other threads when files are being loaded. It counts the start and the end of each load.
#[derive(Debug, Default)]
pub(super) struct Loads(AtomicU64);

impl Loads {
    /// The present moment, for [`any_since`](Self::any_since).
    pub(super) fn mark(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Whether a file was being loaded at any time since `mark`.
    pub(super) fn any_since(&self, mark: u64) -> bool {
        !mark.is_multiple_of(2) || self.mark() != mark
    }

    fn during<T>(&self, load: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Ordering::Relaxed);
        let loaded = load();
        self.0.fetch_add(1, Ordering::Relaxed);
        loaded
    }
}

/// A file's code.
#[derive(Debug)]
pub(super) struct Code {
    /// Its number.
    pub(super) module: u32,
    /// The parts of the file that are mapped, each with its address.
    segments: Vec<(Range<u64>, u64)>,
    /// Its call frame information.
    pub(super) frames: ExplicitModuleSectionInfo<Arc<[u8]>>,
    /// For a Go program, its function table.
    pub(super) go: Option<go::Table>,
    /// For an interpreter, the symbols that describe its internals.
    pub(super) symbols: Vec<(String, u64)>,
}

impl Code {
    /// The virtual address of a file offset.
    pub(super) fn address(&self, offset: u64) -> Option<u64> {
        // A mapping is page-aligned, but a segment may start mid-page, where another ends.
        let begins = self.segments.iter().find(|(file, _)| file.start & !0xfff == offset);
        let holds = || self.segments.iter().find(|(file, _)| file.contains(&offset));
        let (file, address) = begins.or_else(holds)?;
        Some(address.wrapping_add(offset).wrapping_sub(file.start))
    }

    /// The start of the function that contains an address.
    pub(super) fn function(&self, address: u64) -> Option<u64> {
        let ExplicitModuleSectionInfo { eh_frame_svma, eh_frame, eh_frame_hdr_svma, eh_frame_hdr, .. } =
            &self.frames;
        let bases = BaseAddresses::default().set_eh_frame(eh_frame_svma.as_ref()?.start);
        let bases = bases.set_eh_frame_hdr(eh_frame_hdr_svma.as_ref()?.start);
        let index = EhFrameHdr::new(eh_frame_hdr.as_ref()?, NativeEndian).parse(&bases, 8).ok()?;
        let frames = EhFrame::new(eh_frame.as_ref()?, NativeEndian);
        let found =
            index.table()?.fde_for_address(&frames, &bases, address, EhFrame::cie_from_offset).ok()?;
        Some(found.initial_address())
    }
}

impl Modules {
    pub(super) fn new(recorded: Vec<(PathBuf, File)>) -> Self {
        Self {
            recorded,
            list: Vec::new(),
            known: HashMap::new(),
            functions: HashMap::new(),
            go_bytes: 0,
            loads: Arc::default(),
        }
    }

    /// A path to a recorded file that bypasses the FUSE mount, all of whose threads may be waiting for this unwind.
    pub(super) fn beneath(&self, path: &str) -> Option<PathBuf> {
        self.recorded
            .iter()
            .find_map(|(dir, under)| Some(named(under).join(Path::new(path).strip_prefix(dir).ok()?)))
    }

    /// The files by number.
    pub(super) fn list(&self) -> Vec<Module> {
        self.list.clone()
    }

    /// The frame of a call in a script.
    pub(super) fn frame(&mut self, call: Call) -> Option<Frame> {
        let key = (call.file, call.function);
        if !self.functions.contains_key(&key) && self.functions.len() < MOST_FUNCTIONS {
            self.functions.insert(key.clone(), u32::try_from(self.list.len()).ok()?);
            let (path, function) = key.clone();
            self.list.push(Module { path, id: Vec::new(), len: 0, function: Some(function) });
        }
        Some(Frame { module: *self.functions.get(&key)?, at: call.line })
    }

    /// Loads a mapped file. `path` is its name in the process, and `at` is where we can open it.
    pub(super) fn get(&mut self, path: &str, at: &Path) -> Option<Arc<Code>> {
        // The path may be a FIFO by now.
        let file = File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(at).ok()?;
        let meta = file.metadata().ok()?;
        let key = (meta.dev(), meta.ino(), meta.len());
        if let Some(known) = self.known.get(&key) {
            return known.clone();
        }
        let module = u32::try_from(self.list.len()).ok()?;
        let read = self.loads.during(|| {
            let go = go::Table::read(&file, MOST_GO_BYTES - self.go_bytes);
            self.go_bytes += go.as_ref().map_or(0, go::Table::size);
            read(&ReadCache::new(file), module, go)
        });
        if let Some((_, id)) = &read {
            self.list.push(Module { path: path.to_owned(), id: id.clone(), len: meta.len(), function: None });
        }
        let code = read.map(|(code, _)| Arc::new(code));
        self.known.insert(key, code.clone());
        code
    }
}

/// Reads a file's unwind information and build ID.
fn read<'f>(file: impl ReadRef<'f>, module: u32, go: Option<go::Table>) -> Option<(Code, Vec<u8>)> {
    let elf = object::File::parse(file).ok()?;
    let segments = elf.segments().map(|segment| {
        let (offset, len) = segment.file_range();
        (offset..offset.saturating_add(len), segment.address())
    });
    let section = |name: &str| {
        let section = elf.section_by_name(name)?;
        let bytes: Arc<[u8]> = Arc::from(section.data().ok()?);
        Some((section.address()..section.address().checked_add(bytes.len() as u64)?, bytes))
    };
    let (eh_frame_svma, eh_frame) = section(".eh_frame").unzip();
    let (eh_frame_hdr_svma, eh_frame_hdr) = section(".eh_frame_hdr").unzip();
    let frames = ExplicitModuleSectionInfo {
        eh_frame_svma,
        eh_frame,
        eh_frame_hdr_svma,
        eh_frame_hdr,
        ..ExplicitModuleSectionInfo::default()
    };
    let symbols = if let object::File::Elf64(elf) = &elf { symbols(elf) } else { None };
    let code =
        Code { module, segments: segments.collect(), frames, go, symbols: symbols.unwrap_or_default() };
    Some((code, elf.build_id().ok().flatten().unwrap_or_default().to_vec()))
}

fn symbols<'f>(elf: &ElfFile64<'f, Endianness, impl ReadRef<'f>>) -> Option<Vec<(String, u64)>> {
    // Read the string table once, instead of once per symbol.
    let names = elf.section_by_name(".dynstr")?.data().ok()?;
    let data =
        elf.dynamic_symbols().filter(|symbol| symbol.kind() == SymbolKind::Data && symbol.is_definition());
    let wanted = data.filter_map(|symbol| {
        let name = names.get(symbol.elf_symbol().st_name.get(elf.endian()) as usize..)?;
        let name = CStr::from_bytes_until_nul(&name[..name.len().min(128)]).ok()?;
        script::is_wanted(name.to_bytes()).then(|| (name.to_string_lossy().into_owned(), symbol.address()))
    });
    Some(wanted.collect())
}
