//! The uncommitted entries of recovering groups. Does no I/O.
//!
//! Such a group's log ends at its commit index, but the entries after that may have been acknowledged, and may have no
//! other copy. Their segments are neither recycled nor rewritten until the group has caught up, not even on a full disk.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::record::{Item, Name};
use seawall_format::segment::Run;
use seawall_format::types::{GroupId, SegmentId};

/// The retained entries, and the segments that hold them.
#[derive(Clone, Default)]
pub(crate) struct Retained {
    entries: BTreeMap<GroupId, Vec<Item>>,
    segments: BTreeMap<SegmentId, BTreeSet<GroupId>>,
}

/// Whether a run holds any entry of an item.
pub(crate) fn overlaps(run: &Run, item: &Item) -> bool {
    run.name.has_leader_of(&item.name) && item.name.id.index <= run.last() && run.name.id.index < item.end()
}

impl Retained {
    pub(crate) fn add(&mut self, items: impl IntoIterator<Item = Item>) {
        items.into_iter().for_each(|item| self.entries.entry(item.name.group).or_default().push(item));
    }

    /// Keeps a segment if its runs hold a retained entry.
    pub(crate) fn note_segment(&mut self, id: SegmentId, runs: impl Iterator<Item = Run>) {
        for run in runs {
            let items = self.of(run.name.group);
            // A trimmed log manifest omits the last retained entries, which may have no other copy either.
            let may_follow = items.last().is_some_and(|last| {
                let Name { incarnation, id, .. } = run.name;
                incarnation == last.name.incarnation
                    && id.term >= last.name.id.term
                    && run.last() >= last.end()
            });
            if may_follow || items.iter().any(|item| overlaps(&run, item)) {
                self.segments.entry(id).or_default().insert(run.name.group);
            }
        }
    }

    /// Keeps a segment for a group, although no entry of it is known to be retained.
    pub(crate) fn keep_segment(&mut self, id: SegmentId, group: GroupId) {
        self.segments.entry(id).or_default().insert(group);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.segments.is_empty()
    }

    pub(crate) fn of(&self, group: GroupId) -> &[Item] {
        self.entries.get(&group).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn items(&self) -> Vec<Item> {
        self.entries.values().flatten().cloned().collect()
    }

    pub(crate) fn holds(&self, id: SegmentId) -> bool {
        self.segments.contains_key(&id)
    }

    pub(crate) fn segments_for(&self, group: GroupId) -> impl Iterator<Item = SegmentId> {
        self.segments.iter().filter(move |(_, groups)| groups.contains(&group)).map(|(id, _)| *id)
    }

    /// The segments that are kept for this group and no other.
    pub(crate) fn segments_only_for(&self, group: GroupId) -> Vec<SegmentId> {
        self.segments.iter().filter(|(_, groups)| groups.iter().eq([&group])).map(|(id, _)| *id).collect()
    }

    /// Forgets a group's entries. Returns the segments that were kept only for them.
    pub(super) fn release(&mut self, group: GroupId) -> Vec<SegmentId> {
        let released = self.segments_only_for(group);
        self.entries.remove(&group);
        self.segments.retain(|_, groups| !(groups.remove(&group) && groups.is_empty()));
        released
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::record::Kind;
    use seawall_format::types::{Incarnation, LeaderTag, LogId};

    use super::*;

    #[test]
    fn entries_that_a_trimmed_manifest_may_have_omitted_keep_their_segment() {
        let name = |index, term| Name {
            kind: Kind::Command,
            group: GroupId(1),
            incarnation: Incarnation(1),
            id: LogId::new(index, term),
            leader: LeaderTag::NONE,
        };
        let mut retained = Retained::default();
        retained.add([Item { name: name(10, 2), sizes: Vec::new(), count: 5 }]);
        for (segment, index, term, is_kept) in
            [(1, 5, 1, false), (2, 15, 1, false), (3, 10, 2, true), (4, 15, 3, true)]
        {
            let run = Run { name: name(index, term), count: 5, start: 0, step: 0 };
            retained.note_segment(SegmentId(segment), [run].into_iter());
            assert_eq!(retained.holds(SegmentId(segment)), is_kept, "segment {segment}");
        }
    }
}
