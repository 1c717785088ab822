//! The stores of raft-rs: opening, filling, checking and migrating them.

mod zero_tail;

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Error, Result, ensure};
use raft::GetEntriesContext;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, SnapshotMetadata};
use seawall::{CreateOptions, Engine, Options, RecoveryPolicy};
use seawall_bench_peers::raft_engine::{self, Config, ReadableSize, RecoveryMode};
use seawall_bench_peers::raft_rs::GROUP;
use seawall_migrate::raft_rs::Import;
use seawall_migrate::{Migration, Source};
use seawall_raft::Group;
use zero_tail::ZeroTail;

use crate::direction::{CLUSTER, Mode, NODE, PURGED, Running, command, term};

pub(crate) type RaftEngine = seawall_bench_peers::raft_rs::RaftEngine<ZeroTail>;

const BATCH: usize = 4096;
/// The snapshot is ahead of the compaction point, and the applied index is ahead of the snapshot.
const SNAPSHOT: u64 = PURGED + 2;
const APPLIED: u64 = PURGED + 4;

pub(crate) trait Open: Import + Sized + 'static {
    /// Returns the store, and the node that it records.
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)>;

    fn into_source(self, node: u64) -> Source<Self> {
        Source::of_node(self, node)
    }
}

impl Open for Group {
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        if let Some(node) = mode.creates(path) {
            Engine::create(path, &CreateOptions::new(CLUSTER, node))?;
        }
        let recovery = if mode == Mode::Source { RecoveryPolicy::Refuse } else { RecoveryPolicy::Block };
        let engine = Arc::new(Engine::open(path, Options { recovery, ..Options::default() })?.0);
        Ok((Self::open(&engine, 1)?, engine.identity().node))
    }
}

impl Open for RaftEngine {
    fn into_source(self, node: u64) -> Source<Self> {
        let groups = self.engine().raft_groups().len();
        Source::of_node(self, node).with_group_count(groups)
    }

    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        let config = Config {
            dir: path.to_str().context("the path is not UTF-8")?.into(),
            // Without compression, the tests can find an entry to corrupt.
            batch_compression_threshold: ReadableSize(0),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            ..Config::default()
        };
        let (new_node, files) = (mode.creates(path), ZeroTail { is_strict: mode == Mode::Source });
        let mut store = Self::new(raft_engine::Engine::open_with_file_system(config, files.into())?)?;
        store.reads_on_new_thread = true;
        if let Some(node) = new_node {
            store.write(true, |batch| batch.put(GROUP, "node".into(), node.to_le_bytes().into()))?;
        }
        let node = store.engine().get(GROUP, b"node").and_then(|bytes| bytes.try_into().ok());
        Ok((store, node.map_or(0, u64::from_le_bytes)))
    }
}

pub(crate) fn migrate<S: Open, T: Open>(migration: Migration<'_>) -> Result<()> {
    seawall_migrate::raft_rs::migrate(
        migration,
        |path| Ok(S::open_at(path, Mode::Source).map(|(store, node)| store.into_source(node))?),
        |path, is_new| Ok(T::open_at(path, if is_new { Mode::Create(NODE) } else { Mode::Start })?.0),
    )?;
    Ok(())
}

fn entry(index: u64) -> Entry {
    let mut entry = Entry { index, term: term(index), data: command(index).into(), ..Entry::default() };
    if index % 700 == 1 {
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.context = "context".into();
    }
    entry
}

fn hard_state(last: u64) -> HardState {
    HardState { term: term(last) + 1, vote: 3, commit: last - 3, ..HardState::default() }
}

fn configuration() -> ConfState {
    ConfState::from(([1, 2, 3], [4]))
}

fn snapshot() -> (SnapshotMetadata, Vec<u8>) {
    let mut metadata =
        SnapshotMetadata { index: SNAPSHOT, term: term(SNAPSHOT), ..SnapshotMetadata::default() };
    metadata.set_conf_state(ConfState::from(([1, 2, 3], [])));
    (metadata, (0..PURGED).flat_map(|index| command(index).into_bytes()).collect())
}

pub(crate) fn fill<S: Open>(path: &Path, node: u64, entries: u64) -> Result<()> {
    let (mut store, last) = (S::open_at(path, Mode::Create(node))?.0, PURGED + entries);
    let mut write = || {
        store.start_after(PURGED, term(PURGED))?;
        for start in (PURGED + 1..=last).step_by(BATCH) {
            store.append_entries(&(start..=last).take(BATCH).map(entry).collect::<Vec<_>>())?;
        }
        let (metadata, data) = snapshot();
        store.store_snapshot(&metadata, &mut &data[..])?;
        store.store_state(&hard_state(last), &configuration(), APPLIED)
    };
    write().map_err(Error::from_boxed)
}

pub(crate) fn start<S: Open>(path: &Path) -> Result<Box<dyn Running>> {
    Ok(Box::new(Started(S::open_at(path, Mode::Start)?.0)))
}

struct Started<S>(S);

impl<S: Open> Running for Started<S> {
    fn check(&mut self, entries: u64) -> Result<()> {
        let (store, last) = (&self.0, PURGED + entries);
        let state = store.initial_state()?;
        ensure!(state.hard_state == hard_state(last), "the hard state differs");
        ensure!(state.conf_state == configuration(), "the configuration differs");
        ensure!(store.applied_index().map_err(Error::from_boxed)? == APPLIED, "the applied index differs");
        ensure!((store.first_index()?, store.last_index()?) == (PURGED + 1, last), "the log's bounds differ");
        ensure!(store.term(PURGED)? == term(PURGED), "the compacted term differs");
        let (metadata, mut reader) =
            store.stored_snapshot().map_err(Error::from_boxed)?.context("no snapshot")?;
        let mut data = Vec::new();
        reader.read_to_end(&mut data)?;
        ensure!((metadata, data) == snapshot(), "the snapshot differs");
        for start in (PURGED + 1..=last).step_by(BATCH) {
            let end = (last + 1).min(start + BATCH as u64);
            let found = store.entries(start, end, None, GetEntriesContext::empty(false))?;
            ensure!(found.into_iter().eq((start..end).map(entry)), "the entries from {start} differ");
        }
        Ok(())
    }
}
