//! The engine's methods for maintenance and for handling a stalled disk. The work itself is in `background`.

use std::time::Duration;

use seawall_format::types::Position;

use super::{RawEngine, Shared};
use crate::log::Urgency;
use crate::log::preallocate::SHARED_BLOCKS;
use crate::types::error::{Error, Result};
use crate::types::options::{Driver, RESERVED_SEGMENTS};

impl RawEngine {
    pub(crate) fn maintain(&self) -> Result<()> {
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
        let maintained = self.shared.background.maintain(RESERVED_SEGMENTS, Urgency::AtOnce);
        let saved = self.shared.background.save_watermark();
        maintained.and(saved).and(merged).map(drop)
    }

    pub(crate) fn shrink(&self) -> Result<()> {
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

    pub(crate) fn on_stall(&self, limit: Duration, callback: Box<dyn FnMut(Duration) + Send>) -> Result<()> {
        self.shared
            .background
            .on_stall(limit, callback)
            .map_err(Error::io("start", "the stall watchdog thread"))
    }

    pub(crate) fn abandon(&self) {
        self.shared.queue.abandon();
        self.mirror.as_deref().inspect(|mirror| mirror.abandon());
    }

    pub(crate) fn abandon_on_stall(
        &self,
        limit: Duration,
        callback: Box<dyn FnOnce(Duration) + Send>,
    ) -> Result<()> {
        let (queue, mirror, mut callback) = (self.shared.queue.clone(), self.mirror.clone(), Some(callback));
        let abandon = move |since| {
            if let Some(callback) = callback.take() {
                queue.abandon();
                mirror.as_deref().inspect(|mirror| mirror.abandon());
                callback(since);
            }
        };
        self.on_stall(limit, Box::new(abandon))
    }
}
