//! The stores under raft-rs: seawall's adapter, and a [`Storage`] for raft-engine.
//! Both keep the entries' terms in memory, and neither has an entry cache.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Ready, Storage, StorageError};
use raft_engine::{LogBatch, MessageExt};
use seawall::{CreateOptions, Engine, Options};
use seawall_raft::{ExternalSnapshots, Group, Writer};

use super::{NODES, Store};

const GROUP: u64 = 1;

/// A state machine without state. Both stores record only the index of a snapshot.
struct Stateless;

impl ExternalSnapshots for Stateless {
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }

    fn install(&self, _: &Snapshot) -> raft::Result<()> {
        Ok(())
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(0)
    }
}

impl Store for Group {
    fn create(dir: &Path, node: u64, members: ConfState) -> Result<Self> {
        Engine::create(dir, &CreateOptions::new(1, node))?;
        let group = Group::open(&Arc::new(Engine::open(dir, Options::default())?.0), GROUP)?;
        let group = group.with_external_snapshots(Arc::new(Stateless))?;
        group.bootstrap(&members, b"")?;
        Ok(group)
    }

    fn persist(&self, ready: &Ready) -> Result<()> {
        let mut writer = Writer::new(self.engine());
        writer.ready(self, ready)?;
        Ok(writer.submit()?.wait()?)
    }

    fn commit(&self, index: u64) -> Result<()> {
        let mut writer = Writer::new(self.engine());
        writer.commit(self, index)?;
        Ok(writer.submit()?.wait()?)
    }

    fn compact(&self, applied: u64, upto: u64) -> Result<()> {
        let mut writer = Writer::new(self.engine());
        writer.applied(self, applied, &(NODES, []).into())?;
        writer.submit()?.wait()?;
        Ok(Group::compact(self, upto)?)
    }
}

/// A raft-engine with one group.
pub(crate) struct RaftEngine {
    engine: raft_engine::Engine,
    members: ConfState,
    hard: RefCell<HardState>,
    /// Maps the first index of each term to that term.
    terms: RefCell<BTreeMap<u64, u64>>,
}

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

impl RaftEngine {
    fn write(&self, entries: &[Entry], has_changed: bool, sync: bool) -> Result<()> {
        let mut batch = LogBatch::default();
        batch.add_entries::<Entries>(GROUP, entries)?;
        if has_changed {
            batch.put_message(GROUP, b"hard state".to_vec(), &*self.hard.borrow())?;
        }
        self.engine.write(&mut batch, sync)?;
        let mut terms = self.terms.borrow_mut();
        for term in entries.chunk_by(|a, b| a.term == b.term) {
            terms.split_off(&term[0].index);
            if terms.last_key_value().is_none_or(|(_, last)| *last != term[0].term) {
                terms.insert(term[0].index, term[0].term);
            }
        }
        Ok(())
    }
}

impl Store for RaftEngine {
    fn create(dir: &Path, _: u64, members: ConfState) -> Result<Self> {
        let config =
            raft_engine::Config { dir: dir.to_string_lossy().into_owned(), ..raft_engine::Config::default() };
        let hard = HardState { term: 1, commit: 1, ..HardState::default() }.into();
        Ok(Self {
            engine: raft_engine::Engine::open(config)?,
            members,
            hard,
            terms: RefCell::new([(1, 1)].into()),
        })
    }

    fn persist(&self, ready: &Ready) -> Result<()> {
        let hard = ready.hs().map(|hard| self.hard.replace(hard.clone()));
        self.write(ready.entries(), hard.is_some(), ready.must_sync())
    }

    fn commit(&self, index: u64) -> Result<()> {
        self.hard.borrow_mut().commit = index;
        self.write(&[], true, false)
    }

    fn compact(&self, applied: u64, upto: u64) -> Result<()> {
        let mut batch = LogBatch::default();
        batch.put(GROUP, b"applied".to_vec(), applied.to_le_bytes().to_vec())?;
        self.engine.write(&mut batch, false)?;
        self.engine.compact_to(GROUP, upto + 1);
        self.engine.purge_expired_files()?;
        Ok(())
    }
}

impl Storage for RaftEngine {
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
        let (mut found, most) = (Vec::new(), max_size.into().map(|bytes| bytes as usize));
        let fetched = self.engine.fetch_entries_to::<Entries>(GROUP, low, high, most, &mut found);
        fetched.map(|_| found).map_err(|e| StorageError::Other(e.into()).into())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let term = self.terms.borrow().range(..=index).next_back().map(|(_, term)| *term);
        term.ok_or(StorageError::Compacted.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.engine.first_index(GROUP).unwrap_or(2))
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.engine.last_index(GROUP).unwrap_or(1))
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
