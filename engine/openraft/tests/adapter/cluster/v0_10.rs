//! The cluster's state machine and network as openraft 0.10's traits.

#[expect(clippy::duplicate_mod, reason = "it is compiled with the types of each version")]
#[path = "faults.rs"]
pub(crate) mod faults;
#[expect(clippy::duplicate_mod, reason = "as above")]
#[path = "node.rs"]
mod node;
#[expect(clippy::duplicate_mod, reason = "as above")]
#[path = "world.rs"]
mod world;

use std::io;

use futures_util::{Stream, StreamExt};
use openraft_0_10 as openraft;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{BasicNode, OptionalSend, RaftMetrics, RaftSnapshotBuilder, ReadPolicy};
use seawall::vfs::mem::MemVfs;

use crate::cluster::history::Command;
use node::{Link, Machine};

openraft::declare_raft_types!(Types: D = Command, R = ());

type Raft = openraft::Raft<Types, Machine>;
type Entry = EntryOf<Types>;
type LogId = LogIdOf<Types>;
type Membership = StoredMembershipOf<Types>;
type Meta = SnapshotMetaOf<Types>;
type Snapshot = SnapshotOf<Types, Vec<u8>>;
type Log = seawall_openraft::v0_10::Log<Types, MemVfs>;
type Snapshots = seawall_openraft::v0_10::Snapshots<Types, MemVfs>;
type Sent<T> = Result<T, RPCError<Types>>;

fn metrics<T>(raft: &Raft, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
    read(&raft.metrics().borrow_watched())
}

async fn confirm_leadership(raft: &Raft) -> bool {
    raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok()
}

fn snapshot_of(machine: &Machine) -> (Meta, Vec<u8>) {
    let state = machine.state();
    let meta = Meta { last_log_id: state.applied, last_membership: state.membership.clone() };
    (meta, serde_json::to_vec(&*state).unwrap())
}

fn unreachable() -> Unreachable<Types> {
    Unreachable::new(&io::Error::other("no answer"))
}

impl RaftNetworkFactory<Types> for Link {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &BasicNode) -> Self {
        Self { to, ..self.clone() }
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendResult<Types>> {
        Ok(self
            .call(|peer| async move { peer.append_entries(request).await })
            .await
            .ok_or_else(unreachable)?)
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Sent<VoteResponse<Types>> {
        Ok(self.call(|peer| async move { peer.vote(request).await }).await.ok_or_else(unreachable)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let installed = self.call(|peer| async move { peer.install_full_snapshot(vote, snapshot).await });
        Ok(installed.await.ok_or_else(unreachable)?)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, snapshot) = snapshot_of(self);
        self.snapshots.save(&meta, &snapshot).inspect_err(|e| self.build_failed(e))?;
        Ok(Snapshot { meta, snapshot })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let state = self.state();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            self.apply_one(entry);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Vec<u8>) -> io::Result<()> {
        self.snapshots.save(meta, &snapshot)?;
        self.installed(&snapshot);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshots.load()?.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}
