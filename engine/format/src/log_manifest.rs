//! The log manifest: what a store consisted of when a segment was started.
//!
//! It is a part of the encoded state, so it is as durable and as redundant as that. It takes the form of an extra row for the
//! first group, which that group's real row then replaces. Releases that do not know it therefore skip it.
//!
//! A manifest that had to be trimmed says nothing about what it omits.

use std::borrow::Cow;

use crate::application::{put_bytes, take_bytes};
use crate::record::{Item, Name, put_items, put_varint, take_items, take_varint};
use crate::timeline::{Lineage, Stamp};
use crate::types::{GroupId, Index};

mod packed;

/// No item of a plain list is shorter than this.
const SHORTEST_ITEM: usize = 7;

/// The row between its group id and the length of its vote. Its flags say that it has a vote, and that this is a manifest.
const ROW: [u8; 25] = {
    let mut row = [0; 25];
    row[6] = 1 | 4;
    row
};

/// How the live entries are encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Plain,
    Packed,
}

/// The segments before one segment, and the entries in them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogManifest {
    /// The stamp of the segment that holds the manifest.
    pub stamp: Stamp,
    /// The earlier segments and their timelines.
    pub lineage: Lineage,
    /// The live entries, ordered by group and index, with one item for each leader. All have the kind of a command.
    pub entries: Vec<Item>,
    /// The entries beyond the log of each recovering group, which are kept until it has caught up.
    pub retained: Vec<Item>,
}

impl Item {
    /// The index after its last record.
    #[must_use]
    pub fn end(&self) -> Index {
        Index(self.name.id.index.0 + u64::from(self.count))
    }
}

impl Name {
    /// Whether the same leader of the same group wrote both entries.
    #[must_use]
    pub fn has_leader_of(&self, other: &Self) -> bool {
        let leader = |name: &Self| (name.group, name.incarnation, name.id.term, name.leader);
        leader(self) == leader(other)
    }
}

impl LogManifest {
    /// A manifest with these fields.
    #[must_use]
    pub fn new(stamp: Stamp, lineage: Lineage, entries: Vec<Item>, retained: Vec<Item>) -> Self {
        Self { stamp, lineage, entries, retained }
    }

    /// The item of [`LogManifest::entries`] that has an entry.
    #[must_use]
    pub fn entry(&self, group: GroupId, index: Index) -> Option<&Item> {
        let at = self.entries.partition_point(|item| (item.name.group, item.end()) <= (group, index));
        self.entries.get(at).filter(|item| item.name.group == group && item.name.id.index <= index)
    }

    /// The items of [`LogManifest::entries`] that belong to a group.
    #[doc(hidden)]
    #[must_use]
    pub fn entries_of(&self, group: GroupId) -> &[Item] {
        let rest = &self.entries[self.entries.partition_point(|item| item.name.group < group)..];
        &rest[..rest.partition_point(|item| item.name.group == group)]
    }

    /// The room that the manifest needs in a state, so that nothing is left out.
    #[doc(hidden)]
    #[must_use]
    pub fn packed_len(&self) -> usize {
        /// The row's group id and length, and the longer count of rows.
        const VARINTS: usize = 10 + 5 + 1;
        VARINTS + ROW.len() + self.body(Form::Packed).len()
    }

    /// Adds the manifest to an encoded state. If the result would exceed `room` bytes even in the packed form, the oldest
    /// leaders of each group are left out, and then the oldest segments. A state without groups stays as it is.
    #[must_use]
    pub fn add_to(&self, state: Vec<u8>, room: u64) -> Vec<u8> {
        let mut kept = Cow::Borrowed(self);
        loop {
            // Release 61b2db10 reads only the plain form.
            let may_fit = (state.len() + SHORTEST_ITEM * kept.entries.len()) as u64 <= room;
            let forms = may_fit.then_some(Form::Plain).into_iter().chain([Form::Packed]);
            let mut joined = forms.filter_map(|form| kept.join(&state, form));
            if let Some(joined) = joined.find(|joined| joined.len() as u64 <= room) {
                return joined;
            }
            match kept.shortened() {
                Some(shorter) => kept = Cow::Owned(shorter),
                None => return state,
            }
        }
    }

    /// The manifest without a third of its least needed list. The newest leader and segment link it to older manifests.
    fn shortened(&self) -> Option<Self> {
        let of_one_group = |a: &Item, b: &Item| a.name.group == b.name.group;
        let longest = |items: &[Item]| items.chunk_by(of_one_group).map(<[_]>::len).max().unwrap_or(0);
        let (mut leaders, mut segments) = (longest(&self.entries), self.lineage.len());
        let mut retained = longest(&self.retained);
        let mut lineage = self.lineage.clone();
        match (leaders, segments, retained) {
            (2.., _, _) | (1, ..=1, ..=1) => leaders = leaders * 2 / 3,
            (_, 2.., _) | (0, 1, ..=1) => {
                // Each range of segments keeps its timeline besides the recent ones, so a limit may leave all as it is.
                while lineage == self.lineage {
                    segments = segments * 2 / 3;
                    lineage.trim(segments);
                }
            }
            (_, _, 2..) => retained = retained * 2 / 3,
            (0, 0, _) => return None,
        }
        let groups = self.entries.chunk_by(of_one_group);
        let entries = groups.flat_map(|items| &items[items.len().saturating_sub(leaders)..]);
        // Retained entries are of use only from the first one on.
        let retained = self.retained.chunk_by(of_one_group).flat_map(|items| items.iter().take(retained));
        Some(Self::new(self.stamp, lineage, entries.cloned().collect(), retained.cloned().collect()))
    }

    fn body(&self, form: Form) -> Vec<u8> {
        let mut body = self.stamp.encode(0).to_vec();
        self.lineage.append(&mut body);
        let plain = if form == Form::Plain { &self.entries[..] } else { &[] };
        for items in [plain, &self.retained] {
            let mut encoded = Vec::new();
            put_items(&mut encoded, items, true);
            put_bytes(&mut body, &encoded);
        }
        if form == Form::Packed {
            put_bytes(&mut body, &packed::encode(&self.entries));
        }
        body
    }

    fn join(&self, mut state: &[u8], form: Form) -> Option<Vec<u8>> {
        let groups = take_varint(&mut state)?;
        let first_group = take_varint(&mut { state })?;
        let mut out = Vec::new();
        put_varint(&mut out, groups + 1);
        put_varint(&mut out, first_group);
        out.extend_from_slice(&ROW);
        put_bytes(&mut out, &self.body(form));
        out.extend_from_slice(state);
        Some(out)
    }

    /// The manifest in an encoded state, if it has a well-formed one.
    #[must_use]
    pub fn of_state(mut state: &[u8]) -> Option<Self> {
        take_varint(&mut state).filter(|rows| *rows > 1)?;
        take_varint(&mut state)?;
        let mut body = take_bytes(&mut state.strip_prefix(&ROW)?)?;
        let stamp = Stamp::decode(body.split_off(..Stamp::LEN)?, 0)?;
        let lineage = Lineage::take(&mut body)?;
        let mut entries = take_items(take_bytes(&mut body)?, true)?;
        let retained = take_items(take_bytes(&mut body)?, true)?;
        if entries.is_empty() {
            entries = take_bytes(&mut body).and_then(packed::decode).unwrap_or_default();
        }
        let is_ordered =
            entries.is_sorted_by(|a, b| (a.name.group, a.end()) <= (b.name.group, b.name.id.index));
        let are_entries = entries.iter().chain(&retained).all(|item| item.name.kind.is_entry());
        (is_ordered && are_entries).then_some(Self { stamp, lineage, entries, retained })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Kind;
    use crate::state::{self, Group, Groups};
    use crate::types::{Epoch, Incarnation, LeaderTag, LogId, Position, SegmentId};

    fn of_term(term: u64) -> Item {
        let id = LogId::new(10 * term, term);
        let name = Name {
            kind: Kind::Command,
            group: GroupId(7),
            incarnation: Incarnation(1),
            id,
            leader: LeaderTag::NONE,
        };
        Item { name, sizes: Vec::new(), count: 10 }
    }

    #[test]
    fn a_manifest_fits_any_room_and_leaves_the_groups_as_they_are() {
        let groups = Groups::from([(GroupId(7), Group::new(Incarnation(1)))]);
        let plain = state::encode(&groups);
        let mut lineage = Lineage::default();
        for n in 1..=12 {
            lineage.set_timeline(Epoch(n), n, Position(n));
            if n <= 6 {
                lineage.add_segment(SegmentId(n), Epoch(n));
            }
        }
        let whole =
            LogManifest::new(Stamp::new(5, true), lineage, (1..30).map(of_term).collect(), vec![of_term(30)]);
        let needed = plain.len() + whole.packed_len();
        let longest = whole.add_to(plain.clone(), u64::MAX).len();
        assert!(needed < longest);
        for room in plain.len()..=longest {
            let joined = whole.add_to(plain.clone(), room as u64);
            assert!(joined.len() <= room);
            assert_eq!(state::decode(&joined).as_ref(), Some(&groups));
            let found = LogManifest::of_state(&joined);
            assert!(room < needed || found.as_ref() == Some(&whole), "{room}");
            assert!(found.map_or(room < 70, |found| whole.entries.ends_with(&found.entries)), "{room}");
        }
    }

    #[test]
    fn the_packed_form_has_these_bytes_and_rejects_a_part_of_a_block() {
        let mut items = [1, 2, 3, 9].map(of_term);
        items[1].name.leader = LeaderTag::new(b"ab").unwrap();
        let first_block = [7, 1, 10, 3, 10, 1, 0, 0, 10, 1, 1, 2, b'a', b'b', 10, 1, 0];
        let bytes = [&first_block[..], &[7, 1, 90, 1, 10, 9, 0]].concat();
        assert_eq!(packed::encode(&items), bytes);
        assert_eq!(packed::decode(&bytes), Some(items.to_vec()));
        for len in (1..bytes.len()).filter(|len| *len != first_block.len()) {
            assert_eq!(packed::decode(&bytes[..len]), None, "{len}");
        }
    }
}
