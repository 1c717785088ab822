//! The whole control state, as state headers and footers hold it: the Raft state of every group, followed by
//! the application records.
//!
//! The types in [`crate::state`] are exhaustive and have no place for records, so these extend them. A state
//! without records has the same encoding in both modules.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use crate::application::{Change, Records, put_bytes, take_bytes};
use crate::log_manifest::LogManifest;
use crate::parts::Parts;
use crate::record::{put_varint, take_varint};
use crate::state;
use crate::types::{GroupId, Incarnation, Position, SegmentId};

/// One group, without its entries. It dereferences to its Raft state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The vote, commit index, log bounds and snapshot pointer.
    pub raft: state::Group,
    /// The application records.
    pub records: Records,
}

impl Group {
    /// A group without entries, vote, snapshot or records.
    #[must_use]
    pub fn new(incarnation: Incarnation) -> Self {
        state::Group::new(incarnation).into()
    }

    /// An upper bound on the group's encoded length, including its records.
    #[must_use]
    pub fn weight(&self) -> u64 {
        self.raft.weight() + self.records.weight()
    }
}

impl From<state::Group> for Group {
    #[inline]
    fn from(raft: state::Group) -> Self {
        Self { raft, records: Records::default() }
    }
}

impl Deref for Group {
    type Target = state::Group;

    #[inline]
    fn deref(&self) -> &state::Group {
        &self.raft
    }
}

impl DerefMut for Group {
    #[inline]
    fn deref_mut(&mut self) -> &mut state::Group {
        &mut self.raft
    }
}

/// Every group by its ID.
pub type Groups = BTreeMap<GroupId, Group>;

/// Encodes the state of every group.
#[must_use]
pub fn encode(groups: &Groups) -> Vec<u8> {
    encode_each(groups.iter().map(|(id, group)| (*id, group)))
}

/// Like [`encode`], for groups in ascending order of ID.
#[must_use]
pub fn encode_each<'a>(groups: impl ExactSizeIterator<Item = (GroupId, &'a Group)>) -> Vec<u8> {
    let mut records = Vec::new();
    let mut out = state::encode_each(groups.map(|(id, group)| {
        for (key, value) in group.records.with_prefix(b"") {
            put_varint(&mut records, id.0);
            put_bytes(&mut records, key);
            put_bytes(&mut records, value);
        }
        (id, &group.raft)
    }));
    out.extend(records);
    out
}

/// Decodes the state of every group; `None` if the bytes are malformed.
#[must_use]
pub fn decode(mut bytes: &[u8]) -> Option<Groups> {
    let mut groups: Groups = state::take_groups(&mut bytes)?;
    while !bytes.is_empty() {
        let group = groups.get_mut(&GroupId(take_varint(&mut bytes)?))?;
        let (key, value) = (take_bytes(&mut bytes)?, take_bytes(&mut bytes)?);
        group.records.apply(Change::new(key, Some(value)));
    }
    Some(groups)
}

/// The state header at the start of a segment. [`state::Checkpoint::around`] encodes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateHeader {
    /// The predecessor.
    pub previous: SegmentId,
    /// The last position that recovery rewrote into this segment.
    pub recovered_to: Position,
    /// The state of every group at the cut.
    pub groups: Groups,
    /// What the store consisted of at the cut. Releases up to 8781872 wrote none.
    pub manifest: Option<Box<LogManifest>>,
}

impl StateHeader {
    /// Decodes the payload of a state header; `None` if it is malformed. If the state follows in parts,
    /// `groups` is empty.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<(Self, Option<Parts>)> {
        let previous = SegmentId(state::take_bounded(&mut bytes)?);
        let recovered_to = Position(state::take_bounded(&mut bytes)?);
        let parts = Parts::decode(bytes);
        let groups = if parts.is_some() { Groups::new() } else { decode(bytes)? };
        Some((
            Self { previous, recovered_to, groups, manifest: LogManifest::of_state(bytes).map(Box::new) },
            parts,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_follow_an_unchanged_raft_state() {
        let (id, mut group) = (GroupId(u64::MAX), Group::new(Incarnation(1)));
        let raft = state::encode(&state::Groups::from([(id, group.raft.clone())]));
        assert_eq!(encode(&Groups::from([(id, group.clone())])), raft);

        group.records.apply(Change::new(&[1; 200], Some(&[2; 20_000])));
        let weight = group.records.weight();
        let groups = Groups::from([(id, group)]);
        let bytes = encode(&groups);
        assert!(bytes.starts_with(&raft) && (bytes.len() - raft.len()) as u64 <= weight);
        assert_eq!(decode(&bytes), Some(groups));
        assert_eq!(state::decode(&bytes), None, "the released decoder never drops records silently");
        assert_eq!(decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(decode(&[&raft[..], &[3, 0, 0]].concat()), None, "a record of a missing group");
    }
}
