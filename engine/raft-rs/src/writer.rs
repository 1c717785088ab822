//! Turns readies into operations of the engine.
//!
//! The operations of one `Ready` are ordered so that every prefix is a valid state for raft to restart from: term and
//! vote, the snapshot, the truncation of conflicting entries, the new entries, and last the commit index. `batches` may
//! therefore split them anywhere. A group's applied index and records follow as one operation, which is never split.

use std::sync::Arc;

use raft::eraftpb::{ConfState, Entry, HardState};
use raft::{Ready, Result, StateRole};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Engine, Error, GroupStatus, Index, Lost, Outcome, Ticket, Vote};

use crate::convert::stored;
use crate::error::{UsageError, failed, misused};
use crate::group::{Durability, Group};
use crate::records::{APPLIED, Applied, RESERVED};

mod batches;

use batches::{Batches, Op};

/// Collects the readies of any number of groups and makes them durable together.
///
/// Nothing is written before [`Writer::submit`], unless a `Ready` holds a snapshot.
///
/// For asynchronous readies, use [`Written::on_durable`] instead of `wait`, call `advance_append_async`, and call
/// `on_persist_ready` after the callback. A `Ready` with a snapshot is the exception: wait for it and call `advance_apply`
/// before the next `tick` or `step`, because raft-rs panics if it campaigns in between.
#[must_use = "nothing is written before it is submitted"]
pub struct Writer<V: Vfs = OsVfs> {
    batches: Batches<V>,
    must_sync: bool,
}

/// A group whose writes were refused, as a whole or in part. Its `Ready` must not be advanced.
#[derive(Debug)]
#[non_exhaustive]
pub struct Refused {
    /// The id of the group.
    pub group: u64,
    /// The reason, which is always [recoverable](crate::is_recoverable).
    pub error: raft::Error,
}

impl<V: Vfs> Writer<V> {
    /// Creates an empty writer.
    pub fn new(engine: &Arc<Engine<V>>) -> Self {
        Self { batches: Batches::new(engine.clone()), must_sync: false }
    }

    /// Adds the hard state, snapshot and entries of a `Ready`. A snapshot is installed at once and is durable on return.
    /// What was added for the group before is then submitted first.
    ///
    /// The state machine must load that snapshot from [`Group::snapshot_reader`], unless it is an external one.
    ///
    /// Add at most one `Ready` per group. A `Ready` that was refused may be given to a later writer again.
    ///
    /// # Errors
    /// If the group is blocked and the `Ready` has a vote or entries, or if the snapshot cannot be installed. Do not
    /// advance the `Ready` then. After a [recoverable](crate::is_recoverable) error the writer still serves other groups.
    pub fn ready(&mut self, group: &Group<V>, ready: &Ready) -> Result<()> {
        let mut status = group.status()?;
        let mut vote = ready.hs().and_then(|hard| changed_vote(&status, hard));
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().get_metadata().index);
        if snapshot.is_some() {
            // Records that describe the old state must not overwrite those of the snapshot.
            self.batches.queue_records_of(group);
            drop(self.batches.write()?);
            // The vote goes first, so that the stored term is never older than the snapshot.
            let mut first = Self::new(&group.engine);
            first.batches.push(group, vote.take().map(Op::Vote));
            drop(first.submit()?);
            group.restore(ready.snapshot(), Durability::OnReturn)?;
            status = group.status()?;
        }
        let last = ready.entries().last().map(|entry| entry.index).or(snapshot);
        let entries = skip_stored(group, &status, ready.entries());
        // Raft's log ends at `last`. The store's may be longer, because an install keeps the entries after a matching one.
        let first_new = entries.first().map(|entry| entry.index).or(last.map(|last| last + 1));
        let truncate = first_new.map(Index).filter(|from| *from <= status.last.index);
        if vote.is_some() || !entries.is_empty() {
            check_unblocked(group, &status, truncate)?;
        }
        // A sole voter's term is not durable yet. After a crash it could lead in that term again, under another id.
        let has_won = ready.ss().is_some_and(|soft| soft.raft_state == StateRole::Leader) && vote.is_none();
        if let Some(entry) = entries.last().filter(|_| has_won) {
            group.begin_leadership(entry.term);
        }
        let commit = ready.hs().map(|hard| hard.commit.min(last.unwrap_or(status.last.index.0)));
        let ops = (vote.map(Op::Vote).into_iter())
            .chain(truncate.map(Op::Truncate))
            .chain(entries.iter().map(|entry| Op::Append(stored(entry))))
            .chain(commit.map(|index| Op::Commit(Index(index))));
        self.batches.push(group, ops);
        self.must_sync |= ready.must_sync();
        if let Some(hard) = ready.hs() {
            group.drop_received_below(hard.commit);
        }
        Ok(())
    }

    /// Adds the term and the vote, for an application that does not use [`Writer::ready`]. They will be synced. The commit
    /// index is not stored: use [`Writer::commit`].
    ///
    /// # Errors
    /// If the group was removed.
    #[doc(hidden)]
    pub fn hard_state(&mut self, group: &Group<V>, hard: &HardState) -> Result<()> {
        self.batches.push(group, changed_vote(&group.status()?, hard).map(Op::Vote));
        self.must_sync = true;
        Ok(())
    }

    /// Adds entries, for an application that does not use [`Writer::ready`]. They replace all stored entries from the
    /// first one's index on, and will be synced. Returns the index of the last one.
    ///
    /// # Errors
    /// If the group was removed.
    #[doc(hidden)]
    pub fn entries(&mut self, group: &Group<V>, entries: &[Entry]) -> Result<Option<u64>> {
        let Some(first) = entries.first() else { return Ok(None) };
        group.status()?;
        let appends = entries.iter().map(|entry| Op::Append(stored(entry)));
        self.batches.push(group, [Op::Truncate(Index(first.index))].into_iter().chain(appends));
        self.must_sync = true;
        Ok(entries.last().map(|last| last.index))
    }

    /// Adds the commit index of a `LightReady`. This is optional, and does not cause an fsync of its own.
    ///
    /// # Errors
    /// If the group was removed.
    pub fn commit(&mut self, group: &Group<V>, index: u64) -> Result<()> {
        group.status()?;
        self.batches.push(group, [Op::Commit(Index(index))]);
        Ok(())
    }

    /// Adds the index up to which the state machine is **durable**, and the configuration as of that index.
    ///
    /// The store then relies on that state: it may drop entries up to the index, and [`Group::start`] refuses a state
    /// machine that is behind it, unless the stored snapshot is not.
    ///
    /// Index 0 gives a new group its first configuration without a snapshot.
    ///
    /// They are stored like [records](Writer::put_record), and atomically with them, but cause no fsync of their own.
    ///
    /// # Errors
    /// [`UsageError::StateMachineBehind`] if a higher index was stored or added. An index past the end of the log makes
    /// the submit fail.
    pub fn applied(&mut self, group: &Group<V>, index: u64, conf: &ConfState) -> Result<()> {
        let stored = group.stored(APPLIED)?.map_or(0, |applied| applied.index);
        let stored = stored.max(self.batches.pending_applied(group).0);
        if index < stored {
            return Err(misused(UsageError::StateMachineBehind {
                group: group.id.0,
                applied: index,
                stored,
            }));
        }
        let records = self.batches.records(group);
        records.applied = Index(index);
        records.changes.push((APPLIED.into(), Some(Applied { index, conf: conf.clone() }.encode())));
        Ok(())
    }

    /// Adds an [application record](seawall::WriteBatch::put_record), to be read with [`Group::record`]. It will be synced.
    ///
    /// The records and the applied index that one writer has for a group are stored all or none. They share a batch with
    /// the group's `Ready`. If that has a snapshot or must be [split](Writer::submit), they are stored after it, and if the
    /// group is refused they are not stored. Records are local to the node: snapshots do not include them.
    ///
    /// # Errors
    /// [`UsageError::ReservedKey`], or if the group was removed. The submit refuses the group if its records exceed a limit.
    pub fn put_record(
        &mut self,
        group: &Group<V>,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<()> {
        self.change_record(group, key.as_ref(), Some(value.as_ref()))
    }

    /// Adds the deletion of an [application record](Writer::put_record). It will be synced.
    ///
    /// # Errors
    /// As [`Writer::put_record`].
    pub fn delete_record(&mut self, group: &Group<V>, key: impl AsRef<[u8]>) -> Result<()> {
        self.change_record(group, key.as_ref(), None)
    }

    fn change_record(&mut self, group: &Group<V>, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        if key.starts_with(RESERVED) {
            return Err(misused(UsageError::ReservedKey { key: key.into() }));
        }
        group.status()?;
        self.batches.records(group).changes.push((key.into(), value.map(Vec::from)));
        self.must_sync = true;
        Ok(())
    }

    /// Submits everything that was added. It can be read through [`raft::Storage`] on return.
    ///
    /// It is one atomic batch if it fits the engine's limits. Otherwise it is split, and a crash keeps a prefix. Under
    /// backpressure this call waits without a time limit; [`Engine::abandon_on_stall`] ends the wait for a hung disk.
    ///
    /// # Errors
    /// If any group is refused (see [`Writer::submit_partial`]), or the store has failed. Advance none of the readies then.
    pub fn submit(self) -> Result<Written<V>> {
        let (written, refused) = self.submit_partial()?;
        refused.into_iter().next().map_or(Ok(written), |first| Err(first.error))
    }

    /// Like [`Writer::submit`], but a [recoverable](crate::is_recoverable) error affects only its own group. The
    /// [`Written`] covers every group that is not in the returned list.
    ///
    /// A refused group still gets as much stored as possible, and that is durable on return. On a full disk this is its
    /// vote, the entries that fit and the commit index up to them, so that it can apply them, snapshot and compact.
    ///
    /// # Errors
    /// If the store has failed, or the writes break Raft's rules. Advance none of the readies then.
    pub fn submit_partial(mut self) -> Result<(Written<V>, Vec<Refused>)> {
        self.batches.queue_records();
        let ticket = self.batches.write()?;
        let refused = self.batches.into_refused();
        if !refused.is_empty() {
            check_durable(ticket.wait())?;
        }
        Ok((Written { ticket, must_sync: self.must_sync }, refused))
    }
}

/// The vote to store, unless the hard state differs only in its commit index.
fn changed_vote(status: &GroupStatus, hard: &HardState) -> Option<Vote> {
    Some(Vote::new(hard.term, u128::from(hard.vote), [])).filter(|vote| status.vote.as_ref() != Some(vote))
}

/// Skips the entries that an earlier attempt at the same `Ready` stored. They may be committed, so they cannot be replaced.
fn skip_stored<'a, V: Vfs>(group: &Group<V>, status: &GroupStatus, entries: &'a [Entry]) -> &'a [Entry] {
    let is_stored = |entry: &&Entry| {
        entry.index <= status.commit.0
            && group.engine.term(group.id, Index(entry.index)).is_ok_and(|term| term.0 == entry.term)
    };
    &entries[entries.iter().take_while(is_stored).count()..]
}

/// Refuses a group with corruption, unless the truncation removes all of it.
fn check_unblocked<V: Vfs>(group: &Group<V>, status: &GroupStatus, truncate: Option<Index>) -> Result<()> {
    let is_removed =
        |lost: &Lost| matches!((lost, truncate), (Lost::Entries { from, .. }, Some(cut)) if cut <= *from);
    let Some(lost) = status.lost.iter().find(|lost| !is_removed(lost)) else { return Ok(()) };
    // The application may now replace its `RawNode`, and a new one assumes that the whole log is durable.
    group.sync()?;
    Err(failed(Error::Blocked { group: group.id, lost: lost.clone() }))
}

/// Writes that were submitted and may not be durable yet.
#[must_use = "persisted messages may go out only when this is durable"]
pub struct Written<V: Vfs = OsVfs> {
    ticket: Ticket<V>,
    must_sync: bool,
}

impl<V: Vfs> Written<V> {
    /// Whether any of the writes must be durable before raft continues.
    #[must_use]
    #[doc(hidden)]
    pub fn must_sync(&self) -> bool {
        self.must_sync
    }

    /// Waits until the writes are durable. If raft needs none of them to be, it returns at once and they
    /// become durable with the next fsync ([`Ticket::defer`]).
    ///
    /// # Errors
    /// If the store has failed. Send no persisted message; stop the node and reopen the store.
    pub fn wait(self) -> Result<()> {
        if self.must_sync {
            return check_durable(self.ticket.wait());
        }
        self.ticket.defer();
        Ok(())
    }

    /// Calls `callback` exactly once, when the writes are durable or the store has failed. Callbacks run on a thread of
    /// the engine, in the order of submission.
    pub fn on_durable(self, callback: impl FnOnce(Result<()>) + Send + 'static) {
        self.ticket.on_durable(move |outcome| callback(check_durable(outcome)));
    }
}

pub(crate) fn check_durable(outcome: Outcome) -> Result<()> {
    match outcome {
        Outcome::Durable => Ok(()),
        outcome => {
            Err(failed(Error::NotAcknowledged { outcome, cause: "the store failed or was closed".into() }))
        }
    }
}
