//! The result of recovery's decision step, which `accept` approves and `apply` writes.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::control::{Group, Groups};
use seawall_format::frame::Frame;
use seawall_format::record::{Item, Name};
use seawall_format::segment::{Ending, EntryRef, Run};
use seawall_format::types::{GroupId, Index as EntryNumber, Position, SegmentId};

use super::facts::Facts;
use super::missing::Placeholders;
use crate::log::retained::Retained;
use crate::state::index::Index;
use crate::types::report::{Lost, RecoveryReport};

/// An entry with an intact record header and a corrupt payload.
pub(super) struct CorruptPayload {
    pub(super) segment: SegmentId,
    pub(super) name: Name,
}

/// A segment without a valid footer, read up to its cut (the last position that is kept in it).
pub(super) struct Unsealed {
    /// Its index in `Facts::segments`.
    pub(super) at: usize,
    /// Its live entries at the cut, for the new footer.
    pub(super) entries: Vec<EntryRef>,
    pub(super) runs: Vec<Run>,
    pub(super) ending: Ending,
    /// Whether it had a durable footer, which is now corrupt.
    pub(super) has_corrupt_footer: bool,
}

/// The recovered state and the losses. Nothing is written until the next stage, `accept`, has approved them.
pub(crate) struct Verdict {
    /// The state at the durable watermark.
    pub(super) groups: Groups,
    /// The state after the last complete frame, which the open returns.
    pub after: Groups,
    /// The locations of the entries up to the watermark.
    pub(super) index: Index,
    /// The newest segment, as an index into `Facts::segments`. Any later segments are unfinished.
    pub newest: usize,
    /// The durable watermark. Records above it may be only in the page cache, so recovery copies them to a new segment.
    pub(super) watermark: Position,
    /// The running hash that links each frame to the one before it, as of the watermark.
    pub(super) chain: u64,
    /// The newest segment's frames above the watermark.
    pub(super) above: Vec<Frame>,
    pub(super) unsealed: Vec<Unsealed>,
    /// Acknowledged entries with corrupt payloads.
    pub(super) corrupt_payloads: Vec<CorruptPayload>,
    /// Segments that a crash left unfinished, as indexes into `Facts::segments`.
    pub(super) unfinished: Vec<usize>,
    /// Segments before the newest that the log manifest rules out, as indexes into `Facts::segments`.
    pub ignored: BTreeSet<usize>,
    /// Where the missing entries can get placeholders. Empty unless all of them can.
    pub placeholders: Placeholders,
    /// The uncommitted entries of recovering groups.
    pub retained: Retained,
    /// Whether the log records that the store is a replacement.
    pub is_replacement: bool,
    /// The segments in which corruption was seen, whether or not anything is lost.
    pub damaged: Vec<SegmentId>,
    pub report: RecoveryReport,
}

impl Verdict {
    /// Whether any acknowledged entry has a corrupt payload.
    pub(crate) fn has_corrupt_entries(&self) -> bool {
        !self.corrupt_payloads.is_empty()
    }

    /// Whether nothing is lost but entries that a peer can supply.
    pub(crate) fn is_repairable(&self) -> bool {
        let has_placeholder =
            |lost: &Lost| matches!(lost, Lost::Entries { .. }) && !self.placeholders.is_empty();
        self.report.lost.iter().all(has_placeholder)
    }

    /// Keeps these entries, although they are not in their groups' logs.
    pub(super) fn retain(&mut self, items: Vec<Item>, facts: &Facts) {
        if !items.is_empty() {
            self.retained.add(items);
            // An unlisted segment may be a lost one that has come back.
            for at in (0..=self.newest)
                .filter(|at| !self.ignored.contains(at) || facts.segments[*at].footer.is_some())
            {
                self.retained.note_segment(facts.segments[at].id, facts.segments[at].runs());
            }
        }
    }

    /// Keeps the segments with entries beyond the log of a recovering group that retains none. A state header without room for
    /// any manifest does not say which of them were acknowledged.
    pub(super) fn retain_unlisted(&mut self, facts: &Facts) {
        let used = (0..=self.newest).filter(|at| self.is_replacement && !self.ignored.contains(at));
        for fact in used.map(|at| &facts.segments[at]) {
            for run in fact.runs() {
                let id = run.name.group;
                let is_beyond = |group: &Group| {
                    group.vote.is_none()
                        && group.incarnation == run.name.incarnation
                        && group.last.index < run.last()
                };
                if self.after.get(&id).is_some_and(is_beyond) && self.retained.of(id).is_empty() {
                    self.retained.keep_segment(fact.id, id);
                }
            }
        }
    }

    /// An upper bound on the encoded size of all groups' state, both at the watermark and after the last frame.
    #[must_use]
    pub(crate) fn state_size_bound(&self) -> u64 {
        let weight = |groups: &Groups| groups.values().map(Group::weight).sum::<u64>();
        weight(&self.groups).max(weight(&self.after))
    }
}

/// The lowest entry index above the watermark, for each group and incarnation.
pub(super) fn entries_above(above: &[Frame]) -> BTreeMap<(GroupId, u64), EntryNumber> {
    let mut lowest = BTreeMap::new();
    let items = above.iter().flat_map(|f| &f.items).filter(|i| i.name.kind.is_entry());
    for name in items.map(|i| i.name) {
        let low = lowest.entry((name.group, name.incarnation.0)).or_insert(name.id.index);
        *low = name.id.index.min(*low);
    }
    lowest
}
