//! Migration between any two log stores of openraft 0.9 (feature `storage-v2`).
//!
//! Entries are compared with `==`, so the command type must implement `PartialEq`.

use std::marker::PhantomData;
use std::ops::Range;
use std::path::Path;

use ::openraft_0_9 as openraft;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{CommittedLeaderId, LogId, NodeId, RaftLogId, RaftTypeConfig, StorageError, Vote};

use crate::entries::Entries;
use crate::error::check_equal;
use crate::openraft::{self as neutral, Id, Log, State};
use crate::{BoxError, Error, Migration, Options, Outcome, Result, Source, Summary};

neutral::define_migration! {
    source: impl RaftStateMachine<C>,
    data: Box<C::SnapshotData>,
    target: RaftStateMachine<C>,
}

/// openraft's error is not `Send` with its feature `singlethreaded`, and holds only the text of its cause anyway.
fn boxed<N: NodeId>(error: StorageError<N>) -> BoxError {
    error.to_string().into()
}

fn parts<C: RaftTypeConfig>(id: LogId<C::NodeId>) -> (CommittedLeaderId<C::NodeId>, u64) {
    (id.leader_id, id.index)
}

impl<C: RaftTypeConfig<Entry: PartialEq>, S: RaftLogStorage<C>> Entries for Store<'_, C, S> {
    type Entry = C::Entry;
    type Term = CommittedLeaderId<C::NodeId>;

    fn id(entry: &C::Entry) -> (Self::Term, u64) {
        let id = entry.get_log_id();
        (id.leader_id.clone(), id.index)
    }

    async fn read(&mut self, range: Range<u64>) -> Result<Vec<C::Entry>, BoxError> {
        self.0.limited_get_log_entries(range.start, range.end).await.map_err(boxed)
    }
}

impl<C: RaftTypeConfig<Entry: PartialEq>, S: RaftLogStorage<C>> Log for Store<'_, C, S> {
    type Vote = Vote<C::NodeId>;

    fn covers(vote: &Self::Vote, leader: &Self::Term) -> bool {
        vote.leader_id().get_term() >= leader.term
    }

    fn is_kept(vote: &Self::Vote, copy: &Self::Vote) -> bool {
        vote.leader_id() == copy.leader_id() && (vote.is_committed() || !copy.is_committed())
    }

    async fn state(&mut self) -> Result<State<Self::Vote, Id<Self>>, BoxError> {
        let vote = self.0.read_vote().await.map_err(boxed)?;
        let committed = self.0.read_committed().await.map_err(boxed)?.map(parts::<C>);
        let log = self.0.get_log_state().await.map_err(boxed)?;
        let [purged, last] = [log.last_purged_log_id, log.last_log_id].map(|id| id.map(parts::<C>));
        Ok(State { vote, committed, purged, last })
    }

    async fn purge(&mut self, (leader, index): Id<Self>) -> Result<(), BoxError> {
        self.0.purge(LogId::new(leader, index)).await.map_err(boxed)
    }

    async fn append(&mut self, entries: Vec<C::Entry>) -> Result<(), BoxError> {
        self.0.blocking_append(entries).await.map_err(boxed)
    }

    async fn save_committed(&mut self, (leader, index): Id<Self>) -> Result<(), BoxError> {
        self.0.save_committed(Some(LogId::new(leader, index))).await.map_err(boxed)
    }

    async fn save_vote(&mut self, vote: &Self::Vote) -> Result<(), BoxError> {
        self.0.save_vote(vote).await.map_err(boxed)
    }
}
