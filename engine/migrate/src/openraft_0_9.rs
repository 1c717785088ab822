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

/// Moves a store that holds the log of one group and nothing else. The state machine is not touched.
///
/// `open_source` opens the store at a path. `open_target` is called with `true` to create a store at a path that
/// does not exist yet, and with `false` to reopen it. Dropping what they return must close the store.
///
/// # Errors
/// Any [`Error`]. The source stays current, unless it is an [`Error::Io`] from the last steps of the hand-over.
pub async fn migrate<C, S, T>(
    migration: Migration<'_>,
    open_source: impl AsyncFnOnce(&Path) -> Result<Source<S>, BoxError>,
    open_target: impl AsyncFnMut(&Path, bool) -> Result<T, BoxError>,
) -> Result<Outcome>
where
    C: RaftTypeConfig<Entry: PartialEq>,
    S: RaftLogStorage<C>,
    T: RaftLogStorage<C>,
{
    migration.run(open_source, open_target, copy_log, verify).await
}

/// Like [`migrate`], for a store that also holds the state machine's snapshot, as seawall does if you use its
/// `Snapshots`. Each closure returns the log store and a state machine on the store at its path.
///
/// `same_data` compares the source's snapshot data with the target's.
///
/// # Errors
/// As [`migrate`]. [`Error::Inconsistent`] if the snapshot does not cover the purged entries.
pub async fn migrate_with_snapshot<C, S, T, M, N>(
    migration: Migration<'_>,
    open_source: impl AsyncFnOnce(&Path) -> Result<Source<(S, M)>, BoxError>,
    open_target: impl AsyncFnMut(&Path, bool) -> Result<(T, N), BoxError>,
    same_data: impl AsyncFnOnce(Box<C::SnapshotData>, Box<C::SnapshotData>) -> Result<bool, BoxError>,
) -> Result<Outcome>
where
    C: RaftTypeConfig<Entry: PartialEq>,
    S: RaftLogStorage<C>,
    T: RaftLogStorage<C>,
    M: RaftStateMachine<C>,
    N: RaftStateMachine<C>,
{
    let copy_both = async |source: &mut (S, M), target: &mut (T, N), options: &mut Options<'_>| {
        let covered = copy_snapshot(&mut source.1, &mut target.1).await?;
        neutral::check_covered(&mut Store::of(&mut source.0), covered).await?;
        copy_log(&mut source.0, &mut target.0, options).await
    };
    let verify_both = async |source: &mut (S, M), target: &mut (T, N), options: &mut Options<'_>| {
        let has_snapshot = verify_snapshot(&mut source.1, &mut target.1, same_data).await?;
        Ok(Summary { has_snapshot, ..verify(&mut source.0, &mut target.0, options).await? })
    };
    migration.run(open_source, open_target, copy_both, verify_both).await
}

/// Copies the purge point, the entries, the committed log id and the vote into an empty log store.
///
/// This alone is not crash-safe, and leaves two stores that look current: use it with a [`Handover`](crate::Handover).
///
/// # Errors
/// If the source is inconsistent or changes, the target is not empty, or a store fails.
pub async fn copy<C: RaftTypeConfig<Entry: PartialEq>>(
    source: &mut impl RaftLogStorage<C>,
    target: &mut impl RaftLogStorage<C>,
    options: &mut Options<'_>,
) -> Result<()> {
    copy_log(source, target, options).await.map(drop)
}

async fn copy_log<C: RaftTypeConfig<Entry: PartialEq>>(
    source: &mut impl RaftLogStorage<C>,
    target: &mut impl RaftLogStorage<C>,
    options: &mut Options<'_>,
) -> Result<bool> {
    neutral::copy(&mut Store::of(source), &mut Store::of(target), options).await
}

/// Compares everything that [`copy`] copies. Reopen the target first. Its vote may be the uncommitted form of the source's.
///
/// # Errors
/// [`Error::Mismatch`] for the first difference, and as [`copy`].
pub async fn verify<C: RaftTypeConfig<Entry: PartialEq>>(
    source: &mut impl RaftLogStorage<C>,
    target: &mut impl RaftLogStorage<C>,
    options: &mut Options<'_>,
) -> Result<Summary> {
    neutral::verify(&mut Store::of(source), &mut Store::of(target), options).await
}

/// Installs the source's current snapshot, if it has one, in a new state machine. Returns the last index that it covers.
///
/// # Errors
/// If the target has applied an entry, or a state machine fails.
pub async fn copy_snapshot<C: RaftTypeConfig>(
    source: &mut impl RaftStateMachine<C>,
    target: &mut impl RaftStateMachine<C>,
) -> Result<Option<u64>> {
    if let (Some(applied), _) =
        target.applied_state().await.map_err(text).map_err(Error::of_target("read the state of"))?
    {
        return Err(Error::TargetNotEmpty { found: format!("a state machine at {applied}") });
    }
    let current = source
        .get_current_snapshot()
        .await
        .map_err(text)
        .map_err(Error::of_source("read the snapshot of"))?;
    let Some(current) = current else { return Ok(None) };
    let installed = target.install_snapshot(&current.meta, current.snapshot).await;
    installed.map_err(text).map_err(Error::of_target("install the snapshot in"))?;
    Ok(current.meta.last_log_id.as_ref().map(|id| id.index))
}

/// Compares the current snapshots: their metadata, and their data with `same_data`. Returns whether there is one.
///
/// # Errors
/// [`Error::Mismatch`] if they differ, or if a state machine fails.
pub async fn verify_snapshot<C: RaftTypeConfig>(
    source: &mut impl RaftStateMachine<C>,
    target: &mut impl RaftStateMachine<C>,
    same_data: impl AsyncFnOnce(Box<C::SnapshotData>, Box<C::SnapshotData>) -> Result<bool, BoxError>,
) -> Result<bool> {
    let expected = source
        .get_current_snapshot()
        .await
        .map_err(text)
        .map_err(Error::of_source("read the snapshot of"))?;
    let found = target
        .get_current_snapshot()
        .await
        .map_err(text)
        .map_err(Error::of_target("read the snapshot of"))?;
    check_equal("the snapshot", expected.as_ref().map(|s| &s.meta), found.as_ref().map(|s| &s.meta))?;
    let Some((expected, found)) = expected.zip(found) else { return Ok(false) };
    if !same_data(expected.snapshot, found.snapshot)
        .await
        .map_err(Error::of_target("compare the snapshot of"))?
    {
        return Err(Error::Mismatch { what: "the snapshot's data has changed".into() });
    }
    Ok(true)
}

/// openraft's error is not `Send` with its feature `singlethreaded`, and holds only the text of its cause anyway.
fn text<N: NodeId>(error: StorageError<N>) -> BoxError {
    error.to_string().into()
}

struct Store<'a, C, S>(&'a mut S, PhantomData<C>);

impl<'a, C: RaftTypeConfig, S: RaftLogStorage<C>> Store<'a, C, S> {
    fn of(store: &'a mut S) -> Self {
        Self(store, PhantomData)
    }
}

impl<C: RaftTypeConfig<Entry: PartialEq>, S: RaftLogStorage<C>> Entries for Store<'_, C, S> {
    type Entry = C::Entry;
    type Term = CommittedLeaderId<C::NodeId>;

    fn id(entry: &C::Entry) -> (Self::Term, u64) {
        let id = entry.get_log_id();
        (id.leader_id.clone(), id.index)
    }

    async fn read(&mut self, range: Range<u64>) -> Result<Vec<C::Entry>, BoxError> {
        self.0.limited_get_log_entries(range.start, range.end).await.map_err(text)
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
        let parts = |id: Option<LogId<C::NodeId>>| id.map(|id| (id.leader_id, id.index));
        let vote = self.0.read_vote().await.map_err(text)?;
        let committed = parts(self.0.read_committed().await.map_err(text)?);
        let log = self.0.get_log_state().await.map_err(text)?;
        Ok(State { vote, committed, purged: parts(log.last_purged_log_id), last: parts(log.last_log_id) })
    }

    async fn purge(&mut self, (leader, index): Id<Self>) -> Result<(), BoxError> {
        self.0.purge(LogId::new(leader, index)).await.map_err(text)
    }

    async fn append(&mut self, entries: Vec<C::Entry>) -> Result<(), BoxError> {
        self.0.blocking_append(entries).await.map_err(text)
    }

    async fn save_committed(&mut self, (leader, index): Id<Self>) -> Result<(), BoxError> {
        self.0.save_committed(Some(LogId::new(leader, index))).await.map_err(text)
    }

    async fn save_vote(&mut self, vote: &Self::Vote) -> Result<(), BoxError> {
        self.0.save_vote(vote).await.map_err(text)
    }
}
