//! The part of the [registry](super::registry) that outlasts a restart.

use std::collections::BTreeMap;

use seawall_format::timeline::{Comparison, Lineage};
use seawall_format::types::{Epoch, Position};
use serde::{Deserialize, Serialize};

use crate::replica::greeting::{GroupList, Mark};

pub(super) const UNKNOWN_END: u64 = u64::MAX;

/// The content of the file `PEERS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KnownStores {
    /// The open that has written it.
    pub epoch: u64,
    pub marks: BTreeMap<u64, Mark>,
    /// For each peer, the end of this node's last open that has met it. The position is [`UNKNOWN_END`] until the next open.
    pub meetings: BTreeMap<u64, Mark>,
    /// Newest first.
    pub predecessors: Vec<Predecessor>,
    /// The store that this node had before, if a witness has shown that this one has begun its cluster again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_store: Option<u64>,
}

impl KnownStores {
    /// Records where the earlier opens of a store have ended, while its lineage still lists them.
    pub(crate) fn end_meetings(&mut self, lineage: &Lineage) {
        for meeting in self.meetings.values_mut().filter(|it| it.position == UNKNOWN_END) {
            let epoch = Epoch(meeting.epoch);
            meeting.position = match lineage.compare_open(epoch, meeting.timeline) {
                Comparison::Same | Comparison::Behind | Comparison::Unknown => {
                    lineage.timeline(epoch).map_or(UNKNOWN_END, |it| it.end.0)
                }
                // The file is from another copy of the store, and this one's end says nothing about that open.
                Comparison::Forked | Comparison::Ahead => UNKNOWN_END,
            };
        }
    }

    /// Whether a peer can have got a mark at or before the last meeting.
    pub(super) fn may_have_sent(&self, peer: u64, mark: &Mark) -> bool {
        self.meetings.get(&peer).is_some_and(|last| {
            let age = |store| self.predecessors.iter().position(|it| it.store == store);
            age(mark.store) > age(last.store)
                || (mark.store == last.store && mark.epoch < last.epoch)
                || (mark.open() == last.open() && mark.position <= last.position)
        })
    }
}

/// A store from which this one was migrated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub store: u64,
    pub generation: u64,
    /// The epoch, id and last position of its last timelines, newest first.
    pub timelines: Vec<[u64; 3]>,
}

impl Predecessor {
    /// Whether its past includes a mark, whatever the generation.
    pub(crate) fn has_passed(&self, mark: &Mark) -> bool {
        let lineage = self.lineage();
        match lineage.compare(mark.point()) {
            _ if mark.store != self.store => false,
            Comparison::Same | Comparison::Behind => true,
            Comparison::Forked | Comparison::Ahead => false,
            // The node may have run on another copy back then. Only a crash loop explains so many opens since.
            Comparison::Unknown => !lineage.has_written_since(Epoch(mark.epoch)),
        }
    }

    pub(super) fn lineage(&self) -> Lineage {
        let mut lineage = Lineage::since(Epoch(self.timelines.last().map_or(0, |[epoch, ..]| *epoch)));
        for &[epoch, id, end] in &self.timelines {
            lineage.set_timeline(Epoch(epoch), id, Position(end));
        }
        lineage
    }
}

/// The content of the file `PEER_GROUPS`: the groups that each peer had when it first met this generation, until they have caught up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KnownGroups {
    pub generation: u64,
    pub lists: BTreeMap<u64, GroupList>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_predecessor_has_passed_a_forgotten_open_only_after_a_crash_loop() {
        let mark = Mark { store: 1, generation: 0, epoch: 2, timeline: 7, position: 5 };
        for (end, has_passed) in [(5, true), (6, false)] {
            let predecessor =
                Predecessor { store: 1, generation: 0, timelines: vec![[41, 3, end], [40, 1, 5]] };
            assert_eq!(predecessor.has_passed(&mark), has_passed);
        }
    }
}
