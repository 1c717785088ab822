//! The log manifest: what a store consisted of when a segment was started.
//!
//! It is a part of the encoded state, so it is as durable and as redundant as that. It takes the form of an extra row for the
//! first group, which that group's real row then replaces. Releases that do not know it therefore skip it.

use crate::application::{put_bytes, take_bytes};
use crate::record::{Item, Name, put_items, put_varint, take_items, take_varint};
use crate::timeline::{Lineage, Stamp};
use crate::types::{GroupId, Index};

/// The row between its group id and the length of its vote. Its flags say that it has a vote, and that this is a manifest.
const ROW: [u8; 25] = {
    let mut row = [0; 25];
    row[6] = 1 | 4;
    row
};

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

    /// Adds the manifest to an encoded state. If the result would exceed `room` bytes, the oldest segments and each group's
    /// oldest leaders are left out. A state without groups stays as it is.
    #[must_use]
    pub fn add_to(&self, state: Vec<u8>, room: u64) -> Vec<u8> {
        let Some(mut joined) = self.join(&state) else { return state };
        // An item takes several bytes, so no more than this many can fit.
        let mut most = usize::try_from(room / 4).unwrap_or(usize::MAX);
        while joined.len() as u64 > room {
            if most == 0 {
                return state;
            }
            most = most * 2 / 3;
            joined = self.trimmed(most).join(&state).expect("the state has a group");
        }
        joined
    }

    fn trimmed(&self, most: usize) -> Self {
        let of_one_group = |a: &Item, b: &Item| a.name.group == b.name.group;
        let groups = self.entries.chunk_by(of_one_group);
        let entries = groups.flat_map(|items| &items[items.len().saturating_sub(most)..]);
        // Retained entries are of use only from the first one on.
        let retained = self.retained.chunk_by(of_one_group).flat_map(|items| items.iter().take(4 * most + 1));
        let mut lineage = self.lineage.clone();
        lineage.trim(most);
        Self::new(self.stamp, lineage, entries.cloned().collect(), retained.cloned().collect())
    }

    fn join(&self, mut state: &[u8]) -> Option<Vec<u8>> {
        let groups = take_varint(&mut state)?;
        let first_group = take_varint(&mut { state })?;
        let mut body = self.stamp.encode(0).to_vec();
        self.lineage.append(&mut body);
        for items in [&self.entries, &self.retained] {
            let mut encoded = Vec::new();
            put_items(&mut encoded, items, true);
            put_bytes(&mut body, &encoded);
        }
        let mut out = Vec::new();
        put_varint(&mut out, groups + 1);
        put_varint(&mut out, first_group);
        out.extend_from_slice(&ROW);
        put_bytes(&mut out, &body);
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
        let entries = take_items(take_bytes(&mut body)?, true)?;
        let retained = take_items(take_bytes(&mut body)?, true)?;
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
    use crate::types::{Incarnation, LeaderTag, LogId};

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
        let whole = LogManifest::new(
            Stamp::new(5, true),
            Lineage::default(),
            (1..30).map(of_term).collect(),
            vec![of_term(30)],
        );
        let needed = whole.add_to(plain.clone(), u64::MAX).len();
        for room in plain.len()..=needed {
            let joined = whole.add_to(plain.clone(), room as u64);
            assert!(joined.len() <= room);
            assert_eq!(state::decode(&joined).as_ref(), Some(&groups));
            let found = LogManifest::of_state(&joined);
            assert_eq!(found.as_ref() == Some(&whole), room == needed);
            assert!(found.map_or(room < 70, |found| whole.entries.ends_with(&found.entries)), "{room}");
        }
    }
}
