//! Which thread writes a frame, and how those wake that wait for it.
//!
//! I own that choice. (C6) The first caller that waits for a frame leads it: he writes and syncs it, and the others sleep. Behind
//! a crowd he offers it to the driver first. That goes from one sync to the next write without a sleep, where he would have to get
//! a processor among all who have just been woken. It wakes him alone, and he wakes the others. Only speed hangs on this: what the
//! driver does not take, he writes himself. I do not know what is written (see commit).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::company::{self, Callers};
use super::{Front, Shared};
use crate::options::Driver;
use crate::sync::{Condvar, MutexGuard, OnceLock};
use crate::types::{Outcome, Position};
use crate::vfs::Vfs;

/// So long an offer stands. A callback may hold the driver up, and wait for the leader.
const OFFER: Duration = Duration::from_millis(10);

/// Opens when a frame is settled, for all who wait for it at once.
#[derive(Default)]
pub(crate) struct Gate {
    /// Somebody has taken it upon himself to write the frame.
    led: AtomicBool,
    outcome: OnceLock<Outcome>,
    /// Its leader has offered it to the driver, and opens the gate himself. Changed under the front's lock.
    is_offered: AtomicBool,
    /// Where he sleeps meanwhile.
    settled: Condvar,
    pub(super) callers: Callers,
}

impl Gate {
    /// Takes the frame over; says whether nobody had.
    pub(super) fn lead(&self) -> bool {
        !self.led.swap(true, Ordering::Relaxed)
    }

    pub(super) fn is_led(&self) -> bool {
        self.led.load(Ordering::Relaxed)
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        self.outcome.get().copied()
    }

    /// The frame is settled, as the front says by now.
    pub(super) fn tell(&self, outcome: Outcome) {
        if self.is_offered.load(Ordering::Relaxed) { self.settled.notify_one() } else { self.open(outcome) }
    }

    /// An outcome that is settled stays: two threads that find it may both say so.
    fn open(&self, outcome: Outcome) {
        let said = self.outcome.get_or_init(|| outcome);
        assert_eq!(*said, outcome, "an outcome never changes");
    }
}

impl<V: Vfs> Shared<V> {
    /// Waits until the stream is settled up to a position, committing it on this thread if nobody
    /// else does.
    pub(crate) fn wait(self: &Arc<Self>, position: Position) -> Outcome {
        let mut front = self.front();
        let Some(gate) = front.gate(position) else {
            return front.outcome(position).expect("what has no gate is settled");
        };
        drop(front);
        self.follow(&gate, position)
    }

    /// As [`Shared::wait`], but for so long at most, and never on this thread.
    pub(crate) fn wait_for(&self, position: Position, most: Duration) -> Option<Outcome> {
        // None for a time that no clock reaches.
        let deadline = Instant::now().checked_add(most);
        self.attend();
        let mut front = self.front();
        loop {
            let outcome = front.outcome(position);
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if outcome.is_some() || left.is_some_and(|left| left.is_zero()) {
                return outcome;
            }
            front = self.pause(front, left);
        }
    }

    /// Waits for a frame; whoever is the first to wait for it sees to it that it is written.
    pub(super) fn follow(self: &Arc<Self>, gate: &Gate, position: Position) -> Outcome {
        gate.callers.enter();
        if gate.outcome().is_none() && gate.lead() {
            let front = self.front();
            if front.is_behind_crowd(position) && self.options.driver == Driver::Threads {
                self.offer(front, gate, position);
            } else {
                drop(self.lead(front, position));
            }
        }
        let outcome = *gate.outcome.wait();
        if gate.callers.leave(company::now) {
            // Under the lock the leader has counted them, and is asleep.
            drop(self.front());
            self.changed.notify_all();
        }
        outcome
    }

    /// Lets the driver write a frame, and opens its gate; leads it after all if that takes long.
    #[inline(never)]
    fn offer<'a>(self: &'a Arc<Self>, mut front: MutexGuard<'a, Front>, gate: &Gate, position: Position) {
        front.unattended = true;
        self.work.notify_one();
        gate.is_offered.store(true, Ordering::Relaxed);
        front = self.pause_on(&gate.settled, front, OFFER);
        gate.is_offered.store(false, Ordering::Relaxed);
        let outcome = self.lead(front, position).outcome(position);
        if let Some(outcome) = outcome {
            gate.open(outcome);
        }
    }

    /// Writes and syncs frames until the one with this position was taken.
    pub(super) fn lead<'a>(
        self: &'a Arc<Self>,
        mut front: MutexGuard<'a, Front>,
        position: Position,
    ) -> MutexGuard<'a, Front> {
        while position > front.written && front.outcome(position).is_none() {
            let patience = front.patience();
            let Some(taken) = patience.is_none().then(|| self.take(&mut front, false)).flatten() else {
                front = self.pause(front, patience);
                continue;
            };
            drop(front);
            if let Ok(Some(flush)) = self.write(taken) {
                // An error has poisoned the store: everybody is told by outcomes.
                drop(flush.sync().acknowledge());
            }
            front = self.front();
        }
        front
    }

    /// Sees to it that what is queued becomes durable although nobody waits.
    pub(crate) fn attend(&self) {
        self.attend_to(self.front());
    }

    #[inline]
    pub(super) fn attend_to(&self, mut front: MutexGuard<'_, Front>) {
        let led = || front.frames.queue.back().is_none_or(|forming| forming.frame.gate.is_led());
        let idle = front.unattended || front.closed || led();
        if self.options.driver == Driver::Threads && !idle {
            front.unattended = true;
            drop(front);
            self.work.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};
    use std::thread;

    use super::*;
    use crate::vfs::mem::{CallKind, MemVfs};
    use crate::{CreateOptions, Engine, Entry, GroupId, Options, WriteBatch};

    /// So many callers wait for a frame whose sync hangs, and one for a next of so many bytes. Says whether that is offered. A
    /// callback holds the driver up until all are answered.
    fn is_offered(callers: u32, bytes: usize) -> bool {
        let vfs = MemVfs::default();
        let create = CreateOptions {
            segment_bytes: 1 << 20,
            first_segment_bytes: u64::MAX,
            ..CreateOptions::new(1, 1)
        };
        Engine::create_in(&vfs, &create).unwrap();
        let options = Options { max_syncs_in_flight: 1, ..Options::default() };
        let (engine, _) = Engine::open_in(vfs.clone(), options).unwrap();
        engine.create_group(GroupId(1)).unwrap();
        let submit = |index, bytes| {
            let mut batch = WriteBatch::new();
            batch.append(GroupId(1), Entry::command(index, 1, vec![7; bytes]));
            engine.write(batch).unwrap()
        };
        let (hold_driver, held) = mpsc::sync_channel(0);
        submit(1, 1).signal(move |_| held.iter().for_each(drop));
        hold_driver.send(()).unwrap();
        let (first, disk) = (submit(2, 1), Arc::new(Mutex::new(())));
        let hanging = disk.clone();
        vfs.set_faults(Some(Arc::new(move |call| {
            drop((call.kind == CallKind::SyncData).then(|| hanging.lock()));
            None
        })));
        let when = |holds: &dyn Fn(&Front) -> bool| loop {
            match Some(first.shared.front()).filter(|front| holds(front)) {
                Some(front) => break front,
                None => thread::yield_now(),
            }
        };
        thread::scope(|scope| {
            let _hang = disk.lock();
            (0..callers).for_each(|_| drop(scope.spawn(|| assert_eq!(first.wait(), Outcome::Durable))));
            drop(when(&|front| front.frames.flights.iter().any(|f| f.frame.gate.callers.count() == callers)));
            let next = submit(3, bytes);
            scope.spawn(move || assert_eq!(next.wait(), Outcome::Durable));
            when(&|front| front.paused > 0).unattended
        })
    }

    #[test]
    fn a_small_frame_behind_a_crowd_is_offered_to_the_driver_and_written_without_it() {
        assert!(is_offered(8, 1));
        assert!(!is_offered(7, 1));
        assert!(!is_offered(8, 64 << 10));
    }
}
