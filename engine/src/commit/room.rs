//! Whether a batch has room on disk.
//!
//! I own the count. (C15) A batch is taken when it fits a segment of the reserve, with the state that it leaves, and
//! when each segment that the queue may need is prepared and open. I make no call of the file system under the front's
//! lock, and do not know how a segment is prepared (see log).

use std::sync::Arc;

use super::{Front, Shared};
use crate::error::{Error, Result};
use crate::log::{Catalog, Log, LogTail, Priority, Segments};
use crate::options::{Driver, RESERVED_SEGMENTS};
use crate::planted::Bug;
use crate::snapshot::footprint;
use crate::space::{Content, Space};
use crate::sync::lock;
use crate::types::Position;
use crate::vfs::Vfs;

/// What a batch waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lack {
    /// Every prepared segment must be so long.
    Floor(u64),
    /// So many segments must be prepared, and so many of them open.
    Spares { most: usize, open: usize },
    /// The space that is kept for the next snapshot must be free again.
    Headroom,
}

impl<V: Vfs> Shared<V> {
    /// What is missing for what is queued and this batch, which adds up to `growth` to the state.
    #[inline]
    pub(crate) fn missing_room(&self, front: &mut Front, batch: &Content, growth: u64) -> Option<Lack> {
        // Applications write an empty batch to wait for earlier ones. That must work without free space or descriptors.
        if batch.records == 0 {
            return None;
        }
        let shape = &self.segments.shape;
        if shape.grows() {
            // More than any segment holds is refused when it is known.
            let state = Some(front.state + growth).filter(|_| !V::planted(Bug::StateOutgrowsReserve));
            let state = state.unwrap_or(0).min(self.space.state());
            let holds = |space: &Space| space.fits(batch) && state <= space.state();
            if !holds(&front.space) {
                let is_enough = |space: Space| space.state() > front.space.state() && holds(&space);
                return Some(Lack::Floor(shape.shortest(|len| is_enough(self.space_of(len)))));
            }
        }
        front.is_of_reserve = false;
        let control = batch.is_control();
        let content = front.unwritten().and(batch);
        let need = front.space.taken(&content, 1 + front.frames.queue.len() as u64);
        if need + front.taken() <= front.tail.size && is_behind::<V>(&front.tail, control) {
            return None;
        }
        self.missing_spares(front, &content, control, need)
    }

    /// As [`Shared::missing_room`], for all that is not written, which takes `need` bytes. The batch may be of `control` records.
    fn missing_spares(&self, front: &mut Front, content: &Content, control: bool, need: u64) -> Option<Lack> {
        let keep = Log::<V>::reserve(control);
        // There may be more by now.
        let mut catalog = self.segments.catalog();
        let spares = catalog.prepared().0;
        front.tail.spares = spares;
        if need + front.taken() <= front.tail.size {
            return (!is_behind::<V>(&front.tail, control)).then_some(Lack::Spares { most: keep, open: 0 });
        }
        if !control {
            catalog.lengths.ask_for(2 * need);
        }
        let fresh = longest_first(front, content, &catalog);
        front.is_of_reserve = spares < Log::<V>::reserve(false) + fresh;
        // Entries that are queued leave the whole reserve, however many they are.
        let after_entries = front.frames.queue.iter().rev().take_while(|forming| forming.control).count();
        let is_covered = control && !content.is_control() && keep + after_entries < RESERVED_SEGMENTS;
        let fresh = if is_covered { fresh.min(spares.max(RESERVED_SEGMENTS) - keep) } else { fresh };
        let are_open = catalog.open_in_turn() >= fresh || V::planted(Bug::OpenedWhenWritten);
        // The next one may be long enough for all.
        let most = (keep + fresh).min(spares + 1);
        let open = most.saturating_sub(keep);
        (spares < keep + fresh || !are_open).then_some(Lack::Spares { most, open })
    }

    /// Goes on in a fresh segment, unless the active one holds no record; gives the last position that is sealed. What is
    /// queued may have been counted against the room that is left: first it gets its room in fresh segments alone.
    pub(crate) fn seal(self: &Arc<Self>) -> Result<Position> {
        let turn = loop {
            let (turn, mut front) = (self.turn()?, self.front());
            let (before, entry) = (front.tail, Content { records: 1, entries: 1, payload: 0 });
            // Until the turn is over, for the batches that come meanwhile too.
            front.tail.taken = before.size;
            let Some(lack) = self.missing_room(&mut front, &entry, 0) else { break turn };
            front.tail = before;
            drop((front, turn));
            self.make_room(self.front(), lack, Priority::Urgent)?;
        };
        let sealed = turn.change("seal", |log| {
            if log.position > log.active.header.cut {
                log.rotate(false)?;
            }
            Ok(log.position)
        });
        drop(turn);
        sealed.inspect_err(|e| self.poison_on(e))
    }

    /// Makes what is missing.
    pub(super) fn supply(&self, lack: Lack, durable: Position, priority: Priority) -> Result<()> {
        self.measure_snapshots();
        match self.try_supply(lack, durable, Priority::Normal) {
            Err(Error::NoSpace { .. }) if priority == Priority::Urgent && self.segments.has_headroom() => {
                self.try_supply(lack, durable, Priority::Urgent)?;
                self.front().is_in_headroom = true;
                Ok(())
            }
            supplied => supplied,
        }
    }

    fn try_supply(&self, lack: Lack, durable: Position, priority: Priority) -> Result<()> {
        match lack {
            Lack::Headroom => {
                self.segments.recycle(durable)?;
                self.segments.check_headroom(0, priority)?;
                self.front().is_in_headroom = false;
            }
            Lack::Floor(floor) => {
                self.segments.recycle(durable)?;
                self.segments.raise_floor(floor, priority)?;
            }
            Lack::Spares { most, open } => {
                self.segments.provide(most, open, durable, priority)?;
                // Nobody else may do it.
                if self.options.driver == Driver::Caller {
                    self.segments.follow_entries()?;
                }
            }
        }
        self.take_floor();
        Ok(())
    }

    /// Updates the headroom after a snapshot was added or removed.
    pub(crate) fn note_snapshot_sizes(&self) {
        self.segments
            .headroom
            .set_largest_snapshot(lock(&self.snapshots).largest().map_or(0, |(_, bytes)| bytes));
    }

    /// When the disk gets tight, replaces the upper bound of the largest snapshot with what its files really take.
    pub(super) fn measure_snapshots(&self) {
        let Segments { vfs, shape, headroom, .. } = &*self.segments;
        let is_tight =
            |bound: u64| vfs.available_space().is_ok_and(|free| free / 4 < bound.saturating_add(shape.size));
        if let Some(bytes) = footprint::measure_largest(vfs, &self.snapshots, is_tight) {
            headroom.set_largest_snapshot(bytes);
        }
    }

    /// Gives back the segments that a busy store kept, unless a batch may need one.
    pub(crate) fn trim(&self) -> Result<()> {
        let idle = || Some(self.front()).filter(|front| !front.writing && front.frames.queue.is_empty());
        self.segments.trim(idle).inspect_err(|e| self.poison_on(e))
    }

    /// Lets through from now on what the reserve holds by now.
    pub(super) fn take_floor(&self) {
        let mut front = self.front();
        front.space = self.space_of(self.segments.catalog().lengths.floor);
    }

    fn space_of(&self, len: u64) -> Space {
        Space::of(&self.segments.shape, len, self.space.frame)
    }
}

/// The frame that fits the active segment needs no other, but an entry there keeps the segment from being used again: the
/// whole reserve must be behind it.
fn is_behind<V: Vfs>(tail: &LogTail, control: bool) -> bool {
    control || V::planted(Bug::ReserveNotBehindEntries) || tail.spares >= Log::<V>::reserve(control)
}

/// How many fresh segments frames of so many bytes need at most, if none is longer than the floor.
fn of_the_floor(front: &Front, need: u64) -> usize {
    let fresh = front.space.segments(need) + u64::from(!front.frames.queue.is_empty());
    usize::try_from(fresh).expect("a batch is in memory")
}

/// How many more prepared segments what is not written yet needs at most (G13).
fn longest_first<V: Vfs>(front: &Front, content: &Content, catalog: &Catalog<V>) -> usize {
    let frames = 1 + front.frames.queue.len() + usize::from(front.writing);
    let mut left = front.space.taken(content, frames as u64);
    // A rotation that is under way has taken its segment.
    let taken =
        catalog.lengths.taken.filter(|(from, _)| *from == front.tail.segment).map(|(_, len)| (0, len));
    // Each frame fits one.
    let mut fewest = frames.min(of_the_floor(front, left));
    for (count, len) in taken.into_iter().chain((1..).zip(catalog.spare_lengths())) {
        match front.space.beyond(left, len) {
            Some(more) => left = more,
            None => return fewest.min(count),
        }
        fewest = fewest.min(count + of_the_floor(front, left));
    }
    fewest
}
