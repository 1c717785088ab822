//! A node of openraft 0.9: its state machine and its network.

use std::io;

use openraft::RaftSnapshotBuilder;
use openraft::error::{
    Fatal, Infallible, InstallSnapshotError, NetworkError, RPCError, RaftError, ReplicationClosed,
    StreamingError,
};
use openraft::network::{RPCOption, RaftNetwork};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft_0_9 as openraft;
use seawall_openraft::Parcel;
use seawall_openraft::v0_9::{Log, Snapshots};

crate::node::define_node!(borrow, std::convert::identity);

openraft::declare_raft_types!(pub(crate) Types: D = Set, R = (), SnapshotData = Parcel);

type Entry = openraft::Entry<Types>;
type Membership = openraft::StoredMembership<u64, BasicNode>;
type Meta = openraft::SnapshotMeta<u64, BasicNode>;
type Raft = openraft::Raft<Types>;
type Sent<T, E = Infallible> = Result<T, RPCError<u64, BasicNode, RaftError<u64, E>>>;
type Stored<T> = Result<T, openraft::StorageError<u64>>;

fn snapshot((meta, parcel): (Meta, Parcel)) -> Snapshot<Types> {
    Snapshot { meta, snapshot: Box::new(parcel) }
}

fn failure(e: io::Error) -> openraft::StorageError<u64> {
    openraft::StorageIOError::write_snapshot(None, &e).into()
}

fn down<E: From<NetworkError>>(e: io::Error) -> E {
    NetworkError::new(&e).into()
}

/// The error of the two calls that only openraft's own snapshot transport makes.
fn replaced() -> io::Error {
    io::Error::other("snapshots are sent by `full_snapshot`")
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let snapshots = self.1.clone();
        let built =
            self.0.build(move |meta, write| snapshots.save_with(meta, write).map_err(io::Error::other));
        built.await.map(snapshot).map_err(failure)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Stored<(Option<openraft::LogId<u64>>, Membership)> {
        let meta = self.0.state().0.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<I: IntoIterator<Item = Entry> + Send>(&mut self, entries: I) -> Stored<Vec<()>> {
        Ok(entries.into_iter().map(|entry| self.apply_one(entry)).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Parcel>> {
        Err(failure(replaced()))
    }

    async fn install_snapshot(&mut self, _: &Meta, parcel: Box<Parcel>) -> Stored<()> {
        self.0.install(*parcel).await.map_err(failure)
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(self.0.transfer.current().map_err(failure)?.map(snapshot))
    }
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
        Err(down(replaced()))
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
