//! The application's types and network for openraft 0.9.

#[path = "last_copy.rs"]
mod last_copy;
#[path = "nodes.rs"]
mod nodes;
#[path = "scenarios.rs"]
mod scenarios;

use std::io::Cursor;

use openraft_0_9 as openraft;

use openraft::BasicNode;
use openraft::error::{Infallible, InstallSnapshotError, RPCError, RaftError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use seawall_openraft::v0_9::Builder;

use nodes::Link;

openraft::declare_raft_types!(Types: D = String, R = ());

type Raft = openraft::Raft<Types>;
type Entry = openraft::Entry<Types>;
type Meta = openraft::SnapshotMeta<u64, BasicNode>;
type Membership = openraft::StoredMembership<u64, BasicNode>;
type Sent<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;

async fn confirm_leadership(raft: &Raft) -> bool {
    raft.ensure_linearizable().await.is_ok()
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

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendEntriesResponse<u64>> {
        Ok(self.send(|peer| async move { peer.append_entries(request).await }).await?)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Sent<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        Ok(self.send(|peer| async move { peer.install_snapshot(request).await }).await?)
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Sent<VoteResponse<u64>> {
        Ok(self.send(|peer| async move { peer.vote(request).await }).await?)
    }
}
