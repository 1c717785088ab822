//! A store on raft-engine 0.4, which keeps everything except the entries under keys of the group.

use std::io::{Cursor, Read};
use std::path::Path;

use anyhow::Context;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};
use seawall_migrate::raft_rs::{Export, Import, StoredSnapshot};
use seawall_migrate::{BoxError, Source};

use super::Open;
use super::zero_tail::ZeroTail;
use crate::direction::{Mode, NODE};

const GROUP: u64 = 1;
const NODE_ID: &[u8] = b"node";
const HARD_STATE: &[u8] = b"hard state";
/// A `SnapshotMetadata` with the index and term of the last compacted entry.
const COMPACTED: &[u8] = b"compacted";
/// A `SnapshotMetadata` with the applied index and the configuration.
const APPLIED: &[u8] = b"applied";
const SNAPSHOT: &[u8] = b"snapshot";

pub(crate) struct RaftEngine(Engine<ZeroTail>);

struct Entries;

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

/// Reads on a new thread. raft-engine caches each thread's last block by its file number, offset and length alone, so a
/// thread that has read another store could get that store's entries.
fn uncached<T: Send>(read: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(read).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl RaftEngine {
    /// Stores a vote for a second group.
    pub(crate) fn add_group(&self) -> Result<(), BoxError> {
        let hard = HardState { term: 1, ..HardState::default() };
        self.write(true, |batch| batch.put_message(GROUP + 1, HARD_STATE.into(), &hard))
    }

    fn metadata(&self, key: &[u8]) -> raft::Result<SnapshotMetadata> {
        Ok(self.0.get_message(GROUP, key).map_err(failed)?.unwrap_or_default())
    }

    fn write(
        &self,
        sync: bool,
        fill: impl FnOnce(&mut LogBatch) -> raft_engine::Result<()>,
    ) -> Result<(), BoxError> {
        let mut batch = LogBatch::default();
        fill(&mut batch)?;
        self.0.write(&mut batch, sync)?;
        Ok(())
    }
}

impl Open for RaftEngine {
    fn into_source(self, node: u64) -> Source<Self> {
        let groups = self.0.raft_groups().len();
        Source::of_node(self, node).with_group_count(groups)
    }

    fn open_at(path: &Path, mode: Mode) -> anyhow::Result<(Self, u64)> {
        let config = Config {
            dir: path.to_str().context("the path is not UTF-8")?.into(),
            // Without compression, the tests can find an entry to corrupt.
            batch_compression_threshold: ReadableSize(0),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            ..Config::default()
        };
        let is_new = !path.exists();
        let store =
            Self(Engine::open_with_file_system(config, ZeroTail { is_strict: mode == Mode::Source }.into())?);
        if is_new {
            let node = if let Mode::Create(node) = mode { node } else { NODE };
            let written =
                store.write(true, |batch| batch.put(GROUP, NODE_ID.into(), node.to_le_bytes().into()));
            written.map_err(anyhow::Error::from_boxed)?;
        }
        let node = store.0.get(GROUP, NODE_ID).and_then(|bytes| bytes.try_into().ok());
        Ok((store, node.map_or(0, u64::from_le_bytes)))
    }
}

impl Storage for RaftEngine {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let hard = self.0.get_message(GROUP, HARD_STATE).map_err(failed)?;
        Ok(RaftState::new(hard.unwrap_or_default(), self.metadata(APPLIED)?.take_conf_state()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let (mut entries, limit) = (Vec::new(), max_size.into().map(|bytes| bytes as usize));
        uncached(|| self.0.fetch_entries_to::<Entries>(GROUP, low, high, limit, &mut entries))
            .map_err(failed)?;
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let compacted = self.metadata(COMPACTED)?;
        match uncached(|| self.0.get_entry::<Entries>(GROUP, index)).map_err(failed)? {
            Some(entry) => Ok(entry.term),
            None if index == compacted.index => Ok(compacted.term),
            None if index < compacted.index => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.metadata(COMPACTED)?.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.0.last_index(GROUP).unwrap_or(self.metadata(COMPACTED)?.index))
    }

    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        let stored = self.0.get_message::<Snapshot>(GROUP, SNAPSHOT).map_err(failed)?;
        let usable = stored.filter(|snapshot| snapshot.get_metadata().index >= request_index);
        usable.ok_or(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

impl Export for RaftEngine {
    fn applied_index(&self) -> Result<u64, BoxError> {
        Ok(self.metadata(APPLIED)?.index)
    }

    fn stored_snapshot(&self) -> Result<Option<StoredSnapshot<'_>>, BoxError> {
        let Some(mut snapshot) = self.0.get_message::<Snapshot>(GROUP, SNAPSHOT)? else { return Ok(None) };
        Ok(Some((snapshot.take_metadata(), Box::new(Cursor::new(snapshot.data)))))
    }
}

impl Import for RaftEngine {
    fn start_after(&mut self, index: u64, term: u64) -> Result<(), BoxError> {
        let compacted = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        self.write(false, |batch| batch.put_message(GROUP, COMPACTED.into(), &compacted))
    }

    fn append_entries(&mut self, entries: &[Entry]) -> Result<(), BoxError> {
        self.write(false, |batch| batch.add_entries::<Entries>(GROUP, entries))
    }

    fn store_snapshot(&mut self, metadata: &SnapshotMetadata, data: &mut dyn Read) -> Result<(), BoxError> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        let mut snapshot = Snapshot { data: bytes.into(), ..Snapshot::default() };
        snapshot.set_metadata(metadata.clone());
        self.write(false, |batch| batch.put_message(GROUP, SNAPSHOT.into(), &snapshot))
    }

    fn store_state(&mut self, hard: &HardState, conf: &ConfState, applied: u64) -> Result<(), BoxError> {
        let mut metadata = SnapshotMetadata { index: applied, ..SnapshotMetadata::default() };
        metadata.set_conf_state(conf.clone());
        self.write(true, |batch| {
            batch.put_message(GROUP, HARD_STATE.into(), hard)?;
            batch.put_message(GROUP, APPLIED.into(), &metadata)
        })
    }
}
