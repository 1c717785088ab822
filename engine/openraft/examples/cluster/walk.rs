//! What the cluster goes through, the same for both lines of openraft: three nodes are elected, write, take a
//! snapshot each, are stopped, restarted and read.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use seawall::{CreateOptions, Options};
use seawall_openraft::Node;
use tokio::time::{sleep, timeout};

use super::openraft::{BasicNode, Config, LogIdOptionExt};
use super::{Log, Machine, Raft, Set, Snapshots, Types, Wire};

/// How long anything is waited for.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
pub(crate) const ALL: [u64; 3] = [1, 2, 3];

pub(crate) struct Member {
    pub(crate) raft: Raft,
    pub(crate) machine: Machine,
    pub(crate) log: Log<Types>,
    pub(crate) store: Node,
}

impl Member {
    /// While the disk is nearly full, takes a snapshot and purges what the last finished snapshot covers.
    async fn relieve_disk(&self) -> Result<()> {
        if self.store.is_low_on_space() {
            self.raft.trigger().snapshot().await?;
            self.raft.trigger().purge_log(u64::MAX).await?;
        }
        Ok(())
    }
}

pub(crate) struct Cluster {
    dir: PathBuf,
    wire: Wire,
    /// The nodes that are up.
    pub(crate) members: BTreeMap<u64, Member>,
}

pub(crate) fn create_options(id: u64) -> CreateOptions {
    CreateOptions { segment_bytes: 4 << 20, ..CreateOptions::new(1, id) }
}

pub(crate) fn set(key: u32) -> Set {
    Set { key: format!("key {key:04}"), value: format!("value {key}") }
}

impl Cluster {
    /// The cluster in a directory, with no node up.
    pub(crate) fn at(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), wire: Wire::default(), members: BTreeMap::new() }
    }

    pub(crate) async fn create(dir: &Path) -> Result<Self> {
        Self::create_with(dir, create_options).await
    }

    pub(crate) async fn create_with(dir: &Path, options: fn(u64) -> CreateOptions) -> Result<Self> {
        for id in ALL {
            Node::create(dir.join(id.to_string()), &options(id))?;
        }
        let mut cluster = Self::at(dir);
        cluster.start(&ALL).await?;
        cluster.members[&1].raft.initialize(BTreeMap::from(ALL.map(|id| (id, BasicNode::default())))).await?;
        Ok(cluster)
    }

    pub(crate) async fn start(&mut self, ids: &[u64]) -> Result<()> {
        let config = Config {
            heartbeat_interval: 100,
            election_timeout_min: 400,
            election_timeout_max: 800,
            ..Config::default()
        };
        let config = Arc::new(config.validate()?);
        for &id in ids {
            let (store, report) = Node::open(self.dir.join(id.to_string()), 1, id, Options::default())?;
            ensure!(report.lost.is_empty(), "node {id}: {report}");
            let (log, machine) = (Log::open(&store, 1)?, Machine::restore(Snapshots::open(&store, 1)?)?);
            let raft = Raft::new(id, config.clone(), self.wire.clone(), log.clone(), machine.clone()).await?;
            self.wire.nodes.lock().expect("no panic under the lock").insert(id, raft.clone());
            self.members.insert(id, Member { raft, machine, log, store });
        }
        Ok(())
    }

    pub(crate) async fn stop(&mut self, ids: &[u64]) -> Result<()> {
        self.wire.nodes.lock().expect("no panic under the lock").retain(|id, _| !ids.contains(id));
        for id in ids {
            let Member { raft, machine, log, store } =
                self.members.remove(id).context("a node that is up")?;
            raft.shutdown().await?;
            drop((raft, machine, log));
            ensure!(store.close(PATIENCE).await?, "node {id} still holds its store");
        }
        Ok(())
    }

    /// Commits a command through the leader, and retries across elections. Returns the leader and the entry's index.
    pub(crate) async fn propose(&self, set: Set) -> Result<(&Member, u64)> {
        let begun = Instant::now();
        while begun.elapsed() < PATIENCE {
            for member in self.members.values() {
                member.relieve_disk().await?;
            }
            for member in self.members.values() {
                // openraft stops on an entry that its store refuses, so the command is checked first.
                match member.store.check_command(&set) {
                    Err(e) if e.kind() == ErrorKind::StorageFull => continue,
                    checked => checked?,
                }
                if let Ok(Ok(written)) = timeout(PATIENCE / 10, member.raft.client_write(set.clone())).await {
                    return Ok((member, written.log_id.index));
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
        bail!("no leader takes a write")
    }

    pub(crate) async fn write(&self, keys: Range<u32>) -> Result<()> {
        for key in keys {
            self.propose(set(key)).await?;
        }
        Ok(())
    }

    /// How many of these values the leader lacks, or has otherwise.
    pub(crate) async fn missing(&self, keys: Range<u32>) -> Result<usize> {
        let (leader, _) = self.propose(set(keys.end)).await?;
        let state = leader.machine.state();
        Ok(keys.map(set).filter(|set| state.values.get(&set.key) != Some(&set.value)).count())
    }

    /// Waits until a node has applied the entries up to an index.
    pub(crate) async fn applied(&self, id: u64, index: u64) -> Result<()> {
        let wait = self.members[&id].raft.wait(Some(PATIENCE));
        wait.metrics(|m| m.last_applied.next_index() > index, "all applied").await?;
        Ok(())
    }
}

/// Runs it all.
pub(crate) async fn run() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::create(dir.path()).await?;
    cluster.write(0..100).await?;
    println!("elected a leader, and wrote 100 values");
    let huge = Set { value: "x".repeat(2 << 20), ..set(0) };
    let refusal = cluster.propose(huge).await.err().context("an oversized command was accepted")?;
    println!("refused before it was proposed: {refusal}");
    for (id, Member { raft, .. }) in &cluster.members {
        cluster.applied(*id, 100).await?;
        raft.trigger().snapshot().await?;
        raft.wait(Some(PATIENCE)).metrics(|m| m.snapshot.is_some(), "a snapshot").await?;
    }
    println!("each took a snapshot");
    cluster.write(100..120).await?;
    cluster.stop(&ALL).await?;
    println!("stopped all");

    cluster.start(&ALL).await?;
    let missing = cluster.missing(0..120).await?;
    ensure!(missing == 0, "{missing} of 120 values are gone");
    println!("restarted, and read 120 values back");
    cluster.stop(&ALL).await
}
