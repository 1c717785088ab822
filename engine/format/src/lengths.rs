//! Which lengths the segments of a store may have.
//!
//! I own the list. (X3) A store has one length, or several of which each is about twice the one before. No other file
//! is a whole segment. I do not know which of them a segment gets (see log).

use crate::space::{MAX_SEGMENT_BYTES, MIN_SEGMENT_BYTES};
use crate::types::Shape;

/// So often a segment may be doubled beyond its size, where the state of all groups needs it.
const DOUBLINGS: u32 = 2;

/// A size that is halved so often, in whole pages; `None` if no segment is so short.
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

    /// Whether a whole segment may have this length.
    #[must_use]
    pub fn has_length(&self, len: u64) -> bool {
        self.lengths().any(|length| length == len)
    }

    /// The greatest length.
    #[must_use]
    pub fn longest(&self) -> u64 {
        self.lengths().last().unwrap_or(self.size)
    }

    /// The least length that is enough; the greatest if none is.
    #[must_use]
    pub fn shortest(&self, is_enough: impl Fn(u64) -> bool) -> u64 {
        self.lengths().find(|len| is_enough(*len)).unwrap_or_else(|| self.longest())
    }

    /// The least length of so many bytes or more; the greatest if there is none.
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
