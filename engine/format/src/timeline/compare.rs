//! Compares two pasts of a store. Every decision about which past a file, a guard record or a peer's mark belongs to starts here.

use super::{Lineage, UNKNOWN};
use crate::types::{Epoch, Position};

/// A place in the log, as a file or a record outside the store describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The open that wrote it.
    pub epoch: Epoch,
    /// The id of that open's timeline, or [`UNKNOWN`].
    pub timeline: u64,
    /// The last position that it covers.
    pub position: Position,
}

/// How a [`Point`] relates to the end of a past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The past went through the point.
    Behind,
    /// The past ends there.
    Same,
    /// The point lies beyond the end, so the past lacks something that it has.
    Ahead,
    /// The past took another way.
    Forked,
    /// An id is missing, or the past no longer lists that open.
    Unknown,
}

impl Lineage {
    /// Compares a point with the past that this lineage describes.
    #[doc(hidden)]
    #[must_use]
    pub fn compare(&self, Point { epoch, timeline, position }: Point) -> Comparison {
        let is_recent = epoch >= self.first_epoch;
        let is_last = self.timelines.keys().next_back().is_none_or(|last| *last <= epoch);
        // An old timeline's end may have been taken from whichever of its segments were left. Only the next recent end bounds it.
        let bound = self.timelines.range(self.first_epoch.max(epoch)..).next().map(|(_, it)| it.end);
        let is_beyond = bound.is_some_and(|end| position > end);
        let Some(listed) = self.timeline(epoch) else {
            return match (is_recent, is_last) {
                (true, true) => Comparison::Ahead,
                // The store has skipped this epoch, so another copy of it had that open.
                (true, false) => Comparison::Forked,
                (false, _) if is_beyond => Comparison::Forked,
                (false, _) => Comparison::Unknown,
            };
        };
        let are_ids_known = listed.id != UNKNOWN && timeline != UNKNOWN;
        match (is_beyond, is_last) {
            // A store was restored, and has used the epoch again. Only the low halves count, because a frame has no more.
            _ if are_ids_known && listed.id as u32 != timeline as u32 => Comparison::Forked,
            (true, true) => Comparison::Ahead,
            // A backup was taken while that open went on writing, and was restored.
            (true, false) => Comparison::Forked,
            (false, _) if !are_ids_known || position > listed.end => Comparison::Unknown,
            (false, true) if position == listed.end => Comparison::Same,
            (false, _) => Comparison::Behind,
        }
    }

    /// Compares the id that another file has for an epoch with this lineage's, whatever their positions.
    #[doc(hidden)]
    #[must_use]
    pub fn compare_open(&self, epoch: Epoch, timeline: u64) -> Comparison {
        compare_ids(timeline, self.timeline(epoch).map_or(UNKNOWN, |listed| listed.id))
    }

    /// Whether the recent opens from `epoch` on have written records, beyond those of the first of them.
    #[doc(hidden)]
    #[must_use]
    pub fn has_written_since(&self, epoch: Epoch) -> bool {
        let ends = self.timelines.range(self.first_epoch.max(epoch)..).map(|(_, timeline)| timeline.end);
        ends.clone().min() < ends.max()
    }
}

/// Compares the ids that two files have for one open. The result is `Same`, `Forked` or `Unknown`.
#[must_use]
pub fn compare_ids(one: u64, other: u64) -> Comparison {
    let mut past = Lineage::default();
    past.set_timeline(Epoch(0), other, Position(0));
    past.compare(Point { epoch: Epoch(0), timeline: one, position: Position(0) })
}

#[cfg(test)]
mod tests {
    use super::Comparison::{Ahead, Behind, Forked, Same, Unknown};
    use super::*;

    /// A true past: the epoch, id and end of each open.
    type Opens = Vec<(u64, u64, u64)>;

    /// Every past whose opens have epochs up to 3, the id 1 or 3, and ends up to 2.
    fn pasts() -> Vec<Opens> {
        let mut pasts = vec![Opens::new()];
        for epoch in 1..=3 {
            for past in pasts.clone() {
                let start = past.last().map_or(0, |(.., end)| *end);
                let opens = (start..=2).flat_map(|end| [(epoch, 1, end), (epoch, 3, end)]);
                pasts.extend(opens.map(|open| [&past[..], &[open]].concat()));
            }
        }
        pasts.split_off(1)
    }

    fn truth(past: &Opens, (epoch, id, position): (u64, u64, u64)) -> Comparison {
        let last = *past.last().unwrap();
        if (epoch, id, position) == last {
            Same
        } else if past.iter().any(|open| (open.0, open.1) == (epoch, id) && position <= open.2) {
            Behind
        } else if epoch > last.0 || (epoch, id) == (last.0, last.1) {
            Ahead
        } else {
            Forked
        }
    }

    /// The lineages that a store with this past can have, and whether each is complete.
    fn lineages(past: &Opens) -> Vec<(Lineage, bool)> {
        let mut lineages = Vec::new();
        for first_epoch in 1..=past.last().unwrap().0 {
            for choices in 0..4_u32.pow(past.len() as u32) {
                let mut lineage = Lineage::since(Epoch(first_epoch));
                for (n, &(epoch, id, end)) in past.iter().enumerate() {
                    let (id, end) = match (choices >> (2 * n) & 3, epoch < first_epoch) {
                        (1, _) => (UNKNOWN, end),
                        (2, true) => (id, 0),
                        (3, true) => continue,
                        _ => (id, end),
                    };
                    lineage.set_timeline(Epoch(epoch), id, Position(end));
                }
                lineages.push((lineage, first_epoch == 1 && choices == 0));
            }
        }
        lineages
    }

    #[test]
    fn every_answer_is_true_and_only_missing_evidence_makes_it_unknown() {
        let points: Vec<_> = (0..32).map(|n| (1 + n % 4, 1 + n / 4 % 2 * 2, n / 8)).collect();
        for past in pasts() {
            for (lineage, is_complete) in lineages(&past) {
                for (&point, has_id) in points.iter().flat_map(|point| [(point, true), (point, false)]) {
                    let (epoch, id, position) = point;
                    let timeline = if has_id { id } else { UNKNOWN };
                    let found = lineage.compare(Point {
                        epoch: Epoch(epoch),
                        timeline,
                        position: Position(position),
                    });
                    let has_both_ids = has_id && lineage.compare_open(Epoch(epoch), id) != Unknown;
                    let is_right = match (found, truth(&past, point)) {
                        (Unknown, _) => !(is_complete && has_id),
                        // Either way, the past lacks the point.
                        (Ahead, Forked) => !has_both_ids,
                        (found, truth) => found == truth,
                    };
                    assert!(is_right, "{found:?} for {point:?}, id {timeline}, in {past:?} as {lineage:?}");
                }
            }
        }
    }

    #[test]
    fn two_ids_are_compared_by_their_low_halves() {
        let cases = [(1, 1, Same), (1, 1 << 32 | 1, Same), (1, 3, Forked), (1, 0, Unknown), (0, 0, Unknown)];
        for (one, other, expected) in cases {
            assert_eq!([compare_ids(one, other), compare_ids(other, one)], [expected; 2], "{one} {other}");
        }
    }
}
