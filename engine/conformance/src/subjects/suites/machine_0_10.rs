//! The state machine for openraft 0.10's suite. Its whole state is the metadata of a snapshot, which it keeps in the store.

use std::io;

use futures_util::{Stream, TryStreamExt};
use openraft_0_10::RaftSnapshotBuilder;
use openraft_0_10::entry::RaftEntry;
use openraft_0_10::storage::{EntryResponder, RaftStateMachine};
use openraft_0_10::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use seawall_openraft::v0_10::{AnyConfig, Snapshots};

#[derive(Clone)]
pub(super) struct Machine<C: AnyConfig> {
    snapshots: Snapshots<C>,
    applied: SnapshotMetaOf<C>,
}

impl<C: AnyConfig> Machine<C> {
    pub(super) fn new(snapshots: Snapshots<C>) -> Self {
        Self { snapshots, applied: SnapshotMetaOf::<C>::default() }
    }
}

impl<C: AnyConfig> RaftSnapshotBuilder<C> for Machine<C> {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, Vec<u8>>> {
        let (meta, snapshot) = (self.applied.clone(), self.applied.to_string().into_bytes());
        self.snapshots.save(&meta, &snapshot)?;
        Ok(SnapshotOf::<C, _> { meta, snapshot })
    }
}

impl<C: AnyConfig<R: Default>> RaftStateMachine<C> for Machine<C> {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        Ok((self.applied.last_log_id.clone(), self.applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied.last_log_id = Some(entry.log_id());
            if let Some(members) = entry.get_membership() {
                self.applied.last_membership = StoredMembershipOf::<C>::new(Some(entry.log_id()), members);
            }
            if let Some(responder) = responder {
                responder.send(C::R::default());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<C>, snapshot: Vec<u8>) -> io::Result<()> {
        self.applied = meta.clone();
        self.snapshots.save(meta, &snapshot).map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, Vec<u8>>>> {
        Ok(self.snapshots.load()?.map(|(meta, snapshot)| SnapshotOf::<C, _> { meta, snapshot }))
    }
}
