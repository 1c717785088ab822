//! Migration between any two stores of raft-rs (`raft` 0.7).
//!
//! [`raft::Storage`] can only read, and omits two things that a node needs in order to restart. So a source also
//! implements [`Export`], and a target [`Import`]. Both are implemented for [`seawall_raft::Group`].

mod group;

use std::io::{BufRead, BufReader, Read};
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, SnapshotMetadata};
use raft::{GetEntriesContext, Storage, StorageError};

use crate::entries::{Entries, Pass, compare};
use crate::error::check_equal;
use crate::{BoxError, Error, Migration, Options, Outcome, Phase, Result, Source, Summary};

/// The size at which a batch of entries ends.
const BATCH_BYTES: u64 = 4 << 20;

/// A snapshot's metadata, and a reader for its data.
pub type StoredSnapshot<'a> = (SnapshotMetadata, Box<dyn Read + 'a>);

/// A store that can be the source of a migration.
pub trait Export: Storage {
    /// The index that the node passes as `Config::applied`. The configuration of `initial_state` is as of this index.
    ///
    /// # Errors
    /// If the store fails.
    fn applied_index(&self) -> Result<u64, BoxError>;

    /// The snapshot, if its data is in this store. Return `None` if the application keeps it elsewhere, or builds it on
    /// demand. Its index must be between `first_index() - 1` and the applied index.
    ///
    /// # Errors
    /// If the store fails.
    fn stored_snapshot(&self) -> Result<Option<StoredSnapshot<'_>>, BoxError>;
}

/// A store that can be the target of a migration. The methods are called on an empty store, in the order below.
pub trait Import: Export {
    /// Records that the entries up to `index` are compacted, and that the last of them had `term`. It is not called for
    /// a log that starts at index 1.
    ///
    /// # Errors
    /// If the store fails.
    fn start_after(&mut self, index: u64, term: u64) -> Result<(), BoxError>;

    /// Appends the next entries.
    ///
    /// # Errors
    /// If the store fails.
    fn append_entries(&mut self, entries: &[Entry]) -> Result<(), BoxError>;

    /// Stores the source's snapshot, if it has one. The log must keep its entries.
    ///
    /// # Errors
    /// If `data` or the store fails.
    fn store_snapshot(&mut self, metadata: &SnapshotMetadata, data: &mut dyn Read) -> Result<(), BoxError>;

    /// Stores the remaining state. Everything must be durable on return.
    ///
    /// # Errors
    /// If the store fails.
    fn store_state(&mut self, hard: &HardState, conf: &ConfState, applied: u64) -> Result<(), BoxError>;
}

/// Moves a store that holds one group and nothing else. A state machine outside the store is not touched.
///
/// `open_source` opens the store at a path. `open_target` is called with `true` to create a store at a path that
/// does not exist yet, and with `false` to reopen it. Dropping what they return must close the store.
///
/// # Errors
/// Any [`Error`]. The source stays current, unless it is an [`Error::Io`] from the last steps of the hand-over.
pub fn migrate<S: Export, T: Import>(
    migration: Migration<'_>,
    open_source: impl FnOnce(&Path) -> Result<Source<S>, BoxError>,
    mut open_target: impl FnMut(&Path, bool) -> Result<T, BoxError>,
) -> Result<Outcome> {
    complete(migration.run(
        async |path| open_source(path),
        async |path, is_new| open_target(path, is_new),
        async |source, target, options| copy_group(source, target, options),
        async |source, target, options| verify(source, target, options),
    ))
}

/// Copies the compaction point, the entries, the snapshot, the hard state, the configuration and the applied index into
/// an empty store.
///
/// This alone is not crash-safe, and leaves two stores that look current: use it with a [`Handover`](crate::Handover).
///
/// # Errors
/// If the source is inconsistent or changes, the target is not empty, or a store fails.
pub fn copy(source: &impl Export, target: &mut impl Import, options: &mut Options<'_>) -> Result<()> {
    copy_group(source, target, options).map(drop)
}

/// Returns whether the source has any state.
fn copy_group(source: &impl Export, target: &mut impl Import, options: &mut Options<'_>) -> Result<bool> {
    let state = State::of_source(source)?;
    let present = State::of(target).map_err(Error::of_target("read the state of"))?;
    if present != State::default() {
        let found =
            format!("term {}, a log up to {} and {:?}", present.hard.term, present.last, present.conf);
        return Err(Error::TargetNotEmpty { found });
    }
    if let (index @ 1.., term) = state.compacted {
        target.start_after(index, term).map_err(Error::of_target("set the compaction point of"))?;
    }
    let mut pass = state.pass(Phase::Copy);
    while let Some(batch) = complete(pass.next(&mut Log(source), options))? {
        target.append_entries(&batch).map_err(Error::of_target("append to"))?;
    }
    state.check_unchanged(source)?;
    if state.last > state.compacted.0 && pass.term().is_some_and(|last| *last > state.hard.term) {
        let what = format!("the term {} is lower than that of the last entry", state.hard.term);
        return Err(Error::Inconsistent { what });
    }
    if let Some((metadata, data)) = source.stored_snapshot().map_err(Error::of_source(READ_SNAPSHOT))? {
        let mut data = Watched { data, has_failed: false };
        target.store_snapshot(&metadata, &mut data).map_err(|source| match data.has_failed {
            true => Error::Source { doing: READ_SNAPSHOT, source },
            false => Error::Target { doing: "store the snapshot in", source },
        })?;
    }
    target
        .store_state(&state.hard, &state.conf, state.applied)
        .map_err(Error::of_target("store the state of"))?;
    Ok(state != State::default())
}

/// Compares everything that [`copy`] copies. Reopen the target first. Its commit index may be higher than the source's,
/// as far as the source proves that the entries are committed.
///
/// # Errors
/// [`Error::Mismatch`] for the first difference, and as [`copy`].
pub fn verify(source: &impl Export, target: &impl Export, options: &mut Options<'_>) -> Result<Summary> {
    let state = State::of_source(source)?;
    let copy = State::of(target).map_err(Error::of_target("read the state of"))?;
    check_equal("the term and vote", (state.hard.term, state.hard.vote), (copy.hard.term, copy.hard.vote))?;
    check_equal("the compaction point", state.compacted, copy.compacted)?;
    check_equal("the last index", state.last, copy.last)?;
    check_equal("the applied index", state.applied, copy.applied)?;
    check_equal("the configuration", &state.conf, &copy.conf)?;
    check_equal("the snapshot", &state.snapshot, &copy.snapshot)?;
    // Applied entries are committed. So is every configuration change but the last, because a leader appends one only
    // after it has applied the one before.
    let (mut proven, mut last_change) = (state.hard.commit.max(state.applied), 0);
    let mut pass = state.pass(Phase::Verify);
    while let Some(batch) = complete(pass.next(&mut Log(source), options))? {
        complete(compare(&batch, &mut Log(target)))?;
        for change in batch.iter().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal) {
            proven = proven.max(std::mem::replace(&mut last_change, change.index));
        }
    }
    if !(state.hard.commit..=proven).contains(&copy.hard.commit) {
        return Err(Error::mismatch("the commit index", state.hard.commit, copy.hard.commit));
    }
    compare_snapshot_data(source, target)?;
    state.check_unchanged(source)?;
    Ok(Summary { entries: state.last - state.compacted.0, has_snapshot: state.snapshot.is_some() })
}

const READ_SNAPSHOT: &str = "read the snapshot of";

fn compare_snapshot_data(source: &impl Export, target: &impl Export) -> Result<()> {
    let expected = source.stored_snapshot().map_err(Error::of_source(READ_SNAPSHOT))?;
    let found = target.stored_snapshot().map_err(Error::of_target(READ_SNAPSHOT))?;
    let Some(((_, expected), (_, found))) = expected.zip(found) else { return Ok(()) };
    let (mut expected, mut found) = (BufReader::new(expected), BufReader::new(found));
    loop {
        let one = expected.fill_buf().map_err(Error::of_source(READ_SNAPSHOT))?;
        let other = found.fill_buf().map_err(Error::of_target(READ_SNAPSHOT))?;
        let len = one.len().min(other.len());
        if one[..len] != other[..len] || one.is_empty() != other.is_empty() {
            return Err(Error::Mismatch { what: "the snapshot's data has changed".into() });
        }
        if len == 0 {
            return Ok(());
        }
        expected.consume(len);
        found.consume(len);
    }
}

/// The source's snapshot data. It remembers a failed read, so that the target is not blamed for it.
struct Watched<'a> {
    data: Box<dyn Read + 'a>,
    has_failed: bool,
}

impl Read for Watched<'_> {
    fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
        let read = self.data.read(buf);
        self.has_failed = read.is_err();
        read
    }
}

/// Everything in a store except its entries and the snapshot's data. The default is an empty store.
#[derive(Default, PartialEq)]
struct State {
    hard: HardState,
    conf: ConfState,
    applied: u64,
    /// The index and term of the last compacted entry.
    compacted: (u64, u64),
    last: u64,
    snapshot: Option<SnapshotMetadata>,
}

impl State {
    fn of(store: &impl Export) -> Result<Self, BoxError> {
        let initial = store.initial_state()?;
        let index = store.first_index()?.saturating_sub(1);
        Ok(Self {
            hard: initial.hard_state,
            conf: initial.conf_state,
            applied: store.applied_index()?,
            compacted: (index, if index == 0 { 0 } else { store.term(index)? }),
            last: store.last_index()?,
            snapshot: store.stored_snapshot()?.map(|(metadata, _)| metadata),
        })
    }

    /// Reads the source's state, and checks that a node could restart from it.
    fn of_source(source: &impl Export) -> Result<Self> {
        let state = Self::of(source).map_err(Error::of_source("read the state of"))?;
        let (compacted, applied, commit, last) =
            (state.compacted.0, state.applied, state.hard.commit, state.last);
        let snapshot = state.snapshot.as_ref().map_or(compacted, |metadata| metadata.index);
        let what = if last == u64::MAX || !(compacted..=last).contains(&applied) {
            format!("the applied index {applied} is outside the log, which goes from {compacted} to {last}")
        } else if commit > last {
            format!("the commit index is {commit}, but the log ends at {last}")
        } else if !(compacted..=applied).contains(&snapshot) {
            format!(
                "the snapshot at {snapshot} is not between the compacted {compacted} and the applied {applied}"
            )
        } else {
            return Ok(state);
        };
        Err(Error::Inconsistent { what })
    }

    fn check_unchanged(&self, source: &impl Export) -> Result<()> {
        let now = Self::of(source).map_err(Error::of_source("read the state of"))?;
        if now == *self { Ok(()) } else { Err(Error::SourceChanged) }
    }

    fn pass<'a, S: Storage>(&self, phase: Phase) -> Pass<Log<'a, S>> {
        Pass::new(phase, self.compacted.0 + 1..self.last + 1, Some(self.compacted.1))
    }
}

struct Log<'a, S>(&'a S);

impl<S: Storage> Entries for Log<'_, S> {
    type Entry = Entry;
    type Term = u64;

    fn id(entry: &Entry) -> (u64, u64) {
        (entry.term, entry.index)
    }

    async fn read(&mut self, mut range: Range<u64>) -> Result<Vec<Entry>, BoxError> {
        loop {
            match self.0.entries(range.start, range.end, BATCH_BYTES, GetEntriesContext::empty(false)) {
                // Some entry in the range is missing. Halve the range to find out which.
                Err(raft::Error::Store(StorageError::Compacted | StorageError::Unavailable)) => {
                    range.end = range.start.midpoint(range.end);
                    if range.is_empty() {
                        return Ok(Vec::new());
                    }
                }
                read => return Ok(read?),
            }
        }
    }
}

/// Runs the steps that are `async` only because openraft shares them.
fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("every call of raft-rs blocks, so nothing is awaited"),
    }
}
