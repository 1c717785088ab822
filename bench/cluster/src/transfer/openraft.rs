//! The two ways in which the openraft adapter moves a snapshot: the leader sends it, or a replacement fetches it.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use openraft_0_10::LogIdOptionExt;
use openraft_0_10::entry::RaftEntry;
use openraft_0_10::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft_0_10::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf};
use openraft_0_10::vote::leader_id_adv::LeaderId;
use seawall_openraft::v0_10::{Log, Snapshots};
use seawall_openraft::{Concurrent, Intent, Node};
use tokio::time::sleep_until;

use super::Link;
use crate::openraft::Types;

struct Store {
    log: Log<Types>,
    snapshots: Snapshots<Types>,
    _node: Node,
}

fn id(index: u64) -> LogIdOf<Types> {
    LogIdOf::<Types>::new(LeaderId { term: 1, node_id: 1 }, index)
}

impl Store {
    fn start(dir: &Path, id: u64, intent: Intent) -> Result<Self> {
        let (node, _) = Node::start(dir.join(id.to_string()), intent, 1, &id)?;
        Ok(Self { log: Log::open(&node, 1)?, snapshots: Snapshots::open(&node, 1)?, _node: node })
    }

    /// A store that has a snapshot in place of its log.
    async fn compacted(dir: &Path, content: &[u8]) -> Result<Self> {
        let store = Self::start(dir, 1, Intent::NewCluster)?;
        let last = id(store.commit(String::new()).await?);
        store
            .snapshots
            .save(&SnapshotMetaOf::<Types> { last_log_id: Some(last), ..Default::default() }, content)?;
        store.log.clone().purge(last).await?;
        Ok(store)
    }

    /// Stands in for a cluster that commits an entry.
    async fn commit(&self, command: String) -> io::Result<u64> {
        let mut log = self.log.clone();
        let index = log.get_log_state().await?.last_log_id.next_index();
        log.blocking_append([EntryOf::<Types>::new_normal(id(index), command)]).await?;
        log.save_committed(Some(id(index))).await.map(|()| index)
    }
}

impl Link {
    async fn carry(
        &self,
        request: Vec<u8>,
        serve: impl AsyncFnOnce(Vec<u8>) -> io::Result<Vec<u8>>,
    ) -> io::Result<Vec<u8>> {
        sleep_until(self.requests.arrival(&request).into()).await;
        let reply = serve(request).await?;
        sleep_until(self.replies.arrival(&reply).into()).await;
        Ok(reply)
    }
}

/// Runs a transfer from a compacted store to an empty one, and returns its time.
fn timed(
    dir: &Path,
    content: &[u8],
    intent: Intent,
    transfer: impl AsyncFnOnce(&Store, &Store, &Link) -> Result<()>,
) -> Result<Duration> {
    tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
        let source = Store::compacted(dir, content).await?;
        let target = Store::start(dir, 2, intent)?;
        let begun = Instant::now();
        transfer(&source, &target, &Link::default()).await?;
        let time = begun.elapsed();
        let (_, reader) = target.snapshots.transfer().reader()?.context("no snapshot was installed")?;
        ensure!(reader.len() == content.len() as u64, "the installed snapshot has another length");
        Ok(time)
    })
}

pub(super) fn send(dir: &Path, content: &[u8]) -> Result<Duration> {
    timed(dir, content, Intent::NewCluster, async |source, target, link| {
        let (_, parcel) = source.snapshots.transfer().current()?.context("the source has no snapshot")?;
        let follower = &target.snapshots.transfer();
        let serve = move |request| follower.serve(request, |(), _, parcel| follower.install(parcel));
        Ok(parcel.send((), Concurrent::new(|request| link.carry(request, serve))).await?)
    })
}

pub(super) fn rejoin(dir: &Path, content: &[u8]) -> Result<Duration> {
    timed(dir, content, Intent::Replacement, async |source, target, link| {
        let serve = move |request| source.log.serve(request, |token| source.commit(token));
        Ok(target.log.rejoin(Concurrent::new(|request| link.carry(request, serve))).await?)
    })
}
