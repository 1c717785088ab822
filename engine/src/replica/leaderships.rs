//! The newest leaderships of a group, which distinguish two pasts that have equal indexes and terms. Does no I/O.
//!
//! A leader draws an id once it has committed an entry, and its peers copy that from its summary. No leadership outlasts an open of
//! the store, so one history never has two ids for the same leadership.

use seawall_format::record::{put_varint, take_varint};
use serde::{Deserialize, Serialize};

/// The record that holds them, as four varints each.
pub(crate) const KEY: &[u8] = b"seawall/history/leaders";
const KEPT: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Leadership {
    /// A committed entry that the leader wrote. It is the first, unless that was already compacted.
    pub index: u64,
    pub term: u64,
    /// Distinguishes the leaders of one term. It is 0 if a term has only one.
    pub leader: u64,
    pub id: u32,
}

impl Leadership {
    /// Whether no history can have both.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        let is_same_office =
            self.index == other.index || (self.term == other.term && self.leader == other.leader);
        (is_same_office && self.id != other.id) || self.excludes(other.index, other.index, other.term)
    }

    /// Whether no history can have it and these committed entries, because terms never fall.
    pub(super) fn excludes(&self, first: u64, last: u64, term: u64) -> bool {
        (last >= self.index && term < self.term) || (first <= self.index && term > self.term)
    }
}

/// The newest of both lists, oldest first.
pub(super) fn merge(own: &[Leadership], others: &[Leadership]) -> Vec<Leadership> {
    let mut all = own.to_vec();
    all.retain(|old| others.iter().all(|new| new.term != old.term || new.leader != old.leader));
    all.extend(others);
    all.sort_unstable();
    all.split_off(all.len().saturating_sub(KEPT))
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
