//! The last few truncations of a group's log, from which a reader learns whether the entries that it has read are still there.

use seawall_format::types::{Index, Position};

use crate::failpoints::capacity;

const KEPT: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Truncation {
    position: Position,
    /// The first entry that it may have removed.
    from: Index,
}

/// Newest first. Once the list is full, its last element also stands for all older truncations.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Truncations([Truncation; KEPT]);

impl Truncations {
    /// Notes that the record at `position` may have removed the entries at `from` and above.
    pub(crate) fn push(&mut self, position: Position, from: Index) {
        let kept = &mut self.0[..capacity("truncations that readers see", 1..=KEPT)];
        let oldest = kept[kept.len() - 1];
        kept.rotate_right(1);
        kept[0] = Truncation { position, from };
        if oldest.position > Position(0) {
            let last = &mut kept[kept.len() - 1];
            last.from = last.from.min(oldest.from);
        }
    }

    /// Whether a record after `position` may have removed an entry below `end`.
    pub(crate) fn may_have_removed(&self, position: Position, end: Index) -> bool {
        self.0.iter().any(|truncation| truncation.position > position && truncation.from < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncation_is_never_overlooked_and_the_recent_ones_are_exact() {
        let froms = [5, 2, 9, 7, 8, 6, 9, 9];
        let mut truncations = Truncations::default();
        for (position, from) in (1..).zip(froms) {
            truncations.push(Position(position), Index(from));
        }
        for seen in 0..=froms.len() {
            for end in 0..12 {
                let has_removed = froms[seen..].iter().any(|from| *from < end);
                let answer = truncations.may_have_removed(Position(seen as u64), Index(end));
                let is_exact = froms.len() - seen < KEPT;
                assert!(answer == has_removed || (answer && !is_exact), "after {seen}, below {end}");
            }
        }
    }
}
