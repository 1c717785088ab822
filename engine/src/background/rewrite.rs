//! Scheduling and rate limiting of segment rewrites (merges). The rewrite itself is in `log::rewrite`.
//!
//! While a rewrite reads, writes or sleeps, it holds no lock that an append or a read needs. When the store closes, it
//! stops within one frame.

use std::time::{Duration, Instant};

use seawall_format::types::{Position, SegmentId};

use super::Background;
use crate::commit::CommitQueue;
use crate::log::preallocate::SHARED_BLOCKS;
use crate::log::rewrite::{RebuildPlanner, RewritePacer};
use crate::log::{Lull, Segments, TRICKLE_RECORDS};
use crate::sync::unwound;
use crate::types::error::{Error, Result};
use crate::types::options::MergePolicy;

/// The thread checks whether a rewrite is due at this interval, and after each quarter of a segment is written.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An idle store tolerates this fraction of [`MergePolicy::dead_bytes`] as garbage, and as much again as preallocated space.
const IDLE_SHARE: u64 = 8;

/// Keeps a rewrite to its rate, and stops it when the store closes. Without threads it never sleeps or depends on time.
struct RateLimiter<'a> {
    queue: &'a CommitQueue,
    segments: &'a Segments,
    has_threads: bool,
    bytes_per_second: u64,
    /// When the current piece of work began.
    since: Instant,
}

impl RewritePacer for RateLimiter<'_> {
    fn since_rotation(&self) -> Duration {
        if self.has_threads { self.queue.since_rotation() } else { Duration::ZERO }
    }

    fn quarter(&self) -> u64 {
        self.queue.read(|state| state.admission.tail().quarter())
    }

    fn spent(&mut self, bytes: u64) -> Result<()> {
        let due = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        while let Some(left) =
            due.checked_sub(self.since.elapsed()).filter(|it| self.has_threads && !it.is_zero())
        {
            self.queue.wait_for_progress(None, left)?;
        }
        self.queue.check_writable().inspect(|()| self.since = Instant::now())
    }

    fn is_durable(&mut self, position: Position) -> Result<bool> {
        if !self.queue.wait_until_durable(position)? {
            return Ok(false);
        }
        self.segments.cover(position, self.queue.read(|state| state.frames.durable)).map(|()| true)
    }
}

impl Background {
    /// Performs one rewrite if one is due. Returns whether another may be due.
    pub(crate) fn rewrite(&self, policy: &MergePolicy) -> Result<bool> {
        let (queue, has_threads, bytes_per_second) =
            (&*self.queue, self.has_threads, policy.bytes_per_second);
        let mut pace = RateLimiter {
            queue,
            segments: &self.segments,
            has_threads,
            bytes_per_second,
            since: Instant::now(),
        };
        pace.spent(0)?;
        let since_rotation = pace.since_rotation();
        let is_quiet = self.segments.catalog().policy.is_quiet(since_rotation, policy.age);
        if is_quiet || self.segments.keeps_too_much() {
            queue.trim_segments()?;
        }
        // A panic may leave the catalog and the directory inconsistent, so it counts as an I/O error.
        let mut unreadable = None;
        let merged = unwound(|| self.merger.step(policy, &mut pace, &mut unreadable));
        if let Some((observer, error)) = self.observer.get().zip(unreadable) {
            observer(&error);
        }
        self.merger.measure();
        merged.unwrap_or_else(|e| Err(Error::io("merge", "segments")(e))).inspect_err(|e| queue.poison_on(e))
    }

    /// Rebuilds a damaged segment, at full speed.
    pub(crate) fn rebuild(&self, id: SegmentId, plan: RebuildPlanner<'_>) -> Result<bool> {
        let mut pace = RateLimiter {
            queue: &self.queue,
            segments: &self.segments,
            has_threads: false,
            bytes_per_second: u64::MAX,
            since: Instant::now(),
        };
        unwound(|| self.merger.rebuild(id, &mut pace, plan))
            .unwrap_or_else(|e| Err(Error::io("rebuild", "a segment")(e)))
    }

    pub(super) fn run_rewrites(&self) {
        let Some(policy) = &self.merge_policy else { return };
        let (mut seen, mut was_unshared) = (self.queue.read(|state| state.admission.tail().quarter()), true);
        let idle_policy = MergePolicy { dead_bytes: policy.dead_bytes / IDLE_SHARE, ..*policy };
        // The durable position and the time at the last write, and before the last few.
        let [mut last_write, mut last_load] = [(Position(0), Instant::now()); 2];
        let mut has_tried_to_shrink = false;
        while let Ok((quarter, durable)) = self.queue.wait_for_progress(Some(seen), CHECK_INTERVAL) {
            if durable != last_write.0 {
                (last_write, has_tried_to_shrink) = ((durable, Instant::now()), false);
            }
            if durable.0 > last_load.0.0.saturating_add(TRICKLE_RECORDS) {
                last_load = last_write;
            }
            let (since_write, since_load) = (last_write.1.elapsed(), last_load.1.elapsed());
            let lull = Lull { since_write, since_load, since_rotation: self.queue.since_rotation() };
            let is_idle = self.segments.catalog().policy.is_idle(lull, policy.age);
            if std::mem::replace(&mut seen, quarter) == quarter {
                // The store is quiet. A compaction inside a batch would otherwise go unnoticed until a segment is needed.
                let has_dead = self.segments.catalog().has_dead(durable);
                if has_dead {
                    self.queue.request_maintenance();
                }
                if self.queue.check_writable().and_then(|()| self.queue.check_names()).is_err() {
                    return;
                }
                // A busy store does not need this, because it soon overwrites its reserve.
                let is_unshared = self.segments.unshare();
                if std::mem::replace(&mut was_unshared, is_unshared) && !is_unshared {
                    tracing::warn!("{SHARED_BLOCKS}");
                }
            }
            // Errors are reported through the status.
            while let Ok(true) = self.rewrite(if is_idle { &idle_policy } else { policy }) {}
            if is_idle && self.may_shrink && !has_tried_to_shrink && self.is_oversized(idle_policy.dead_bytes)
            {
                has_tried_to_shrink = true;
                // A panic may leave the catalog and the directory inconsistent.
                match unwound(|| self.shrink()) {
                    Ok(Ok(())) => {}
                    Ok(Err(e)) => tracing::info!(%e, "the idle store keeps its preallocated segments"),
                    Err(e) => self.queue.poison(&e.to_string()),
                }
            }
        }
    }
}
