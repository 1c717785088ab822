//! The log stores of openraft: filling, checking and migrating them.

mod adapter;
mod raft_log;
mod redb;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, Membership, RaftLogReader};
use seawall::{CreateOptions, Options, RecoveryPolicy};
use seawall_migrate::{Migration, Source};
use seawall_openraft::Node;

use crate::direction::{CLUSTER, Mode, NODE, PURGED, Running, command, term};

openraft::declare_raft_types!(pub(crate) Types: D = String, R = ());

type Entry = EntryOf<Types>;
type LogId = LogIdOf<Types>;
type Vote = VoteOf<Types>;

pub(crate) type RaftLog = adapter::Adapter<raft_log::Store>;
pub(crate) type Redb = adapter::Adapter<redb::Store>;
pub(crate) type Seawall = seawall_openraft::v0_10::Log<Types>;

const BATCH: usize = 4096;

pub(crate) trait Open: RaftLogStorage<Types> + Sized {
    /// Returns the store, and the node that it records.
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)>;
}

impl Open for Seawall {
    fn open_at(path: &Path, mode: Mode) -> Result<(Self, u64)> {
        match mode {
            Mode::Create(node) => drop(Node::create(path, &CreateOptions::new(CLUSTER, node))?),
            Mode::Start if !path.exists() => return Self::open_at(path, Mode::Create(NODE)),
            _ => {}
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
    LogId::new(LeaderIdOf::<Types> { term: term(index), node_id: 1 + term(index) % 3 }, index)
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
