//! The newest leaderships of a group, which distinguish two pasts that have equal indexes and terms. Does no I/O.
//!
//! A leader draws an id, and its peers copy that from its summary. The leader records it before its first entry, and so do the
//! followers with openraft. With raft-rs, they and a sole voter do that in their next step. No leadership outlasts an open of the store, so one history never has two ids for the same one.

use seawall_format::record::{put_varint, take_varint};
use serde::{Deserialize, Serialize};

use super::terms::Terms;
use crate::failpoints::capacity;

/// The record that holds them, as four varints each.
pub(crate) const KEY: &[u8] = b"seawall/history/leaders";
/// The index of a leadership that is not known to have committed an entry.
pub(super) const UNCOMMITTED: u64 = 0;
const KEPT: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    /// A committed entry that the leader wrote, or [`UNCOMMITTED`]. It is the first, unless that was already compacted.
    pub index: u64,
    pub term: u64,
    /// Distinguishes the leaders of one term. It is 0 if a term has only one.
    pub leader: u64,
    pub id: u32,
}

impl Leadership {
    pub(super) fn has_committed(&self) -> bool {
        self.index != UNCOMMITTED
    }

    pub(super) fn is_of(&self, term: u64, leader: u64) -> bool {
        self.term == term && self.leader == leader
    }

    /// Whether no history can have both.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        let is_same_office =
            (self.has_committed() && self.index == other.index) || self.is_of(other.term, other.leader);
        (is_same_office && self.id != other.id)
            || (other.has_committed() && self.excludes(other.index, other.index, other.term))
    }

    /// Whether no history can have it and these committed entries, because terms never fall.
    pub(super) fn excludes(&self, first: u64, last: u64, term: u64) -> bool {
        self.has_committed()
            && ((last >= self.index && term < self.term) || (first <= self.index && term > self.term))
    }
}

/// The newest of both lists, and those that have committed in a recorded term, oldest first. Each has the lowest committed index
/// that is known.
pub(super) fn merge(own: &[Leadership], others: &[Leadership], terms: &Terms) -> Vec<Leadership> {
    let mut all = [own, others].concat();
    all.sort_by_key(|it| (it.term, it.leader, !it.has_committed(), it.index));
    all.dedup_by_key(|it| (it.term, it.leader));
    let mut older = Vec::new();
    while all.len() > capacity("leaderships", 4..=KEPT) {
        // A series of fruitless elections must not displace those that have committed.
        let fruitless = all[..all.len() - 1].iter().position(|it| !it.has_committed());
        older.push(all.remove(fruitless.unwrap_or(0)));
    }
    older.retain(|it| it.has_committed() && terms.has_term(it.term));
    [older, all].concat()
}

pub(super) fn encode(all: &[Leadership]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in all.iter().flat_map(|it| [it.index, it.term, it.leader, it.id.into()]) {
        put_varint(&mut bytes, number);
    }
    bytes
}

pub(crate) fn decode(mut bytes: &[u8]) -> Vec<Leadership> {
    let mut number = || take_varint(&mut bytes);
    let next =
        || Some(Leadership { index: number()?, term: number()?, leader: number()?, id: number()? as u32 });
    std::iter::from_fn(next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_keeps_the_committed_leaderships_and_the_newest_in_either_order() {
        let of = |term, index| Leadership { index, term, leader: 0, id: 7 };
        let committed = Vec::from_iter((1..8).map(|term| of(term, 10 * term)));
        let others = Vec::from_iter((5..13).map(|term| of(term, UNCOMMITTED)));
        let expected = [&committed[..], &[of(12, UNCOMMITTED)]].concat();
        assert_eq!(merge(&committed, &others, &Terms::default()), expected);
        assert_eq!(merge(&others, &committed, &Terms::default()), expected);
    }

    #[test]
    fn an_old_leadership_is_kept_as_long_as_its_term() {
        let all = Vec::from_iter((1..20).map(|term| Leadership { index: 10 * term, term, leader: 0, id: 7 }));
        let terms = Terms { forgotten_to: 29, runs: vec![(30, 39, 3)] };
        assert_eq!(merge(&all, &[], &terms), [&all[2..3], &all[11..]].concat());
    }
}
