//! A node of openraft 0.9: its types and its network.

use std::io;

use openraft::error::{
    Fatal, Infallible, InstallSnapshotError, NetworkError, RPCError, RaftError, ReplicationClosed,
    StreamingError,
};
use openraft::network::{RPCOption, RaftNetwork};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use openraft_0_9 as openraft;
use seawall_openraft::Parcel;
use seawall_openraft::v0_9::{Builder, Log, Snapshots};

super::node::define_node!(borrow, std::convert::identity);

openraft::declare_raft_types!(pub(crate) Types: D = Set, R = (), SnapshotData = Parcel);

type Entry = openraft::Entry<Types>;
type Membership = openraft::StoredMembership<u64, BasicNode>;
type Meta = openraft::SnapshotMeta<u64, BasicNode>;
type Raft = openraft::Raft<Types>;
type Sent<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;

fn snapshot((meta, parcel): (Meta, Parcel)) -> Snapshot<Types> {
    Snapshot { meta, snapshot: Box::new(parcel) }
}

fn down<E: From<NetworkError>>(e: io::Error) -> E {
    NetworkError::new(&e).into()
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendEntriesResponse<u64>> {
        self.call(Call::Append, request).await.map_err(down)
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Sent<VoteResponse<u64>> {
        self.call(Call::Vote, request).await.map_err(down)
    }

    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Sent<InstallSnapshotResponse<u64>, InstallSnapshotError> {
        Err(down(io::Error::other("snapshots are sent by `full_snapshot`")))
    }

    async fn full_snapshot(
        &mut self,
        vote: openraft::Vote<u64>,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        tokio::select! {
            sent = async { snapshot.snapshot.send(vote, self.peer()?.transport(|| Call::Transfer)).await } => sent.map_err(down),
            closed = cancel => Err(closed.into()),
        }
    }
}
