//! Whether a spare gets written zeros, and when.
//!
//! I own the rule (G14). Zeros halve a small sync later, and hold up the syncs that are made meanwhile. So they are spread
//! over the time until the segment is needed, and what has none by then is allocated: no batch waits for them. Only
//! speed hangs on this, for a spare is whole either way. I make no call of the file system.

use std::cell::Cell;
use std::time::Duration;

use super::Segments;
use crate::log::spares::Zeros;
use crate::options::RESERVED_SEGMENTS;
use crate::sync::thread;
use crate::types::SegmentId;
use crate::vfs::Vfs;

/// Small pieces do not keep up with frames of this payload.
const LARGE: usize = 64 << 10;
/// A store that merged within so many segments will do so again.
const LATELY: u64 = 3;
/// So often and so long appends go first, at most, before a piece is written.
const RESTS: u32 = 8;
const REST: Duration = Duration::from_millis(1);
/// How full the active segment is when the zeros of its successor are begun, when they are to be there, and when the
/// rest is allocated.
const BEGUN: f64 = 0.5;
const DUE: f64 = 0.8;
const LATE: f64 = 0.875;

/// Who asks for a spare.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Somebody may wait for it.
    AtOnce,
    /// It is made in the background.
    Spread,
}

/// What the appends do.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    frames: u64,
    /// The payload of a frame, as a moving average.
    payload: usize,
    /// Bytes of the active segment that are taken, and that it has.
    filled: (u64, u64),
    /// The segment that was active when the last merge ended.
    pub merged_in: Option<SegmentId>,
    /// Batches that wait for another thread to make room.
    pub waiting: usize,
}

impl Traffic {
    /// A frame with so much payload was written, and so much of its segment is taken.
    #[inline]
    pub(crate) fn note_frame(&mut self, payload: usize, taken: u64, size: u64) {
        self.frames += 1;
        self.payload = (7 * self.payload + payload) / 8;
        self.filled = (taken, size);
    }

    /// The next piece of the segment that the next rotation takes, of which such a part is written; `None` if that can wait.
    fn urge(&self, written: f64, active: SegmentId) -> Option<Zeros> {
        let filled = self.filled.0 as f64 / self.filled.1.max(1) as f64;
        let piece = match self.merged_in {
            _ if self.payload < LARGE => Some(Zeros::Spread),
            // So many zeros would hold up the merges, which give space back.
            Some(segment) if active.0 <= segment.0 + LATELY => None,
            _ => Some(Zeros::Written),
        };
        let is_behind = written < (filled - BEGUN) / (DUE - BEGUN);
        if filled >= LATE { Some(Zeros::Allocated) } else { piece.filter(|_| is_behind) }
    }
}

impl<V: Vfs> Segments<V> {
    /// What says of each piece of a spare of `len` bytes how it is made, and returns when it is time for that.
    pub(super) fn zeros(&self, len: u64, pace: Pace) -> impl Fn(u64) -> Zeros {
        // The number of frames after which none came.
        let idle_at = Cell::new(None);
        move |written| {
            self.note_move();
            let before = self.catalog().traffic.frames;
            for _ in 0..RESTS {
                let (traffic, spares, active) = {
                    let catalog = self.catalog();
                    (catalog.traffic, catalog.spares.len(), catalog.active)
                };
                if traffic.waiting > 0 || traffic.payload >= V::PIECE {
                    return Zeros::Allocated;
                } else if pace == Pace::AtOnce || idle_at.get() == Some(traffic.frames) {
                    return Zeros::Written;
                }
                match traffic
                    .urge(written as f64 / len as f64, active)
                    .filter(|_| spares >= RESERVED_SEGMENTS)
                {
                    Some(zeros) => return zeros,
                    None if !self.keeping.is_wanted() => thread::sleep(REST),
                    // A compaction or a merge is not to wait for rests.
                    None if traffic.payload < LARGE => return Zeros::Written,
                    None => return Zeros::Allocated,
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

    #[test]
    fn zeros_keep_step_with_the_frames_and_end_before_the_segment_does() {
        let urge = |payload, percent, written| {
            let mut traffic = Traffic::default();
            (0..100).for_each(|_| traffic.note_frame(payload, percent, 100));
            traffic.urge(written, SegmentId(9))
        };
        assert_eq!(urge(256, 40, 0.0), None);
        assert_eq!([0.4, 0.6].map(|written| urge(256, 65, written)), [Some(Zeros::Spread), None]);
        assert_eq!(urge(256, 81, 0.99), Some(Zeros::Spread));
        assert_eq!(urge(100_000, 81, 0.0), Some(Zeros::Written));
        let merging = |id| Traffic {
            payload: LARGE,
            filled: (81, 100),
            merged_in: Some(SegmentId(id)),
            ..Traffic::default()
        };
        assert_eq!([5, 6].map(|id| merging(id).urge(0.0, SegmentId(9))), [Some(Zeros::Written), None]);
        assert_eq!([256, 100_000].map(|payload| urge(payload, 88, 0.5)), [Some(Zeros::Allocated); 2]);
    }
}
