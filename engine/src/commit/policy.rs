//! The batching policy: every heuristic that decides when a frame is written, and by which thread.
//!
//! These choices affect only latency and throughput. Any other answers would give the same outcomes.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use super::frames::Frame;
use super::gate::Gate;

/// A frame of this size gains more from an immediate fsync than from waiting for further batches.
const LARGE_FRAME_BYTES: u64 = 64 << 10;
/// With fewer waiters, the next leader gets a CPU quickly, and waking the driver costs about a tenth of the throughput.
/// Shuttle runs only a few threads.
const MANY_WAITERS: u32 = if cfg!(feature = "shuttle") { 1 } else { 8 };
/// A shorter commit delay is not worth an extra sleep.
const MIN_DELAY: Duration = Duration::from_micros(250);
/// Caps the delay after a stalled fsync, which says nothing about the next one.
const MAX_DELAY: Duration = Duration::from_millis(10);

/// Under shuttle this clock stands still, so that schedules can be replayed, and is far ahead, so that fsyncs seem slow.
pub(super) fn now() -> Instant {
    static FIXED: LazyLock<Instant> = LazyLock::new(|| Instant::now() + Duration::from_secs(1 << 20));
    if cfg!(feature = "shuttle") { *FIXED } else { Instant::now() }
}

/// The heuristics, and the measurements of recent frames that the commit delay is based on.
#[derive(Default)]
pub(super) struct BatchingPolicy {
    /// The last frame that was measured: its gate, the number of its waiters, and when it became durable.
    previous: Option<(Arc<Gate>, u32, Instant)>,
    /// A moving average of the time that one waiter takes to wake up and return.
    wake_time: Duration,
    /// When the current commit delay ends at the latest.
    deadline: Option<Instant>,
}

impl BatchingPolicy {
    /// How long a leader waits for the driver to take its frame. The driver may be running a callback that waits for
    /// that very leader.
    pub(super) const HAND_OFF_TIMEOUT: Duration = Duration::from_millis(10);
    /// How often the driver checks for deferred batches. Such a batch waits at most twice as long.
    pub(super) const DEFER_INTERVAL: Duration = Duration::from_millis(10);

    /// Whether to write `next` during the fsync of `previous`. A small or smaller frame waits, so that more batches join it.
    pub(super) fn should_overlap(previous: &Frame, next: &Frame) -> bool {
        next.content.bytes() >= previous.content.bytes().max(LARGE_FRAME_BYTES)
    }

    /// Whether the leader of `next` should hand it to the driver thread. The driver goes from one fsync to the next write
    /// without sleeping, whereas the leader would compete for a CPU with all the waiters that `previous` wakes.
    pub(super) fn should_hand_off(previous: &Frame, next: &Frame) -> bool {
        is_small(next) && is_small(previous) && previous.gate.waiters.count() >= MANY_WAITERS
    }

    /// How long the leader of a small frame should wait for the threads that the previous frame woke, which may be about
    /// to submit again. Without this delay, threads that write in a loop split into two halves that alternate at the disk
    /// and pay one fsync each. The last of those threads to return ends the delay early.
    #[inline]
    pub(super) fn commit_delay(&self, next: Option<&Frame>) -> Option<Duration> {
        self.remaining_delay(now).filter(|_| next.is_some_and(is_small))
    }

    #[inline]
    fn remaining_delay(&self, now: impl FnOnce() -> Instant) -> Option<Duration> {
        let (deadline, (gate, ..)) = self.deadline.zip(self.previous.as_ref())?;
        gate.waiters.has_delayed_leader.store(true, SeqCst);
        (gate.waiters.count() > 0).then(|| deadline.checked_duration_since(now()))?
    }

    /// Measures a frame that has just become durable. A single waiter counts only if another frame is already queued.
    pub(super) fn note_durable(&mut self, gate: &Arc<Gate>, started: Option<Instant>, has_next: bool) {
        if let Some(started) = started.filter(|_| gate.waiters.count() >= if has_next { 1 } else { 2 }) {
            let now = now();
            self.measure(gate, now - started, now);
        }
    }

    /// Starts a delay only if all waiters are likely to return within half of the time that the frame `took`.
    fn measure(&mut self, gate: &Arc<Gate>, took: Duration, now: Instant) {
        gate.waiters.is_measured.store(true, SeqCst);
        let count = gate.waiters.count().max(1);
        if let Some((previous, count, durable_at)) = self.previous.replace((gate.clone(), count, now)) {
            let total = (*previous.waiters.all_left.get().unwrap_or(&now) - durable_at).min(MAX_DELAY);
            self.wake_time = (7 * self.wake_time + total / count) / 8;
        }
        let limit = MAX_DELAY.min(took / 2);
        self.deadline = (MIN_DELAY.max(self.wake_time * count) <= limit).then(|| now + limit);
    }
}

fn is_small(frame: &Frame) -> bool {
    frame.content.bytes() < LARGE_FRAME_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Returns the commit delay after each of 30 frames that take 2 ms, and whose four waiters leave after `leaving`.
    fn delays(policy: &mut BatchingPolicy, leaving: Duration) -> Vec<Option<Duration>> {
        let frame = |_| {
            let (gate, now) = (Arc::<Gate>::default(), Instant::now());
            (0..4).for_each(|_| gate.waiters.enter());
            policy.measure(&gate, 2 * MS, now);
            let delay = policy.remaining_delay(|| now);
            assert_eq!(policy.remaining_delay(|| now + 2 * MS), None, "no longer than half a frame");
            let wakes = [(); 4].map(|()| gate.waiters.leave(|| now + leaving));
            assert_eq!(wakes, [false, false, false, delay.is_some()]);
            gate.waiters.enter();
            assert!(!gate.waiters.leave(|| now), "a late ticket wakes no leader");
            assert_eq!(policy.remaining_delay(|| now), None, "all have left");
            delay
        };
        (0..30).map(frame).collect()
    }

    #[test]
    fn the_commit_delay_applies_only_while_waiters_return_quickly() {
        let mut policy = BatchingPolicy::default();
        assert_eq!(delays(&mut policy, MS / 2), [Some(MS); 30]);
        assert_eq!(delays(&mut policy, 3 * MS)[5..], [None; 25]);
        assert_eq!(delays(&mut policy, MS / 2)[20..], [Some(MS); 10]);
    }

    #[test]
    fn there_is_no_commit_delay_after_a_fast_sync() {
        let (mut policy, gate, now) = (BatchingPolicy::default(), Arc::<Gate>::default(), Instant::now());
        gate.waiters.enter();
        policy.measure(&gate, MS / 4, now);
        assert_eq!(policy.remaining_delay(|| now), None);
    }
}
