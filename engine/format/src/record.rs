//! Records, and the encoding of a frame's record index (its `Directory`).
//!
//! The index names every record of the frame, in order. It is run-length encoded: one item covers consecutive
//! entries of the same group, kind, term and leader.

use std::sync::Arc;

use crate::checksum::{GOLDEN, mix, plain_crc, seed};
use crate::layout::{Field, numbered};
use crate::types::{
    Digest, END, Entry, EntryKind, GroupId, Incarnation, Index, LeaderTag, LogId, SnapshotOwner,
    SnapshotPointer, Term, Vote, VoteKey,
};

/// The kind of a record. The discriminants are stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Kind {
    /// An entry for the state machine.
    Command = 1,
    /// An entry that changes the membership.
    Membership = 2,
    /// A vote; the term is the vote's. With some indexes, a change to an [application record](crate::application).
    Vote = 3,
    /// A commit index.
    Commit = 4,
    /// Removes the entries from the index on; the term is that of the last entry kept.
    Truncate = 5,
    /// Removes the entries up to the index; the term is that of the last one removed.
    Compact = 6,
    /// Creates a group; its incarnation is this record's position.
    CreateGroup = 7,
    /// Removes a group.
    RemoveGroup = 8,
    /// Points to a snapshot.
    Snapshot = 9,
    /// Points to a snapshot and replaces the log below it, or all of it, in one step.
    Install = 10,
}

numbered!(Kind: u8 {
    Command Membership Vote Commit Truncate Compact CreateGroup RemoveGroup Snapshot Install
});

impl Kind {
    /// Whether it is an entry of a log.
    #[must_use]
    #[inline]
    pub fn is_entry(self) -> bool {
        matches!(self, Kind::Command | Kind::Membership)
    }

    /// Whether a frame with this record is duplicated, because no later record repeats it and it must not be
    /// lost.
    #[must_use]
    #[inline]
    pub fn wants_twin(self) -> bool {
        matches!(self, Kind::Vote | Kind::CreateGroup | Kind::RemoveGroup | Kind::Snapshot | Kind::Install)
    }

    /// The kind as one word.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Kind::Command => "command",
            Kind::Membership => "membership",
            Kind::Vote => "vote",
            Kind::Commit => "commit",
            Kind::Truncate => "truncate",
            Kind::Compact => "compact",
            Kind::CreateGroup => "create_group",
            Kind::RemoveGroup => "remove_group",
            Kind::Snapshot => "snapshot",
            Kind::Install => "install",
        }
    }

    /// The kind of an entry.
    #[must_use]
    #[inline]
    pub fn of_entry(kind: EntryKind) -> Self {
        match kind {
            EntryKind::Command => Kind::Command,
            EntryKind::Membership => Kind::Membership,
        }
    }

    /// The entry kind, if it is an entry.
    #[must_use]
    pub fn entry(self) -> Option<EntryKind> {
        match self {
            Kind::Command => Some(EntryKind::Command),
            Kind::Membership => Some(EntryKind::Membership),
            _ => None,
        }
    }
}

/// A record's identity: everything but its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// The kind of record.
    pub kind: Kind,
    /// Its group.
    pub group: GroupId,
    /// Distinguishes the group from earlier ones with the same ID.
    pub incarnation: Incarnation,
    /// Index and term. Their meaning depends on the [`Kind`].
    pub id: LogId,
    /// The leader that created the entry.
    pub leader: LeaderTag,
}

impl Name {
    /// The checksum of a payload. It covers the name and the segment's salt, so misplaced bytes fail it.
    #[must_use]
    #[inline]
    pub fn checksum(&self, salt: u64, payload: &[u8]) -> u32 {
        plain_crc(payload) ^ seed(mix(salt, self.number()))
    }

    /// What is stored, with a length of 0, for an entry whose payload and checksum are both lost.
    #[must_use]
    pub fn unknown_checksum(&self, salt: u64) -> u32 {
        !self.checksum(salt, &[])
    }

    /// A hash of the name, without the leader.
    #[inline]
    fn number(&self) -> u64 {
        let Self { kind, group, incarnation, id, .. } = *self;
        let fold = |number: u64, field| number.wrapping_mul(GOLDEN).wrapping_add(field);
        [group.0, incarnation.0, id.term.0, kind as u64, id.index.0].into_iter().fold(0, fold)
    }

    /// Whether all indexes of a run of `count` records are below [`END`].
    #[must_use]
    pub fn fits(&self, count: u32) -> bool {
        self.id.index.0.checked_add(u64::from(count)).is_some_and(|end| end <= END)
    }

    /// Whether `next` is the name `n` places further in a run.
    #[must_use]
    #[inline]
    pub fn goes_on_with(&self, n: u32, next: &Self) -> bool {
        let Self { kind, group, incarnation, id, leader } = self;
        (*group, id.index.0 + u64::from(n), id.term) == (next.group, next.id.index.0, next.id.term)
            && (kind, incarnation, leader) == (&next.kind, &next.incarnation, &next.leader)
    }

    /// The name `n` places further in a run.
    #[must_use]
    #[inline]
    pub fn at(&self, n: u32) -> Self {
        let index = Index(self.id.index.0 + u64::from(n));
        Self { id: LogId { index, ..self.id }, ..*self }
    }
}

/// A record: a name and a payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its identity.
    pub name: Name,
    /// Its payload.
    pub data: Arc<[u8]>,
}

impl Record {
    /// The entry, if it is one.
    #[must_use]
    pub fn entry(&self) -> Option<Entry> {
        let kind = self.name.kind.entry()?;
        Some(Entry { id: self.name.id, leader: self.name.leader, kind, data: self.data.clone() })
    }

    /// The vote, if it is a well-formed one.
    #[must_use]
    pub fn vote(&self) -> Option<Vote> {
        let (rank, data) = self.data.split_first_chunk::<16>()?;
        let key = VoteKey { term: self.name.id.term, rank: u128::from_le_bytes(*rank) };
        self.name.is_vote().then(|| Vote { key, data: data.into() })
    }

    /// The bytes of a vote record.
    #[must_use]
    pub fn vote_data(vote: &Vote) -> Arc<[u8]> {
        [&vote.key.rank.to_le_bytes()[..], &vote.data].concat().into()
    }

    /// The snapshot pointer, and for an install whether the suffix is kept.
    #[must_use]
    pub fn pointer(&self) -> Option<(SnapshotPointer, bool)> {
        let [owner, keep, digest @ ..] = &self.data[..] else { return None };
        let owner = match owner {
            1 => SnapshotOwner::Owned,
            2 => SnapshotOwner::External,
            _ => return None,
        };
        let digest = Digest(digest.try_into().ok()?);
        let pointer = SnapshotPointer { id: self.name.id, owner, digest };
        matches!(self.name.kind, Kind::Snapshot | Kind::Install).then_some((pointer, *keep == 1))
    }

    /// The bytes of a snapshot or install record.
    #[must_use]
    pub fn pointer_data(pointer: &SnapshotPointer, keep_suffix: bool) -> Arc<[u8]> {
        let owner = match pointer.owner {
            SnapshotOwner::Owned => 1,
            SnapshotOwner::External => 2,
        };
        [&[owner, u8::from(keep_suffix)][..], &pointer.digest.0].concat().into()
    }
}

/// One item of a record index: a record, or a run of entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The name of the first record.
    pub name: Name,
    /// The length and checksum of each payload. Empty in the copy that the next frame repeats.
    pub sizes: Vec<(u32, u32)>,
    /// How many records.
    pub count: u32,
}

/// A frame's record index, as the writer builds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// How many records each item names.
    pub counts: Vec<u32>,
    /// Length and checksum of each record's bytes.
    pub sizes: Vec<(u32, u32)>,
    /// The encoded index without lengths and checksums, for the next frame to repeat.
    pub echo: Vec<u8>,
    /// The total length of the payloads.
    pub payload_len: usize,
    /// Whether there is a control record (any record that is not an entry).
    pub control: bool,
    /// Whether a record requires the frame to be duplicated.
    pub wants_twin: bool,
}

impl Directory {
    /// Appends the index of these records to `out`, and replaces the contents of `self` with it.
    pub fn write(&mut self, out: &mut Vec<u8>, records: &[Record], salt: u64) {
        let Self { counts, sizes, echo, payload_len, control, wants_twin } = self;
        counts.clear();
        sizes.clear();
        echo.clear();
        (*control, *wants_twin) = (false, false);
        // A separate pass, so that the CPU can overlap the checksums.
        sizes.extend(records.iter().map(move |Record { name, data }| {
            let len = u32::try_from(data.len()).expect("admission bounds a record's length");
            (len, name.checksum(salt, data))
        }));
        *payload_len = sizes.iter().map(|(len, _)| *len as usize).sum();
        let (mut sizes, mut coder) = (&sizes[..], Coder::new(out));
        for run in records.chunk_by(|a, b| a.name.goes_on_with(1, &b.name) && a.name.kind.is_entry()) {
            let name = &run[0].name;
            let count = u32::try_from(run.len()).expect("admission bounds the records of a frame");
            counts.push(count);
            if !name.kind.is_entry() {
                *control = true;
                *wants_twin |= name.kind.wants_twin();
            }
            let start = coder.name(name, count);
            coder.repeat(start, echo);
            let own = sizes.split_off(..run.len()).expect("each record has a size");
            own.iter().for_each(|size| coder.size(*size));
        }
        coder.flush();
    }
}

/// Encodes a record index. With `echo`, omits lengths and checksums.
pub fn put_items(out: &mut Vec<u8>, items: &[Item], echo: bool) {
    let mut coder = Coder::new(out);
    for item in items {
        coder.name(&item.name, item.count);
        let sizes = if echo { &[][..] } else { &item.sizes };
        sizes.iter().for_each(|size| coder.size(*size));
    }
    coder.flush();
}

/// An upper bound on an encoded name with its count, and on an encoded size.
const LONGEST: u8 = 64;

/// Encodes a record index through a buffer that any `u8` can index, which avoids a bounds check for each
/// byte.
struct Coder<'a> {
    out: &'a mut Vec<u8>,
    buffer: [u8; 256 + LONGEST as usize],
    len: u8,
}

impl<'a> Coder<'a> {
    fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, buffer: [0; _], len: 0 }
    }

    /// Encodes a name, and returns its offset in the buffer.
    #[inline(always)]
    fn name(&mut self, name: &Name, count: u32) -> u8 {
        let Name { kind, group, incarnation, id, leader } = name;
        let start = self.make_room();
        let mut len = start;
        let mut push = pusher(&mut self.buffer, &mut len);
        push(*kind as u8);
        for n in [group.0, incarnation.0, id.index.0, id.term.0] {
            varint(n, &mut push);
        }
        push(u8::try_from(leader.as_bytes().len()).expect("a tag has up to 16 bytes"));
        leader.as_bytes().iter().copied().for_each(&mut push);
        varint(count.into(), push);
        self.len = len;
        start
    }

    #[inline]
    fn size(&mut self, (bytes, sum): (u32, u32)) {
        let mut len = self.make_room();
        varint(bytes.into(), pusher(&mut self.buffer, &mut len));
        self.buffer[usize::from(len)..][..4].copy_from_slice(&sum.to_le_bytes());
        self.len = len + 4;
    }

    /// Copies the last name. A fixed-length copy avoids a call to `memcpy`.
    #[inline]
    fn repeat(&self, start: u8, to: &mut Vec<u8>) {
        let end = to.len() + usize::from(self.len - start);
        to.extend_from_slice(&self.buffer[usize::from(start)..][..usize::from(LONGEST)]);
        to.truncate(end);
    }

    #[inline]
    fn make_room(&mut self) -> u8 {
        if self.len > u8::MAX - LONGEST {
            self.flush();
        }
        self.len
    }

    #[inline]
    fn flush(&mut self) {
        self.out.extend_from_slice(&self.buffer[..usize::from(std::mem::take(&mut self.len))]);
    }
}

/// Returns a closure that appends one byte to the buffer.
#[inline]
fn pusher(buffer: &mut [u8], len: &mut u8) -> impl FnMut(u8) {
    |byte| {
        buffer[usize::from(*len)] = byte;
        *len += 1;
    }
}

/// Decodes a record index that fills `bytes`; `None` if it is malformed.
#[must_use]
pub fn take_items(mut bytes: &[u8], echo: bool) -> Option<Vec<Item>> {
    let mut items = Vec::new();
    while !bytes.is_empty() {
        let kind = Kind::take(&mut bytes)?;
        let group = GroupId(take_varint(&mut bytes)?);
        let incarnation = Incarnation(take_varint(&mut bytes)?);
        let id = LogId { index: Index(take_varint(&mut bytes)?), term: Term(take_varint(&mut bytes)?) };
        let (len, rest) = bytes.split_first()?;
        let (tag, rest) = rest.split_at_checked(usize::from(*len))?;
        bytes = rest;
        let name = Name { kind, group, incarnation, id, leader: LeaderTag::new(tag)? };
        let count = u32::try_from(take_varint(&mut bytes)?).ok()?;
        // Each size takes five bytes at least: bounded before anything is allocated.
        let fits = echo || count as usize <= bytes.len() / 5;
        if count == 0 || (count > 1 && !kind.is_entry()) || !fits || !name.fits(count) {
            return None;
        }
        let sizes = if echo { Vec::new() } else { take_sizes(&mut bytes, count)? };
        items.push(Item { name, sizes, count });
    }
    Some(items)
}

fn take_sizes(bytes: &mut &[u8], count: u32) -> Option<Vec<(u32, u32)>> {
    let mut sizes = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let len = u32::try_from(take_varint(bytes)?).ok()?;
        let (sum, rest) = bytes.split_first_chunk::<4>()?;
        *bytes = rest;
        sizes.push((len, u32::from_le_bytes(*sum)));
    }
    Some(sizes)
}

/// Writes an unsigned LEB128 number.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, n: u64) {
    varint(n, |byte| out.push(byte));
}

#[inline]
fn varint(mut n: u64, mut push: impl FnMut(u8)) {
    while n >= 0x80 {
        push((n & 0x7f) as u8 | 0x80);
        n >>= 7;
    }
    push(n as u8);
}

/// Reads an unsigned LEB128 number; `None` if it is cut short or over 64 bits.
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut n = 0u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let part = u64::from(byte & 0x7f);
        if shift == 63 && part > 1 {
            return None;
        }
        n |= part << shift;
        if byte & 0x80 == 0 {
            return Some(n);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: Kind, index: u64, data: &[u8]) -> Record {
        let name = Name {
            kind,
            group: GroupId(300),
            incarnation: Incarnation(1),
            id: LogId::new(index, 7),
            leader: LeaderTag::new(b"n1").unwrap(),
        };
        Record { name, data: data.into() }
    }

    #[test]
    fn runs_are_joined_and_read_back() {
        let records = [
            record(Kind::Command, 5, b"a"),
            record(Kind::Command, 6, b""),
            record(Kind::Membership, 7, b"m"),
            record(Kind::Commit, 6, b""),
            record(Kind::Command, 8, b"b"),
        ];
        let (mut directory, mut whole) = (Directory::default(), Vec::new());
        directory.write(&mut whole, &records, 9);
        assert_eq!(directory.counts, [2, 1, 1, 1]);
        let items = take_items(&whole, false).unwrap();
        let sizes: Vec<_> = items.iter().flat_map(|i| i.sizes.clone()).collect();
        assert_eq!(sizes, directory.sizes);
        let sum = |r: &Record| (u32::try_from(r.data.len()).unwrap(), r.name.checksum(9, &r.data));
        assert_eq!(sizes, records.iter().map(sum).collect::<Vec<_>>());
        let first = |item: &Item| (item.name, item.count);
        let names = [(0, 2), (2, 1), (3, 1), (4, 1)].map(|(n, count)| (records[n].name, count));
        assert_eq!(items.iter().map(first).collect::<Vec<_>>(), names);
        for (echo, bytes) in [(false, &whole), (true, &directory.echo)] {
            let back = take_items(bytes, echo).unwrap();
            assert_eq!(back.iter().map(first).collect::<Vec<_>>(), names);
            assert!(back.iter().all(|item| item.sizes.is_empty() == echo));
            let mut again = Vec::new();
            put_items(&mut again, &items, echo);
            assert_eq!(&again, bytes);
            for cut in 1..bytes.len() {
                let short = take_items(&bytes[..cut], echo);
                assert!(short.is_none_or(|s| s.len() < items.len()));
            }
        }
    }

    #[test]
    fn the_longest_record_header_round_trips_at_any_offset() {
        let longest = Name {
            group: GroupId(u64::MAX),
            incarnation: Incarnation(u64::MAX),
            id: LogId::new(END - u64::from(u32::MAX), u64::MAX),
            leader: LeaderTag::new(&[0xff; 16]).unwrap(),
            kind: Kind::Command,
        };
        let item = |name, count| Item { name, sizes: Vec::new(), count };
        for short in 0..256 {
            let mut items = vec![item(record(Kind::Commit, 1, b"").name, 1); short];
            items.extend(vec![item(longest, u32::MAX); 5]);
            let mut bytes = Vec::new();
            put_items(&mut bytes, &items, true);
            assert_eq!(take_items(&bytes, true), Some(items));
        }
    }

    #[test]
    fn a_payload_checksum_depends_on_the_record_header_and_segment() {
        let mut sums = std::collections::BTreeSet::new();
        for n in 0..4u64.pow(6) {
            let [salt, group, incarnation, index, term, kind] =
                [0, 2, 4, 6, 8, 10].map(|shift| n >> shift & 3);
            let name = Name {
                kind: [Kind::Command, Kind::Membership, Kind::Vote, Kind::Commit][kind as usize],
                group: GroupId(group),
                incarnation: Incarnation(incarnation),
                id: LogId::new(index, term),
                leader: LeaderTag::NONE,
            };
            assert!(sums.insert(name.checksum(crate::checksum::salt([7; 16], salt, 1), b"")), "{name:?}");
        }
    }

    #[test]
    fn varints_round_trip_at_boundary_values() {
        for n in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX] {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, n);
            assert_eq!(take_varint(&mut &bytes[..]), Some(n));
            assert_eq!(take_varint(&mut &bytes[..bytes.len() - 1]), None);
        }
        assert_eq!(take_varint(&mut &[0xff; 11][..]), None);
    }
}
