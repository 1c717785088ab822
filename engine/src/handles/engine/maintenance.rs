//! The methods of [`Engine`] for background work, disk space and a stalled disk.

use std::time::Duration;

use seawall_format::types::GroupId;

use super::Engine;
use crate::types::error::Result;
use crate::types::options::MergePolicy;
use crate::types::status::{MergeStatus, SpaceStatus};
use crate::vfs::Vfs;
#[cfg(doc)]
use crate::{Driver, Error};

/// # Maintenance, disk space and stalls
impl<V: Vfs> Engine<V> {
    /// Runs maintenance: recycles unused segments, refills the reserve, deletes unreferenced snapshots and
    /// persists the durable watermark. With [`Driver::Caller`], it also does one segment rewrite if one is due,
    /// and one step of a mirror's repair or resync. [`Error::NoSpace`] changes nothing; an I/O error poisons the handle.
    pub fn maintain(&self) -> Result<()> {
        self.raw.maintain()
    }

    /// Rewrites segments on the calling thread until `policy` is satisfied, regardless of
    /// [`Options::merge`](crate::Options::merge). Durable on return. Appends and reads continue. Nothing is rewritten while
    /// the caller holds a flush that removes entries.
    ///
    /// # Errors
    /// [`Error::NoSpace`] changes nothing. A failed write or fsync poisons the handle. An unreadable segment, or a disk
    /// that is known to be too full, is reported in the result's field `held` instead.
    pub fn merge(&self, policy: &MergePolicy) -> Result<MergeStatus> {
        self.raw.merge(policy)
    }

    /// The number of sealed segments that hold entries of a group, or 0 for an unknown group. These segments cannot be
    /// recycled until the group compacts its log or the segments are rewritten.
    #[must_use]
    pub fn pinned_segments(&self, group: GroupId) -> usize {
        self.raw.pinned_segments(group)
    }

    /// Returns preallocated disk space: seals the active segment, and replaces it and the reserve with the shortest segments.
    /// They grow again with use. [`Engine::merge`] can then shrink the sealed segment.
    ///
    /// With [`Driver::Threads`], an [idle](crate::MergePolicy::age) store does both by itself. This does nothing if segments
    /// have a fixed size, and stops early if a batch is submitted. It seals up to two segments, which count against
    /// [`unarchived_segments`](crate::Options::unarchived_segments).
    ///
    /// # Errors
    /// [`Error::NoSpace`] if the disk has no room for one more segment. An I/O error poisons the handle.
    pub fn shrink(&self) -> Result<()> {
        self.raw.shrink()
    }

    /// How much room the log has left. Costs one `statvfs` call.
    ///
    /// # Errors
    /// The file system does not report its free space.
    pub fn space(&self) -> Result<SpaceStatus> {
        self.raw.space()
    }

    /// The early warning of a full disk: see [`SpaceStatus::is_low`]. While it is true, refuse new proposals, take a
    /// snapshot and compact the log. Cheap enough to call for each proposal.
    #[must_use]
    pub fn is_low_on_space(&self) -> bool {
        self.raw.is_low_on_space()
    }

    /// Whether an entry of this size can be appended without getting near a full disk. Unlike [`Engine::is_low_on_space`],
    /// this counts the longer reserve segments that the first large entry needs.
    #[must_use]
    pub fn has_room_for(&self, entry_bytes: u64) -> bool {
        self.raw.has_room_for(entry_bytes)
    }

    /// The largest [`Entry::data`](crate::Entry::data) that this store accepts, in a batch with a few control records.
    /// It depends only on the options and the segment size.
    #[must_use]
    pub fn max_entry_bytes(&self) -> u64 {
        self.raw.max_entry_bytes()
    }

    /// Sets [`Builder::snapshot_headroom`](crate::Builder::snapshot_headroom), until the store is closed.
    #[doc(hidden)]
    pub fn set_snapshot_headroom(&self, bytes: u64) {
        self.raw.set_snapshot_headroom(bytes);
    }

    /// Sets [`Builder::max_snapshot_headroom`](crate::Builder::max_snapshot_headroom), until the store is closed.
    #[doc(hidden)]
    pub fn set_max_snapshot_headroom(&self, bytes: u64) {
        self.raw.set_max_snapshot_headroom(bytes);
    }

    /// Calls `callback` from a watchdog thread, once for each stall, with the duration of the stall so far.
    ///
    /// A stall is a write and fsync of a frame that takes `limit` or longer, or a batch that waits that long while
    /// preallocation makes no progress. `limit` is at least 1 ms, and time during which the process was paused does not
    /// count. A typical callback steps down as leader and calls [`Engine::abandon`]. It lives as long as the engine, so it
    /// must hold at most a `Weak` reference to it.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn on_stall(&self, limit: Duration, callback: impl FnMut(Duration) + Send + 'static) -> Result<()> {
        self.raw.on_stall(limit, Box::new(callback))
    }

    /// Poisons the handle without waiting for the disk, which may never respond. Dropping the handle then does not block.
    ///
    /// Unacknowledged batches complete at once as `Unknown` or `NotDurable`, and writers that wait for space get an error.
    /// Only a thread that is stuck in a system call stays blocked. The store stays locked until that call returns and the
    /// last ticket is dropped, or until the process exits, so a late write cannot reach a reopened store.
    pub fn abandon(&self) {
        self.raw.abandon();
    }

    /// Calls [`Engine::abandon`] on the first [stall](Engine::on_stall) of `limit`, and then `callback` with its duration.
    ///
    /// The Raft library then sees a storage error and stops leading. The watchdog also covers [`Engine::close`]. It does
    /// not cover dropping the handle, which waits for the disk.
    ///
    /// # Errors
    /// Fails if the watchdog thread cannot be started.
    pub fn abandon_on_stall(
        &self,
        limit: Duration,
        callback: impl FnOnce(Duration) + Send + 'static,
    ) -> Result<()> {
        self.raw.abandon_on_stall(limit, Box::new(callback))
    }
}
