//! raft-rs: each shape of store into seawall and back, bad sources, and a target that differs or is full.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, RawNode, Storage, StorageError};
use seawall::{CreateOptions, Engine, GroupId};
use seawall_raft::{Action, Group, Supervisor, Wait};

use super::{assert_fails, temporary};
use crate::raft_rs::{Export, Import, StoredSnapshot, copy, migrate, verify};
use crate::{BoxError, Migration, Options, Outcome, Source, Summary};

#[derive(Clone, Debug, Default, PartialEq)]
struct Memory {
    hard: HardState,
    conf: ConfState,
    applied: u64,
    compacted: (u64, u64),
    entries: Vec<Entry>,
    snapshot: Option<(SnapshotMetadata, Vec<u8>)>,
    /// Whether appends and reads of the snapshot's data fail.
    is_broken: bool,
}

/// Entries 5 to 14 and a snapshot at 6, applied up to 8 and committed up to 9.
fn source() -> Memory {
    let entry = |index| Entry { index, term: 2, data: vec![index as u8].into(), ..Entry::default() };
    let mut metadata = SnapshotMetadata { index: 6, term: 2, ..SnapshotMetadata::default() };
    metadata.set_conf_state(ConfState::from(([1, 2], [])));
    Memory {
        hard: HardState { term: 3, vote: 2, commit: 9, ..HardState::default() },
        conf: ConfState::from(([1, 2, 3], [4])),
        applied: 8,
        compacted: (4, 2),
        entries: (5..15).map(entry).collect(),
        snapshot: Some((metadata, vec![7; 20_000])),
        is_broken: false,
    }
}

type Change = fn(&mut Memory);

fn changed(change: Change) -> Memory {
    let mut store = source();
    change(&mut store);
    store
}

impl Memory {
    fn snapshot_mut(&mut self) -> &mut (SnapshotMetadata, Vec<u8>) {
        self.snapshot.as_mut().unwrap()
    }
}

impl Storage for Memory {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        _: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let find = |index| self.entries.iter().find(|entry| entry.index == index).cloned();
        (low..high).map(|index| find(index).ok_or(StorageError::Unavailable.into())).collect()
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        assert_eq!(index, self.compacted.0);
        Ok(self.compacted.1)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.entries.last().map_or(self.compacted.0, |entry| entry.index))
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        unreachable!("a migration must not make the application build a snapshot")
    }
}

struct Unreadable;

impl Read for Unreadable {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("bad checksum"))
    }
}

impl Export for Memory {
    fn applied_index(&self) -> Result<u64, BoxError> {
        Ok(self.applied)
    }

    fn stored_snapshot(&self) -> Result<Option<StoredSnapshot<'_>>, BoxError> {
        let Some((metadata, data)) = &self.snapshot else { return Ok(None) };
        Ok(Some((metadata.clone(), if self.is_broken { Box::new(Unreadable) } else { Box::new(&data[..]) })))
    }
}

impl Import for Memory {
    fn start_after(&mut self, index: u64, term: u64) -> Result<(), BoxError> {
        (self.compacted, self.applied) = ((index, term), index);
        Ok(())
    }

    fn append_entries(&mut self, entries: &[Entry]) -> Result<(), BoxError> {
        if self.is_broken {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        self.entries.extend_from_slice(entries);
        Ok(())
    }

    fn store_snapshot(&mut self, metadata: &SnapshotMetadata, data: &mut dyn Read) -> Result<(), BoxError> {
        data.read_to_end(&mut self.snapshot.insert((metadata.clone(), Vec::new())).1)?;
        Ok(())
    }

    fn store_state(&mut self, hard: &HardState, conf: &ConfState, applied: u64) -> Result<(), BoxError> {
        (self.hard, self.conf, self.applied) = (hard.clone(), conf.clone(), applied);
        Ok(())
    }
}

fn open(path: &Path, is_new: bool) -> Result<Group, BoxError> {
    if is_new {
        Engine::create(path, &CreateOptions { segment_bytes: 256 << 10, ..CreateOptions::new(1, 1) })?;
    }
    Ok(Group::open(&Arc::new(Engine::open(path, seawall::Options::default())?.0), 1)?)
}

#[test]
fn every_shape_of_store_moves_to_seawall_starts_raft_and_moves_back() {
    let shapes: [Change; 6] = [
        |_| {},
        // The application keeps its snapshots.
        |store| store.snapshot = None,
        // The configuration is stored only with the snapshot.
        |store| (store.applied, store.conf) = (6, store.snapshot_mut().0.get_conf_state().clone()),
        // The log is compacted up to the snapshot.
        |store| (store.compacted, store.entries) = ((6, 2), store.entries.split_off(2)),
        // No entry is left.
        |store| (store.compacted, store.applied, store.snapshot, store.entries) = ((9, 2), 9, None, vec![]),
        // Nothing was compacted or applied.
        |store| {
            store.entries.iter_mut().for_each(|entry| entry.index -= 4);
            (store.compacted, store.applied, store.snapshot) = ((0, 0), 0, None);
        },
    ];
    for store in shapes.map(changed) {
        let (_dir, [old, new]) = temporary(["old", "new"]);
        std::fs::write(&old, "stands for the store in memory").unwrap();
        let migrated = migrate(Migration::new(old, &new, 1), |_| Ok(Source::of_node(store.clone(), 1)), open);
        let summary = Summary { entries: store.entries.len() as u64, has_snapshot: store.snapshot.is_some() };
        assert_eq!(migrated.unwrap(), Outcome::Migrated(summary));

        let (group, mut back) = (open(&new, false).unwrap(), Memory::default());
        copy(&group, &mut back, &mut Options::default()).unwrap();
        assert_eq!(back, store);
        let config = raft::Config { id: 1, applied: store.applied, ..raft::Config::default() };
        let node = RawNode::new(&config, group, &slog::Logger::root(slog::Discard, slog::o!())).unwrap();
        assert_eq!(node.raft.hard_state(), store.hard);
    }
}

#[test]
fn a_node_that_has_cut_a_write_still_waits_for_its_peers_after_a_migration() {
    for is_torn in [false, true] {
        let (_dir, [live, old, new]) = temporary(["live", "old", "new"]);
        drop(open(&live, true).unwrap());
        let options = seawall::Options { driver: seawall::Driver::Caller, ..seawall::Options::default() };
        let mut group = Group::open(&Arc::new(Engine::open(&live, options).unwrap().0), 1).unwrap();
        copy(&changed(|_| {}), &mut group, &mut Options::default()).unwrap();
        let index = group.last_index().unwrap() + 1;
        let term = group.term(index - 1).unwrap();
        group
            .engine()
            .append(GroupId(1), &[seawall::Entry::command(index, term, *b"the last write")])
            .unwrap();
        seawall_testkit::files::copy_tree(&live, &old);
        for file in std::fs::read_dir(&old).unwrap().flatten().filter(|_| is_torn) {
            let mut bytes = std::fs::read(file.path()).unwrap_or_default();
            if let Some(at) = bytes.windows(14).position(|part| part == b"the last write") {
                bytes[at] ^= 1;
                std::fs::write(file.path(), bytes).unwrap();
            }
        }

        migrate(Migration::new(old, &new, 1), |path| Ok(Source::of_node(open(path, false)?, 1)), open)
            .unwrap();
        let action = Supervisor::new(&open(&new, false).unwrap(), 1).step(None, |_, _| None).unwrap();
        assert_eq!(matches!(action, Action::Wait(Wait::CutWrite { .. })), is_torn, "{action:?}");
    }
}

#[test]
fn seawall_may_report_all_but_the_last_configuration_change_as_committed() {
    let store = changed(|store| {
        store.entries[6..8].iter_mut().for_each(|entry| entry.set_entry_type(EntryType::EntryConfChangeV2));
    });
    let dir = tempfile::tempdir().unwrap();
    let mut group = open(dir.path(), true).unwrap();
    copy(&store, &mut group, &mut Options::default()).unwrap();
    assert_eq!(group.initial_state().unwrap().hard_state.commit, 11);
    verify(&store, &group, &mut Options::default()).unwrap();
    assert_fails(copy(&store, &mut group, &mut Options::default()), "the target is not empty");
    assert!(group.start_log_after(20, 2).is_err());

    let mut too_far = store.clone();
    too_far.hard.commit = 12;
    assert_fails(verify(&store, &too_far, &mut Options::default()), "the commit index is");
}

#[test]
fn a_bad_source_or_a_full_target_is_refused_with_its_cause() {
    let cases: [(Change, &str); 9] = [
        (|store| _ = store.entries.remove(0), "entry 5 is missing"),
        (|store| _ = store.entries.remove(6), "entry 11 is missing"),
        (|store| store.entries[0].term = 1, "entry 5 has a lower term"),
        (|store| store.hard.term = 1, "the term 1 is lower"),
        (|store| store.hard.commit = 15, "the commit index is 15"),
        (|store| store.applied = 15, "the applied index 15 is outside"),
        (|store| store.applied = 3, "the applied index 3 is outside"),
        (|store| store.snapshot_mut().0.index = 3, "the snapshot at 3"),
        (|store| store.is_broken = true, "cannot read the snapshot of the source: bad checksum"),
    ];
    for (change, cause) in cases {
        assert_fails(copy(&changed(change), &mut Memory::default(), &mut Options::default()), cause);
    }
    let mut full = Memory { is_broken: true, ..Memory::default() };
    assert_fails(
        copy(&source(), &mut full, &mut Options::default()),
        "append to the target: no storage space",
    );
}

#[test]
fn every_difference_fails_the_verification() {
    let cases: [(Change, &str); 13] = [
        (|store| store.hard.term = 4, "the term and vote"),
        (|store| store.hard.vote = 0, "the term and vote"),
        (|store| store.hard.commit = 8, "the commit index"),
        (|store| store.hard.commit = 10, "the commit index"),
        (|store| store.compacted.1 = 1, "the compaction point"),
        (|store| _ = store.entries.pop(), "the last index"),
        (|store| store.applied = 7, "the applied index"),
        (|store| store.conf.learners.clear(), "the configuration"),
        (|store| store.snapshot = None, "the snapshot is"),
        (|store| store.snapshot_mut().1[19_999] = 0, "the snapshot's data"),
        (|store| store.snapshot_mut().1.push(7), "the snapshot's data"),
        (|store| store.entries[4].context = vec![1].into(), "entry 9 is missing or changed"),
        (|store| _ = store.entries.remove(4), "entry 9 is missing or changed"),
    ];
    for (change, cause) in cases {
        assert_fails(verify(&source(), &changed(change), &mut Options::default()), cause);
    }
}

#[test]
fn one_of_many_groups_does_not_retire_the_source() {
    let (_dir, [old, file, new]) = temporary(["old", "file", "new"]);
    std::fs::create_dir(&old).unwrap();
    let engine = open(&old.join("log"), true).unwrap().engine().clone();
    for id in [1, 2, 1 | (1 << 63)] {
        copy(&source(), &mut Group::open(&engine, id).unwrap(), &mut Options::default()).unwrap();
    }
    drop(engine);
    let nested = |path: &Path| Ok(Source::of_node(open(&path.join("log"), false)?, 1));
    assert_fails(migrate(Migration::new(&old, &new, 1), nested, open), "has 3 groups");

    std::fs::write(&file, "stands for the store in memory").unwrap();
    let declared = |_: &Path| Ok(Source::of_node(source(), 1).with_group_count(100));
    assert_fails(migrate(Migration::new(&file, &new, 1), declared, open), "has 100 groups");
    assert!(old.is_dir() && file.is_file() && !new.exists());
}
