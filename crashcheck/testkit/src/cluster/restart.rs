//! Three nodes in one process. They elect a leader, write, take a snapshot each, are stopped, restarted and read.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use seawall_openraft::{Intent, Node};
use tokio::time::{sleep, timeout};

use super::network::PATIENCE;
use super::{ALL, Call, Network, Peer, Set, Setup, Version};

/// How long one node gets to commit a command, before the next is tried.
const WRITE_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) struct Member {
    pub(crate) peer: Peer,
    pub(crate) store: Node,
}

impl Member {
    /// Triggers a snapshot, and purges as much up to `index` as the last finished snapshot covers.
    pub(crate) async fn compact(&self, index: u64) -> Result<()> {
        self.peer.ask::<()>(Call::Snapshot).await?;
        Ok(self.peer.ask::<()>(Call::Purge(index)).await?)
    }

    pub(crate) async fn values(&self) -> Result<BTreeMap<String, String>> {
        Ok(self.peer.ask(Call::Values).await?)
    }
}

pub(crate) struct Cluster {
    version: Version,
    dir: PathBuf,
    network: Network,
    /// The nodes that are up.
    pub(crate) members: BTreeMap<u64, Member>,
}

/// Opens the store of a node.
pub(crate) fn open(dir: &Path, intent: Intent, id: u64) -> Result<Node> {
    let (store, report) = Node::start_from(&seawall::Engine::builder(), dir, intent, 1, &id, |create, _| {
        create.segment_bytes = 4 << 20
    })?;
    ensure!(report.lost.is_empty(), "node {id}: {report}");
    Ok(store)
}

pub(crate) fn set(key: u32) -> Set {
    Set { key: format!("key {key:04}"), value: format!("value {key}") }
}

impl Cluster {
    /// The cluster in a directory, with no node up.
    pub(crate) fn at(version: Version, dir: &Path) -> Self {
        Self { version, dir: dir.to_owned(), network: Network::default(), members: BTreeMap::new() }
    }

    pub(crate) async fn create(version: Version, dir: &Path) -> Result<Self> {
        let mut cluster = Self::at(version, dir);
        cluster.start_as(Intent::NewCluster, &ALL).await?;
        cluster.initialize().await.map(|()| cluster)
    }

    pub(crate) async fn initialize(&self) -> Result<()> {
        Ok(self.members[&1].peer.ask(Call::Initialize).await?)
    }

    pub(crate) async fn start(&mut self, ids: &[u64]) -> Result<()> {
        self.start_as(Intent::Restart, ids).await
    }

    pub(crate) async fn start_as(&mut self, intent: Intent, ids: &[u64]) -> Result<()> {
        for &id in ids {
            let store = open(&self.dir.join(id.to_string()), intent, id)?;
            let (network, timeouts) = (self.network.clone(), [100, 400, 800]);
            let setup = Setup { store: store.clone(), network, timeouts, manual: false, padding_mib: 0 };
            let peer = Peer((self.version.start)(setup).await?);
            self.network.routes().insert(id, peer.clone());
            self.members.insert(id, Member { peer, store });
        }
        Ok(())
    }

    pub(crate) async fn stop(&mut self, ids: &[u64]) -> Result<()> {
        self.network.routes().retain(|id, _| !ids.contains(id));
        for id in ids {
            let Member { peer, store } = self.members.remove(id).context("a node that is up")?;
            peer.ask::<()>(Call::Shutdown).await?;
            drop(peer);
            ensure!(store.close(PATIENCE).await?, "node {id} still holds its store");
        }
        Ok(())
    }

    /// Commits a command through the leader, and retries across elections. Returns the leader and the entry's index.
    pub(crate) async fn propose(&self, set: Set) -> Result<(&Member, u64)> {
        let begun = Instant::now();
        while begun.elapsed() < PATIENCE {
            for member in self.members.values().filter(|member| member.store.is_low_on_space()) {
                member.compact(u64::MAX).await?;
            }
            for member in self.members.values() {
                // openraft stops on an entry that its store refuses, so the command is checked first.
                match member.store.check_command(&set) {
                    Err(e) if e.kind() == ErrorKind::StorageFull => continue,
                    checked => checked?,
                }
                if let Ok(Ok(index)) = timeout(WRITE_TIMEOUT, member.peer.ask(Call::Write(set.clone()))).await
                {
                    return Ok((member, index));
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

    /// How many of these values are missing or different on the leader.
    pub(crate) async fn missing(&self, keys: Range<u32>) -> Result<usize> {
        let values = self.propose(set(keys.end)).await?.0.values().await?;
        Ok(keys.map(set).filter(|set| values.get(&set.key) != Some(&set.value)).count())
    }
}

pub(crate) async fn run(version: Version) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::create(version, dir.path()).await?;
    cluster.write(0..100).await?;
    println!("elected a leader, and wrote 100 values");
    let huge = Set { value: "x".repeat(2 << 20), ..set(0) };
    let refusal = cluster.propose(huge).await.err().context("an oversized command was accepted")?;
    println!("refused before it was proposed: {refusal}");
    for Member { peer, .. } in cluster.members.values() {
        peer.wait("all entries", |progress| progress.applied > 100).await?;
        peer.ask::<()>(Call::Snapshot).await?;
        peer.wait("a snapshot", |progress| progress.snapshot > 0).await?;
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
