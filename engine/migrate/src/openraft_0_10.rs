//! Migration between any two log stores of openraft 0.10.
//!
//! Entries are compared with `==`, so the command type must implement `PartialEq`.

use std::marker::PhantomData;
use std::ops::Range;
use std::path::Path;

use ::openraft_0_10 as openraft;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{CommittedLeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{LogId, RaftLogReader, RaftTypeConfig};

use crate::entries::Entries;
use crate::error::check_equal;
use crate::openraft::{self as neutral, Id, Log, State};
use crate::{BoxError, Error, Migration, Options, Outcome, Result, Source, Summary};

neutral::define_migration! {
    parameter: M,
    source: M,
    data: M::SnapshotData,
    target: RaftStateMachine<C, SnapshotData = M::SnapshotData>,
}

fn boxed(error: std::io::Error) -> BoxError {
    error.into()
}

fn parts<C: RaftTypeConfig>(id: LogIdOf<C>) -> (CommittedLeaderIdOf<C>, u64) {
    (id.committed_leader_id().clone(), id.index())
}

impl<C: RaftTypeConfig<Entry: PartialEq>, S: RaftLogStorage<C>> Entries for Store<'_, C, S> {
    type Entry = C::Entry;
    type Term = CommittedLeaderIdOf<C>;

    fn id(entry: &C::Entry) -> (Self::Term, u64) {
        let (leader, index) = entry.log_id_parts();
        (leader.clone(), index)
    }

    async fn read(&mut self, range: Range<u64>) -> Result<Vec<C::Entry>, BoxError> {
        Ok(self.0.get_log_reader().await.limited_get_log_entries(range.start, range.end).await?)
    }
}

impl<C: RaftTypeConfig<Entry: PartialEq>, S: RaftLogStorage<C>> Log for Store<'_, C, S> {
    type Vote = VoteOf<C>;

    fn covers(vote: &VoteOf<C>, leader: &Self::Term) -> bool {
        vote.leader_id().to_committed() >= *leader
    }

    fn is_kept(vote: &VoteOf<C>, copy: &VoteOf<C>) -> bool {
        vote.leader_id() == copy.leader_id() && (vote.is_committed() || !copy.is_committed())
    }

    async fn state(&mut self) -> Result<State<VoteOf<C>, Id<Self>>, BoxError> {
        let vote = self.0.get_log_reader().await.read_vote().await?;
        let committed = self.0.read_committed().await?.map(parts::<C>);
        let log = self.0.get_log_state().await?;
        let [purged, last] = [log.last_purged_log_id, log.last_log_id].map(|id| id.map(parts::<C>));
        Ok(State { vote, committed, purged, last })
    }

    async fn purge(&mut self, (leader, index): Id<Self>) -> Result<(), BoxError> {
        Ok(self.0.purge(LogId::new(leader, index)).await?)
    }

    async fn append(&mut self, entries: Vec<C::Entry>) -> Result<(), BoxError> {
        // `blocking_append` would replace the store's error by its text.
        let (sender, flushed) = C::oneshot();
        self.0.append(entries, IOFlushed::signal(sender)).await?;
        Ok(flushed.await.map_err(|_| "the store dropped the callback of an append")??)
    }

    async fn save_committed(&mut self, (leader, index): Id<Self>) -> Result<(), BoxError> {
        Ok(self.0.save_committed(Some(LogId::new(leader, index))).await?)
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> Result<(), BoxError> {
        Ok(self.0.save_vote(vote).await?)
    }
}
