//! Rate limiting and timing of snapshot transfers. The clock affects only their speed, never what is stored.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use crate::sync::{Mutex, lock};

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

/// A limit in bytes per second, shared by any number of threads. Idle time does not allow a later burst.
#[derive(Debug)]
pub(crate) struct Throttle {
    rate: NonZeroU64,
    watch: Stopwatch,
    /// The time, on `watch`, from which the next caller may proceed.
    paid: Mutex<Duration>,
}

impl Throttle {
    pub(crate) fn new(rate: NonZeroU64) -> Self {
        Self { rate, watch: Stopwatch::start(), paid: Mutex::default() }
    }

    /// Sleeps until the rate allows `bytes` more to be transferred.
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
    fn requests_wait_for_earlier_ones_and_idle_time_earns_no_credit() {
        let throttle = Throttle::new(NonZeroU64::new(1000).unwrap());
        let delays =
            [0, 0, 200, 9000, 9000].map(|now| throttle.delay(Duration::from_millis(now), 500).as_millis());
        assert_eq!(delays, [0, 500, 800, 0, 500]);
    }
}
