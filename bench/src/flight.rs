//! Limits the number of entries in flight in the pipelined workload, and records their outcomes.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

use crate::lock;
use crate::sample::Latencies;

/// The completion callback of one entry. Dropping it without a call reports the entry as refused.
pub struct Done {
    begun: Instant,
    /// `None` when it was called.
    window: Option<Arc<Window>>,
}

impl Done {
    /// An entry that is submitted now.
    pub(crate) fn begin(window: &Arc<Window>) -> Self {
        Self { begun: Instant::now(), window: Some(window.clone()) }
    }

    /// Reports the entry's outcome.
    pub fn call(mut self, result: anyhow::Result<()>) {
        if let Some(window) = self.window.take() {
            window.settle(self.begun, result);
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let Some(window) = self.window.take() {
            window.settle(self.begun, Err(anyhow::anyhow!("an entry was refused")));
        }
    }
}

/// How many entries are in flight, and what became of the others.
#[derive(Default)]
pub(crate) struct Window {
    seen: Mutex<Seen>,
    settled: Condvar,
}

#[derive(Default)]
struct Seen {
    in_flight: usize,
    /// The writer wakes when fewer than this many are in flight.
    wanted: usize,
    latencies: Latencies,
    failed: Option<String>,
}

impl Window {
    /// Waits until fewer than half of `depth` are in flight, then reserves the free slots and returns their number.
    pub(crate) fn wait_for(&self, depth: usize) -> usize {
        let mut seen = lock(&self.seen);
        let wanted = depth.div_ceil(2);
        seen.wanted = wanted;
        while seen.in_flight >= wanted {
            seen = self.settled.wait(seen).unwrap_or_else(PoisonError::into_inner);
        }
        if depth == 1 {
            return 0;
        }
        let free = depth - seen.in_flight;
        seen.in_flight = depth;
        free
    }

    /// How long the entries took.
    ///
    /// # Errors
    /// Returns the last failure, if any.
    pub(crate) fn close(&self) -> anyhow::Result<Latencies> {
        let seen = std::mem::take(&mut *lock(&self.seen));
        seen.failed.map_or(Ok(seen.latencies), |e| Err(anyhow::anyhow!(e)))
    }

    fn settle(&self, begun: Instant, result: anyhow::Result<()>) {
        let mut seen = lock(&self.seen);
        seen.in_flight -= 1;
        match result {
            Ok(()) => seen.latencies.record(begun.elapsed()),
            Err(e) => seen.failed = Some(format!("{e:#}")),
        }
        // Notify only once: each notification is a system call, even without a waiter.
        if seen.in_flight + 1 == seen.wanted {
            self.settled.notify_one();
        }
    }
}
