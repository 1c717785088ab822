//! Where the threads that wait for one frame choose their leader, and sleep until the frame has an outcome.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Instant;

use seawall_format::types::Outcome;

use crate::sync::{Condvar, OnceLock};

/// The threads that wait for one frame sleep here. Opening the gate publishes the outcome and wakes them all.
#[derive(Default)]
pub(super) struct Gate {
    has_leader: AtomicBool,
    outcome: OnceLock<Outcome>,
    /// The leader asked the driver to write the frame, and sleeps on the condvar below. Changed under the queue's mutex.
    pub(super) is_handed_off: AtomicBool,
    pub(super) leader: Condvar,
    pub(super) waiters: Waiters,
}

impl Gate {
    /// Returns `true` to the first caller, which must then see that the frame is written.
    pub(super) fn try_lead(&self) -> bool {
        !self.has_leader.swap(true, Relaxed)
    }

    pub(super) fn has_leader(&self) -> bool {
        self.has_leader.load(Relaxed)
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        self.outcome.get().copied()
    }

    /// Sleeps until the gate opens.
    #[inline]
    pub(super) fn wait(&self) -> Outcome {
        *self.outcome.wait()
    }

    /// Opens the gate. If the frame was handed to the driver, wakes its leader to do that, so the driver can keep writing.
    pub(super) fn complete(&self, outcome: Outcome) {
        if self.is_handed_off.load(Relaxed) { self.leader.notify_one() } else { self.open(outcome) }
    }

    /// The driver and a leader whose hand-off has timed out may both call this.
    pub(super) fn open(&self, outcome: Outcome) {
        assert_eq!(*self.outcome.get_or_init(|| outcome), outcome, "an outcome never changes");
    }
}

/// Counts the threads that wait for one frame, including its leader. They update it without the queue's mutex.
#[derive(Default)]
pub(super) struct Waiters {
    count: AtomicU32,
    /// The policy wants to know when the last of them leaves, and finds that time in `all_left`.
    pub(super) is_measured: AtomicBool,
    pub(super) all_left: std::sync::OnceLock<Instant>,
    /// The next leader may be asleep until they have all left. It sets this flag before it reads `count`, and a waiter
    /// decrements `count` before it reads the flag, so at least one of the two sees the other.
    pub(super) has_delayed_leader: AtomicBool,
}

impl Waiters {
    #[inline]
    pub(super) fn enter(&self) {
        self.count.fetch_add(1, SeqCst);
    }

    #[inline]
    pub(super) fn count(&self) -> u32 {
        self.count.load(SeqCst)
    }

    /// Returns whether the caller must wake the next leader.
    #[inline]
    pub(super) fn leave(&self, now: impl FnOnce() -> Instant) -> bool {
        let is_last = self.count.fetch_sub(1, SeqCst) == 1 && self.is_measured.load(SeqCst);
        if is_last {
            self.all_left.get_or_init(now);
        }
        is_last && self.has_delayed_leader.swap(false, SeqCst)
    }
}
