//! The methods of [`Engine`] that write to a group's log.

use std::time::Duration;

use seawall_format::types::{Entry, GroupId, Index, Outcome, Position, Vote};

use super::Engine;
#[cfg(doc)]
use crate::Error;
use crate::engine::Claim;
use crate::handles::{Flush, Ticket};
use crate::state::submit::WriteBatch;
use crate::types::error::Result;
use crate::vfs::Vfs;

/// # Writing
impl<V: Vfs> Engine<V> {
    /// Submits a batch without waiting for an fsync. It is readable on return, and durable when the ticket reports it.
    ///
    /// A batch that is invalid, too large or over the in-flight limit ([`Error::Overloaded`]) is rejected as a whole. A
    /// batch waits for the disk only if no suitable segment is preallocated, if it has the store's first
    /// [application record](WriteBatch::put_record), or if it completes the samples for [compression](crate::Builder::compression).
    pub fn write(&self, batch: WriteBatch) -> Result<Ticket<V>> {
        self.raw.write(batch).map(Ticket::new)
    }

    /// Whether a batch is within the size limits. If not, writing it always fails with [`Error::TooLarge`].
    #[must_use]
    #[doc(hidden)]
    pub fn fits(&self, batch: &WriteBatch) -> bool {
        self.raw.fits(batch)
    }

    /// Combines [`Engine::write`] and [`Ticket::on_durable`], which is cheaper when many small batches are in flight.
    /// Returns the position of the batch's last record. The callback is not called if the batch is rejected.
    #[doc(hidden)]
    pub fn write_then(
        &self,
        batch: WriteBatch,
        callback: impl FnOnce(Outcome) + Send + 'static,
    ) -> Result<Position> {
        self.raw.write_then(batch, callback)
    }

    /// Like [`Engine::write`], but waits up to `timeout` for the in-flight limit, and then fails with [`Error::TimedOut`].
    pub fn write_timeout(&self, batch: WriteBatch, timeout: Duration) -> Result<Ticket<V>> {
        self.raw.write_timeout(batch, timeout).map(Ticket::new)
    }

    /// Writes all queued batches as one frame, which the caller must then sync. Returns `None` if nothing is queued or
    /// [`Options::max_syncs_in_flight`](crate::Options::max_syncs_in_flight) flushes are already in progress.
    #[doc(hidden)]
    pub fn begin_flush(&self) -> Result<Option<Flush<V>>> {
        Ok(self.raw.begin_flush()?.map(Flush::new))
    }

    /// Creates a group. Durable on return. In a [replacement](crate::CreateOptions::replacement), it starts out as recovering.
    pub fn create_group(&self, group: GroupId) -> Result<()> {
        self.raw.create_group(group)
    }

    /// Removes a group with its log, vote, snapshot and application records. Durable on return.
    pub fn remove_group(&self, group: GroupId) -> Result<()> {
        self.raw.remove_group(group)
    }

    /// Claims a group for one Raft instance, so that two instances with the same id cannot share a log by mistake.
    ///
    /// Nothing is written. The claim is on the id and survives removal of the group, so guard the instance's batches with
    /// [`WriteBatch::expect_incarnation`](crate::WriteBatch::expect_incarnation).
    ///
    /// # Errors
    /// [`Error::GroupInUse`] if the group is already claimed.
    pub fn claim(&self, group: GroupId) -> Result<Claim> {
        self.raw.claim(group)
    }

    /// Appends entries as one atomic batch: see [`WriteBatch::append`]. Durable on return.
    pub fn append(&self, group: GroupId, entries: &[Entry]) -> Result<()> {
        self.raw.append(group, entries)
    }

    /// Stores a vote: see [`WriteBatch::vote`]. Durable on return.
    pub fn save_vote(&self, group: GroupId, vote: Vote) -> Result<()> {
        self.raw.save_vote(group, vote)
    }

    /// Advances the commit index. Durable on return.
    pub fn commit(&self, group: GroupId, index: Index) -> Result<()> {
        self.raw.commit(group, index)
    }

    /// Removes the entries at `from` and above, which must be uncommitted. Durable on return.
    pub fn truncate_suffix(&self, group: GroupId, from: Index) -> Result<()> {
        self.raw.truncate_suffix(group, from)
    }

    /// Removes the entries up to and including `upto`, which a snapshot must cover, and recycles the segments that are no
    /// longer needed. Durable on return. Once the log is compacted regularly, segments that stay in the pool are recycled in
    /// the background.
    pub fn compact_prefix(&self, group: GroupId, upto: Index) -> Result<()> {
        self.raw.compact_prefix(group, upto)
    }
}
