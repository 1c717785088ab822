//! The encoding of every group's state (vote, commit index, log bounds, snapshot pointer) in state headers
//! and footers.
//!
//! A vote or snapshot pointer keeps its original log position when it is carried into a new segment. The
//! purged and commit indexes never exceed the last index.

use std::collections::BTreeMap;

use crate::parts::Parts;
use crate::record::{put_varint, take_varint};
use crate::types::{
    Digest, END, GroupId, Incarnation, Index, LogId, Position, SegmentId, SnapshotOwner, SnapshotPointer,
    Term, Vote, VoteKey,
};

/// The maximum encoded length of a group, without its vote's payload.
const GROUP_MOST: usize = 176;
/// The vote payload that is reserved for each group.
pub const VOTE_ROOM: usize = 64;
/// The [`Group::weight`] of a group whose vote fits in [`VOTE_ROOM`].
pub const GROUP_WEIGHT: u64 = (GROUP_MOST + VOTE_ROOM) as u64;
/// The maximum length of an encoded state besides its groups.
pub const STATE_OVERHEAD: u64 = 32;

/// One group, without its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Distinguishes the group from earlier ones with the same ID.
    pub incarnation: Incarnation,
    /// The last entry compacted away; the first index is the next.
    pub purged: LogId,
    /// The last entry, or `purged` if there is none.
    pub last: LogId,
    /// The commit index.
    pub commit: Index,
    /// The newest vote and its position.
    pub vote: Option<(Position, Vote)>,
    /// The newest snapshot pointer and its position.
    pub snapshot: Option<(Position, SnapshotPointer)>,
}

impl Group {
    /// A group without entries, vote or snapshot.
    #[must_use]
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            purged: LogId::default(),
            last: LogId::default(),
            commit: Index(0),
            vote: None,
            snapshot: None,
        }
    }

    /// An upper bound on the group's encoded length. It reserves [`VOTE_ROOM`], so that any group can vote.
    #[must_use]
    pub fn weight(&self) -> u64 {
        let vote = self.vote.as_ref().map_or(0, |(_, vote)| vote.data.len());
        (GROUP_MOST + vote.max(VOTE_ROOM)) as u64
    }

    /// The first index of the log.
    #[must_use]
    #[inline]
    pub fn first(&self) -> Index {
        self.purged.index.next()
    }
}

/// Every group by its id.
pub type Groups = BTreeMap<GroupId, Group>;

/// Encodes the state of every group.
#[must_use]
pub fn encode(groups: &Groups) -> Vec<u8> {
    encode_each(groups.iter().map(|(id, group)| (*id, group)))
}

/// Like [`encode`], for groups in ascending order of ID.
#[must_use]
pub fn encode_each<'a>(groups: impl ExactSizeIterator<Item = (GroupId, &'a Group)>) -> Vec<u8> {
    let mut out = Vec::with_capacity(16 + groups.len() * 64);
    put_varint(&mut out, groups.len() as u64);
    for (id, g) in groups {
        let numbers = [
            id.0,
            g.incarnation.0,
            g.purged.index.0,
            g.purged.term.0,
            g.last.index.0,
            g.last.term.0,
            g.commit.0,
        ];
        numbers.iter().for_each(|n| put_varint(&mut out, *n));
        out.push(u8::from(g.vote.is_some()) | u8::from(g.snapshot.is_some()) << 1);
        if let Some((position, vote)) = &g.vote {
            put_varint(&mut out, position.0);
            put_varint(&mut out, vote.key.term.0);
            out.extend_from_slice(&vote.key.rank.to_le_bytes());
            put_varint(&mut out, vote.data.len() as u64);
            out.extend_from_slice(&vote.data);
        }
        if let Some((position, pointer)) = &g.snapshot {
            put_varint(&mut out, position.0);
            put_varint(&mut out, pointer.id.index.0);
            put_varint(&mut out, pointer.id.term.0);
            out.push(if pointer.owner == SnapshotOwner::Owned { 1 } else { 2 });
            out.extend_from_slice(&pointer.digest.0);
        }
    }
    out
}

/// Decodes the state of every group; `None` if the bytes are malformed or have application records, which
/// [`crate::control::decode`] reads.
#[must_use]
pub fn decode(mut bytes: &[u8]) -> Option<Groups> {
    take_groups(&mut bytes).filter(|_| bytes.is_empty())
}

/// Decodes the groups at the start of `bytes`.
pub(crate) fn take_groups<G: From<Group>>(bytes: &mut &[u8]) -> Option<BTreeMap<GroupId, G>> {
    let count = take_varint(bytes)?;
    // Insert one by one: collecting into a map would need twice the memory.
    let mut groups = BTreeMap::new();
    for _ in 0..count {
        let (id, group) = take_group(bytes)?;
        groups.insert(id, group.into());
    }
    Some(groups)
}

/// The state header at the start of a segment. It is unrelated to the checkpoint that a backup writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The predecessor.
    pub previous: SegmentId,
    /// The last position that recovery rewrote into this segment.
    pub recovered_to: Position,
    /// The state of every group at the cut.
    pub groups: Groups,
}

impl Checkpoint {
    /// Encodes the payload of a state header.
    #[must_use]
    pub fn encode(previous: SegmentId, recovered_to: Position, groups: &Groups) -> Vec<u8> {
        Self::around(previous, recovered_to, &encode(groups))
    }

    /// Like [`Checkpoint::encode`], for a state that is already encoded.
    #[must_use]
    pub fn around(previous: SegmentId, recovered_to: Position, state: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, previous.0);
        put_varint(&mut out, recovered_to.0);
        out.extend_from_slice(state);
        out
    }

    /// Decodes the payload of a state header; `None` if it is malformed or has application records, which
    /// [`crate::control::StateHeader`] reads. If the state follows in parts, `groups` is empty.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<(Self, Option<Parts>)> {
        let previous = SegmentId(take_varint(&mut bytes).filter(|n| *n < END)?);
        let recovered_to = Position(take_varint(&mut bytes).filter(|n| *n < END)?);
        let parts = Parts::decode(bytes);
        let groups = if parts.is_some() { Groups::new() } else { decode(bytes)? };
        Some((Self { previous, recovered_to, groups }, parts))
    }
}

/// Decodes a varint that must be below [`END`].
pub(crate) fn take_bounded(bytes: &mut &[u8]) -> Option<u64> {
    take_varint(bytes).filter(|n| *n < END)
}

fn take_log_id(bytes: &mut &[u8]) -> Option<LogId> {
    Some(LogId { index: Index(take_bounded(bytes)?), term: Term(take_varint(bytes)?) })
}

fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (array, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*array)
}

fn take_group(bytes: &mut &[u8]) -> Option<(GroupId, Group)> {
    let id = GroupId(take_varint(bytes)?);
    let incarnation = Incarnation(take_bounded(bytes)?);
    let (purged, last) = (take_log_id(bytes)?, take_log_id(bytes)?);
    let commit = Index(take_bounded(bytes)?);
    if purged.index.max(commit) > last.index {
        return None;
    }
    let [flags] = take_array::<1>(bytes)?;
    let mut group = Group { incarnation, purged, last, commit, vote: None, snapshot: None };
    if flags & 1 != 0 {
        let position = Position(take_bounded(bytes)?);
        let term = Term(take_varint(bytes)?);
        let rank = u128::from_le_bytes(take_array(bytes)?);
        let len = usize::try_from(take_varint(bytes)?).ok()?;
        let (data, rest) = bytes.split_at_checked(len)?;
        *bytes = rest;
        group.vote = Some((position, Vote { key: VoteKey { term, rank }, data: data.into() }));
    }
    if flags & 2 != 0 {
        let position = Position(take_bounded(bytes)?);
        let id = take_log_id(bytes)?;
        let owner = match take_array::<1>(bytes)? {
            [1] => SnapshotOwner::Owned,
            [2] => SnapshotOwner::External,
            _ => return None,
        };
        group.snapshot = Some((position, SnapshotPointer { id, owner, digest: Digest(take_array(bytes)?) }));
    }
    Some((id, group))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Groups {
        let mut groups = Groups::new();
        for id in [0, 7, u64::MAX] {
            let mut group = Group::new(Incarnation(id / 2));
            group.last = LogId::new(9, 3);
            group.commit = Index(4);
            if id != 0 {
                group.vote = Some((Position(12), Vote::new(3, u128::MAX, *b"me")));
            }
            if id != 7 {
                let pointer = SnapshotPointer {
                    id: LogId::new(2, 1),
                    owner: SnapshotOwner::External,
                    digest: Digest([5; 32]),
                };
                group.snapshot = Some((Position(8), pointer));
            }
            groups.insert(GroupId(id), group);
        }
        groups
    }

    #[test]
    fn the_state_round_trips_and_every_truncation_is_rejected() {
        let bytes = encode(&sample());
        assert_eq!(decode(&bytes), Some(sample()));
        for cut in 0..bytes.len() {
            assert_eq!(decode(&bytes[..cut]), None, "cut at {cut}");
        }
        let mut groups = sample();
        groups.get_mut(&GroupId(7)).unwrap().last.index = Index(END);
        assert_eq!(decode(&encode(&groups)), None, "the index is out of range");
        groups.get_mut(&GroupId(7)).unwrap().last.index = Index(3);
        assert_eq!(decode(&encode(&groups)), None, "no commit index is above the last");
    }

    #[test]
    fn an_encoded_group_never_exceeds_its_accounted_size() {
        let most = LogId::new(u64::MAX - 1, u64::MAX);
        let pointer = SnapshotPointer { id: most, owner: SnapshotOwner::External, digest: Digest([255; 32]) };
        let mut group = Group {
            incarnation: Incarnation(u64::MAX),
            purged: most,
            last: most,
            commit: Index(u64::MAX),
            vote: None,
            snapshot: Some((Position(u64::MAX), pointer)),
        };
        for len in [None, Some(0), Some(VOTE_ROOM), Some(300), Some(70_000)] {
            group.vote = len.map(|len| (Position(u64::MAX), Vote::new(u64::MAX, u128::MAX, vec![255; len])));
            let coded = encode(&Groups::from([(GroupId(u64::MAX), group.clone())]));
            assert!(coded.len() as u64 <= group.weight() + STATE_OVERHEAD, "a vote of {len:?} bytes");
        }
    }
}
