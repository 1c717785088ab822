//! The traits of openraft 0.9.

use std::io;

use openraft_0_9::storage::{RaftStateMachine, Snapshot};
use openraft_0_9::{
    LogId, NodeId, RaftSnapshotBuilder, RaftTypeConfig, SnapshotMeta, StorageError, StorageIOError,
    StoredMembership,
};

use super::{Application, StateMachine};

type Meta<C> = SnapshotMeta<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;
type Stored<C, T> = Result<T, StorageError<<C as RaftTypeConfig>::NodeId>>;

fn failure<Id: NodeId>(e: io::Error) -> StorageError<Id> {
    StorageIOError::write_snapshot(None, &e).into()
}

fn snapshot<C: RaftTypeConfig>((meta, data): (Meta<C>, C::SnapshotData)) -> Snapshot<C> {
    Snapshot { meta, snapshot: Box::new(data) }
}

impl<C, A> RaftSnapshotBuilder<C> for StateMachine<A>
where
    C: RaftTypeConfig,
    A: Application<Meta = Meta<C>, Data = C::SnapshotData>,
{
    async fn build_snapshot(&mut self) -> Stored<C, Snapshot<C>> {
        self.0.build().await.map(snapshot).map_err(failure)
    }
}

impl<C, A> RaftStateMachine<C> for StateMachine<A>
where
    C: RaftTypeConfig<R = ()>,
    A: Application<Entry = C::Entry, Meta = Meta<C>, Data = C::SnapshotData>,
{
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Stored<C, (Option<LogId<C::NodeId>>, StoredMembership<C::NodeId, C::Node>)> {
        self.0.applied().map(|meta| (meta.last_log_id, meta.last_membership)).map_err(failure)
    }

    async fn apply<I: IntoIterator<Item = C::Entry> + Send>(&mut self, entries: I) -> Stored<C, Vec<()>> {
        Ok(entries.into_iter().map(|entry| self.0.apply(entry)).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<C, Box<A::Data>> {
        self.0.empty_snapshot().map(Box::new).map_err(failure)
    }

    async fn install_snapshot(&mut self, meta: &A::Meta, data: Box<A::Data>) -> Stored<C, ()> {
        self.0.install(meta, *data).await.map_err(failure)
    }

    async fn get_current_snapshot(&mut self) -> Stored<C, Option<Snapshot<C>>> {
        Ok(self.0.current_for_raft().await.map_err(failure)?.map(snapshot))
    }
}
