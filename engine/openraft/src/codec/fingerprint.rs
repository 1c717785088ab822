//! Compares two values of a type that need not implement `PartialEq`, by a hash of all that they serialize.
//!
//! The hash covers what the encodings leave out, such as the names of types. It ignores the order of elements: a
//! `HashSet` comes back in another order, and no encoding reorders anything. It detects lossy encodings; it is not
//! a checksum, and it is never stored. Peers exchange it, so a change to the hash needs a new message version.

use serde::Serialize;
use serde::de::value::Error;

use super::format::{Style, U8};
use super::ser::{Sink, Walker};

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Fingerprint {
    /// Of the compact and of the human-readable form, since either may show what the other omits.
    pub hashes: [Option<u64>; 2],
    /// The deepest nesting.
    pub depth: usize,
    /// A lower bound for the size of the value's compact encodings.
    pub min_bytes: u64,
}

impl Fingerprint {
    pub(super) fn of(value: &impl Serialize) -> Result<Self, Error> {
        let walk = |style| {
            let mut walker = Walker::new(Hasher::default(), style);
            value.serialize(&mut walker).map(|()| walker)
        };
        let (first, hashes) = match walk(Style::Compact) {
            Ok(compact) => {
                let readable = if compact.asked_readable.get() { walk(Style::Readable).ok() } else { None };
                let hashes = [Some(compact.sink.state), readable.map(|walker| walker.sink.state)];
                (compact, hashes)
            }
            Err(_) => {
                let readable = walk(Style::Readable)?;
                let hashes = [None, Some(readable.sink.state)];
                (readable, hashes)
            }
        };
        Ok(Self { hashes, depth: first.deepest, min_bytes: first.sink.min_bytes })
    }
}

#[derive(Default)]
struct Hasher {
    /// The hash of the current element so far.
    state: u64,
    min_bytes: u64,
}

/// A sequence or map that is being hashed.
struct Open {
    before: u64,
    sum_of_elements: u64,
}

impl Hasher {
    #[inline]
    fn mix(&mut self, word: u64) {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        let product = ((self.state ^ word).wrapping_add(ODD) as u128) * ODD as u128;
        self.state = product as u64 ^ (product >> 64) as u64;
    }

    fn mix_bytes(&mut self, kind: u8, bytes: &[u8]) {
        self.mix((bytes.len() as u64) << 8 | u64::from(kind));
        let (words, rest) = bytes.as_chunks();
        words.iter().for_each(|word| self.mix(u64::from_le_bytes(*word)));
        self.mix(rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
}

impl Sink for Hasher {
    type Open = Open;

    #[inline]
    fn byte(&mut self, byte: u8) {
        self.min_bytes += 1;
        self.mix((byte as u64) << 8 | U8 as u64);
    }

    fn number(&mut self, kind: u8, number: u128) {
        self.min_bytes += 1;
        [kind.into(), number as u64, (number >> 64) as u64].into_iter().for_each(|word| self.mix(word));
    }

    fn blob(&mut self, kind: u8, bytes: &[u8]) {
        self.min_bytes += bytes.len() as u64;
        self.mix_bytes(kind, bytes);
    }

    fn tag(&mut self, tag: u8, bytes: &[u8]) {
        self.min_bytes += bytes.len() as u64;
        self.mix_bytes(tag, bytes);
    }

    fn type_name(&mut self, name: &str) {
        self.mix_bytes(u8::MAX, name.as_bytes());
    }

    fn open(&mut self, tag: u8) -> Open {
        self.mix(tag.into());
        Open { before: std::mem::take(&mut self.state), sum_of_elements: 0 }
    }

    #[inline]
    fn end_element(&mut self, open: &mut Open) {
        // Without another round, the hashes of small numbers are close to linear, and different sets have equal sums.
        self.mix(0);
        open.sum_of_elements = open.sum_of_elements.wrapping_add(self.state);
        self.state = 0;
    }

    fn close(&mut self, open: Open) {
        self.state = open.before;
        self.mix(open.sum_of_elements);
    }
}
