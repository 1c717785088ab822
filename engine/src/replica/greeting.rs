//! What two nodes report to each other about their stores. It is a part of each summary's extension.

use seawall_format::checksum::mix;
use seawall_format::timeline::Point;
use seawall_format::types::{Epoch, Position};
use serde::{Deserialize, Serialize};

use crate::failpoints::capacity;

/// Keeps a list of groups well below the size of a message.
const MAX_RANGES: usize = 16_000;

/// How far a store has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// A hash of the store's id.
    pub store: u64,
    /// Orders the pasts of a node. It rises whenever the store is found to be stale.
    pub generation: u64,
    pub epoch: u64,
    pub timeline: u64,
    /// The durable watermark. Damage to the last write does not lower it.
    pub position: u64,
}

impl Mark {
    /// Identifies one open of one copy of the store.
    pub(crate) fn open(&self) -> u64 {
        mix(self.store, self.timeline)
    }

    pub(crate) fn point(&self) -> Point {
        Point { epoch: Epoch(self.epoch), timeline: self.timeline, position: Position(self.position) }
    }
}

/// The sender's store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Greeting {
    pub mark: Mark,
    /// Counts the greetings of this open.
    pub sequence: u64,
    /// The group may vote, so this store supersedes the node's earlier ones.
    pub is_active: bool,
    /// The node is known to have had another store, or a later state of this one.
    pub has_past: bool,
    /// Only a probe and its reply have it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recollection: Option<Recollection>,
}

/// What the sender knows of the receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Recollection {
    pub node: u64,
    pub mark: Option<Mark>,
    pub reached: Option<Reached>,
    /// In a reply: the sequence number of the request, whose mark the sender has checked.
    pub echo: u64,
    /// In a request: the sender needs `groups`.
    pub wants_groups: bool,
    /// In a reply: each group in which an earlier store of the receiver may have dealt with the sender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<GroupList>,
}

/// The copy that has answered the newest call to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reached {
    pub open: u64,
    pub generation: u64,
    /// The sequence number of the call.
    pub sequence: u64,
}

/// A superset of some groups, as the first and last ids of ascending ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupList(Vec<[u64; 2]>);

impl GroupList {
    pub(crate) fn union<'a>(groups: Vec<u64>, lists: impl Iterator<Item = &'a Self>) -> Self {
        let mut ranges: Vec<_> = groups.into_iter().map(|id| [id, id]).collect();
        ranges.extend(lists.flat_map(|list| &list.0));
        ranges.sort_unstable();
        let mut merged: Vec<[u64; 2]> = Vec::new();
        for [first, last] in ranges {
            let is_full = merged.len() == capacity("ranges of groups", 2..=MAX_RANGES);
            match merged.last_mut() {
                Some([_, end]) if is_full || first <= end.saturating_add(1) => *end = last.max(*end),
                _ => merged.push([first, last]),
            }
        }
        Self(merged)
    }

    pub(crate) fn remove(&mut self, group: u64) {
        let at = self.0.partition_point(|[_, last]| *last < group);
        let Some(&[first, last]) = self.0.get(at).filter(|[first, _]| *first <= group) else { return };
        let below = (first < group).then(|| [first, group - 1]);
        let above = (group < last).then(|| [group + 1, last]);
        self.0.splice(at..=at, below.into_iter().chain(above));
    }

    pub(crate) fn contains(&self, group: u64) -> bool {
        let at = self.0.partition_point(|[_, last]| *last < group);
        self.0.get(at).is_some_and(|[first, _]| *first <= group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_exact_until_it_is_full_and_then_omits_no_group() {
        let mut small = GroupList::union(vec![7, 1, 2], [GroupList(vec![[2, 4]])].iter());
        assert_eq!(Vec::from_iter((0..9).filter(|id| small.contains(*id))), [1, 2, 3, 4, 7]);
        [2, 5, 7].into_iter().for_each(|id| small.remove(id));
        assert_eq!(small.0, [[1, 1], [3, 4]]);
        let ids: Vec<_> = (0..20_000).map(|n| u64::MAX - 2 * n).collect();
        let large = GroupList::union(ids.clone(), [].iter());
        assert!(ids.iter().all(|id| large.contains(*id)));
        assert!(serde_json::to_vec(&large).unwrap().len() < 800 << 10);
    }
}
