//! Brings a store into a state in which Raft can start: repairs its corruption, and lets a replacement catch up.
//!
//! The cheapest source comes first: the store itself, then single entries and chunks from each peer in turn, and only then a
//! peer's snapshot. None of this needs a quorum, or a peer whose own Raft is running. Only the catch-up does.

use std::io;
use std::time::Duration;

use futures_util::TryFutureExt;
use seawall::replica::{Fault, Role};
use seawall::vfs::Vfs;
use tokio::time::{Instant, sleep};

use super::handle::Handle;
use super::state::{POLL_INTERVAL, Peer, Round, Shared};
use crate::Transport;
use crate::transport::Pull;

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const LONGEST_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a node whose log is corrupt waits for the snapshot that would replace it.
const RESCUE_TIMEOUT: Duration = Duration::from_secs(60);

/// The transport to one peer. Whatever its errors are, they count as temporary.
struct Link<'a, R: Handle, C>(&'a C, &'a Peer<R>);

impl<R: Handle, C, F> Transport for Link<'_, R, C>
where
    C: Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    F: Future<Output = io::Result<Vec<u8>>>,
{
    fn call(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<Vec<u8>>> {
        let Self(call, peer) = self;
        call(peer.id.clone(), peer.node.clone(), request).map_err(io::Error::other)
    }
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    /// Returns once the store is intact and has caught up, and the peers that answer have no objection.
    pub(super) async fn restore<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<()> {
        let mut delay = FIRST_RETRY_DELAY;
        loop {
            let round = self.next_round().await;
            let obstacle = match self.repair(&round, call).await? {
                None => self.catch_up(&round, call).await?,
                obstacle => obstacle,
            };
            let Some(why) = obstacle else { return Ok(()) };
            // The first attempts of a replacement may only be too early.
            if delay == LONGEST_RETRY_DELAY || !self.group.lost().is_empty() {
                self.report(why);
            }
            sleep(delay).await;
            delay = LONGEST_RETRY_DELAY.min(2 * delay);
        }
    }

    /// Returns why the store is still corrupt, if it is.
    async fn repair<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        round: &Round<R>,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Option<String>> {
        let group = &self.group;
        if group.lost().is_empty() {
            return Ok(None);
        }
        let mut error = group.repair_locally::<R::Types>().await.err();
        let can_be_local = error.is_some();
        for peer in &round.peers {
            error = group.repair_with_copies::<R::Types>(&mut Link(call, peer)).await.err().or(error);
        }
        // The copies may have completed a snapshot that covers the remaining entries.
        error = group.repair_locally::<R::Types>().await.err().or(error);
        for peer in &round.peers {
            error = self.replace_corrupt_data(peer, &mut Link(call, peer)).await.err().or(error);
        }
        let lost = group.lost();
        if lost.is_empty() {
            self.count_repair();
            return Ok(None);
        }
        let is_alone = round.own.members.contains(round.own.node) && self.addresses().is_empty();
        if is_alone && !can_be_local {
            return Err(io::Error::other(Fault::Unrepairable { lost }));
        }
        let lost: Vec<_> = lost.iter().map(ToString::to_string).collect();
        let (answered, error) = (round.peers.len(), error.map(|e| format!(" ({e})")).unwrap_or_default());
        Ok(Some(format!(
            "{} must be repaired, and none of the {answered} peers that answer has a copy yet{error}. Start the other \
             members, or one from a backup that has a copy; if none is left, found a new cluster",
            lost.join(", ")
        )))
    }

    /// Drops corrupt entries that the peer has overwritten, or takes its snapshot.
    async fn replace_corrupt_data(&self, peer: &Peer<R>, transport: &mut impl Transport) -> io::Result<()> {
        let group = &self.group;
        if let Some(summary) = &peer.summary {
            // The peer's own entry may be corrupt, but its snapshot can still help.
            drop(group.truncate_superseded::<R::Types>(transport, summary.commit).await);
        }
        let Some(needed) = group.last_lost_index() else { return Ok(()) };
        if peer.snapshot >= needed {
            return group.repair_with_snapshot::<R::Types>(transport).await;
        }
        if peer
            .summary
            .as_ref()
            .is_some_and(|summary| summary.role != Role::Stopped && summary.commit >= needed)
        {
            group.ask::<()>(transport, Pull::Snapshot).await?;
        }
        Ok(())
    }

    /// Returns why a replacement has not caught up, if it has not.
    async fn catch_up<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        round: &Round<R>,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) -> io::Result<Option<String>> {
        if !self.group.status()?.recovering {
            return Ok(None);
        } else if self.addresses().is_empty() {
            return Ok(Some(
                "the store needs data from another node, but knows the address of none. If there is no other, found a new \
                 cluster from this store"
                    .into(),
            ));
        }
        let mut why = "no peer leads. A replacement needs a quorum of the other members. If a majority is lost for \
                       good, found a new cluster, whose other members start as new nodes and not as replacements"
            .to_owned();
        for peer in round.peers.iter().filter(|peer| peer.leads() || peer.summary.is_none()) {
            match self.group.rejoin::<R::Types>(Link(call, peer)).await {
                Ok(()) => {
                    tracing::info!(group = self.group.id.0, from = ?peer.id, "caught up");
                    self.state().status.catch_ups += 1;
                    return Ok(None);
                }
                Err(e) if e.kind() == io::ErrorKind::InvalidInput => return Err(e),
                Err(e) => why = format!("node {:?} failed: {e}", peer.id),
            }
        }
        Ok(Some(format!("the store must catch up, but {why}")))
    }

    /// Called before Raft is stopped for a repair. The state machine in memory may be the last intact copy, so if no peer
    /// supplies the corrupt data at once, it is saved in a snapshot.
    pub(super) async fn rescue<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        raft: &R,
        call: &impl Fn(R::NodeId, R::Node, Vec<u8>) -> F,
    ) {
        let (group, round) = (&self.group, self.last_round.borrow().clone());
        drop(group.repair_segments().await);
        for peer in round.iter().flat_map(|round| &round.peers) {
            drop(group.repair_with_copies::<R::Types>(&mut Link(call, peer)).await);
        }
        let (view, since) = (raft.view(), Instant::now());
        let is_covered =
            |view_snapshot| group.is_snapshot_intact() && group.last_lost_index() <= Some(view_snapshot);
        if group.last_lost_index().is_some_and(|needed| needed <= view.applied) && !is_covered(view.snapshot)
        {
            raft.take_snapshot().await;
            while since.elapsed() < RESCUE_TIMEOUT && raft.view().stop.is_none() {
                let saved = raft.view().snapshot;
                if is_covered(saved) || saved > view.snapshot {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        if group.lost().is_empty() {
            self.count_repair();
        }
    }

    fn count_repair(&self) {
        tracing::info!(group = self.group.id.0, "repaired the store");
        self.state().status.repairs += 1;
    }
}
