//! Snapshots whose data the application keeps. The store holds only their index, term and configuration.
//!
//! An incoming snapshot changes two stores, the application's and the log, and a crash can come between them. If the log
//! went first, it would have dropped entries that the state machine never got. If the state machine simply went first, a
//! restart could not distinguish that from a log that was rolled back. So an install has three durable steps:
//!
//! | step | after a crash that follows it |
//! | --- | --- |
//! | 1. Record the snapshot's metadata | The record is deleted. Nothing was acknowledged, and the leader sends a snapshot again |
//! | 2. The application installs the data | Step 3 is done from the record |
//! | 3. Switch the log and delete the record, in one batch | Nothing is left to do |
//!
//! [`ExternalSnapshots::installed_index`] distinguishes the first two cases.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::Snapshot;
use raft::{Result, StorageError};
use seawall::replica::supervised::rewind_snapshot;
use seawall::replica::supervised::{deferred, raw};
use seawall::vfs::Vfs;
use seawall::{Digest, Error, GroupStatus, Index, LogId, Lost, SnapshotOwner, Ticket, WriteBatch};

use super::storage::is_member;
use super::{Durability, Group, snapshot_index};
use crate::error::{UsageError, failed, misused};
use crate::records::{APPLIED, Applied, INSTALLING, Install, SNAPSHOT};
use crate::writer::check_durable;

/// A durable state machine that keeps its own snapshots, or builds them on demand. See [`Group::with_external_snapshots`].
pub trait ExternalSnapshots: Send + Sync {
    /// Returns a snapshot for the peer `to`, as of an applied index of at least `min_index`. Set its index, its
    /// configuration and its data, which may be a mere reference to files that the application sends itself. If the term
    /// is left at 0, it is taken from the log.
    ///
    /// This is called in raft's loop and by [`Supervisor::serve`](crate::Supervisor::serve). To build the snapshot in the background, return
    /// [`StorageError::SnapshotTemporarilyUnavailable`] until it is ready: raft asks again after each heartbeat. If the
    /// snapshot's configuration lacks the peer, this is called again with a higher `min_index`.
    ///
    /// # Errors
    /// Any other error also makes raft ask again, and goes to [`Group::take_read_error`].
    fn snapshot(&self, min_index: u64, to: u64) -> Result<Snapshot>;

    /// Replaces the state machine with a peer's snapshot, or with the first state from [`Group::bootstrap`].
    ///
    /// The change must be atomic, include the snapshot's index and term, and be durable on return. It is enough to store the data
    /// that way and load it later. The same snapshot may be installed more than once.
    ///
    /// # Errors
    /// The error is returned by the call that had the snapshot, usually [`Writer::ready`](crate::Writer::ready).
    fn install(&self, snapshot: &Snapshot) -> Result<()>;

    /// The index of the last snapshot that [`install`](Self::install) made durable, or any later index that was applied
    /// durably, or 0.
    ///
    /// # Errors
    /// The error is returned by [`Group::with_external_snapshots`] or [`Group::start`], or makes the supervisor wait.
    fn installed_index(&self) -> Result<u64>;

    /// The index that the state machine will report to [`Group::start`], or `None`, the default, if it is unknown. It is
    /// never below the last install.
    ///
    /// With it, the supervisor refuses a lost state machine before [`Action::Start`](crate::Action::Start), and fetches the
    /// entries that the log lacks if the state machine is ahead of it.
    ///
    /// # Errors
    /// The error makes the supervisor wait.
    fn state_machine_index(&self) -> Result<Option<u64>> {
        Ok(None)
    }
}

/// # Optional: snapshots that the application keeps
impl<V: Vfs> Group<V> {
    /// Leaves the data of snapshots to the application. Call this after every [`Group::open`], before cloning the handle.
    ///
    /// - Raft gets its snapshots from [`ExternalSnapshots::snapshot`]. [`Group::snapshot_wanted`] is not used.
    /// - An incoming snapshot goes to [`ExternalSnapshots::install`], and then the log is switched to it. The exception
    ///   is a snapshot that a peer sent [in chunks](Group::in_chunks), which is already in the store, and is loaded as usual.
    /// - [`Group::compact`] accepts any index up to the one stored with [`Writer::applied`](crate::Writer::applied). The
    ///   first compaction deletes a snapshot that the store still holds, if the applied index has reached it.
    ///
    /// If a crash interrupted an install, this call finishes or cancels it.
    ///
    /// # Errors
    /// A write error, or the error of [`ExternalSnapshots::installed_index`].
    pub fn with_external_snapshots(mut self, application: Arc<dyn ExternalSnapshots>) -> Result<Self> {
        self.external = Some(application);
        self.settle_install()?;
        Ok(self)
    }

    /// The application's snapshot, if it has one that the peer accepts and that the log continues.
    pub(crate) fn external_snapshot(
        &self,
        application: &dyn ExternalSnapshots,
        request_index: u64,
        to: u64,
    ) -> Result<Option<Snapshot>> {
        let mut min_index = request_index.max(self.status()?.purged.index.0).max(1);
        // The second attempt lets an application that caches its snapshot know that the peer needs a newer one.
        for _ in 0..2 {
            let mut snapshot = match application.snapshot(min_index, to) {
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable)) => break,
                snapshot => snapshot?,
            };
            let metadata = snapshot.mut_metadata();
            let (group, index) = (self.id.0, metadata.index);
            if index < min_index {
                return Err(misused(UsageError::SnapshotTooOld { group, index, min_index }));
            }
            let term = self.engine.term(self.id, Index(index)).map(|term| term.0);
            metadata.term = match term {
                Ok(term) if metadata.term == 0 || metadata.term == term => term,
                Ok(_) | Err(Error::PastEnd { .. }) => {
                    return Err(misused(UsageError::SnapshotNotInLog { group, index, term: metadata.term }));
                }
                Err(error) => return Err(failed(error)),
            };
            if self.is_local(to) || is_member(metadata.get_conf_state(), to) {
                return Ok(Some(snapshot));
            }
            min_index = index + 1;
        }
        Ok(None)
    }

    /// Passes a snapshot to the application, and switches the log to it.
    pub(super) fn install_external(
        &self,
        application: &dyn ExternalSnapshots,
        snapshot: &Snapshot,
        durability: Durability,
    ) -> Result<()> {
        let metadata = snapshot.get_metadata();
        let install = Install::of(metadata);
        // Whatever the engine would refuse in step 3 must be refused before the state machine is replaced.
        self.check_installable(LogId::new(metadata.index, metadata.term))?;
        // A snapshot for a repair may be older than the state machine, which must not fall behind its stored index.
        if self.stored(APPLIED)?.is_some_and(|applied| applied.index > metadata.index) {
            return self.switch_log(&install);
        }
        let mut batch = self.batch();
        batch.put_record(self.id, INSTALLING, install.encode());
        check_durable(self.submit(batch)?.wait())?;
        application.install(snapshot)?;
        let status = self.status()?;
        let begins_catch_up = status.recovering && status.last.index == Index(0);
        if durability == Durability::BeforeStart
            && begins_catch_up
            && deferred::has_many_groups(raw(&self.engine))
        {
            // After a crash the record finishes the install, so the switch can share the fsync of the next group's record.
            self.submit(self.switch_batch(&install)?)?.defer();
            return Ok(());
        }
        self.switch_log(&install)
    }

    /// Finishes or cancels an install that was interrupted.
    pub(super) fn settle_install(&self) -> Result<()> {
        let Some(application) = &self.external else { return self.check_not_installing() };
        let Some(install) = self.interrupted_install()? else { return Ok(()) };
        let (group, index) = (self.id.0, install.applied.index);
        if application.installed_index()? >= index {
            tracing::info!(group, index, "finishing an interrupted snapshot install");
            return self.switch_log(&install);
        }
        tracing::info!(group, index, "cancelling an interrupted snapshot install");
        let mut batch = self.batch();
        batch.delete_record(self.id, INSTALLING);
        check_durable(self.submit(batch)?.wait())
    }

    /// Switches the log to a durable state of the application that covers `index`. A crash may have kept the application from
    /// storing that state's applied index.
    pub(crate) fn switch_to_durable_state(&self, index: u64) -> Result<()> {
        let Some(application) = &self.external else { return Ok(()) };
        let durable = application.installed_index()?;
        // A log that has lost its end does not have the term of a later state.
        if !(index..=self.status()?.last.index.0).contains(&durable) {
            return Ok(());
        }
        let snapshot = self.external_snapshot(&**application, index, raft::INVALID_ID)?;
        let metadata = snapshot.as_ref().map(Snapshot::get_metadata).filter(|it| it.index <= durable);
        metadata.map_or(Ok(()), |metadata| self.switch_log(&Install::of(metadata)))
    }

    /// Refuses a group whose log may not match its state machine.
    pub(super) fn check_not_installing(&self) -> Result<()> {
        let Some(install) = self.interrupted_install()? else { return Ok(()) };
        Err(misused(UsageError::InstallInterrupted { group: self.id.0, index: install.applied.index }))
    }

    /// Moves the snapshot pointer to the stored applied index, so that the log can be compacted up to it.
    pub(crate) fn point_to_applied(&self, status: &GroupStatus) -> Result<()> {
        let is_owned = status.snapshot.is_some_and(|pointer| pointer.owner == SnapshotOwner::Owned);
        let least = snapshot_index(status) + u64::from(!is_owned);
        let Some(applied) = self.stored(APPLIED)?.filter(|applied| applied.index >= least) else {
            return Ok(());
        };
        let term = self.engine.term(self.id, Index(applied.index)).map_err(failed)?;
        let mut batch = self.batch();
        self.add_pointer(&mut batch, LogId::new(applied.index, term.0), &applied);
        self.submit(batch).map(drop)
    }

    /// Replaces a corrupt snapshot with the older state that the application has declared durable, if the log has all the entries
    /// between them intact. Durable on return.
    pub(crate) fn rewind_to(&self, applied: &Applied) -> Result<()> {
        let status = self.status()?;
        let covered = Index(snapshot_index(&status));
        let index = Index(applied.index);
        let is_corrupt = status.lost.iter().any(|lost| matches!(lost, Lost::SnapshotPointer { .. }));
        if !is_corrupt || index < status.purged.index.max(Index(1)) {
            return Ok(());
        }
        self.engine
            .scan(self.id, index.next()..covered.next(), |_| ControlFlow::Continue(()))
            .map_err(failed)?;
        let id = LogId { index, term: self.engine.term(self.id, index).map_err(failed)? };
        tracing::warn!(
            group = self.id.0,
            "dropping a corrupt snapshot, because the state machine and the log replace it"
        );
        let record = applied.encode();
        let mut batch = self.batch();
        rewind_snapshot(&mut batch, self.id, id, Digest::of(&record));
        batch.put_record(self.id, SNAPSHOT, record).commit(self.id, covered.max(status.commit));
        check_durable(self.submit(batch)?.wait())?;
        self.want_snapshot(covered.0, raft::INVALID_ID);
        Ok(())
    }

    fn interrupted_install(&self) -> Result<Option<Install>> {
        self.record(INSTALLING)?.as_deref().map(Install::decode).transpose()
    }

    fn check_installable(&self, id: LogId) -> Result<()> {
        let (group, index, status) = (self.id, id.index, self.status()?);
        if index > Index::LAST {
            return Err(failed(Error::OutOfRange { group, index }));
        }
        if index.0 < snapshot_index(&status).max(1) {
            return Err(StorageError::SnapshotOutOfDate.into());
        }
        if index <= status.commit && self.conflicts_with_log(id)? {
            return Err(failed(Error::Committed { group, index, commit: status.commit }));
        }
        Ok(())
    }

    /// Whether the log has another entry at this index.
    fn conflicts_with_log(&self, id: LogId) -> Result<bool> {
        match self.engine.term(self.id, id.index) {
            Ok(term) => Ok(term != id.term),
            Err(Error::PastEnd { .. }) => Ok(false),
            Err(error) => Err(failed(error)),
        }
    }

    /// Makes the log start after a snapshot. Later entries are kept if the log has the snapshot's last entry.
    fn switch_log(&self, install: &Install) -> Result<()> {
        check_durable(self.submit(self.switch_batch(install)?)?.wait())?;
        // This writes nothing, but recycles the segments that are no longer needed.
        self.compact_log(Index(install.applied.index))
    }

    fn switch_batch(&self, install: &Install) -> Result<WriteBatch> {
        let (id, mut batch) = (LogId::new(install.applied.index, install.term), self.batch());
        // Deleting first leaves room for the pointer's record, whatever the application's records take.
        batch.delete_record(self.id, INSTALLING);
        if self.conflicts_with_log(id)? {
            batch.truncate_suffix(self.id, id.index);
        }
        self.add_pointer(&mut batch, id, &install.applied);
        batch.compact_prefix(self.id, id.index).commit(self.id, id.index.max(self.status()?.commit));
        Ok(batch)
    }

    fn add_pointer(&self, batch: &mut WriteBatch, id: LogId, applied: &Applied) {
        let record = applied.encode();
        batch.external_snapshot(self.id, id, Digest::of(&record)).put_record(self.id, SNAPSHOT, record);
    }

    pub(crate) fn batch(&self) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.expect_incarnation(self.id, self.incarnation);
        batch
    }

    pub(crate) fn submit(&self, batch: WriteBatch) -> Result<Ticket<V>> {
        self.engine.write_timeout(batch, Duration::MAX).map_err(failed)
    }
}
