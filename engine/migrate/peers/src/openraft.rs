//! The log stores of openraft: opening, filling, checking and migrating them.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::{CommittedLeaderIdOf, EntryOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, Membership, RaftLogReader};
use seawall::{CreateOptions, Options, RecoveryPolicy};
use seawall_bench_peers::conformance::for_openraft::{self, Types};
use seawall_bench_peers::conformance::subjects::redb::Opened;
use seawall_bench_peers::openraft::Schema;
use seawall_bench_peers::raft_log::api::raft_log_writer::RaftLogWriter;
use seawall_bench_peers::{raft_log, redb};
use seawall_migrate::{Migration, Source};
use seawall_openraft::Node;

use crate::direction::{CLUSTER, Mode, NODE, PURGED, Running, command, term};

type Entry = EntryOf<Types>;
type LogId = LogIdOf<Types>;
type Vote = VoteOf<Types>;

pub(crate) type RaftLog = seawall_bench_peers::openraft::Log<Types>;
pub(crate) type Redb = for_openraft::Log;
pub(crate) type Seawall = seawall_openraft::v0_10::Log<Types>;

const BATCH: usize = 4096;

pub(crate) trait Open: RaftLogStorage<Types> + Sized {
    /// Returns the store, and the node that it records.
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)>;
}

impl Open for Seawall {
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        if let Some(node) = mode.creates(path) {
            Node::create(path, &CreateOptions::new(CLUSTER, node))?;
        }
        let recovery = if mode == Mode::Source { RecoveryPolicy::Refuse } else { RecoveryPolicy::Block };
        let open = |node| Node::open(path, CLUSTER, node, Options { recovery, ..Options::default() });
        let (store, _) = match open(NODE) {
            // An application stops here. The tests also fill and check the store of another node.
            Err(seawall::Error::WrongIdentity { found, .. }) if mode != Mode::Source => open(found.node)?,
            opened => opened?,
        };
        Ok((Self::open(&store, 1)?, store.engine().identity().node))
    }
}

impl Open for RaftLog {
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        let (mut config, new_node) = (raft_log::Config::new(path.display()), mode.creates(path));
        // raft-log keeps all of its newest chunk in memory.
        config.wal.chunk_max_records = Some(64 << 10);
        // By default, an open cuts off a last record that it cannot read.
        config.wal.truncate_incomplete_record = Some(mode != Mode::Source);
        if new_node.is_some() {
            std::fs::create_dir(path)?;
        }
        let mut log = raft_log::RaftLog::<Schema<Types>>::open(config.into())?;
        if new_node.is_some() {
            log.save_user_data(new_node)?;
            log.flush(true, None)?;
            log.wait_worker_idle()?;
        }
        let node = log.log_state().user_data.unwrap_or(0);
        Ok((log.into(), node))
    }
}

impl Open for Redb {
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        let (mut builder, new_node) = (redb::Database::builder(), mode.creates(path));
        builder.set_cache_size(32 << 20);
        let store = match mode {
            // Reads do not verify checksums, so without this check a corrupt entry would be copied.
            Mode::Source => Opened::ReadOnly(builder.set_check_integrity_on_open(true).open_read_only(path)?),
            _ => Opened::Writable(builder.create(path)?),
        };
        if let Some(node) = new_node {
            store.save_meta("node", (node, 0))?;
        }
        let (node, _) = store.meta("node")?.unwrap_or_default();
        Ok((Self::new(Box::new(store)), node))
    }
}

fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(future)
}

pub(crate) fn migrate<S: Open, T: Open>(migration: Migration<'_>) -> Result<()> {
    block_on(async {
        seawall_migrate::openraft_0_10::migrate(
            migration,
            async |path| Ok(S::open_at(path, Mode::Source).map(|(log, node)| Source::of_node(log, node))?),
            async |path, is_new| {
                Ok(T::open_at(path, if is_new { Mode::Create(NODE) } else { Mode::Start })?.0)
            },
        )
        .await?;
        Ok(())
    })
}

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderIdOf::<Types>::new(term(index)), index)
}

fn entry(index: u64) -> Entry {
    let payload = match index % 700 {
        0 => EntryPayload::Blank,
        1 => {
            let voters = BTreeSet::from([1, 2, 3 + index]);
            EntryPayload::Membership(Membership::new_with_defaults(vec![voters], []))
        }
        _ => EntryPayload::Normal(command(index)),
    };
    Entry { log_id: log_id(index), payload }
}

fn vote(last: u64) -> Vote {
    Vote::new_committed(term(last) + 1, 3)
}

pub(crate) fn fill<S: Open>(path: &Path, node: u64, entries: u64) -> Result<()> {
    block_on(async {
        let (mut log, last) = (S::open_at(path, Mode::Create(node))?.0, PURGED + entries);
        log.purge(log_id(PURGED)).await?;
        for start in (PURGED + 1..=last).step_by(BATCH) {
            log.blocking_append((start..=last).take(BATCH).map(entry)).await?;
        }
        log.save_committed(Some(log_id(last - 3))).await?;
        Ok(log.save_vote(&vote(last)).await?)
    })
}

pub(crate) fn start<S: Open>(path: &Path) -> Result<Box<dyn Running>> {
    Ok(Box::new(Started(S::open_at(path, Mode::Start)?.0)))
}

struct Started<S>(S);

impl<S: Open> Running for Started<S> {
    fn check(&mut self, entries: u64) -> Result<()> {
        block_on(async {
            let (mut reader, last) = (self.0.get_log_reader().await, PURGED + entries);
            let state = self.0.get_log_state().await?;
            ensure!(state.last_purged_log_id == Some(log_id(PURGED)), "the purge point differs");
            ensure!(state.last_log_id == Some(log_id(last)), "the last log id differs");
            ensure!(reader.read_vote().await? == Some(vote(last)), "the vote differs");
            ensure!(self.0.read_committed().await? == Some(log_id(last - 3)), "the committed log id differs");
            for start in (PURGED + 1..=last).step_by(BATCH) {
                let range = start..(last + 1).min(start + BATCH as u64);
                let found = reader.try_get_log_entries(range.clone()).await?;
                ensure!(found.into_iter().eq(range.map(entry)), "the entries from {start} differ");
            }
            Ok(())
        })
    }
}
