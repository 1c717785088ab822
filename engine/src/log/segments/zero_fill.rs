//! The policy for zero-filling preallocated segments. Does no I/O.
//!
//! A small fsync is faster on written zeros than on blocks that are only allocated, but writing the zeros
//! delays concurrent fsyncs. So the zero-fill is spread over the time until the segment is needed, and
//! whatever is left by then is allocated instead. For large frames, zeros are written only while the log is idle: they
//! would take more bandwidth from the appends than they save later. The choice affects only speed: the spare is usable
//! either way.

use std::cell::Cell;
use std::time::Duration;

use super::Segments;
use crate::log::preallocate::Zeros;
use crate::sync::thread;
use crate::types::options::RESERVED_SEGMENTS;

/// From this average payload on, frames count as large.
const LARGE: usize = 16 << 10;
/// The log is idle if it writes no frame during `RESTS` pauses of `REST` each.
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
    /// It is for the reserve, and may never be written.
    Unlikely,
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

    /// Whether frames are small enough to gain from a concurrent zero-fill, and to suffer from large page-cache folios.
    pub(super) fn is_small(&self) -> bool {
        self.payload < LARGE
    }

    /// How to fill the next piece of a spare. `None` if that can wait.
    fn fill(&self, next: Piece) -> Option<Zeros> {
        let filled = self.filled.0 as f64 / self.filled.1.max(1) as f64;
        let is_urgent = next.pace == Urgency::AtOnce;
        if next.pace == Urgency::Unlikely {
            return Some(Zeros::Allocated);
        }
        if !self.is_small() {
            let can_wait = !is_urgent && next.has_reserve && !next.blocks_others;
            return match can_wait {
                true if next.is_idle => Some(Zeros::Written),
                true if filled < LATE => None,
                _ => Some(Zeros::Allocated),
            };
        }
        if is_urgent || next.is_idle {
            Some(Zeros::Written)
        } else if next.has_reserve && filled >= LATE {
            Some(Zeros::Allocated)
        } else if next.has_reserve && next.written < (filled - BEGUN) / (DUE - BEGUN) {
            Some(Zeros::Spread)
        } else {
            next.blocks_others.then_some(Zeros::Written)
        }
    }
}

/// The circumstances in which the next piece of a spare is filled.
#[derive(Clone, Copy)]
struct Piece {
    /// The fraction of the spare that is done.
    written: f64,
    pace: Urgency,
    is_idle: bool,
    /// The reserve is complete, so this spare is the active segment's successor.
    has_reserve: bool,
    /// A compaction or a rewrite is waiting for the spare to be finished.
    blocks_others: bool,
}

impl Segments {
    /// Returns a callback that waits until the next piece of a `len`-byte spare is due, and says how to fill
    /// it.
    pub(super) fn zeros(&self, len: u64, pace: Urgency) -> impl Fn(u64) -> Zeros {
        // The frame count before the last pauses. If it has not changed since, the log is idle.
        let idle_at = Cell::new(None);
        move |written| loop {
            self.note_progress();
            let before = self.catalog().traffic;
            for _ in 0..RESTS {
                let (traffic, has_reserve) = {
                    let catalog = self.catalog();
                    (catalog.traffic, catalog.spares.len() >= RESERVED_SEGMENTS)
                };
                if traffic.waiting > 0 || traffic.payload >= self.vfs.piece_bytes() {
                    return Zeros::Allocated;
                }
                let (written, is_idle) = (written as f64 / len as f64, idle_at.get() == Some(traffic.frames));
                let blocks_others = self.spares_lock.is_wanted();
                match traffic.fill(Piece { written, pace, is_idle, has_reserve, blocks_others }) {
                    Some(zeros) => return zeros,
                    None => thread::sleep(REST),
                }
            }
            idle_at.set(Some(before.frames));
            if before.is_small() {
                return Zeros::Spread;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Piece = Piece {
        written: 0.0,
        pace: Urgency::Spread,
        is_idle: false,
        has_reserve: true,
        blocks_others: false,
    };

    fn traffic(payload: usize, percent: u64) -> Traffic {
        let mut traffic = Traffic::default();
        (0..100).for_each(|_| traffic.note_frame(payload, percent, 100));
        traffic
    }

    #[test]
    fn zero_fill_is_paced_by_writes_and_ends_before_the_active_segment_is_full() {
        let fill = |percent, written| traffic(256, percent).fill(Piece { written, ..BUSY });
        assert_eq!(fill(40, 0.0), None);
        assert_eq!([0.4, 0.6].map(|written| fill(65, written)), [Some(Zeros::Spread), None]);
        assert_eq!(fill(81, 0.99), Some(Zeros::Spread));
        assert_eq!(fill(88, 0.5), Some(Zeros::Allocated));
    }

    #[test]
    fn with_large_frames_zero_fill_runs_only_while_the_log_is_idle() {
        let fill = |percent, piece| traffic(100 << 10, percent).fill(piece);
        assert_eq!(
            [10, 65, 87, 88].map(|percent| fill(percent, BUSY)),
            [None, None, None, Some(Zeros::Allocated)]
        );
        assert_eq!(fill(10, Piece { is_idle: true, ..BUSY }), Some(Zeros::Written));
        for pressed in [
            Piece { pace: Urgency::AtOnce, ..BUSY },
            Piece { has_reserve: false, ..BUSY },
            Piece { blocks_others: true, ..BUSY },
        ] {
            assert_eq!(fill(10, pressed), Some(Zeros::Allocated));
        }
    }

    #[test]
    fn a_growing_reserve_is_not_zero_filled() {
        let piece = Piece { pace: Urgency::Unlikely, is_idle: true, ..BUSY };
        assert_eq!(traffic(256, 10).fill(piece), Some(Zeros::Allocated));
    }

    #[test]
    fn a_few_large_frames_end_the_zero_fill() {
        let mut traffic = traffic(4096, 50);
        assert!(traffic.is_small());
        (0..3).for_each(|_| traffic.note_frame(100 << 10, 50, 100));
        assert!(!traffic.is_small());
    }
}
