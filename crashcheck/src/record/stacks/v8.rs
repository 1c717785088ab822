//! Reads the frames of Node.js 18 to 26, using the constants that V8 exports for debuggers (`v8dbg_*`).
//!
//! Offsets that vary between versions are read from those constants; the fixed ones are verified against them. No
//! object moves while the thread is blocked. Compiled functions have no line, and calls from the thread pool have no
//! script frame.

use std::collections::HashMap;

use super::script::{Call, MOST_NAME, MOST_TEXT, Memory, varint};

/// Below a frame pointer.
const FUNCTION: u64 = 16_u64.wrapping_neg();
const BYTECODE: u64 = 32_u64.wrapping_neg();
const INSTRUCTION: u64 = 40_u64.wrapping_neg();
/// The type in a map, and the length in a string.
const TYPE: u64 = 12;
const LEN: u64 = 12;
/// What a string or an array of bytes holds, and a string's second field.
const BODY: u64 = 16;
const SECOND: u64 = 24;
/// Of a script.
const SOURCE: u64 = 8;
const FILE: u64 = 16;
/// The types of strings are below this.
const NO_STRING: u64 = 128;
/// V8's names for the fixed offsets.
const FIXED: [(&str, u64); 11] = [
    ("TaggedSizeLog2", 3),
    ("off_fp_function", FUNCTION),
    ("off_fp_bytecode_array", BYTECODE),
    ("off_fp_bytecode_offset", INSTRUCTION),
    ("class_Map__instance_type__", TYPE),
    ("class_String__length__", LEN),
    ("class_SeqOneByteString__chars__", BODY),
    ("class_ConsString__second__", SECOND),
    ("class_Script__source__", SOURCE),
    ("class_Script__name__", FILE),
    ("FirstNonstringType", NO_STRING),
];
/// The maximum nesting of composite strings.
const DEPTH: u8 = 16;
/// The size of the line cache.
const MOST_LINES: usize = 1024;

/// A thread of V8.
pub(super) struct V8 {
    /// The offset of a function's `SharedFunctionInfo`. The next fields are that object's type and its own offsets.
    shared: u64,
    shared_type: u64,
    name: u64,
    script: u64,
    /// How many fields a scope has before its variables.
    variables: u64,
    /// Where bytecode has its instructions, and their positions in the source.
    instructions: u64,
    positions: u64,
    /// By file and position.
    lines: HashMap<(String, u64), u64>,
}

impl V8 {
    pub(super) fn new(symbols: &HashMap<&str, u64>, memory: &Memory<'_>) -> Option<Self> {
        // A name ends with a type, which changes more often than the field.
        let constant = |begins: &str| {
            let begins = format!("v8dbg_{begins}");
            memory.int(*symbols.iter().filter(|(name, _)| name.starts_with(&begins)).min()?.1, 0)
        };
        FIXED.iter().all(|(name, value)| constant(name) == Some(value & 0xffff_ffff)).then_some(())?;
        // The positions have no constant. They follow the wrapper where there is one.
        let wrapper = constant("class_BytecodeArray__wrapper__");
        Some(Self {
            shared: constant("class_JSFunction__shared__")?,
            shared_type: constant("type_SharedFunctionInfo__")?,
            name: constant("class_SharedFunctionInfo__name_or_scope_info__")?,
            script: constant("class_SharedFunctionInfo__script_")?,
            variables: constant("scopeinfo_idx_first_vars")?,
            instructions: constant("class_BytecodeArray__data__")?,
            positions: wrapper.map_or(32, |wrapper| wrapper + 8),
            lines: HashMap::new(),
        })
    }

    /// The call in a frame, unless that is V8's or Node's own.
    pub(super) fn call(&mut self, frame: u64, memory: &Memory<'_>) -> Option<Call> {
        // Other kinds of frame have a small integer in the context slot.
        object(frame, FUNCTION + 8, memory)?;
        let shared = object(object(frame, FUNCTION, memory)?, self.shared, memory)?;
        type_of(shared, memory).filter(|of| *of == self.shared_type)?;
        let script = object(shared, self.script, memory)?;
        let file = name(script, FILE, memory).filter(|file| !file.starts_with("node:"))?;
        let line = self.position(frame, shared, memory).and_then(|at| self.line(script, &file, at, memory));
        let function = self.function(shared, memory).unwrap_or_else(|| "<anonymous>".to_owned());
        Some(Call { file, function, line: line.unwrap_or(0) })
    }

    /// After its variables, two words each, a scope has its function's name, a number, and the name that was inferred.
    fn function(&self, shared: u64, memory: &Memory<'_>) -> Option<String> {
        // From this many variables on, their names are in a separate table.
        const INLINE: u64 = 75;
        let scope = object(shared, self.name, memory)?;
        let count = small(scope, 24, memory)?;
        let at = 1 + self.variables + count + if count < INLINE { count } else { 1 };
        [at, at + 2].into_iter().find_map(|at| name(scope, at * 8, memory))
    }

    /// Where in the source a frame is (V8's `source-position-table.cc`), if it is interpreted.
    fn position(&self, frame: u64, shared: u64, memory: &Memory<'_>) -> Option<u64> {
        let bytecode =
            object(frame, BYTECODE, memory).filter(|code| Some(*code) == object(shared, 8, memory))?;
        let instruction = (small(frame, INSTRUCTION, memory)? + 1).checked_sub(self.instructions)?;
        let table = object(bytecode, self.positions, memory)?;
        let table = memory.bytes(table, BODY, small(table, 8, memory)?)?;
        // The first entry is that of the function itself, so it shows whether steps have the second flag of Node.js 26.
        let more_flags = match table.first()? {
            1 => 0,
            2 => 1,
            _ => return None,
        };
        let mut table = table.into_iter();
        let (mut at, mut position) = (0_u64, 0_u64);
        while let Some((step, _)) = varint(&mut table, 7) {
            at = at.checked_add(step >> more_flags)?;
            // The table begins one before the first instruction.
            if at > instruction + 1 {
                break;
            }
            let (step, is_back) = varint(&mut table, 7)?;
            position = position.wrapping_add(if is_back { !step } else { step });
        }
        (position >> 1 & 0x3fff_ffff).checked_sub(1)
    }

    fn line(&mut self, script: u64, file: &str, position: u64, memory: &Memory<'_>) -> Option<u64> {
        let key = (file.to_owned(), position);
        if let Some(line) = self.lines.get(&key) {
            return Some(*line);
        }
        let source = object(script, SOURCE, memory).filter(|_| position <= MOST_TEXT)?;
        let line = text(source, 0, position, DEPTH, memory)?.split('\n').count() as u64;
        if self.lines.len() == MOST_LINES {
            self.lines.clear();
        }
        self.lines.insert(key, line);
        Some(line)
    }
}

/// A field that points to an object.
fn object(base: u64, offset: u64, memory: &Memory<'_>) -> Option<u64> {
    memory.word(base, offset).filter(|word| word & 7 == 1).map(|word| word - 1)
}

/// A field that is a small integer.
fn small(base: u64, offset: u64, memory: &Memory<'_>) -> Option<u64> {
    memory.word(base, offset).filter(|word| word << 32 == 0).map(|word| word >> 32)
}

fn type_of(at: u64, memory: &Memory<'_>) -> Option<u64> {
    Some(memory.int(object(at, 0, memory)?, TYPE)? & 0xffff)
}

/// A field that is a string, and not an empty one.
fn name(base: u64, offset: u64, memory: &Memory<'_>) -> Option<String> {
    let string = object(base, offset, memory)?;
    let len = memory.int(string, LEN).filter(|len| (1..=MOST_NAME).contains(len))?;
    text(string, 0, len, DEPTH, memory)
}

/// A substring of a sequential, cons, sliced or thin string.
fn text(string: u64, from: u64, to: u64, depth: u8, memory: &Memory<'_>) -> Option<String> {
    let of = type_of(string, memory).filter(|of| *of < NO_STRING)?;
    memory.int(string, LEN).filter(|len| to <= *len)?;
    let part =
        |field, from, to| text(object(string, field, memory)?, from, to, depth.checked_sub(1)?, memory);
    let width = if of & 8 == 0 { 2 } else { 1 };
    match of & 7 {
        0 => memory.text(string, BODY + from * u64::from(width), to - from, width),
        1 => {
            let half = memory.int(object(string, BODY, memory)?, LEN)?;
            let second = part(SECOND, from.saturating_sub(half), to.saturating_sub(half))?;
            Some(part(BODY, from.min(half), to.min(half))? + &second)
        }
        3 => small(string, SECOND, memory).and_then(|start| part(BODY, start + from, start + to)),
        5 => part(BODY, from, to),
        _ => None,
    }
}
