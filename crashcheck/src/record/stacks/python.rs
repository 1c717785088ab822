//! Reads the frames of CPython 3.11 to 3.14 from process memory, in the manner of py-spy.
//!
//! The runtime lists its threads, and each thread its frames. The constants are `offsetof` values from each version's
//! headers. From 3.13 on they are positions in `_Py_DebugOffsets`, the table of offsets at the start of the runtime.

use std::collections::HashMap;

use super::MOST_FRAMES;
use super::script::{Call, MOST_NAME, Memory, varint};

/// `ob_type` of any object.
const TYPE: u64 = 8;
/// The length of `bytes` and `str`.
const LEN: u64 = 16;
/// What `bytes` holds, and the `state` of `str`.
const BODY: u64 = 32;
/// `cframe` of a thread, which has its frame up to 3.12.
const CFRAME: u64 = 56;

/// A thread of CPython.
pub(super) struct Python {
    runtime: u64,
    code_type: u64,
    minor: u64,
    /// The thread ID in its own PID namespace.
    tid: u64,
    /// `interpreters.head`, `threads.head`, and of a thread `next`, `native_thread_id` and `current_frame`.
    thread: [u64; 5],
    /// The previous frame, the code, the instruction.
    frame: [u64; 3],
    /// `co_filename`, `co_qualname`, `co_linetable`, `co_firstlineno`, `co_code_adaptive`.
    code: [u64; 5],
}

impl Python {
    pub(super) fn new(tid: u32, symbols: &HashMap<&str, u64>, memory: &Memory<'_>) -> Option<Self> {
        let (runtime, code_type) = (*symbols.get("_PyRuntime")?, *symbols.get("PyCode_Type")?);
        let minor = (memory.word(*symbols.get("Py_Version")?, 0)? >> 16).checked_sub(0x300)?;
        let (mut thread, mut frame, mut code) = match minor {
            11 => ([40, 16, 8, 160, 8], [48, 32, 56], [112, 128, 136, 72, 184]),
            12 => ([40, 72, 8, 144, 0], [8, 0, 56], [112, 128, 136, 68, 192]),
            13 => ([40, 72, 168, 200, 184], [232, 240, 248], [280, 296, 304, 312, 344]),
            14 => ([40, 72, 192, 224, 208], [256, 264, 272], [320, 336, 344, 352, 384]),
            _ => return None,
        };
        if minor >= 13 {
            for offset in thread.iter_mut().chain(&mut frame).chain(&mut code) {
                *offset = memory.word(runtime, *offset)?;
            }
        }
        let status = std::fs::read_to_string(format!("/proc/{tid}/status")).ok()?;
        let tid =
            status.lines().find(|line| line.starts_with("NSpid:"))?.rsplit('\t').next()?.parse().ok()?;
        Some(Self { runtime, code_type, minor, tid, thread, frame, code })
    }

    pub(super) fn calls(&self, memory: &Memory<'_>) -> Vec<Call> {
        let frames = memory.list(self.innermost(memory), self.frame[0]).take(MOST_FRAMES);
        frames.filter_map(|frame| self.call(frame, memory)).collect()
    }

    fn innermost(&self, memory: &Memory<'_>) -> Option<u64> {
        let [interpreters, threads, next, tid, frame] = self.thread;
        let first = memory.word(memory.word(self.runtime, interpreters)?, threads);
        // A thread that has not started yet has its creator's ID, and no frame.
        let mut own = memory.list(first, next).filter(|thread| memory.word(*thread, tid) == Some(self.tid));
        own.find_map(|thread| {
            let holder = if self.minor < 13 { memory.word(thread, CFRAME)? } else { thread };
            memory.word(holder, frame).filter(|frame| *frame != 0)
        })
    }

    fn call(&self, frame: u64, memory: &Memory<'_>) -> Option<Call> {
        let ([_, code, instruction], [file, function, table, first, instructions]) = (self.frame, self.code);
        // The low bits are a tag. Entry frames from C have no code object, or one without a file.
        let code = memory.word(frame, code)? & !3;
        memory.word(code, TYPE).filter(|of| *of == self.code_type)?;
        let file = self.text(memory.word(code, file)?, memory).filter(|file| file != "<shim>")?;
        let table = memory.word(code, table)?;
        let table = memory.bytes(table, BODY, memory.word(table, LEN)?)?;
        let at = memory.word(frame, instruction)?.wrapping_sub(code).wrapping_sub(instructions) / 2;
        let line = line(&table, memory.int(code, first)?, at).unwrap_or(0);
        Some(Call { file, function: self.text(memory.word(code, function)?, memory)?, line })
    }

    /// A compact `str`.
    fn text(&self, object: u64, memory: &Memory<'_>) -> Option<String> {
        let state = memory.bytes(object, BODY, 1)?[0];
        let (width, is_compact, is_ascii) = (state >> 2 & 7, state & 32 != 0, state & 64 != 0);
        let [ascii, other] = if self.minor == 11 { [48, 72] } else { [40, 56] };
        let len = memory.word(object, LEN).filter(|len| *len <= MOST_NAME && is_compact && width > 0)?;
        memory.text(object, if is_ascii { ascii } else { other }, len, width)
    }
}

/// The line of an instruction (CPython's `Objects/locations.md`). Only an entry's first byte has its highest bit set.
fn line(table: &[u8], mut line: u64, instruction: u64) -> Option<u64> {
    let mut end = 0;
    for entry in table.chunk_by(|_, next| next & 0x80 == 0) {
        let (lines, is_back) = match entry[0] >> 3 & 15 {
            kind @ 10..=12 => (u64::from(kind - 10), false),
            13 | 14 => varint(&mut entry[1..].iter().copied(), 6)?,
            _ => (0, false),
        };
        line = if is_back { line.checked_sub(lines) } else { line.checked_add(lines) }?;
        end += u64::from(entry[0] & 7) + 1;
        if instruction < end {
            return Some(line);
        }
    }
    None
}
