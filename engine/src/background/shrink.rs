//! Returns the disk space that an idle store has preallocated, by going back to the shortest segments.
//!
//! 1. Seal the active segment. Recovery then has no frame to copy, so it no longer needs a long spare.
//! 2. Lower the minimum segment size, unless a batch has arrived since the seal.
//! 3. Add short spares and delete the long ones, one at a time, so that the reserve is always complete.
//! 4. Rotate into a short spare, and delete the empty segment that step 1 began.
//!
//! Every step leaves a state that growth also passes through, so a crash, an error or a new batch may end this anywhere.

use std::ops::ControlFlow;

use seawall_format::types::Position;

use super::Background;
use crate::admission::MissingSpace;
use crate::commit::Rotation;
use crate::log::{Priority, Urgency};
use crate::types::error::Result;
use crate::types::options::RESERVED_SEGMENTS;

impl Background {
    /// The lengths of the active segment and of the spares.
    fn preallocated(&self) -> Vec<u64> {
        let active = self.queue.read(|state| state.admission.tail().size);
        std::iter::once(active).chain(self.segments.catalog().spare_lengths()).collect()
    }

    /// Whether shrinking would free more than `tolerated` bytes, and more than the log itself takes.
    pub(super) fn is_oversized(&self, tolerated: u64) -> bool {
        let shortest = self.queue.read(|state| state.shortest_segment(&self.segments));
        let excess: u64 = self.preallocated().iter().map(|len| len.saturating_sub(shortest)).sum();
        excess > tolerated.max(self.segments.catalog().index.live_bytes())
    }

    pub(crate) fn shrink(&self) -> Result<()> {
        self.queue.check_writable()?;
        let shortest = self.queue.read(|state| state.shortest_segment(&self.segments));
        if self.preallocated().iter().all(|len| *len <= shortest) {
            return Ok(());
        }
        self.try_shrink().inspect_err(|e| self.queue.poison_on(e))
    }

    fn try_shrink(&self) -> Result<()> {
        self.segments.catalog().policy.forget_growth();
        failpoint!(
            ShrunkBeforeSeal,
            return self.shrink_after(Some(self.queue.read(|state| state.frames.submitted)))
        );
        self.shrink_after(self.rotate(Rotation::UnlessEmpty)?)
    }

    /// Replaces the long preallocated segments, for as long as nothing is submitted after the `sealed` position.
    fn shrink_after(&self, sealed: Option<Position>) -> Result<()> {
        let Some(min_segment_len) = sealed.and_then(|sealed| self.queue.lower_segment_size(sealed)) else {
            return Ok(());
        };
        let is_idle = || self.queue.read(|state| Some(state.frames.submitted) == sealed);
        loop {
            self.queue.trim_segments()?;
            let lengths: Vec<u64> = self.segments.catalog().spare_lengths().collect();
            if !is_idle() {
                return Ok(());
            } else if lengths.iter().all(|len| *len <= min_segment_len) {
                break;
            }
            self.segments.add_spare(lengths.len() + 1, Urgency::AtOnce, Priority::Normal)?;
        }
        if self.preallocated()[0] > min_segment_len {
            self.rotate(Rotation::Always)?;
        }
        self.recycle()
    }

    /// Returns the last sealed position, or `None` if batches are waiting for the segment that the rotation would take.
    fn rotate(&self, when: Rotation) -> Result<Option<Position>> {
        let (durable, mut needed) =
            (self.queue.read(|state| state.frames.durable), (RESERVED_SEGMENTS + 1, 1));
        loop {
            self.segments.ensure_spares(needed.0, needed.1, durable, Priority::Normal)?;
            match self.queue.try_seal(when)? {
                ControlFlow::Break(sealed) => return Ok(Some(sealed)),
                // Admission's estimate is conservative, and can ask for a second short segment even if nothing is queued.
                ControlFlow::Continue(MissingSpace::Segments { total, open })
                    if (total, open) > needed && self.queue.read(|state| state.frames.is_idle()) =>
                {
                    needed = (total, open)
                }
                ControlFlow::Continue(_) => return Ok(None),
            }
        }
    }
}
