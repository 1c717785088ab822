//! The state machine for openraft 0.9's suite. Its whole state is the metadata of a snapshot, which it keeps in the store.

use std::io::Cursor;

use openraft_0_9::storage::{RaftStateMachine, Snapshot};
use openraft_0_9::{BasicNode, Entry, EntryPayload, LogId, RaftSnapshotBuilder, StoredMembership};
use seawall_openraft::v0_9::Snapshots;

use crate::subjects::of_openraft::stable::Types;

type Data = Box<Cursor<Vec<u8>>>;
type Meta = openraft_0_9::SnapshotMeta<u64, BasicNode>;
type Stored<T> = Result<T, openraft_0_9::StorageError<u64>>;

#[derive(Clone)]
pub(super) struct Machine {
    snapshots: Snapshots<Types>,
    applied: Meta,
}

impl Machine {
    pub(super) fn new(snapshots: Snapshots<Types>) -> Self {
        Self { snapshots, applied: Meta::default() }
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let content = format!("{:?}", self.applied.last_log_id);
        let meta = Meta { snapshot_id: content.clone(), ..self.applied.clone() };
        self.snapshots.save(&meta, content.as_bytes())?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(content.into())) })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        Ok((self.applied.last_log_id, self.applied.last_membership.clone()))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(&mut self, entries: I) -> Stored<Vec<()>> {
        let apply = |Entry { log_id, payload }| {
            self.applied.last_log_id = Some(log_id);
            if let EntryPayload::Membership(members) = payload {
                self.applied.last_membership = StoredMembership::new(Some(log_id), members);
            }
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Data> {
        Ok(Data::default())
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Data) -> Stored<()> {
        self.applied = meta.clone();
        self.snapshots.save(meta, snapshot.get_ref()).map(drop)
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        let stored = self.snapshots.load()?;
        Ok(stored.map(|(meta, content)| Snapshot { meta, snapshot: Box::new(Cursor::new(content)) }))
    }
}
