//! How fast snapshots may move beside the commits, and how long they took.
//!
//! I own the waiting. No byte of a file depends on the clock. I know nothing of what is moved.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use crate::sync::{Mutex, lock};

/// Runs from when it is started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// A limit of bytes a second that any number of threads share. Idle time is not saved up.
#[derive(Debug)]
pub(crate) struct Throttle {
    rate: NonZeroU64,
    watch: Stopwatch,
    /// When all that has passed is paid for.
    paid: Mutex<Duration>,
}

impl Throttle {
    pub(crate) fn new(rate: NonZeroU64) -> Self {
        Self { rate, watch: Stopwatch::start(), paid: Mutex::default() }
    }

    /// Waits until it is the turn of so many bytes.
    pub(crate) fn pass(&self, bytes: usize) {
        std::thread::sleep(self.delay(self.watch.elapsed(), bytes));
    }

    fn delay(&self, now: Duration, bytes: usize) -> Duration {
        let mut paid = lock(&self.paid);
        let turn = now.max(*paid);
        *paid = turn + Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / self.rate);
        turn - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_waits_for_those_before_it_and_idle_time_is_not_saved() {
        let throttle = Throttle::new(NonZeroU64::new(1000).unwrap());
        let delays =
            [0, 0, 200, 9000, 9000].map(|now| throttle.delay(Duration::from_millis(now), 500).as_millis());
        assert_eq!(delays, [0, 500, 800, 0, 500]);
    }
}
