//! raft-engine as the storage of one raft-rs group. Everything except the entries is kept under keys of the group.
//!
//! The terms of the entries that were written since the open are kept in memory. There is no entry cache.

#[cfg(feature = "migration")]
mod migration;

use std::cell::RefCell;
use std::collections::BTreeMap;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Ready, Storage, StorageError};
use raft_engine::env::{DefaultFileSystem, FileSystem};
use raft_engine::{Engine, LogBatch, MessageExt, Result};

/// The id of the group.
pub const GROUP: u64 = 1;
/// The key of a group's `HardState`.
pub const HARD_STATE: &[u8] = b"hard state";
const MEMBERS: &[u8] = b"members";
/// A `SnapshotMetadata` with the index and term of the entry before the first.
const START: &[u8] = b"start";
const APPLIED: &[u8] = b"applied";
const SNAPSHOT: &[u8] = b"snapshot";

/// Declares raft-rs's entry type to raft-engine.
pub struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

fn failed(error: raft_engine::Error) -> raft::Error {
    raft::Error::Store(match error {
        raft_engine::Error::EntryCompacted => StorageError::Compacted,
        raft_engine::Error::EntryNotFound => StorageError::Unavailable,
        other => StorageError::Other(other.into()),
    })
}

/// An engine with one group.
pub struct RaftEngine<F: FileSystem = DefaultFileSystem> {
    engine: Engine<F>,
    members: ConfState,
    start: SnapshotMetadata,
    hard: RefCell<HardState>,
    /// Maps the first index of each term to that term.
    terms: RefCell<BTreeMap<u64, u64>>,
    /// Whether to read on a new thread. raft-engine caches each thread's last block by its file number, offset and length
    /// alone, so a thread that has read another store could get that store's entries.
    pub reads_on_new_thread: bool,
}

impl<F: FileSystem> RaftEngine<F> {
    /// Loads the group's state.
    pub fn new(engine: Engine<F>) -> Result<Self> {
        Ok(Self {
            members: engine.get_message(GROUP, MEMBERS)?.unwrap_or_default(),
            start: engine.get_message(GROUP, START)?.unwrap_or_default(),
            hard: RefCell::new(engine.get_message(GROUP, HARD_STATE)?.unwrap_or_default()),
            terms: RefCell::default(),
            reads_on_new_thread: false,
            engine,
        })
    }

    /// Starts a new log after a snapshot at index 1. This writes nothing, so the store cannot be reopened.
    pub fn bootstrapped(self, members: ConfState) -> Self {
        let hard = HardState { term: 1, commit: 1, ..HardState::default() }.into();
        let start = SnapshotMetadata { index: 1, term: 1, ..SnapshotMetadata::default() };
        Self { members, start, hard, terms: RefCell::new([(1, 1)].into()), ..self }
    }

    /// The engine.
    pub fn engine(&self) -> &Engine<F> {
        &self.engine
    }

    /// Writes one batch.
    pub fn write(&self, sync: bool, fill: impl FnOnce(&mut LogBatch) -> Result<()>) -> Result<()> {
        let mut batch = LogBatch::default();
        fill(&mut batch)?;
        self.engine.write(&mut batch, sync).map(drop)
    }

    /// Writes the entries and hard state of a `Ready`, and syncs if it requires that.
    pub fn save_ready(&self, ready: &Ready) -> Result<()> {
        let hard = ready.hs().map(|hard| self.hard.replace(hard.clone()));
        self.append(ready.entries(), hard.is_some(), ready.must_sync())
    }

    /// Writes a commit index, without a sync.
    pub fn save_commit(&self, index: u64) -> Result<()> {
        self.hard.borrow_mut().commit = index;
        self.append(&[], true, false)
    }

    /// Writes the applied index, and drops the entries up to and including `upto`, without a sync.
    pub fn compact_log(&self, applied: u64, upto: u64) -> Result<()> {
        self.write(false, |batch| batch.put(GROUP, APPLIED.into(), applied.to_le_bytes().into()))?;
        self.engine.compact_to(GROUP, upto + 1);
        self.engine.purge_expired_files().map(drop)
    }

    fn append(&self, entries: &[Entry], with_hard_state: bool, sync: bool) -> Result<()> {
        self.write(sync, |batch| {
            batch.add_entries::<Entries>(GROUP, entries)?;
            if with_hard_state {
                batch.put_message(GROUP, HARD_STATE.into(), &*self.hard.borrow())?;
            }
            Ok(())
        })?;
        let mut terms = self.terms.borrow_mut();
        for term in entries.chunk_by(|a, b| a.term == b.term) {
            terms.split_off(&term[0].index);
            if terms.last_key_value().is_none_or(|(_, last)| *last != term[0].term) {
                terms.insert(term[0].index, term[0].term);
            }
        }
        Ok(())
    }

    fn read<T: Send>(&self, read: impl FnOnce(&Engine<F>) -> Result<T> + Send) -> raft::Result<T> {
        let engine = &self.engine;
        if !self.reads_on_new_thread {
            return read(engine).map_err(failed);
        }
        let joined = std::thread::scope(|scope| scope.spawn(|| read(engine)).join());
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(failed)
    }
}

impl<F: FileSystem> Storage for RaftEngine<F> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.borrow().clone(), self.members.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let (mut entries, limit) = (Vec::new(), max_size.into().map(|bytes| bytes as usize));
        self.read(|engine| engine.fetch_entries_to::<Entries>(GROUP, low, high, limit, &mut entries))?;
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if let Some((_, term)) = self.terms.borrow().range(..=index).next_back() {
            return Ok(*term);
        }
        match self.read(|engine| engine.get_entry::<Entries>(GROUP, index))? {
            Some(entry) => Ok(entry.term),
            None if index == self.start.index => Ok(self.start.term),
            None if index < self.start.index => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.engine.first_index(GROUP).unwrap_or(self.start.index + 1))
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.engine.last_index(GROUP).unwrap_or(self.start.index))
    }

    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        let stored = self.engine.get_message::<Snapshot>(GROUP, SNAPSHOT).map_err(failed)?;
        let usable = stored.filter(|snapshot| snapshot.get_metadata().index >= request_index);
        usable.ok_or(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
