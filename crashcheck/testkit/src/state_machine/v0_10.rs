//! The traits of openraft 0.10.

use std::io;

use futures_util::{Stream, TryStreamExt};
use openraft_0_10::storage::{EntryResponder, RaftStateMachine};
use openraft_0_10::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft_0_10::{RaftSnapshotBuilder, RaftTypeConfig};

use super::{Application, StateMachine};

impl<C, A> RaftSnapshotBuilder<C> for StateMachine<A>
where
    C: RaftTypeConfig,
    A: Application<Meta = SnapshotMetaOf<C>, Data: Send>,
{
    type SnapshotData = A::Data;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, A::Data>> {
        self.0.build().await.map(|(meta, snapshot)| SnapshotOf::<C, _> { meta, snapshot })
    }
}

impl<C, A> RaftStateMachine<C> for StateMachine<A>
where
    C: RaftTypeConfig<R = ()>,
    A: Application<Entry = C::Entry, Meta = SnapshotMetaOf<C>, Data: Send>,
{
    type SnapshotData = A::Data;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        self.0.applied().map(|meta| (meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.0.apply(entry);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &A::Meta, data: A::Data) -> io::Result<()> {
        self.0.install(meta, data).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, A::Data>>> {
        Ok(self.0.current_for_raft().await?.map(|(meta, snapshot)| SnapshotOf::<C, _> { meta, snapshot }))
    }
}
