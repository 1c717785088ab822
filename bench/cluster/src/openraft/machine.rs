//! A state machine that discards its commands, so that the benchmark measures the log. Its snapshots stay in memory.

use std::io;
use std::sync::{Arc, Mutex};

use futures_util::{Stream, StreamExt};
use openraft_0_10::storage::{EntryResponder, RaftStateMachine};
use openraft_0_10::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft_0_10::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use seawall_bench::lock;

use super::Types;

type Meta = SnapshotMetaOf<Types>;
type Snapshot = SnapshotOf<Types, Vec<u8>>;

/// Clones share the newest snapshot, and each has its own applied state.
#[derive(Clone, Default)]
pub(crate) struct Machine {
    applied: Meta,
    newest_snapshot: Arc<Mutex<Option<Meta>>>,
}

fn empty_snapshot(meta: Meta) -> Snapshot {
    Snapshot { meta, snapshot: Vec::new() }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let mut newest = lock(&self.newest_snapshot);
        // A later snapshot may have been installed since this builder was made.
        if newest.as_ref().is_none_or(|meta| meta.last_log_id < self.applied.last_log_id) {
            *newest = Some(self.applied.clone());
        }
        Ok(empty_snapshot(self.applied.clone()))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied.last_log_id, self.applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            self.applied.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                self.applied.last_membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &Meta, _: Vec<u8>) -> io::Result<()> {
        self.applied = meta.clone();
        *lock(&self.newest_snapshot) = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(lock(&self.newest_snapshot).clone().map(empty_snapshot))
    }
}
