//! When segments are merged, and how fast.
//!
//! I own the loop of the thread that merges. (C16) It holds no lock that an append or a read takes while it reads, writes or
//! rests, and it ends within a frame of a close. I do not know what a merge does (see log).

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Front, Shared};
use crate::error::{Error, Result};
use crate::log::merge::Pace;
use crate::log::spares::SHARED_BLOCKS;
use crate::options::{Driver, MergePolicy};
use crate::sync::{MutexGuard, lock, unwound};
use crate::types::Position;
use crate::vfs::Vfs;

/// So often the thread looks whether a merge is due, besides after each quarter of a segment.
const ROUND: Duration = Duration::from_secs(1);

/// Keeps a merge to its rate, and ends it with the handle. Where the host drives, it never waits and knows no clock.
struct Paced<'a, V: Vfs> {
    shared: &'a Shared<V>,
    bytes_per_second: u64,
    /// When the last piece began.
    since: Instant,
}

impl<'a, V: Vfs> Paced<'a, V> {
    fn alive(&self) -> Result<MutexGuard<'a, Front>> {
        let front = self.shared.front();
        match &front.poison {
            Some(cause) => Err(Error::Poisoned { cause: cause.clone() }),
            None if front.closed => Err(Error::Closed),
            None => Ok(front),
        }
    }

    fn may_wait(&self) -> bool {
        self.shared.options.driver == Driver::Threads
    }
}

impl<V: Vfs> Pace for Paced<'_, V> {
    fn since_rotation(&self) -> Duration {
        if self.may_wait() { lock(&self.shared.rotated_at).elapsed() } else { Duration::ZERO }
    }

    fn quarter(&self) -> u64 {
        self.shared.front().tail.quarter()
    }

    fn spent(&mut self, bytes: u64) -> Result<()> {
        let due = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        loop {
            let (front, left) = (self.alive()?, due.saturating_sub(self.since.elapsed()));
            if left.is_zero() || !self.may_wait() {
                self.since = Instant::now();
                return Ok(());
            }
            drop(self.shared.pause_on(&self.shared.grown, front, left));
        }
    }

    fn is_durable(&mut self, position: Position) -> Result<bool> {
        loop {
            let front = self.alive()?;
            // A flush of the host's may be that of this very thread.
            if front.durable >= position || !self.may_wait() || front.frames.flights.iter().any(|f| f.by_host)
            {
                return Ok(front.durable >= position);
            }
            drop(self.shared.pause(front, None));
        }
    }
}

impl<V: Vfs> Shared<V> {
    /// Merges once, if that is due. Says whether more may be.
    pub(crate) fn merge(&self, policy: &MergePolicy) -> Result<bool> {
        let mut pace =
            Paced { shared: self, bytes_per_second: policy.bytes_per_second, since: Instant::now() };
        pace.spent(0)?;
        if pace.since_rotation() >= policy.age || self.segments.keeps_too_much() {
            self.trim()?;
        }
        // A panic in the middle leaves names and what we know of them apart.
        let merged = unwound(|| self.merger.step(policy, &mut pace));
        self.merger.measure();
        merged.unwrap_or_else(|e| Err(Error::io("merge", "segments")(e))).inspect_err(|e| self.poison_on(e))
    }

    #[cold]
    pub(super) fn note_quarter(&self, has_rotated: bool) {
        if has_rotated {
            *lock(&self.rotated_at) = Instant::now();
            // Else nobody looks whether it is so no more.
            let is_watched = self.options.driver == Driver::Threads && self.options.merge.is_some();
            self.segments.catalog().lengths.is_busy = is_watched;
        }
        self.grown.notify_all();
    }

    pub(super) fn keep_merging(self: Arc<Self>) {
        let Some(policy) = &self.options.merge else { return };
        let mut front = self.front();
        let (mut seen, mut was_unshared) = (front.tail.quarter(), true);
        while !front.closed && front.poison.is_none() {
            if front.tail.quarter() == seen {
                front = self.pause_on(&self.grown, front, ROUND);
            }
            let is_quiet = std::mem::replace(&mut seen, front.tail.quarter()) == seen;
            let has_dead = is_quiet && self.segments.catalog().has_dead(front.durable);
            drop(front);
            // Of a compaction in a batch nobody else hears until a segment is needed.
            if has_dead {
                self.ask_for_upkeep();
            }
            // A busy store soon writes over its reserve anyway.
            if is_quiet {
                let is_unshared = self.segments.unshare();
                if std::mem::replace(&mut was_unshared, is_unshared) && !is_unshared {
                    tracing::warn!("{SHARED_BLOCKS}");
                }
            }
            // An error stands in the status.
            while let Ok(true) = self.merge(policy) {}
            front = self.front();
        }
    }
}
