//! The engine's methods for maintenance and for handling a stalled disk. The work itself is in `background`.

use std::time::Duration;

use seawall_format::types::Position;

use super::{Engine, Shared};
use crate::log::Urgency;
use crate::log::preallocate::SHARED_BLOCKS;
use crate::types::error::{Error, Result};
use crate::types::options::{Driver, RESERVED_SEGMENTS};
use crate::vfs::Vfs;

impl<V: Vfs> Engine<V> {
    /// Runs maintenance: recycles unused segments, refills the reserve, deletes unreferenced snapshots and, if no write is
    /// in flight, persists the durable watermark. With [`Driver::Caller`], it also does one segment rewrite if one is due,
    /// and one step of a mirror's repair or resync. [`Error::NoSpace`] changes nothing; an I/O error poisons the handle.
    pub fn maintain(&self) -> Result<()> {
        if let (Some(mirror), Driver::Caller) = (&self.mirror, self.shared.options.driver) {
            mirror.maintain();
        }
        self.end_stale_offers();
        self.update_guard();
        self.shared.try_recheck_snapshots();
        if self.shared.check_writable().is_ok() && !self.shared.segments.unshare() {
            tracing::warn!("{SHARED_BLOCKS}");
        }
        // Rewrite first, because that frees space on a full disk.
        let policy = self.shared.options.merge.filter(|_| self.shared.options.driver == Driver::Caller);
        let merged = policy.map_or(Ok(false), |policy| self.shared.background.rewrite(&policy));
        self.shared.background.maintain(RESERVED_SEGMENTS, Urgency::AtOnce).and(merged.map(drop))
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
        self.shared.background.shrink()
    }

    /// Reclaims the space that an acknowledged batch has freed. An error here does not fail the batch: it poisons the
    /// handle, and the next call reports it. The background thread, if there is one, gets what the caller need not wait
    /// for: replaced snapshots, segments freed by other batches, and segments that stay in the pool.
    pub(super) fn tidy(&self, position: Position) {
        let Shared { queue, background, segments, .. } = &*self.shared;
        let durable = queue.read(|state| state.frames.durable);
        let (dead, retired, has_dropped) = {
            let catalog = segments.catalog();
            (catalog.has_dead(durable), catalog.has_retired(durable), catalog.dropped == position)
        };
        let retired = retired && !queue.request_maintenance();
        let is_left = || match has_dropped {
            true => segments.will_reuse_dead(durable) && queue.request_maintenance(),
            false => queue.request_maintenance() || segments.is_maintained(),
        };
        let dead = dead && !is_left();
        let recycled = if dead { background.recycle() } else { Ok(()) };
        let dropped =
            recycled.and_then(|()| if retired { background.remove_retired_snapshots() } else { Ok(()) });
        if let Err(e) = dropped {
            queue.poison_on(&e);
            metrics::counter!("seawall_reclaim_failures").increment(1);
            tracing::warn!(%e, "failed to reclaim disk space");
        }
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
        self.shared
            .background
            .on_stall(limit, callback)
            .map_err(Error::io("start", "the stall watchdog thread"))
    }

    /// Poisons the handle without waiting for the disk, which may never respond. Dropping the handle then does not block.
    ///
    /// Unacknowledged batches complete at once as `Unknown` or `NotDurable`, and writers that wait for space get an error.
    /// Only a thread that is stuck in a system call stays blocked. The store stays locked until that call returns and the
    /// last ticket is dropped, or until the process exits, so a late write cannot reach a reopened store.
    pub fn abandon(&self) {
        self.shared.queue.abandon();
        self.mirror.as_deref().inspect(|mirror| mirror.abandon());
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
        let (queue, mirror, mut callback) = (self.shared.queue.clone(), self.mirror.clone(), Some(callback));
        self.on_stall(limit, move |since| {
            if let Some(callback) = callback.take() {
                queue.abandon();
                mirror.as_deref().inspect(|mirror| mirror.abandon());
                callback(since);
            }
        })
    }
}
