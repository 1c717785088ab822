//! The injected bugs, which show that the checks can fail. They wrap the node's log storage, and exist only here.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use seawall_node::{Command, Log, Settings, Types};
use seawall_openraft::seawall::{Engine, Options, WriteBatch};
use tokio::sync::Mutex;
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use crate::faults::Fault;

type Entry = EntryOf<Types>;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Bug {
    /// Entries are acknowledged before their fsync
    EarlyAck,
    /// A vote is not stored until the next change to the log
    UnsyncedVote,
    /// After a restart, truncated entries take the place of those that replaced them
    ResurrectedEntry,
    /// A node that lost its disk starts as a new member, and votes at once because its peers have forgotten its store
    VotingReplacement,
    /// A follower does not apply writes, and serves reads from its old state
    StaleRead,
}

impl Bug {
    pub fn exposed_by(self) -> Fault {
        match self {
            Self::EarlyAck => Fault::PowerHungDisks,
            Self::UnsyncedVote => Fault::PowerElection,
            Self::ResurrectedEntry => Fault::PowerTruncation,
            Self::VotingReplacement => Fault::LostDiskLagging,
            Self::StaleRead => Fault::PowerHungLeader,
        }
    }
}

/// Runs a node with a bug, and exits with the codes of `seawall-node serve`.
pub fn serve(settings: Settings, bug: Bug) -> anyhow::Result<()> {
    let levels = Targets::new().with_default(Level::WARN).with_target("seawall_node", Level::INFO);
    let levels = levels.with_target("openraft", LevelFilter::OFF);
    tracing_subscriber::registry().with(tracing_subscriber::fmt::layer()).with(levels).init();
    if bug == Bug::VotingReplacement {
        // A new node has no store yet.
        drop(forget_peers(&settings.dir));
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let (id, truncated) = (settings.id, settings.dir.with_extension("truncated"));
    let resurrected: Arc<Vec<Entry>> = Arc::new(match fs::read(&truncated) {
        Ok(bytes) => serde_json::from_slice(&bytes)?,
        Err(_) => Vec::new(),
    });
    let wrap = |log| {
        let (truncated, resurrected) = (truncated.clone(), resurrected.clone());
        BuggyLog { log, bug, id, unsynced_vote: Arc::default(), truncated, resurrected }
    };
    let result = runtime.block_on(seawall_node::serve(settings, wrap));
    if let Err(e) = &result {
        eprintln!("seawall-node: {e:#}");
    }
    // Dropping the runtime would wait for threads that may be stuck on the disk.
    std::process::exit(result.is_err().into())
}

/// Removes all that would let this node notice that a peer has lost its store.
fn forget_peers(dir: &Path) -> anyhow::Result<()> {
    fs::remove_file(dir.join("PEERS"))?;
    let (engine, _) = Engine::open(dir, Options::default())?;
    let mut batch = WriteBatch::new();
    for group in engine.groups() {
        batch.delete_record(group, "seawall/history/replicas");
    }
    drop(engine.write(batch)?);
    Ok(engine.close()?)
}

#[derive(Clone)]
struct BuggyLog {
    log: Log,
    bug: Bug,
    id: u64,
    unsynced_vote: Arc<Mutex<Option<VoteOf<Types>>>>,
    /// The file that keeps the last truncated entries for the next process.
    truncated: PathBuf,
    /// What that file held when this process started.
    resurrected: Arc<Vec<Entry>>,
}

impl BuggyLog {
    async fn store_vote(&mut self) -> io::Result<()> {
        let vote = *self.unsynced_vote.lock().await;
        if let Some(vote) = vote {
            self.log.save_vote(&vote).await?;
            *self.unsynced_vote.lock().await = None;
        }
        Ok(())
    }

    fn resurrect(&self, entries: Vec<Entry>) -> Vec<Entry> {
        let older = |entry: &Entry| {
            self.resurrected.iter().find(|old| old.log_id.index == entry.log_id.index).cloned()
        };
        entries.into_iter().map(|entry| older(&entry).unwrap_or(entry)).collect()
    }
}

impl RaftLogReader<Types> for BuggyLog {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut entries = self.log.try_get_log_entries(range).await?;
        // openraft applies what it reads here. It replicates what it reads with `limited_get_log_entries`.
        for entry in &mut entries {
            if self.bug == Bug::StaleRead
                && entry.log_id.leader_id.node_id != self.id
                && let EntryPayload::Normal(Command::Transactions(transactions)) = &mut entry.payload
            {
                transactions.clear();
            }
        }
        Ok(self.resurrect(entries))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.log.limited_get_log_entries(start, end).await?;
        Ok(self.resurrect(entries))
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        let unsynced = *self.unsynced_vote.lock().await;
        Ok(unsynced.or(self.log.read_vote().await?))
    }
}

impl RaftLogStorage<Types> for BuggyLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        if self.bug != Bug::UnsyncedVote {
            return self.log.save_vote(vote).await;
        }
        *self.unsynced_vote.lock().await = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        self.log.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.store_vote().await?;
        if self.bug != Bug::EarlyAck {
            return self.log.append(entries, callback).await;
        }
        self.log.append(entries, IOFlushed::noop()).await?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.store_vote().await?;
        if self.bug == Bug::ResurrectedEntry {
            let entries = self.log.try_get_log_entries(last.map_or(0, |id| id.index + 1)..).await?;
            let new = self.truncated.with_extension("new");
            fs::write(&new, serde_json::to_vec(&entries)?)?;
            fs::rename(new, &self.truncated)?;
        }
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> io::Result<()> {
        self.store_vote().await?;
        self.log.purge(upto).await
    }
}
