//! The application's types and network for openraft 0.10.

#[path = "last_copy.rs"]
mod last_copy;
#[path = "nodes.rs"]
mod nodes;
#[path = "scenarios.rs"]
mod scenarios;
#[path = "streaming.rs"]
mod streaming;

use std::io::Cursor;

use openraft_0_10 as openraft;

use openraft::BasicNode;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::{EntryOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use seawall::vfs::mem::MemVfs;
use seawall_openraft::Machine;
use seawall_openraft::v0_10::Builder;
use seawall_testkit::state_machine::StateMachine;

use nodes::{Lines, Link};

openraft::declare_raft_types!(Types: D = String, R = ());

type Raft = openraft::Raft<Types, Machine<StateMachine<Lines>, MemVfs>>;
type Entry = EntryOf<Types>;
type Meta = SnapshotMetaOf<Types>;
type Membership = StoredMembershipOf<Types>;
type Unreachable = openraft::errors::Unreachable<Types>;
type Sent<T> = Result<T, RPCError<Types>>;

async fn confirm_leadership(raft: &Raft) -> bool {
    raft.ensure_linearizable(openraft::ReadPolicy::ReadIndex).await.is_ok()
}

/// As a leader does for a follower that is behind.
async fn read_snapshot(raft: &Raft) -> bool {
    raft.get_snapshot().await.is_ok_and(|snapshot| snapshot.is_some())
}

impl RaftNetworkFactory<Types> for Link {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &BasicNode) -> Self {
        self.to(to)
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

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Self::SnapshotData>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.send(|peer| async move { peer.install_full_snapshot(vote, snapshot).await }).await?)
    }
}
