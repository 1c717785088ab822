//! Group commit: which thread writes a frame, and how the others learn its outcome.
//!
//! The first thread to wait for a frame becomes its leader: it writes and fsyncs the frame while the other waiters sleep
//! on the frame's [`Gate`]. If no thread waits, because the ticket was dropped or given a callback, the driver thread
//! leads instead.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use seawall_format::types::{Outcome, Position};

use super::gate::Gate;
use super::policy::{self, BatchingPolicy};
use super::{CommitQueue, Guard, State};

impl State {
    /// The gate of the frame that holds `position`, or `None` if its outcome is already known.
    pub(super) fn gate(&mut self, position: Position) -> Option<Arc<Gate>> {
        self.outcome(position).is_none().then(|| self.frames.holding(position).gate.clone())
    }

    /// Whether `position` is in the next frame to be written, and the policy wants the driver to write that frame.
    fn should_hand_off(&self, position: Position) -> bool {
        self.frames.in_flight.back().zip(self.frames.queued.front()).is_some_and(|(previous, next)| {
            (previous.frame.last < position && position <= next.last)
                && BatchingPolicy::should_hand_off(&previous.frame, next)
        })
    }
}

impl CommitQueue {
    /// Waits for the outcome of `position`, and commits its frame on this thread if the frame has no leader yet.
    pub(crate) fn wait(self: &Arc<Self>, position: Position) -> Outcome {
        let mut state = self.lock();
        let Some(gate) = state.gate(position) else {
            return state.outcome(position).expect("a position without a gate has an outcome");
        };
        drop(state);
        self.wait_at(&gate, position)
    }

    /// Like [`CommitQueue::wait`], for a caller that already has the gate. Only the frame's leader needs the mutex to wait.
    pub(super) fn wait_at(self: &Arc<Self>, gate: &Gate, position: Position) -> Outcome {
        gate.waiters.enter();
        if gate.outcome().is_none() && gate.try_lead() {
            let state = self.lock();
            if state.should_hand_off(position) && self.has_threads() {
                self.hand_off(state, gate, position);
            } else {
                drop(self.lead(state, position));
            }
        }
        let outcome = gate.wait();
        if gate.waiters.leave(policy::now) {
            // Wake the next leader. Lock first, or the wake-up could be lost between its check for waiters and its sleep.
            drop(self.lock());
            self.changed.notify_all();
        }
        outcome
    }

    /// Waits for the outcome of `position` without ever leading, so that a hanging fsync cannot overrun the timeout.
    pub(super) fn wait_for(&self, position: Position, timeout: Duration) -> Option<Outcome> {
        // `None` if the timeout is too long to represent.
        let deadline = Instant::now().checked_add(timeout);
        self.wake_driver(self.lock());
        let mut state = self.lock();
        loop {
            let outcome = state.outcome(position);
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if outcome.is_some() || left.is_some_and(|left| left.is_zero()) {
                return outcome;
            }
            state = self.sleep(state, left);
        }
    }

    /// Waits until a frame may have completed, so that a caller whose batch hit the in-flight limit can try again.
    pub(crate) fn wait_for_capacity(self: &Arc<Self>, timeout: Option<Duration>) {
        self.wake_driver(self.lock());
        let state = self.lock();
        if !state.frames.in_flight.is_empty() {
            return drop(self.sleep(state, timeout));
        }
        let last = state.frames.submitted;
        drop(state);
        if self.has_threads() {
            self.wait_for(last, timeout.unwrap_or(Duration::MAX));
        } else {
            let _ = self.wait(last);
        }
    }

    /// Writes and fsyncs queued frames in order, until this thread or another has written the one that holds `position`.
    fn lead<'a>(self: &'a Arc<Self>, mut state: Guard<'a>, position: Position) -> Guard<'a> {
        while position > state.frames.written && state.outcome(position).is_none() {
            let delay = state.commit_delay();
            let Some(job) = delay.is_none().then(|| self.take(&mut state, false)).flatten() else {
                state = self.sleep(state, delay);
                continue;
            };
            drop(state);
            // An error has poisoned the queue, and reaches the waiters as their outcome.
            if let Ok(Some(flush)) = self.write(job) {
                drop(flush.sync().acknowledge());
            }
            state = self.lock();
        }
        state
    }

    /// Hands a frame to the driver, and sleeps until it completes or the hand-off times out. If the frame is still queued
    /// then, this thread writes it. If its outcome is known, this thread wakes the other waiters.
    #[inline(never)]
    fn hand_off<'a>(self: &'a Arc<Self>, mut state: Guard<'a>, gate: &Gate, position: Position) {
        state.needs_driver = true;
        self.driver.notify_one();
        gate.is_handed_off.store(true, Ordering::Relaxed);
        state = self.sleep_on(&gate.leader, state, BatchingPolicy::HAND_OFF_TIMEOUT);
        gate.is_handed_off.store(false, Ordering::Relaxed);
        let outcome = self.lead(state, position).outcome(position);
        if let Some(outcome) = outcome {
            gate.open(outcome);
        }
    }

    /// Asks the driver to commit the queued frames, unless the last one has a leader, which commits the earlier ones too.
    #[inline]
    pub(super) fn wake_driver(&self, mut state: Guard<'_>) {
        let has_leader = || state.frames.queued.back().is_none_or(|frame| frame.gate.has_leader());
        if self.has_threads() && !(state.needs_driver || state.closed || has_leader()) {
            state.needs_driver = true;
            drop(state);
            self.driver.notify_one();
        }
    }

    /// Asks the driver to commit the queued frames soon, unless another thread does so first.
    pub(super) fn defer(&self) {
        if self.has_threads() && !std::mem::replace(&mut self.lock().has_deferred, true) {
            self.driver.notify_one();
        }
    }

    /// The main loop of the driver thread.
    pub(crate) fn run_driver(self: &Arc<Self>) {
        let mut state = self.lock();
        while !state.closed {
            let (is_healthy, last) = (state.poison.is_none(), state.frames.submitted);
            state = if is_healthy && state.needs_driver {
                self.lead(state, last)
            } else if is_healthy && state.has_deferred {
                self.wait_for_deferred(state)
            } else {
                self.recover(self.driver.wait(state))
            };
        }
    }

    /// Sleeps for `DEFER_INTERVAL`, then requests a commit if a batch from before the sleep is still unwritten. This repeats
    /// while new batches arrive, so that an application that defers continually does not have to wake the driver each time.
    fn wait_for_deferred<'a>(&'a self, state: Guard<'a>) -> Guard<'a> {
        let (seen, interval) = (state.frames.submitted, BatchingPolicy::DEFER_INTERVAL);
        let waited =
            self.driver.wait_timeout_while(state, interval, |state| !state.needs_driver && !state.closed);
        let Some((mut state, _)) = waited.ok() else { return self.lock() };
        state.needs_driver |= state.frames.written < seen;
        state.has_deferred = state.frames.submitted > seen;
        state
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};
    use std::thread;

    use super::*;
    use crate::vfs::mem::{CallKind, MemVfs};
    use crate::{CreateOptions, Engine, Entry, GroupId, Options, WriteBatch};

    /// `callers` threads wait for a frame whose fsync hangs, and one waits for a next frame of `bytes`. Returns whether that
    /// frame is handed to the driver. A callback blocks the driver throughout, so the leader has to write it after all.
    fn is_handed_off(callers: u32, bytes: usize) -> bool {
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
            engine.raw.write(batch).unwrap()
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
        let when = |holds: &dyn Fn(&State) -> bool| loop {
            match Some(first.queue.lock()).filter(|state| holds(state)) {
                Some(state) => break state,
                None => thread::yield_now(),
            }
        };
        thread::scope(|scope| {
            let _hang = disk.lock();
            (0..callers).for_each(|_| drop(scope.spawn(|| assert_eq!(first.wait(), Outcome::Durable))));
            drop(when(&|state| {
                state.frames.in_flight.iter().any(|f| f.frame.gate.waiters.count() == callers)
            }));
            let next = submit(3, bytes);
            scope.spawn(move || assert_eq!(next.wait(), Outcome::Durable));
            when(&|state| state.sleepers > 0).needs_driver
        })
    }

    #[test]
    fn a_small_frame_after_many_waiters_is_handed_off_and_survives_a_blocked_driver() {
        assert!(is_handed_off(8, 1));
        assert!(!is_handed_off(7, 1));
        assert!(!is_handed_off(8, 64 << 10));
    }
}
