//! The policy for zero-filling preallocated segments. Does no I/O.
//!
//! A small fsync is faster on written zeros than on blocks that are only allocated, but writing the zeros
//! delays concurrent fsyncs. So the zero-fill is spread over the time until the segment is needed, and
//! whatever is left by then is allocated instead. Large frames get no zeros: writing each byte twice would cost
//! them more than the file system's journal does. The choice affects only speed: the spare is usable either way.

use std::cell::Cell;
use std::time::Duration;

use super::Segments;
use crate::log::spares::Zeros;
use crate::options::RESERVED_SEGMENTS;
use crate::sync::thread;
use crate::vfs::Vfs;

/// From this average frame payload on, segments are only allocated.
const LARGE: usize = 32 << 10;
/// The zero-fill yields to appends at most `RESTS` times, for `REST` each, before it writes a piece.
const RESTS: u32 = 8;
const REST: Duration = Duration::from_millis(1);
/// How full the active segment is when its successor's zero-fill starts, when it should be complete, and when
/// the rest is allocated instead.
const BEGUN: f64 = 0.5;
const DUE: f64 = 0.8;
const LATE: f64 = 0.875;

/// How urgently a spare is needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// A thread may be waiting for it.
    AtOnce,
    /// It is made in the background.
    Spread,
}

/// Statistics of recent appends.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    frames: u64,
    /// The payload of a frame, as a moving average.
    payload: usize,
    /// The active segment's used and total bytes.
    filled: (u64, u64),
    /// Batches that wait for another thread to provide space.
    pub waiting: usize,
}

impl Traffic {
    /// Records a frame's payload size, and how much of the segment is now used.
    #[inline]
    pub(crate) fn note_frame(&mut self, payload: usize, taken: u64, size: u64) {
        self.frames += 1;
        self.payload = (7 * self.payload + payload) / 8;
        self.filled = (taken, size);
    }

    /// Whether frames are small enough to gain from written zeros, and to suffer from large page-cache folios.
    pub(super) fn is_small(&self) -> bool {
        self.payload < LARGE
    }

    /// How to fill the next piece of a spare, of which the fraction `written` is done. `None` if that can
    /// wait.
    fn urge(&self, written: f64) -> Option<Zeros> {
        let filled = self.filled.0 as f64 / self.filled.1.max(1) as f64;
        let is_behind = written < (filled - BEGUN) / (DUE - BEGUN);
        if filled >= LATE { Some(Zeros::Allocated) } else { is_behind.then_some(Zeros::Spread) }
    }
}

impl<V: Vfs> Segments<V> {
    /// Returns a callback that waits until the next piece of a `len`-byte spare is due, and says how to fill
    /// it.
    pub(super) fn zeros(&self, len: u64, pace: Urgency) -> impl Fn(u64) -> Zeros {
        // The frame count at the last pause. If it has not changed since, the log is idle.
        let idle_at = Cell::new(None);
        move |written| {
            self.note_progress();
            let before = self.catalog().traffic.frames;
            for _ in 0..RESTS {
                let (traffic, spares) = {
                    let catalog = self.catalog();
                    (catalog.traffic, catalog.spares.len())
                };
                if traffic.waiting > 0 || !traffic.is_small() || traffic.payload >= V::PIECE {
                    return Zeros::Allocated;
                } else if pace == Urgency::AtOnce || idle_at.get() == Some(traffic.frames) {
                    return Zeros::Written;
                }
                match traffic.urge(written as f64 / len as f64).filter(|_| spares >= RESERVED_SEGMENTS) {
                    Some(zeros) => return zeros,
                    // A compaction or rewrite is waiting for the lock, so don't pause.
                    None if self.spares_lock.is_wanted() => return Zeros::Written,
                    None => thread::sleep(REST),
                }
            }
            idle_at.set(Some(before));
            Zeros::Spread
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traffic(payload: usize, percent: u64) -> Traffic {
        let mut traffic = Traffic::default();
        (0..100).for_each(|_| traffic.note_frame(payload, percent, 100));
        traffic
    }

    #[test]
    fn zeros_keep_step_with_the_frames_and_end_before_the_segment_does() {
        let urge = |percent, written| traffic(256, percent).urge(written);
        assert_eq!(urge(40, 0.0), None);
        assert_eq!([0.4, 0.6].map(|written| urge(65, written)), [Some(Zeros::Spread), None]);
        assert_eq!(urge(81, 0.99), Some(Zeros::Spread));
        assert_eq!(urge(88, 0.5), Some(Zeros::Allocated));
    }

    #[test]
    fn a_few_large_frames_end_the_zero_fill() {
        let mut traffic = traffic(4096, 50);
        assert!(traffic.is_small());
        (0..3).for_each(|_| traffic.note_frame(100 << 10, 50, 100));
        assert!(!traffic.is_small());
    }
}
