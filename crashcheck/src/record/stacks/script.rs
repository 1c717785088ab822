//! What the readers of script frames share.
//!
//! Nothing is injected into the program. Its memory is untrusted, so reads have a budget, lengths are bounded and
//! arithmetic cannot panic. Anything unexpected yields no script frame, and the native frames remain.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The most bytes in the name of a file or function.
pub(super) const MOST_NAME: u64 = 1024;
/// The most bytes in a source or a table of lines.
pub(super) const MOST_TEXT: u64 = 16 << 20;
/// How many pages one walk may read; a smaller read counts as one.
const BUDGET: u64 = 16 << 10;

/// A call in a script.
pub(super) struct Call {
    pub(super) file: String,
    pub(super) function: String,
    /// From 1; 0 if it is not known.
    pub(super) line: u64,
}

/// Whether an exported symbol describes an interpreter's internals.
pub(super) fn is_wanted(symbol: &[u8]) -> bool {
    symbol.starts_with(b"v8dbg_") || matches!(symbol, b"_PyRuntime" | b"Py_Version" | b"PyCode_Type")
}

/// A process's memory, for one walk.
pub(super) struct Memory<'m> {
    file: &'m File,
    left: Cell<u64>,
}

impl<'m> Memory<'m> {
    pub(super) fn new(file: &'m File) -> Self {
        Self { file, left: BUDGET.into() }
    }

    pub(super) fn bytes(&self, base: u64, offset: u64, len: u64) -> Option<Vec<u8>> {
        self.left.set(self.left.get().checked_sub(1 + len / 4096)?);
        let mut bytes = vec![0; usize::try_from(len).ok()?];
        self.file.read_exact_at(&mut bytes, base.wrapping_add(offset)).ok()?;
        Some(bytes)
    }

    pub(super) fn word(&self, base: u64, offset: u64) -> Option<u64> {
        self.bytes(base, offset, 8).map(|bytes| number(&bytes))
    }

    pub(super) fn int(&self, base: u64, offset: u64) -> Option<u64> {
        self.bytes(base, offset, 4).map(|bytes| number(&bytes))
    }

    /// Reads `len` characters of `width` bytes each.
    pub(super) fn text(&self, base: u64, offset: u64, len: u64, width: u8) -> Option<String> {
        let bytes = self.bytes(base, offset, len.checked_mul(width.into())?)?;
        let letter = |unit| char::from_u32(u32::try_from(number(unit)).ok()?);
        Some(
            bytes
                .chunks(width.into())
                .map(|unit| letter(unit).unwrap_or(char::REPLACEMENT_CHARACTER))
                .collect(),
        )
    }

    /// Follows a linked list. The budget ends a cyclic one.
    pub(super) fn list(&self, first: Option<u64>, next: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(first, move |at| self.word(*at, next)).take_while(|at| *at != 0)
    }
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Decodes a signed little-endian varint with `bits` payload bits per byte, as its magnitude and sign.
pub(super) fn varint(bytes: &mut impl Iterator<Item = u8>, bits: usize) -> Option<(u64, bool)> {
    let mut number = 0;
    for (shift, byte) in (0..64).step_by(bits).zip(bytes) {
        number |= (u64::from(byte) & ((1 << bits) - 1)) << shift;
        if byte >> bits & 1 == 0 {
            return Some((number >> 1, number & 1 == 1));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cyclic_list_terminates_and_a_huge_length_is_rejected() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&8_u64.to_le_bytes(), 8).unwrap();
        let memory = Memory::new(&file);
        assert_eq!(memory.bytes(0, 0, u64::MAX), None);
        assert_eq!(memory.text(0, 0, u64::MAX, 4), None);
        assert_eq!(memory.list(Some(8), 0).count() as u64, BUDGET + 1);
        assert_eq!(varint(&mut std::iter::repeat(0xff), 7), None);
    }
}
