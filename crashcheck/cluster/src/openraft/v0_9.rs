//! The application's types and network for openraft 0.9. Compiled once for each type of node id.

#[path = "link.rs"]
mod link;
#[path = "machine.rs"]
mod machine;
#[path = "replica.rs"]
mod replica;
#[path = "requests.rs"]
mod requests;
#[path = "server.rs"]
mod server;

use std::io::Cursor;

use openraft_0_9 as openraft;

use openraft::error::{Fatal, Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftMetrics};
use seawall::vfs::mem::MemVfs;

use super::{Id, node_of, raft_id};
use crate::openraft::command::Command;
use link::Link;
use machine::Position;
pub(crate) use server::PROGRAM;

openraft::declare_raft_types!(Types: D = Command, R = (), NodeId = Id, Node = BasicNode);

type Raft = openraft::Raft<Types>;
type Entry = openraft::Entry<Types>;
type LogId = openraft::LogId<Id>;
type Membership = openraft::StoredMembership<Id, BasicNode>;
type Meta = openraft::SnapshotMeta<Id, BasicNode>;
type Log = seawall_openraft::v0_9::Log<Types, MemVfs>;
type Snapshots = seawall_openraft::v0_9::Snapshots<Types, MemVfs>;
type Sent<T, E = Infallible> = Result<T, RPCError<Id, BasicNode, RaftError<Id, E>>>;

/// Election timeouts have a single value, because the random numbers of this version cannot be seeded.
const ELECTION_SPREAD_MS: u64 = 1;

fn metrics<T>(raft: &Raft, read: impl FnOnce(&RaftMetrics<Id, BasicNode>) -> T) -> T {
    read(&raft.metrics().borrow())
}

async fn confirm_leadership(raft: &Raft) -> bool {
    raft.ensure_linearizable().await.is_ok()
}

fn meta_of(Position { applied, membership }: Position) -> Meta {
    Meta { last_log_id: applied, last_membership: membership, snapshot_id: format!("{applied:?}") }
}

impl RaftNetworkFactory<Types> for Link {
    type Network = Self;

    async fn new_client(&mut self, to: Id, _: &BasicNode) -> Self {
        self.to(node_of(to))
    }
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendEntriesResponse<Id>> {
        Ok(self.send(|peer| async move { peer.append_entries(request).await }).await?)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Sent<InstallSnapshotResponse<Id>, InstallSnapshotError> {
        Ok(self.send(|peer| async move { peer.install_snapshot(request).await }).await?)
    }

    async fn vote(&mut self, request: VoteRequest<Id>, _: RPCOption) -> Sent<VoteResponse<Id>> {
        Ok(self.send(|peer| async move { peer.vote(request).await }).await?)
    }
}
