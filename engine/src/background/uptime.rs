//! A clock that stands still while the process does.
//!
//! A process may be stopped by a signal, a debugger, a cgroup freezer or a paused virtual machine. A write that spans such
//! a pause looks slow, but the disk is not to blame. The watching thread sleeps in short slices, and the time by which a
//! slice overruns does not count.

use std::ops::Range;
use std::time::{Duration, Instant};

/// The pauses that the watching thread has seen.
pub(super) struct Uptime {
    last_tick: Instant,
    pauses: Vec<Range<Instant>>,
}

impl Uptime {
    pub(super) fn new(now: Instant) -> Self {
        Self { last_tick: now, pauses: Vec::new() }
    }

    /// The thread runs again at `now`, after asking to sleep for `slice` at most. Pauses before `oldest` are forgotten.
    pub(super) fn tick(&mut self, now: Instant, slice: Duration, oldest: Instant) {
        if now.saturating_duration_since(self.last_tick) > slice {
            self.pauses.push(self.last_tick + slice..now);
        }
        self.last_tick = now;
        self.pauses.retain(|pause| pause.end > oldest);
    }

    /// How long the process ran between `since` and the last tick.
    pub(super) fn since(&self, since: Instant) -> Duration {
        let paused =
            self.pauses.iter().map(|pause| pause.end.saturating_duration_since(pause.start.max(since)));
        self.last_tick.saturating_duration_since(since).saturating_sub(paused.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_does_not_count_but_the_time_around_it_does() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut uptime = Uptime::new(start);
        for now in [100, 200, 5200, 5300] {
            uptime.tick(at(now), Duration::from_millis(100), start);
        }
        assert_eq!(
            [0, 150, 3000, 5250, 9000].map(|since| uptime.since(at(since)).as_millis()),
            [400, 250, 100, 50, 0]
        );
    }
}
