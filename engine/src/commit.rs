//! The commit queue: group commit, from a submitted batch to its outcome.
//!
//! Batches get consecutive positions under one mutex and are collected into frames (`frames`). The first thread to wait
//! for a frame becomes its leader (`leader`), and writes and fsyncs it with the mutex released (`flush`). Heuristics are
//! in `policy`, and the calls that background threads make are in `background`. Only this module takes the mutex.
//!
//! - One thread writes at a time, but fsyncs may overlap. A batch is durable when the fsync of its frame and those of all
//!   earlier frames have succeeded, and the files still have their names (`names`).
//! - The first failed write or fsync poisons the queue, as does a panic in one of them or under the mutex. Batches that
//!   were written are then `Unknown`, the others `NotDurable`, and no further batch becomes `Durable`.
//! - Every callback is called once, in position order, with no lock held.
//!
//! Lock order: the queue's mutex before the segment catalog or a delivery; the log before the queue's mutex.

use std::sync::{Arc, LockResult, PoisonError};
use std::time::Duration;

use seawall_format::record::Record;
use seawall_format::space::Space;
use seawall_format::types::{GroupId, Position};

use crate::admission::Losses;
use crate::log::{ABANDONED, Log, Segments};
use crate::metadata::store_lock::StoreLock;
use crate::state::submit::{BatchSize, SubmittedGroups};
use crate::sync::{Condvar, Mutex, MutexGuard, lock};
use crate::types::error::{Error, Result};
use crate::types::options::{Driver, Options};
use crate::vfs::DynFile;

mod background;
mod callbacks;
mod delivery;
mod flush;
mod frames;
mod gate;
mod leader;
mod names;
mod policy;
mod state;
mod ticket;

pub(crate) use background::SpaceRequest;
use callbacks::{Callback, Callbacks};
use delivery::{Delivery, call_waiting};
pub(crate) use flush::Rotation;
pub(crate) use flush::{RawFlush, RawSynced};
use frames::Frame;
pub(crate) use frames::Frames;
use state::Completed;
pub(crate) use state::{State, Validation};
pub(crate) use ticket::Accepted;
pub(crate) use ticket::RawTicket;
pub use ticket::TicketFuture;

type Guard<'a> = MutexGuard<'a, State>;

/// The queue, shared by the engine, its tickets and its threads.
pub(crate) struct CommitQueue {
    state: Mutex<State>,
    /// Signalled when a write ends, a frame completes or a space request is finished. Leaders and callers with a timeout
    /// sleep here. Followers sleep on their frame's gate instead, so they wake without taking the mutex.
    changed: Condvar,
    /// Wakes the driver thread, which commits the frames that no caller leads.
    driver: Condvar,
    background: background::Signals,
    /// Held by the writing thread, including across the fsyncs of a rotation. Submissions and reads never take it.
    log: Mutex<Log>,
    segments: Arc<Segments>,
    options: Options,
    /// Callbacks that may block. They run on the delivery thread.
    callbacks: Mutex<Delivery>,
    /// Callbacks that never block. They run on the thread that completes their frame.
    inline_callbacks: Mutex<Delivery>,
    /// Keeps an abandoned store locked until the last thread, flush and ticket has dropped the queue.
    store_lock: Arc<StoreLock>,
    /// The copy of the active segment, if that has lost its name.
    written_back: Mutex<Option<DynFile>>,
}

/// The result of a submission that was not refused.
pub(crate) enum Submission<'a> {
    Accepted(Accepted<'a>),
    /// Nothing was queued. The caller has the request served, and submits again.
    NeedsSpace(SpaceRequest),
}

impl CommitQueue {
    pub(crate) fn new(
        log: Log,
        longest: Space,
        losses: Losses,
        options: Options,
        held: Arc<StoreLock>,
    ) -> Self {
        Self {
            state: Mutex::new(State::new(&log, longest, losses, &options)),
            changed: Condvar::new(),
            driver: Condvar::new(),
            background: background::Signals::new(),
            segments: log.segments.clone(),
            log: Mutex::new(log),
            options,
            callbacks: Mutex::new(Delivery::threaded()),
            inline_callbacks: Mutex::new(Delivery::inline()),
            store_lock: held,
            written_back: Mutex::default(),
        }
    }

    /// Admits, validates and queues a batch in one critical section. `group` is that of its first operation.
    #[inline(always)]
    pub(crate) fn submit<'a>(
        self: &'a Arc<Self>,
        group: GroupId,
        weight: &BatchSize,
        validate: impl FnOnce(Validation<'_>) -> Result<()>,
    ) -> Result<Submission<'a>> {
        let mut guard = self.lock();
        let state = &mut *guard;
        state.check_writable()?;
        let shortage = state.admission.admit(&self.segments, &state.frames, &state.groups, group, weight)?;
        if let Some(shortage) = shortage {
            return Ok(Submission::NeedsSpace(SpaceRequest::register(state, shortage)));
        }
        state.enqueue(validate)?;
        // The batch may have made the next frame large enough for its sleeping leader to write it.
        if state.sleepers > 0 && state.may_write(&self.options, false) && state.commit_delay().is_none() {
            self.changed.notify_all();
        }
        Ok(Submission::Accepted(Accepted { queue: self, state: guard }))
    }

    /// Validates a batch without admitting or queueing it, and returns the records that it would write.
    pub(crate) fn dry_run(&self, validate: impl FnOnce(Validation<'_>) -> Result<()>) -> Result<Vec<Record>> {
        let mut state = self.lock();
        state.check_writable()?;
        state.dry_run(validate)
    }

    /// Calls `read` with a consistent view of the submitted state. It delays all writers, so it must not block.
    #[inline]
    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.lock())
    }

    /// Changes the list of losses atomically with respect to submissions. `update` also gets the durable position.
    pub(crate) fn update_losses<T>(
        &self,
        update: impl FnOnce(&mut Losses, &SubmittedGroups, Position) -> T,
    ) -> T {
        let state = &mut *self.lock();
        update(&mut state.losses, &state.groups, state.frames.durable)
    }

    /// Whether the queue is healthy, and has made more durable than the high-water file shows.
    pub(crate) fn needs_watermark(&self) -> bool {
        self.read(|state| state.poison.is_none() && state.has_stale_watermark())
    }

    /// Fails if the queue is poisoned or closed.
    pub(crate) fn check_writable(&self) -> Result<()> {
        self.lock().check_writable()
    }

    /// Poisons the queue after an I/O error. Other errors, such as a full disk, leave no doubt about what is on disk.
    pub(crate) fn poison_on(&self, error: &Error) {
        if let Error::Io { .. } = error {
            self.poison(&error.to_string());
        }
    }

    pub(crate) fn poison(&self, cause: &str) {
        let mut state = self.lock();
        state.set_poison(cause);
        self.publish(state);
    }

    /// Poisons and closes the queue without waiting for the disk. This wakes every waiting caller, except a thread that
    /// is stuck in a system call itself.
    pub(crate) fn abandon(&self) {
        let mut state = self.lock();
        state.set_poison(ABANDONED);
        (state.closed, state.abandoned) = (true, true);
        self.segments.give_up();
        self.wake_threads();
        self.publish(state);
    }

    /// Closes the queue, waits for its own writes and fsyncs, and gives every outstanding batch its outcome. Returns
    /// `false` at once if the queue was abandoned, because those calls may never return.
    pub(crate) fn close(&self) -> bool {
        let mut state = self.lock();
        if state.abandoned {
            return false;
        }
        state.closed = true;
        self.wake_threads();
        self.publish(state);
        state = self.lock();
        while state.frames.is_writing
            || (state.poison.is_none() && state.frames.in_flight.iter().any(|frame| !frame.by_application))
        {
            state = self.sleep(state, None);
        }
        let completed = state.take_all();
        self.deliver(state, completed);
        true
    }

    /// Runs the remaining callbacks and ends the delivery thread.
    pub(crate) fn end_delivery(&self) {
        delivery::end(&self.callbacks);
    }

    fn has_threads(&self) -> bool {
        self.options.driver == Driver::Threads
    }

    fn lock(&self) -> Guard<'_> {
        self.recover(self.state.lock())
    }

    /// Unwraps a lock result. If the previous holder panicked, the state is in doubt and the queue is poisoned first.
    fn recover<'a>(&'a self, locked: LockResult<Guard<'a>>) -> Guard<'a> {
        locked.unwrap_or_else(|poisoned| self.after_panic(poisoned.into_inner()))
    }

    #[cold]
    fn after_panic<'a>(&'a self, mut state: Guard<'a>) -> Guard<'a> {
        self.state.clear_poison();
        state.draft.clear();
        state.set_poison("a thread panicked while it changed the state");
        self.publish(state);
        self.lock()
    }

    /// Releases the mutex and delivers the outcome of every frame that has just completed.
    fn publish(&self, mut state: Guard<'_>) {
        let completed = state.take_completed();
        self.deliver(state, completed);
    }

    /// Wakes waiters, runs callbacks and frees records, all after the mutex is released so that submissions can go on.
    fn deliver(&self, state: Guard<'_>, mut completed: Completed) {
        // Lock the deliveries before releasing the queue, so that a later frame's callbacks cannot overtake these.
        let any = |has: fn(&Frame) -> bool| completed.iter().any(|(frame, _)| has(frame));
        let threaded = any(|frame| !frame.callbacks.is_empty()).then(|| lock(&self.callbacks));
        let inline = any(|frame| !frame.inline_callbacks.is_empty()).then(|| lock(&self.inline_callbacks));
        self.notify(state);
        let (mut lacks_thread, has_inline) = (false, inline.is_some());
        if let Some(mut threaded) = threaded {
            for (frame, outcome) in &mut completed {
                lacks_thread |= threaded.push(std::mem::take(&mut frame.callbacks), *outcome);
            }
        }
        if let Some(mut inline) = inline {
            for (frame, outcome) in &mut completed {
                inline.push(std::mem::take(&mut frame.inline_callbacks), *outcome);
            }
        }
        for (frame, outcome) in &completed {
            frame.gate.complete(*outcome);
        }
        if has_inline {
            call_waiting(&self.inline_callbacks);
        }
        if lacks_thread {
            call_waiting(&self.callbacks);
        }
        for frame in completed.into_iter().filter_map(|(frame, _)| frame.cleared()) {
            self.lock().frames.reuse(frame);
        }
    }

    /// Registers a callback for the outcome of `position`, or delivers it now if the outcome is known.
    #[inline]
    fn on_outcome(&self, mut state: Guard<'_>, position: Position, callback: impl Callback, inline: bool) {
        let inline = inline || !self.has_threads();
        let Some(outcome) = state.outcome(position) else {
            let frame = state.frames.holding(position);
            if inline { &mut frame.inline_callbacks } else { &mut frame.callbacks }
                .insert(position, callback);
            return self.wake_driver(state);
        };
        let delivery = if inline { &self.inline_callbacks } else { &self.callbacks };
        let mut locked = lock(delivery);
        drop(state);
        let must_call = locked.push(Callbacks::one(position, callback), outcome);
        drop(locked);
        if must_call {
            call_waiting(delivery);
        }
    }

    /// Wakes the threads in [`CommitQueue::sleep`]. The mutex is released first, because each of them needs it at once.
    fn notify(&self, state: Guard<'_>) {
        let has_sleepers = state.sleepers > 0;
        drop(state);
        if has_sleepers {
            self.changed.notify_all();
        }
    }

    /// Sleeps until the state changes or the timeout expires.
    fn sleep<'a>(&'a self, mut state: Guard<'a>, timeout: Option<Duration>) -> Guard<'a> {
        state.sleepers += 1;
        let mut state = match timeout {
            None => self.recover(self.changed.wait(state)),
            Some(timeout) => self.sleep_on(&self.changed, state, timeout),
        };
        state.sleepers -= 1;
        state
    }

    fn sleep_on<'a>(&'a self, condvar: &Condvar, state: Guard<'a>, timeout: Duration) -> Guard<'a> {
        match condvar.wait_timeout(state, timeout) {
            Ok((state, _)) => state,
            Err(poisoned) => self.recover(Err(PoisonError::new(poisoned.into_inner().0))),
        }
    }
}
