//! A node of openraft 0.10: its types and its network.

use std::io;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendError, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft_0_10 as openraft;
use seawall_openraft::Parcel;
use seawall_openraft::v0_10::{Builder, Log, Snapshots};

super::node::define_node!(borrow_watched, append_reply);

openraft::declare_raft_types!(pub(crate) Types: D = Set, R = ());

type Entry = EntryOf<Types>;
type Membership = StoredMembershipOf<Types>;
type Meta = SnapshotMetaOf<Types>;
type Raft = openraft::Raft<Types, seawall_openraft::Machine<StateMachine<KeyValues>>>;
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
