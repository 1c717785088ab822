//! A follower of openraft 0.9 catches up through a large snapshot, and is killed twice on the way.
//!
//! `cargo run --release -p seawall-openraft --example far_behind -- ENTRIES MIB`

mod machine;
mod walk;

use std::io;

use machine::Machine;
use openraft::error::{
    Fatal, Infallible, InstallSnapshotError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteResponse,
};
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{BasicNode, LogId, RaftSnapshotBuilder, StorageIOError};
use openraft_0_9 as openraft;
use seawall_openraft::Parcel;
use seawall_openraft::v0_9::{self, Log};
use walk::{Call, Wire};

openraft::declare_raft_types!(pub(crate) Types: D = u64, R = (), SnapshotData = Parcel);

type Entry = openraft::Entry<Types>;
type Failed<E = Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;
type Failure = openraft::StorageError<u64>;
type Membership = openraft::StoredMembership<u64, BasicNode>;
type Meta = openraft::SnapshotMeta<u64, BasicNode>;
type Raft = openraft::Raft<Types>;
type Snapshots = v0_9::Snapshots<Types>;
type Vote = openraft::Vote<u64>;
type VoteRequest = openraft::raft::VoteRequest<u64>;

fn snapshot((meta, parcel): (Meta, Parcel)) -> Snapshot<Types> {
    Snapshot { meta, snapshot: Box::new(parcel) }
}

fn failure(e: io::Error) -> Failure {
    StorageIOError::write_snapshot(None, &e).into()
}

fn down<E: From<Unreachable>>(e: io::Error) -> E {
    Unreachable::new(&e).into()
}

/// For the two calls of openraft's own transport, which nobody makes.
fn replaced() -> io::Error {
    io::Error::other("snapshots go by `full_snapshot`")
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, Failure> {
        self.build().await.map(snapshot).map_err(failure)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u64>>, Membership), Failure> {
        Ok((self.applied().last_log_id, self.applied().last_membership))
    }

    async fn apply<I: IntoIterator<Item = Entry> + Send>(&mut self, entries: I) -> Result<Vec<()>, Failure> {
        Ok(entries.into_iter().map(|entry| self.take(entry)).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Parcel>, Failure> {
        Err(failure(replaced()))
    }

    async fn install_snapshot(&mut self, _: &Meta, parcel: Box<Parcel>) -> Result<(), Failure> {
        self.install(*parcel).await.map_err(failure)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, Failure> {
        Ok(self.snapshots.transfer().current().map_err(failure)?.map(snapshot))
    }
}

impl RaftNetworkFactory<Types> for Wire {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &BasicNode) -> Self {
        Self(to)
    }
}

impl RaftNetwork<Types> for Wire {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed> {
        self.call(Call::Append(request), Vec::new()).await.map_err(down)
    }

    async fn vote(&mut self, request: VoteRequest, _: RPCOption) -> Result<VoteResponse<u64>, Failed> {
        self.call(Call::Vote(request), Vec::new()).await.map_err(down)
    }

    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failed<InstallSnapshotError>> {
        Err(down(replaced()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Types, Fatal<u64>>> {
        tokio::select! {
            sent = self.send(vote, &snapshot.snapshot) => sent.map_err(down),
            closed = cancel => Err(closed.into()),
        }
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    walk::run().await
}
