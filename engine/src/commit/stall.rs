//! A disk that does not answer.
//!
//! I own how a host hears of it, and the way out. (C14) Who gives a store up waits for no call of the file system, and
//! everybody else is answered at once. The lock stays until the last call has returned: nothing is written beside the
//! next handle. The clock signals, and decides nothing. I do not know why a disk stalls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::uptime::Uptime;
use super::{Front, Lack, Shared};
use crate::error::{Error, Result};
use crate::log::{GIVEN_UP, Priority};
use crate::options::Driver;
use crate::sync::{MutexGuard, Worker, lock, mpsc, unwound};
use crate::types::Position;
use crate::vfs::Vfs;

/// The watching thread wakes this often within the limit, so a pause of the process counts for this fraction of it at most.
const SLICES: u32 = 8;

impl Front {
    /// Begins what may stall. No two begin at the same instant, so that it names them.
    pub(super) fn begin(&mut self) -> Instant {
        let now = Instant::now();
        self.latest = if now > self.latest { now } else { self.latest + Duration::from_nanos(1) };
        self.latest
    }

    /// When that began which the disk may hold up, and since when it does: frames that the store itself writes or
    /// syncs, and batches without room, for which who makes it got on last when `moved` says.
    fn under_way(&self, moved: Instant) -> impl Iterator<Item = (Instant, Instant)> {
        let own = self.frames.flights.iter().filter(|flight| !flight.by_host && !flight.synced);
        let own = own.filter_map(|flight| flight.begun);
        let without_room = self.without_room.iter().map(move |begun| (*begun, moved.max(*begun)));
        own.map(|begun| (begun, begun)).chain(without_room)
    }

    /// No call for this frame is under way any more.
    pub(super) fn note_return(&mut self, last: Position) {
        if let Some(flight) = self.frames.flights.iter_mut().find(|flight| flight.frame.last == last) {
            flight.begun = None;
        }
    }
}

impl<V: Vfs> Shared<V> {
    /// For how long the disk has held something up.
    pub(crate) fn stalled(&self, front: &Front) -> Option<Duration> {
        front.under_way(self.segments.moved()).map(|(_, since)| since.elapsed()).max()
    }

    /// Makes room for a batch, which waits for it. A thread of its own makes the calls, which may hang,
    /// if there are to be threads: whoever submits is then answered all the same.
    pub(crate) fn make_room(
        self: &Arc<Self>,
        mut front: MutexGuard<'_, Front>,
        lack: Lack,
        priority: Priority,
    ) -> Result<()> {
        let (durable, begun) = (front.durable, front.begin());
        front.without_room.push(begun);
        drop(front);
        let ((tell, made), shared) = (mpsc::channel(), self.clone());
        let make = Arc::new(move || {
            // Where the host drives, a batch waits for every segment: small syncs would never find zeros.
            let waits = usize::from(shared.options.driver == Driver::Threads);
            shared.segments.catalog().traffic.waiting += waits;
            let made = unwound(|| shared.supply(lack, durable, priority));
            shared.segments.catalog().traffic.waiting -= waits;
            // Nobody listens any more if the store was given up.
            let _ = tell.send(made.unwrap_or_else(|e| Err(Error::io("prepare", "a segment")(e))));
            let mut front = shared.front();
            front.without_room.retain(|other| *other != begun);
            shared.notify(front);
        });
        let aside = make.clone();
        if self.options.driver == Driver::Caller || Worker::start("seawall-room", move || aside()).is_err() {
            make();
        }
        let mut front = self.front();
        while front.without_room.contains(&begun) && !front.abandoned {
            front = self.pause(front, None);
        }
        drop(front);
        let made = made.try_recv().unwrap_or_else(|_| Err(Error::Poisoned { cause: GIVEN_UP.into() }));
        made.inspect_err(|e| self.poison_on(e))
    }

    /// Starts a thread that calls back, once for each frame and each batch that the disk holds up for `limit`.
    pub(crate) fn on_stall(
        self: &Arc<Self>,
        limit: Duration,
        callback: impl FnMut(Duration) + Send + 'static,
    ) -> std::io::Result<()> {
        // Else a thread would look all the time.
        let limit = limit.max(Duration::from_millis(1));
        let (shared, uptime) = (self.clone(), Uptime::new(Instant::now()));
        let watcher = Worker::start("seawall-watch", move || shared.watch(limit, uptime, callback))?;
        lock(&self.threads).watchers.push(watcher);
        Ok(())
    }

    fn watch(&self, limit: Duration, mut uptime: Uptime, mut callback: impl FnMut(Duration)) {
        let (mut told, slice) = (Vec::new(), limit / SLICES);
        let mut front = self.front();
        while !front.closed {
            let under_way: Vec<_> = front.under_way(self.segments.moved()).collect();
            told.retain(|told| under_way.iter().any(|(begun, _)| begun == told));
            let untold = under_way.into_iter().filter(|(begun, _)| !told.contains(begun));
            let (next, now) = (untold.min_by_key(|(_, since)| *since), Instant::now());
            let since = next.map_or(now, |(_, since)| since);
            uptime.tick(now, slice, since);
            let held = uptime.since(since);
            if held < limit {
                front = self.pause_on(&self.watched, front, slice.min(limit - held));
                continue;
            }
            told.extend(next.map(|(begun, _)| begun));
            drop(front);
            callback(held);
            front = self.front();
        }
    }

    /// Answers everybody, and lets the threads end when they can.
    pub(crate) fn abandon(&self) {
        let mut front = self.front();
        front.poison(GIVEN_UP);
        (front.closed, front.abandoned) = (true, true);
        self.segments.give_up();
        self.end_threads();
        self.announce(front);
    }
}
