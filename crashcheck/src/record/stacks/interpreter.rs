//! Detects which interpreter a process runs, and reads script frames with the matching reader.

use std::collections::HashMap;

use super::python::Python;
use super::script::{Call, Memory};
use super::v8::V8;

/// The interpreter that a thread runs.
pub(super) enum Interpreter {
    Python(Python),
    V8(V8),
}

impl Interpreter {
    /// Identifies the interpreter by its exported symbols.
    pub(super) fn find(tid: u32, symbols: &HashMap<&str, u64>, memory: &Memory<'_>) -> Option<Self> {
        let python = Python::new(tid, symbols, memory).map(Self::Python);
        python.or_else(|| V8::new(symbols, memory).map(Self::V8))
    }

    /// The script frames, innermost first. `generated` holds the frame pointers of JIT-generated code.
    pub(super) fn calls(&mut self, generated: &[u64], memory: &Memory<'_>) -> Vec<Call> {
        match self {
            Self::Python(python) => python.calls(memory),
            Self::V8(v8) => generated.iter().filter_map(|frame| v8.call(*frame, memory)).collect(),
        }
    }
}
