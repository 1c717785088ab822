//! The cluster's state machine and network as openraft 0.9's traits.

#[expect(clippy::duplicate_mod, reason = "it is compiled with the types of each version")]
#[path = "faults.rs"]
pub(crate) mod faults;
#[expect(clippy::duplicate_mod, reason = "as above")]
#[path = "node.rs"]
mod node;
#[expect(clippy::duplicate_mod, reason = "as above")]
#[path = "world.rs"]
mod world;

use std::io::{self, Cursor};

use openraft_0_9 as openraft;

use openraft::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{BasicNode, OptionalSend, RaftMetrics, RaftSnapshotBuilder};
use seawall::vfs::mem::MemVfs;

use crate::cluster::history::Command;
use node::{Link, Machine};

openraft::declare_raft_types!(Types: D = Command, R = (), Node = BasicNode);

type Raft = openraft::Raft<Types>;
type Entry = openraft::Entry<Types>;
type LogId = openraft::LogId<u64>;
type Membership = openraft::StoredMembership<u64, BasicNode>;
type Meta = openraft::SnapshotMeta<u64, BasicNode>;
type Log = seawall_openraft::v0_9::Log<Types, MemVfs>;
type Snapshots = seawall_openraft::v0_9::Snapshots<Types, MemVfs>;
type Stored<T> = Result<T, openraft::StorageError<u64>>;
type Sent<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;

fn metrics<T>(raft: &Raft, read: impl FnOnce(&RaftMetrics<u64, BasicNode>) -> T) -> T {
    read(&raft.metrics().borrow())
}

async fn confirm_leadership(raft: &Raft) -> bool {
    raft.ensure_linearizable().await.is_ok()
}

fn snapshot_of(machine: &Machine) -> (Meta, Vec<u8>) {
    let state = machine.state();
    let (last_membership, snapshot_id) = (state.membership.clone(), format!("{:?}", state.applied));
    (Meta { last_log_id: state.applied, last_membership, snapshot_id }, serde_json::to_vec(&*state).unwrap())
}

fn unreachable() -> Unreachable {
    Unreachable::new(&io::Error::other("no answer"))
}

impl RaftNetworkFactory<Types> for Link {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &BasicNode) -> Self {
        Self { to, ..self.clone() }
    }
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendEntriesResponse<u64>> {
        Ok(self
            .call(|peer| async move { peer.append_entries(request).await })
            .await
            .ok_or_else(unreachable)?)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Sent<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        Ok(self
            .call(|peer| async move { peer.install_snapshot(request).await })
            .await
            .ok_or_else(unreachable)?)
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Sent<VoteResponse<u64>> {
        Ok(self.call(|peer| async move { peer.vote(request).await }).await.ok_or_else(unreachable)?)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let (meta, content) = snapshot_of(self);
        self.snapshots.save(&meta, &content).inspect_err(|e| self.build_failed(e))?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(content)) })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Stored<(Option<LogId>, Membership)> {
        let state = self.state();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Stored<Vec<()>>
    where
        I: IntoIterator<Item = Entry, IntoIter: OptionalSend> + OptionalSend,
    {
        Ok(entries.into_iter().map(|entry| self.apply_one(entry)).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Box<Cursor<Vec<u8>>>) -> Stored<()> {
        self.snapshots.save(meta, snapshot.get_ref())?;
        self.installed(snapshot.get_ref());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(self
            .snapshots
            .load()?
            .map(|(meta, content)| Snapshot { meta, snapshot: Box::new(Cursor::new(content)) }))
    }
}
