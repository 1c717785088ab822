//! What is done for the store when nobody waits for it.
//!
//! I own the loops of two threads. The driver commits what no caller does; the other fills the reserve,
//! removes what is needed no more, and marks what is durable once nothing happens. (C9) Nothing here holds the
//! front for the length of a write or a sync. (C10) No batch waits for the second thread.

use std::sync::Arc;
use std::time::Duration;

use super::{Front, Shared};
use crate::error::{Error, Result};
use crate::highwater::{self, HighWater};
use crate::log::{Pace, Priority};
use crate::options::{Driver, RESERVED_SEGMENTS};
use crate::planted::Bug;
use crate::snapshot::{self, collect};
use crate::sync::{MutexGuard, unwound};
use crate::types::{Digest, Position};
use crate::vfs::Vfs;

/// A batch that is deferred waits for company for twice as long at most.
const LINGER: Duration = Duration::from_millis(10);

impl<V: Vfs> Shared<V> {
    /// Recycles what is dead and durable, drops retired snapshots, then fills the reserve.
    pub(crate) fn maintain(&self) -> Result<()> {
        self.provide(RESERVED_SEGMENTS, Pace::AtOnce)
    }

    /// As [`Shared::maintain`], until so many segments are prepared.
    fn provide(&self, most: usize, pace: Pace) -> Result<()> {
        if let Some(cause) = &self.front().poison {
            return Err(Error::Poisoned { cause: cause.clone() });
        }
        // The mark comes first: it needs no room on a full disk.
        let provided = self.reclaim().and_then(|()| self.mark_idle()).and_then(|()| self.prepare(most, pace));
        // Else who merges does it.
        if self.options.merge.is_none() {
            self.merger.measure();
        }
        provided.inspect_err(|e| self.poison_on(e))
    }

    /// Prepares segments, and opens the one that is needed next.
    fn prepare(&self, most: usize, pace: Pace) -> Result<()> {
        self.measure_snapshots();
        while !self.segments.add_spare(most, pace, Priority::Normal)? {}
        self.segments.follow_entries()?;
        self.take_floor();
        self.segments.open_ahead(1)
    }

    /// Asks for the successor of a segment when half of it is written.
    pub(super) fn look_ahead(&self, front: &mut Front) {
        let tail = front.tail;
        let due = front.taken() > tail.size / 2 && tail.spares <= RESERVED_SEGMENTS + 1;
        if due && front.provided != tail.segment && self.options.driver == Driver::Threads {
            (front.provided, front.upkeep) = (tail.segment, true);
            self.upkeep.notify_one();
        }
    }

    /// If nothing is under way, writes a mark of all that is durable into the high-water file: after an
    /// unclean stop nothing below it is then in doubt. No append waits for it, unless it has to rotate.
    fn mark_idle(&self) -> Result<()> {
        let front = self.front();
        // Not by what is in flight: a store that closes forgets the frames that its host holds and has not synced.
        let idle = !front.writing && front.durable == front.submitted;
        if front.poison.is_some() || !(idle || V::planted(Bug::IdleMarkTooEarly)) {
            return Ok(());
        }
        // Nobody writes: all that was written stands in the segment that the catalog says.
        let high = HighWater {
            epoch: self.epoch,
            segment: self.segments.catalog().active,
            position: front.written,
            evidence: self.journal.newest(),
        };
        drop(front);
        self.high.raise(&high).map_err(Error::io("write", highwater::NAME))?;
        let mut front = self.front();
        front.marked = front.marked.max(high.position);
        let early = V::planted(Bug::IdleMarkTooEarly);
        assert!(front.marked <= front.durable || early, "a mark is of what is durable");
        Ok(())
    }

    /// Recycles what is dead and durable, and drops retired snapshots.
    fn reclaim(&self) -> Result<()> {
        self.recycle()?;
        self.drop_retired()
    }

    /// Recycles the segments that are dead and durable.
    pub(crate) fn recycle(&self) -> Result<()> {
        let durable = self.front().durable;
        // A panic in the middle leaves names and what we know of them apart.
        let recycled = unwound(|| self.segments.recycle(durable));
        recycled.unwrap_or_else(|e| Err(Error::io("recycle", "segments")(e)))
    }

    /// Removes the files of retired snapshots. No append waits for it.
    pub(crate) fn drop_retired(&self) -> Result<()> {
        let durable = self.front().durable;
        while let Some(digest) = self.next_retired(durable) {
            collect::retire(&self.segments.vfs, &self.snapshots, digest)
                .map_err(Error::io("drop", snapshot::DIR))?;
            self.note_snapshot_sizes();
        }
        Ok(())
    }

    /// Takes an owned snapshot off the list of those that no pointer names any more, durably.
    fn next_retired(&self, durable: Position) -> Option<Digest> {
        let mut catalog = Some(self.segments.catalog()).filter(|catalog| !catalog.pins.holds_snapshots())?;
        let retired = &mut catalog.retired;
        let any = V::planted(Bug::OldSnapshotDroppedEarly);
        retired.first().filter(|(at, _)| *at <= durable || any)?;
        Some(retired.remove(0).1)
    }

    /// Lets a thread do what [`Shared::maintain`] does; `false` if there is none.
    pub(crate) fn ask_for_upkeep(&self) -> bool {
        let background = self.options.driver == Driver::Threads;
        if background {
            self.front().upkeep = true;
            self.upkeep.notify_one();
        }
        background
    }

    /// Fills the reserve in the background, if there is one.
    pub(crate) fn attend_reserve(self: &Arc<Self>) -> Result<()> {
        if !self.ask_for_upkeep() {
            return Ok(());
        }
        self.start_driver().map_err(Error::io("start", "the background threads"))
    }

    pub(super) fn drive(self: Arc<Self>) {
        let mut front = self.front();
        while !front.closed {
            let alive = front.poison.is_none();
            if alive && front.unattended {
                let last = front.submitted;
                front = self.lead(front, last);
            } else if alive && front.lingers {
                front = self.linger(front);
            } else {
                front = self.rest(front);
            }
        }
    }

    /// As [`Shared::drive`], for what takes long and nobody waits for.
    pub(super) fn keep_up(self: Arc<Self>) {
        let mut front = self.front();
        while !front.closed {
            if front.poison.is_some() || !front.upkeep {
                front = self.unbroken(self.upkeep.wait(front));
                continue;
            }
            front.upkeep = false;
            // Until then a dead one may come.
            let ahead = usize::from(front.provided == front.tail.segment);
            drop(front);
            match unwound(|| self.provide(RESERVED_SEGMENTS + ahead, Pace::Spread)) {
                Ok(Ok(())) => {}
                Ok(Err(e)) => tracing::warn!(%e, "the reserve is not full"),
                Err(e) => self.poison(&e.to_string()),
            }
            front = self.front();
        }
    }

    /// Sees to it that what is queued becomes durable soon, if nobody asks for it before.
    pub(super) fn defer(&self) {
        if self.options.driver == Driver::Threads && !std::mem::replace(&mut self.front().lingers, true) {
            self.work.notify_one();
        }
    }

    /// Waits for something to do, for [`LINGER`] at most. Then what was queued before is due. A host that goes on to defer
    /// need not wake this thread again.
    fn linger<'a>(&'a self, front: MutexGuard<'a, Front>) -> MutexGuard<'a, Front> {
        let seen = front.submitted;
        let waited = self.work.wait_timeout_while(front, LINGER, |front| !front.unattended && !front.closed);
        let Ok((mut front, _)) = waited else {
            drop(waited);
            return self.front();
        };
        front.unattended |= front.written < seen;
        front.lingers = front.submitted > seen;
        front
    }

    /// Waits for something to do; has marked what is durable when nothing happens for as long as the host says.
    fn rest<'a>(&'a self, front: MutexGuard<'a, Front>) -> MutexGuard<'a, Front> {
        let unmarked = front.poison.is_none() && front.durable > front.marked;
        let Some(idle) = self.options.mark_when_idle.filter(|_| unmarked) else {
            return self.unbroken(self.work.wait(front));
        };
        let seen = (front.submitted, front.durable);
        // Else this thread would look all the time.
        let idle = idle.max(Duration::from_millis(1));
        let Ok((front, waited)) = self.work.wait_timeout(front, idle) else { return self.front() };
        if !waited.timed_out() || seen != (front.submitted, front.durable) {
            return front;
        }
        drop(front);
        // Its sync may hang, and callbacks wait for this thread.
        self.ask_for_upkeep();
        self.front()
    }
}
