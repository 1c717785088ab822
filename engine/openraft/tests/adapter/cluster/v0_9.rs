//! The cluster's state machine and network as openraft 0.9's traits. Compiled once for each type of node id.

#[expect(clippy::duplicate_mod, reason = "it is compiled with the types of each version")]
#[path = "application.rs"]
mod application;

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

use super::{Id, raft_id};
use crate::cluster::history::Command;
use crate::cluster::network::Link;
pub(crate) use application::BUILD;
use application::{Machine, Position, number_of, send};

openraft::declare_raft_types!(Types: D = Command, R = (), NodeId = Id, Node = BasicNode);

type Raft = openraft::Raft<Types>;
type Entry = openraft::Entry<Types>;
type LogId = openraft::LogId<Id>;
type Membership = openraft::StoredMembership<Id, BasicNode>;
type Meta = openraft::SnapshotMeta<Id, BasicNode>;
type Log = seawall_openraft::v0_9::Log<Types, MemVfs>;
type Snapshots = seawall_openraft::v0_9::Snapshots<Types, MemVfs>;
type Stored<T> = Result<T, openraft::StorageError<Id>>;
type Sent<T, E = Infallible> = Result<T, RPCError<Id, BasicNode, RaftError<Id, E>>>;

fn metrics<T>(raft: &Raft, read: impl FnOnce(&RaftMetrics<Id, BasicNode>) -> T) -> T {
    read(&raft.metrics().borrow())
}

async fn confirm_leadership(raft: &Raft) -> bool {
    raft.ensure_linearizable().await.is_ok()
}

fn meta_of(Position { applied, membership }: Position) -> Meta {
    Meta { last_log_id: applied, last_membership: membership, snapshot_id: format!("{applied:?}") }
}

fn snapshot((meta, content): (Meta, Vec<u8>)) -> Snapshot<Types> {
    Snapshot { meta, snapshot: Box::new(Cursor::new(content)) }
}

fn failure(e: io::Error) -> openraft::StorageError<Id> {
    openraft::StorageIOError::write_snapshot(None, &e).into()
}

fn unreachable() -> Unreachable {
    Unreachable::new(&io::Error::other("no answer"))
}

impl RaftNetworkFactory<Types> for Link {
    type Network = Self;

    async fn new_client(&mut self, to: Id, _: &BasicNode) -> Self {
        self.to(number_of(to))
    }
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendEntriesResponse<Id>> {
        Ok(send(self, |peer| async move { peer.append_entries(request).await })
            .await
            .ok_or_else(unreachable)?)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Sent<InstallSnapshotResponse<Id>, InstallSnapshotError> {
        Ok(send(self, |peer| async move { peer.install_snapshot(request).await })
            .await
            .ok_or_else(unreachable)?)
    }

    async fn vote(&mut self, request: VoteRequest<Id>, _: RPCOption) -> Sent<VoteResponse<Id>> {
        Ok(send(self, |peer| async move { peer.vote(request).await }).await.ok_or_else(unreachable)?)
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        self.build().map(snapshot).map_err(failure)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Stored<(Option<LogId>, Membership)> {
        let Position { applied, membership } = self.position();
        Ok((applied, membership))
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
        self.install(meta, snapshot.get_ref()).await.map_err(failure)
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(self.load().map_err(failure)?.map(snapshot))
    }
}
