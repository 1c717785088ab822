//! The state transition function: how a record changes its group's state. Does no I/O.
//!
//! Submission, the writer and recovery all use it. The state depends only on the records applied so far, so a
//! state header and a replay always agree. [`apply`] never fails; [`follows`] checks whether a record is
//! valid.

use seawall_format::control::{Group, Groups};
use seawall_format::record::{Kind, Name, Record};
use seawall_format::types::{GroupId, Index, LogId, Position, SnapshotPointer, Vote};

use crate::state::group_map::ByGroup;

/// A collection of groups, keyed by ID.
pub(crate) trait Table {
    fn group(&mut self, id: GroupId) -> Option<&mut Group>;
    fn create(&mut self, id: GroupId, group: Group);
    fn remove(&mut self, id: GroupId);
}

impl Table for Groups {
    fn group(&mut self, id: GroupId) -> Option<&mut Group> {
        self.get_mut(&id)
    }

    fn create(&mut self, id: GroupId, group: Group) {
        self.insert(id, group);
    }

    fn remove(&mut self, id: GroupId) {
        Self::remove(self, &id);
    }
}

impl Table for ByGroup<Group> {
    #[inline]
    fn group(&mut self, id: GroupId) -> Option<&mut Group> {
        self.get_mut(id)
    }

    fn create(&mut self, id: GroupId, group: Group) {
        self.insert(id, group);
    }

    fn remove(&mut self, id: GroupId) {
        Self::remove(self, id);
    }
}

/// Whether submission would accept this record at `position`, given its group's state. A valid record leaves
/// no gap in the log, and keeps the purged and commit indexes at or below the last index.
#[must_use]
pub(crate) fn follows(group: Option<&Group>, position: Position, record: &Record) -> bool {
    let Name { kind, incarnation, id, .. } = record.name;
    let Some(g) = group else { return kind == Kind::CreateGroup && incarnation.0 == position.0 };
    let there = g.purged.index < id.index && id.index <= g.last.index;
    let possible = match kind {
        Kind::Command | Kind::Membership => id.index == g.last.index.next() && id.term >= g.last.term,
        Kind::Vote if record.name.is_application() => record.change().is_some(),
        Kind::Vote => {
            let above = |new: Vote| g.vote.as_ref().is_none_or(|(_, old)| new.key > old.key);
            record.vote().is_some_and(above)
        }
        Kind::Commit => g.commit < id.index && id.index <= g.last.index,
        Kind::Truncate => there && id.index > g.commit,
        Kind::Compact => there || (id.index > g.last.index && g.snapshot.is_some_and(|(_, p)| p.id == id)),
        Kind::CreateGroup => false,
        Kind::RemoveGroup => true,
        Kind::Snapshot => record.pointer().is_some(),
        Kind::Install => record.pointer().is_some_and(|(_, keeps_suffix)| {
            g.purged.index <= id.index
                && if keeps_suffix { id.index <= g.last.index } else { id.index > g.commit }
        }),
    };
    possible && incarnation == g.incarnation
}

/// Applies the record at `position`: changes, creates or removes one group.
#[inline(always)]
pub(crate) fn apply(groups: &mut impl Table, position: Position, record: &Record) {
    let name = &record.name;
    match name.kind {
        Kind::CreateGroup => groups.create(name.group, Group::new(name.incarnation)),
        Kind::RemoveGroup => groups.remove(name.group),
        _ => {
            if let Some(group) = groups.group(name.group).filter(|g| g.incarnation == name.incarnation) {
                change(group, position, record);
            }
        }
    }
}

/// Applies a record that neither creates nor removes its group.
#[inline(always)]
pub(crate) fn change(group: &mut Group, position: Position, record: &Record) {
    let name = &record.name;
    match name.kind {
        Kind::Command | Kind::Membership => group.last = name.id,
        Kind::Vote if name.is_application() => {
            drop(record.change().map(|change| group.records.apply(change)))
        }
        Kind::Vote => group.vote = record.vote().map(|v| (position, v)),
        Kind::Commit => group.commit = group.commit.max(name.id.index),
        Kind::Truncate => {
            group.last = LogId { index: Index(name.id.index.0.saturating_sub(1)), term: name.id.term };
        }
        Kind::Compact => compact(group, name.id),
        Kind::Snapshot => group.snapshot = record.pointer().map(|(p, _)| (position, p)),
        Kind::Install => {
            if let Some((pointer, keep_suffix)) = record.pointer() {
                install(group, position, pointer, keep_suffix);
            }
        }
        Kind::CreateGroup | Kind::RemoveGroup => unreachable!("these kinds do not modify a group"),
    }
}

fn compact(group: &mut Group, upto: LogId) {
    group.purged = upto;
    if group.last.index <= upto.index {
        group.last = upto;
    }
}

fn install(group: &mut Group, position: Position, pointer: SnapshotPointer, keep_suffix: bool) {
    group.snapshot = Some((position, pointer));
    group.commit = group.commit.max(pointer.id.index);
    group.purged = pointer.id;
    if !keep_suffix {
        group.last = pointer.id;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use seawall_format::control::{decode, encode};
    use seawall_format::types::{Digest, Incarnation, LeaderTag, SnapshotOwner};

    fn record(kind: Kind, id: LogId, data: &[u8]) -> Record {
        let (group, incarnation, leader) = (GroupId(7), Incarnation(3), LeaderTag::NONE);
        Record { name: Name { kind, group, incarnation, id, leader }, data: data.into() }
    }

    /// A log of the entries 3 to 7, committed up to 5, with a peer's snapshot up to 9.
    #[test]
    fn each_record_kind_is_valid_only_at_the_expected_indexes() {
        let id = LogId::new(9, 4);
        let pointer = SnapshotPointer { id, owner: SnapshotOwner::External, digest: Digest([1; 32]) };
        let mut group = Group::new(Incarnation(3));
        (group.purged, group.last, group.commit) = (LogId::new(2, 1), LogId::new(7, 2), Index(5));
        group.snapshot = Some((Position(8), pointer));
        let [keeps, drops] = [true, false].map(|keeps| Record::pointer_data(&pointer, keeps));
        let expected: [(Kind, u64, &[u8], Vec<u64>); 13] = [
            (Kind::Command, 2, &[], vec![8]),
            (Kind::Membership, 3, &[], vec![8]),
            (Kind::Command, 1, &[], vec![]),
            (Kind::Commit, 0, &[], vec![6, 7]),
            (Kind::Truncate, 2, &[], vec![6, 7]),
            (Kind::Compact, 2, &[], (3..=7).collect()),
            (Kind::Compact, 4, &[], vec![3, 4, 5, 6, 7, 9]),
            (Kind::Install, 4, &keeps, (2..=7).collect()),
            (Kind::Install, 4, &drops, (6..=11).collect()),
            (Kind::Snapshot, 4, &drops, (0..=11).collect()),
            (Kind::Snapshot, 4, &[], vec![]),
            (Kind::CreateGroup, 0, &[], vec![]),
            (Kind::RemoveGroup, 0, &[], (0..=11).collect()),
        ];
        let follows = |group: &Group, record: &Record| follows(Some(group), Position(20), record);
        for (kind, term, data, expected) in expected {
            let fits = |index: &u64| follows(&group, &record(kind, LogId::new(*index, term), data));
            assert_eq!((0..=11).filter(fits).collect::<Vec<_>>(), expected, "{kind:?} of term {term}");
        }
        // An empty log has nothing left to compact.
        let mut empty = group.clone();
        (empty.purged, empty.last) = (id, id);
        assert!(!follows(&empty, &record(Kind::Compact, id, &[])));
        group.incarnation = Incarnation(4);
        assert!(!follows(&group, &record(Kind::RemoveGroup, LogId::default(), &[])));
    }

    #[test]
    fn votes_must_increase_and_a_group_starts_with_its_create_record() {
        let mut group = Group::new(Incarnation(3));
        let follows_vote = |group: &Group, term, rank| {
            let data = Record::vote_data(&Vote::new(term, rank, *b"v"));
            follows(Some(group), Position(20), &record(Kind::Vote, LogId::new(0, term), &data))
        };
        assert!(follows_vote(&group, 1, 0));
        group.vote = Some((Position(9), Vote::new(3, 5, *b"v")));
        let offered = [(2, 9), (3, 4), (3, 5), (3, 6), (4, 0)];
        assert_eq!(
            offered.map(|(term, rank)| follows_vote(&group, term, rank)),
            [false, false, false, true, true]
        );
        let first = |kind, at| follows(None, Position(at), &record(kind, LogId::default(), &[]));
        assert!(first(Kind::CreateGroup, 3) && !first(Kind::CreateGroup, 4) && !first(Kind::RemoveGroup, 3));
    }

    #[test]
    fn a_purge_beyond_the_last_entry_survives_state_encoding() {
        let mut group = Group::new(Incarnation(3));
        group.last = LogId::new(9, 3);
        compact(&mut group, LogId::new(100, 5));
        let back = decode(&encode(&Groups::from([(GroupId(7), group)]))).unwrap();
        assert_eq!(back[&GroupId(7)].last, LogId::new(100, 5));
        assert_eq!(back[&GroupId(7)].first(), Index(101));
    }
}
