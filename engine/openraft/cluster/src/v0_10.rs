//! A node of openraft 0.10: its state machine and its network.

use std::io;

use futures_util::{Stream, TryStreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, VoteRequest, VoteResponse,
};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft_0_10 as openraft;
use seawall_openraft::Parcel;
use seawall_openraft::v0_10::{Log, Snapshots};

crate::node::define_node!(borrow_watched, append_reply);

openraft::declare_raft_types!(pub(crate) Types: D = Set, R = ());

type Entry = EntryOf<Types>;
type Membership = StoredMembershipOf<Types>;
type Meta = SnapshotMetaOf<Types>;
type Raft = openraft::Raft<Types, StateMachine>;
type Sent<T> = Result<T, RPCError<Types>>;
type Snapshot = SnapshotOf<Types, Parcel>;

fn snapshot((meta, snapshot): (Meta, Parcel)) -> Snapshot {
    Snapshot { meta, snapshot }
}

/// `AppendResult` has no serde support.
type AppendReply = Result<Option<LogIdOf<Types>>, StreamAppendError<Types>>;

fn append_reply(result: AppendResult<Types>) -> AppendReply {
    result.map_err(Into::into)
}

fn down<E: From<NetworkError<Types>>>(e: io::Error) -> E {
    NetworkError::new(&e).into()
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = Parcel;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshots = self.1.clone();
        self.0.build(move |meta, write| snapshots.save_with(meta, write)).await.map(snapshot)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Parcel;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, Membership)> {
        let meta = self.0.state().0.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.apply_one(entry);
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
        self.0.install(parcel).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.transfer.current()?.map(snapshot))
    }
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = Parcel;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Sent<AppendResult<Types>> {
        let reply: AppendReply = self.call(Call::Append, request).await.map_err(down::<RPCError<Types>>)?;
        Ok(reply.map_err(Into::into))
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Sent<VoteResponse<Types>> {
        self.call(Call::Vote, request).await.map_err(down)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            sent = async { snapshot.snapshot.send(vote, self.peer()?.transport(|| Call::Transfer)).await } => sent.map_err(down),
            closed = cancel => Err(closed.into()),
        }
    }
}
