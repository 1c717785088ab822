//! The lengths that a store's segments may have.
//!
//! A store has either one length, or a series in which each is about twice the one before.

use crate::space::{MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES};
use crate::types::Shape;

/// How many times a segment may double beyond its full size, if the state of all groups needs it.
const DOUBLINGS: u32 = 2;

/// `size` halved `halvings` times and rounded up to whole pages. `None` if that is below the minimum.
#[must_use]
pub fn halved(size: u64, halvings: u32) -> Option<u64> {
    size.checked_shr(halvings).filter(|len| *len >= MIN_SEGMENT_BYTES).map(|len| len.next_multiple_of(4096))
}

impl Shape {
    /// Whether its segments have several lengths.
    #[must_use]
    pub fn grows(&self) -> bool {
        self.halvings > 0
    }

    /// The lengths, ascending.
    pub fn lengths(&self) -> impl Iterator<Item = u64> + use<> {
        let size = self.size;
        let longer = (0..=if self.grows() { DOUBLINGS } else { 0 }).map(move |n| size << n);
        let shorter = (1..=self.halvings).rev().filter_map(move |n| halved(size, n));
        shorter.chain(longer.filter(|len| *len <= MAX_SEGMENT_BYTES))
    }

    /// Whether `len` is one of the lengths.
    #[must_use]
    pub fn has_length(&self, len: u64) -> bool {
        self.lengths().any(|length| length == len)
    }

    /// The greatest length.
    #[must_use]
    pub fn longest(&self) -> u64 {
        self.lengths().last().unwrap_or(self.size)
    }

    /// The shortest length that satisfies `is_enough`, or the longest if none does.
    #[must_use]
    pub fn shortest(&self, is_enough: impl Fn(u64) -> bool) -> u64 {
        self.lengths().find(|len| is_enough(*len)).unwrap_or_else(|| self.longest())
    }

    /// The shortest length of at least `bytes`, or the longest if there is none.
    #[must_use]
    pub fn at_least(&self, bytes: u64) -> u64 {
        self.shortest(|len| len >= bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Identity;

    #[test]
    fn lengths_are_whole_pages_within_the_format() {
        let kib = |size: u64, halvings| {
            let identity = Identity { cluster: 1, node: 1, store: [0; 16] };
            let shape = Shape { identity, unit: 512, size: size << 10, halvings };
            shape.lengths().map(|len| len >> 10).collect::<Vec<_>>()
        };
        assert_eq!(kib(64, 0), [64]);
        assert_eq!(kib(100, 2), [28, 52, 100, 200, 400]);
        assert_eq!(kib(1 << 19, 1), [1 << 18, 1 << 19, 1 << 20]);
        assert_eq!([2, 3, 64].map(|n| halved(64 << 10, n)), [Some(16 << 10), None, None]);
    }
}
