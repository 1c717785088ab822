//! Tickets: the ways in which an application learns the outcome of a batch.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use seawall_format::types::{Outcome, Position};

use super::gate::Gate;
use super::{Callback, CommitQueue, Guard};
use crate::sync::{Mutex, lock};
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// A batch that has just been queued. The submission's critical section lasts until one of the two methods is called.
pub(crate) struct Accepted<'a, V: Vfs> {
    pub(super) queue: &'a Arc<CommitQueue<V>>,
    pub(super) state: Guard<'a>,
}

impl<V: Vfs> Accepted<'_, V> {
    #[inline]
    pub(crate) fn ticket(mut self) -> Ticket<V> {
        let position = self.state.frames.submitted;
        Ticket { queue: self.queue.clone(), position, gate: self.state.gate(position) }
    }

    #[inline]
    pub(crate) fn on_durable(self, callback: impl Callback) -> Position {
        let position = self.state.frames.submitted;
        self.queue.on_outcome(self.state, position, callback, false);
        position
    }
}

/// A receipt for a submitted batch, which yields its [`Outcome`].
///
/// The batch can be read at once, but a crash may lose it until the outcome is [`Outcome::Durable`]. To get the outcome,
/// block with [`wait`](Ticket::wait), poll with [`outcome`](Ticket::outcome), register a callback with
/// [`on_durable`](Ticket::on_durable), or `.await` the ticket.
///
/// Dropping a ticket does not cancel the batch: a background thread commits it. That thread does not exist with
/// [`Driver::Caller`](crate::Driver::Caller), where the application has to wait for a ticket or call
/// [`Engine::begin_flush`](crate::Engine::begin_flush).
#[must_use = "a crash may lose the batch until the ticket's outcome is `Durable`"]
pub struct Ticket<V: Vfs = OsVfs> {
    pub(super) queue: Arc<CommitQueue<V>>,
    position: Position,
    /// `None` if the outcome was known from the start, or if dropping the ticket must not wake the driver.
    gate: Option<Arc<Gate>>,
}

impl<V: Vfs> Ticket<V> {
    /// The log position of the batch's last record. The batch is durable once the log is durable up to here.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the outcome, or `None` while the batch is in flight. Never blocks on the disk. Polling makes a background
    /// thread commit the batch; with [`Driver::Caller`](crate::Driver::Caller) the application must flush it.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        let state = self.queue.lock();
        let outcome = state.outcome(self.position);
        if self.position > state.frames.written {
            self.queue.wake_driver(state);
        }
        outcome
    }

    /// Blocks until the outcome is known. The calling thread may itself write and fsync the batch, together with those of
    /// other threads (group commit).
    #[must_use]
    pub fn wait(&self) -> Outcome {
        match &self.gate {
            Some(gate) => self.queue.wait_at(gate, self.position),
            None => self.queue.wait(self.position),
        }
    }

    /// Blocks until the outcome is known, or returns `None` after the timeout `most`. The batch may still become durable
    /// after that. The calling thread does no I/O, so with [`Driver::Caller`](crate::Driver::Caller) another thread must
    /// flush the batch.
    #[must_use]
    pub fn wait_for(&self, most: Duration) -> Option<Outcome> {
        self.queue.wait_for(self.position, most)
    }

    /// Calls `callback` once with the outcome, whether or not that is `Durable`.
    ///
    /// Callbacks run on the store's delivery thread, in position order and with no lock held, so they may block or use the
    /// engine. A panic is caught and counted. With [`Driver::Caller`](crate::Driver::Caller) this is [`Ticket::signal`].
    pub fn on_durable(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.register(callback, false);
    }

    /// Like [`Ticket::on_durable`], but runs `callback` on the thread that completes the batch, which saves a thread switch.
    /// It must not block, because that delays later batches. Use it to wake a task or to send on a channel.
    pub fn signal(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.register(callback, true);
    }

    /// Drops the ticket without starting an fsync, so that the batch can share the fsync of a later one. Use it for writes
    /// that are not urgent, such as a commit index. If no other fsync is requested, the store starts one within 20 ms,
    /// except with [`Driver::Caller`](crate::Driver::Caller).
    pub fn defer(mut self) {
        if self.gate.take().is_some() {
            self.queue.defer();
        }
    }

    fn register(mut self, callback: impl Callback, inline: bool) {
        self.gate = None;
        self.queue.on_outcome(self.queue.lock(), self.position, callback, inline);
    }
}

impl<V: Vfs> Drop for Ticket<V> {
    fn drop(&mut self) {
        if self.gate.take().is_some_and(|gate| !gate.has_leader()) {
            self.queue.wake_driver(self.queue.lock());
        }
    }
}

/// Shared by a task and the thread that completes its batch. Whichever comes second finds what the other has left.
enum Slot {
    Pending(Option<Waker>),
    Ready(Outcome),
}

/// The future of an awaited [`Ticket`]. It works on any executor. Dropping it does not cancel the batch.
#[must_use = "a crash may lose the batch until this future yields `Durable`"]
pub struct TicketFuture(Arc<Mutex<Slot>>);

impl Future for TicketFuture {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let mut slot = lock(&self.0);
        if let Slot::Ready(outcome) = *slot {
            return Poll::Ready(outcome);
        }
        *slot = Slot::Pending(Some(context.waker().clone()));
        Poll::Pending
    }
}

impl<V: Vfs> IntoFuture for Ticket<V> {
    type Output = Outcome;
    type IntoFuture = TicketFuture;

    fn into_future(self) -> TicketFuture {
        let slot = Arc::new(Mutex::new(Slot::Pending(None)));
        let future = TicketFuture(slot.clone());
        self.signal(move |outcome| {
            let before = std::mem::replace(&mut *lock(&slot), Slot::Ready(outcome));
            if let Slot::Pending(Some(waker)) = before {
                waker.wake();
            }
        });
        future
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;
    use crate::{CreateOptions, Driver, Engine, GroupId, Options, WriteBatch};

    #[test]
    fn a_deferred_batch_becomes_durable_without_a_waiter() {
        let vfs = MemVfs::default();
        Engine::create_in(&vfs, &CreateOptions::new(1, 1)).unwrap();
        let (engine, _) = Engine::open_in(vfs, Options::default()).unwrap();
        for group in 0..3 {
            let mut batch = WriteBatch::new();
            batch.create_group(GroupId(group));
            let ticket = engine.write(batch).unwrap();
            let (queue, position) = (ticket.queue.clone(), ticket.position);
            ticket.defer();
            let mut state = queue.lock();
            while state.frames.durable < position {
                state = queue.sleep(state, None);
            }
        }
    }

    #[test]
    fn a_wait_that_times_out_leaves_no_callback_behind() {
        let vfs = MemVfs::default();
        Engine::create_in(&vfs, &CreateOptions { segment_bytes: 64 << 10, ..CreateOptions::new(1, 1) })
            .unwrap();
        let (engine, _) =
            Engine::open_in(vfs, Options { driver: Driver::Caller, ..Options::default() }).unwrap();
        let mut batch = WriteBatch::new();
        batch.create_group(GroupId(1));
        let ticket = engine.write(batch).unwrap();
        assert_eq!(ticket.wait_for(Duration::from_millis(1)), None);
        let frame = &ticket.queue.lock().frames.queued[0];
        assert!(frame.inline_callbacks.is_empty() && frame.callbacks.is_empty());
    }
}
