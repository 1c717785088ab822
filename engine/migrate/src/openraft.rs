//! Copies and verifies the log of an openraft group, independent of the openraft version.

use std::fmt::Debug;
use std::ops::Range;

use crate::entries::{Entries, Pass, compare};
use crate::error::check_equal;
use crate::{BoxError, Error, Options, Phase, Result, Summary};

/// A log id: the leader and the index, which is the order in which openraft compares them.
pub(crate) type Id<L> = (<L as Entries>::Term, u64);

/// Everything in a log store except its entries.
#[derive(Debug, PartialEq)]
pub(crate) struct State<Vote, Id> {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<Id>,
    pub(crate) purged: Option<Id>,
    pub(crate) last: Option<Id>,
}

impl<Vote, Term> State<Vote, (Term, u64)> {
    fn is_empty(&self) -> bool {
        self.vote.is_none() && self.committed.is_none() && self.purged.is_none() && self.last.is_none()
    }

    fn entries(&self) -> Range<u64> {
        let after = |id: &Option<(Term, u64)>| id.as_ref().map_or(0, |id| id.1.saturating_add(1));
        after(&self.purged)..after(&self.last)
    }
}

/// A `RaftLogStorage` of either version.
pub(crate) trait Log: Entries<Term: Debug> + Sized {
    type Vote: PartialEq + Debug;

    /// Whether a node with this vote can have accepted an entry of this leader.
    fn covers(vote: &Self::Vote, leader: &Self::Term) -> bool;

    /// Whether `copy` is `vote`, or its uncommitted form. A store may report a node's vote for itself as uncommitted after
    /// a restart. That is always safe: it only makes a leader win another election.
    fn is_kept(vote: &Self::Vote, copy: &Self::Vote) -> bool;

    async fn state(&mut self) -> Result<State<Self::Vote, Id<Self>>, BoxError>;
    async fn purge(&mut self, upto: Id<Self>) -> Result<(), BoxError>;
    /// Durable on return.
    async fn append(&mut self, entries: Vec<Self::Entry>) -> Result<(), BoxError>;
    async fn save_committed(&mut self, id: Id<Self>) -> Result<(), BoxError>;
    async fn save_vote(&mut self, vote: &Self::Vote) -> Result<(), BoxError>;
}

/// Reads the source's state, and checks that a node could have written it.
async fn source_state<S: Log>(source: &mut S) -> Result<State<S::Vote, Id<S>>> {
    let state = source.state().await.map_err(Error::of_source("read the state of"))?;
    let State { vote, committed, purged, last } = &state;
    let index = |id: &Option<Id<S>>| id.as_ref().map(|id| id.1);
    // Entry 0 is written by `Raft::initialize`, before the first vote.
    let lacks_vote = |last: &Id<S>| last.1 > 0 && !vote.as_ref().is_some_and(|vote| S::covers(vote, &last.0));
    let what = if index(purged) > index(last) {
        format!("the log is purged up to {purged:?}, but ends at {last:?}")
    } else if index(committed) > index(last) {
        format!("the log is committed up to {committed:?}, but ends at {last:?}")
    } else if last.as_ref().is_some_and(lacks_vote) {
        format!("the vote {vote:?} is older than the last log id {last:?}")
    } else {
        return Ok(state);
    };
    Err(Error::Inconsistent { what })
}

async fn check_unchanged<S: Log>(source: &mut S, before: &State<S::Vote, Id<S>>) -> Result<()> {
    let now = source.state().await.map_err(Error::of_source("read the state of"))?;
    if now == *before { Ok(()) } else { Err(Error::SourceChanged) }
}

fn pass<S: Log>(phase: Phase, state: &State<S::Vote, Id<S>>) -> Pass<S> {
    Pass::new(phase, state.entries(), state.purged.as_ref().map(|id| id.0.clone()))
}

/// Returns whether the source has any state.
pub(crate) async fn copy<S, T>(source: &mut S, target: &mut T, options: &mut Options<'_>) -> Result<bool>
where
    S: Log,
    T: Log<Entry = S::Entry, Term = S::Term, Vote = S::Vote>,
{
    let state = source_state(source).await?;
    let present = target.state().await.map_err(Error::of_target("read the state of"))?;
    if !present.is_empty() {
        let found = format!("the vote {:?} and a log up to {:?}", present.vote, present.last);
        return Err(Error::TargetNotEmpty { found });
    }
    if let Some(purged) = state.purged.clone() {
        target.purge(purged).await.map_err(Error::of_target("set the purge point of"))?;
    }
    let mut pass = pass(Phase::Copy, &state);
    while let Some(batch) = pass.next(source, options).await? {
        target.append(batch).await.map_err(Error::of_target("append to"))?;
    }
    check_unchanged(source, &state).await?;
    if pass.term() != state.last.as_ref().map(|id| &id.0) {
        let what = format!("the last log id is {:?}, but that entry is from {:?}", state.last, pass.term());
        return Err(Error::Inconsistent { what });
    }
    if let Some(committed) = state.committed.clone() {
        target.save_committed(committed).await.map_err(Error::of_target("save the commit index of"))?;
    }
    // The vote is last. It must be durable on return and writes are ordered, so this flushes all the others.
    if let Some(vote) = &state.vote {
        target.save_vote(vote).await.map_err(Error::of_target("save the vote of"))?;
    }
    Ok(!state.is_empty())
}

pub(crate) async fn verify<S, T>(source: &mut S, target: &mut T, options: &mut Options<'_>) -> Result<Summary>
where
    S: Log,
    T: Log<Entry = S::Entry, Term = S::Term, Vote = S::Vote>,
{
    let state = source_state(source).await?;
    let copy = target.state().await.map_err(Error::of_target("read the state of"))?;
    if !state.vote.as_ref().zip(copy.vote.as_ref()).is_some_and(|(vote, copy)| S::is_kept(vote, copy)) {
        check_equal("the vote", &state.vote, &copy.vote)?;
    }
    check_equal("the purge point", &state.purged, &copy.purged)?;
    check_equal("the last log id", &state.last, &copy.last)?;
    if copy.committed.is_some() || !options.allow_unsaved_commit {
        // Purged entries are committed, and a store may report them so.
        let [expected, found] = [&state, &copy].map(|state| (&state.committed).max(&state.purged));
        check_equal("the committed log id", expected, found)?;
    }
    let mut pass = pass(Phase::Verify, &state);
    while let Some(batch) = pass.next(source, options).await? {
        compare(&batch, target).await?;
    }
    check_unchanged(source, &state).await?;
    let Range { start, end } = state.entries();
    Ok(Summary { entries: end - start, has_snapshot: false })
}

/// Checks that the state machine can be rebuilt from a snapshot that ends at `snapshot`, and the log after it.
pub(crate) async fn check_covered<S: Log>(source: &mut S, snapshot: Option<u64>) -> Result<()> {
    match source_state(source).await?.purged {
        Some((_, purged)) if snapshot < Some(purged) => Err(Error::Inconsistent {
            what: format!("the log is purged up to {purged}, but no snapshot covers that"),
        }),
        _ => Ok(()),
    }
}

/// Defines the public functions that both versions share, and the wrapper `Store`, which the caller makes a [`Log`].
///
/// Their bounds name each version's traits, so they cannot be generic. Names resolve in the calling module, which supplies
/// `boxed` to convert an error and `parts` to split a log id. The arguments describe the state machines: the type of the
/// source and its type parameter if it has one, the type of the snapshot data, and the bound of the target.
macro_rules! define_migration {
    ($(parameter: $M:ident,)? source: $Source:ty, data: $Data:ty, target: $Machine:path,) => {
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
            same_data: impl AsyncFnOnce($Data, $Data) -> Result<bool, BoxError>,
        ) -> Result<Outcome>
        where
            C: RaftTypeConfig<Entry: PartialEq>,
            S: RaftLogStorage<C>,
            T: RaftLogStorage<C>,
            M: RaftStateMachine<C>,
            N: $Machine,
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
        pub async fn copy_snapshot<C: RaftTypeConfig $(, $M: RaftStateMachine<C>)?>(
            source: &mut $Source,
            target: &mut impl $Machine,
        ) -> Result<Option<u64>> {
            let state = target.applied_state().await.map_err(boxed);
            if let (Some(applied), _) = state.map_err(Error::of_target("read the state of"))? {
                return Err(Error::TargetNotEmpty { found: format!("a state machine at {applied}") });
            }
            let current = source.get_current_snapshot().await.map_err(boxed);
            let Some(current) = current.map_err(Error::of_source("read the snapshot of"))? else { return Ok(None) };
            let installed = target.install_snapshot(&current.meta, current.snapshot).await;
            installed.map_err(boxed).map_err(Error::of_target("install the snapshot in"))?;
            Ok(current.meta.last_log_id.map(|id| parts::<C>(id).1))
        }

        /// Compares the current snapshots: their metadata, and their data with `same_data`. Returns whether there is one.
        ///
        /// # Errors
        /// [`Error::Mismatch`] if they differ, or if a state machine fails.
        pub async fn verify_snapshot<C: RaftTypeConfig $(, $M: RaftStateMachine<C>)?>(
            source: &mut $Source,
            target: &mut impl $Machine,
            same_data: impl AsyncFnOnce($Data, $Data) -> Result<bool, BoxError>,
        ) -> Result<bool> {
            let expected = source.get_current_snapshot().await.map_err(boxed);
            let expected = expected.map_err(Error::of_source("read the snapshot of"))?;
            let found = target.get_current_snapshot().await.map_err(boxed);
            let found = found.map_err(Error::of_target("read the snapshot of"))?;
            check_equal("the snapshot", expected.as_ref().map(|s| &s.meta), found.as_ref().map(|s| &s.meta))?;
            let Some((expected, found)) = expected.zip(found) else { return Ok(false) };
            let is_same = same_data(expected.snapshot, found.snapshot).await;
            if !is_same.map_err(Error::of_target("compare the snapshot of"))? {
                return Err(Error::Mismatch { what: "the snapshot's data has changed".into() });
            }
            Ok(true)
        }

        struct Store<'a, C, S>(&'a mut S, PhantomData<C>);

        impl<'a, C: RaftTypeConfig, S: RaftLogStorage<C>> Store<'a, C, S> {
            fn of(store: &'a mut S) -> Self {
                Self(store, PhantomData)
            }
        }
    };
}
pub(crate) use define_migration;
