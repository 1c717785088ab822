//! The application's types and network for openraft 0.10. Compiled once for each type of node id.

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

use openraft_0_10 as openraft;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{BasicNode, RaftMetrics, ReadPolicy};
use seawall::vfs::mem::MemVfs;
use seawall_testkit::state_machine::StateMachine;

use super::{Id, node_of, raft_id};
use crate::openraft::command::Command;
use link::Link;
use machine::{Machine, Position};
pub(crate) use server::PROGRAM;

openraft::declare_raft_types!(Types: D = Command, R = (), NodeId = Id, AsyncRuntime = crate::openraft::SeededRuntime);

type Raft = openraft::Raft<Types, StateMachine<Machine>>;
type Entry = EntryOf<Types>;
type LogId = LogIdOf<Types>;
type Membership = StoredMembershipOf<Types>;
type Meta = SnapshotMetaOf<Types>;
type Snapshot = SnapshotOf<Types, Cursor<Vec<u8>>>;
type Log = seawall_openraft::v0_10::Log<Types, MemVfs>;
type Snapshots = seawall_openraft::v0_10::Snapshots<Types, MemVfs>;
type Unreachable = openraft::errors::Unreachable<Types>;
type Sent<T> = Result<T, RPCError<Types>>;

/// The width of the range from which openraft draws its election timeouts.
const ELECTION_SPREAD_MS: u64 = 500;

fn metrics<T>(raft: &Raft, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
    read(&raft.metrics().borrow_watched())
}

async fn confirm_leadership(raft: &Raft) -> bool {
    raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok()
}

fn meta_of(position: Position) -> Meta {
    Meta { last_log_id: position.applied, last_membership: position.membership }
}

impl RaftNetworkFactory<Types> for Link {
    type Network = Self;

    async fn new_client(&mut self, to: Id, _: &BasicNode) -> Self {
        self.to(node_of(to))
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Cursor<Vec<u8>>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendResult<Types>> {
        Ok(self.send(|peer| async move { peer.append_entries(request).await }).await?)
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Sent<VoteResponse<Types>> {
        Ok(self.send(|peer| async move { peer.vote(request).await }).await?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Sent<TransferLeaderResponse<Types>> {
        Ok(self.send(|peer| async move { peer.handle_transfer_leader(request).await }).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let installed = self.send(|peer| async move { peer.install_full_snapshot(vote, snapshot).await });
        Ok(installed.await?)
    }
}
