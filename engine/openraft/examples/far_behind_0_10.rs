//! A follower of openraft 0.10 catches up through a large snapshot, and is killed twice on the way.
//!
//! `cargo run --release -p seawall-openraft --features v0_10 --example far_behind_0_10 -- ENTRIES MIB`

#[path = "far_behind/machine.rs"]
mod machine;
#[path = "far_behind/walk.rs"]
mod walk;

use std::io;

use futures_util::{Stream, TryStreamExt};
use machine::Machine;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteResponse};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{BasicNode, RaftSnapshotBuilder};
use openraft_0_10 as openraft;
use seawall_openraft::Parcel;
use seawall_openraft::v0_10::{self, Log};
use walk::{Call, Wire};

openraft::declare_raft_types!(pub(crate) Types: D = u64, R = ());

type Entry = EntryOf<Types>;
type Membership = StoredMembershipOf<Types>;
type Meta = SnapshotMetaOf<Types>;
type Raft = openraft::Raft<Types, Machine>;
type Snapshot = SnapshotOf<Types, Parcel>;
type Snapshots = v0_10::Snapshots<Types>;
type Vote = VoteOf<Types>;
type VoteRequest = openraft::raft::VoteRequest<Types>;

fn snapshot((meta, snapshot): (Meta, Parcel)) -> Snapshot {
    Snapshot { meta, snapshot }
}

fn down<E: From<Unreachable<Types>>>(e: io::Error) -> E {
    Unreachable::new(&e).into()
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Parcel;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.build().await.map(snapshot)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Parcel;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, Membership)> {
        Ok((self.applied().last_log_id, self.applied().last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.take(entry);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &Meta, parcel: Parcel) -> io::Result<()> {
        self.install(parcel).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshots.transfer().current()?.map(snapshot))
    }
}

impl RaftNetworkFactory<Types> for Wire {
    type Network = Self;

    async fn new_client(&mut self, to: u64, _: &BasicNode) -> Self {
        Self(to)
    }
}

impl RaftNetworkV2<Types> for Wire {
    type SnapshotData = Parcel;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        self.call(Call::Append(request), Vec::new()).await.map_err(down)
    }

    async fn vote(
        &mut self,
        request: VoteRequest,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call(Call::Vote(request), Vec::new()).await.map_err(down)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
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
