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

/// A batch that has just been queued. The submission's critical section lasts until one of the two methods is called.
pub(crate) struct Accepted<'a> {
    pub(super) queue: &'a Arc<CommitQueue>,
    pub(super) state: Guard<'a>,
}

impl Accepted<'_> {
    #[inline]
    pub(crate) fn ticket(mut self) -> RawTicket {
        let position = self.state.frames.submitted;
        RawTicket { queue: self.queue.clone(), position, gate: self.state.gate(position) }
    }

    #[inline]
    pub(crate) fn on_durable(self, callback: impl Callback) -> Position {
        let position = self.state.frames.submitted;
        self.queue.on_outcome(self.state, position, callback, false);
        position
    }
}

/// The implementation of [`Ticket`](crate::Ticket), which documents its methods.
#[must_use = "a crash may lose the batch until the ticket's outcome is `Durable`"]
pub(crate) struct RawTicket {
    pub(super) queue: Arc<CommitQueue>,
    position: Position,
    /// `None` if the outcome was known from the start, or if dropping the ticket must not wake the driver.
    gate: Option<Arc<Gate>>,
}

impl RawTicket {
    pub(crate) fn position(&self) -> Position {
        self.position
    }

    pub(crate) fn outcome(&self) -> Option<Outcome> {
        let state = self.queue.lock();
        let outcome = state.outcome(self.position);
        if self.position > state.frames.written {
            self.queue.wake_driver(state);
        }
        outcome
    }

    pub(crate) fn wait(&self) -> Outcome {
        match &self.gate {
            Some(gate) => self.queue.wait_at(gate, self.position),
            None => self.queue.wait(self.position),
        }
    }

    pub(crate) fn wait_for(&self, most: Duration) -> Option<Outcome> {
        self.queue.wait_for(self.position, most)
    }

    pub(crate) fn on_durable(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.register(callback, false);
    }

    pub(crate) fn signal(self, callback: impl FnOnce(Outcome) + Send + 'static) {
        self.register(callback, true);
    }

    pub(crate) fn defer(mut self) {
        if self.gate.take().is_some() {
            self.queue.defer();
        }
    }

    fn register(mut self, callback: impl Callback, inline: bool) {
        self.gate = None;
        self.queue.on_outcome(self.queue.lock(), self.position, callback, inline);
    }
}

impl Drop for RawTicket {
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

/// The future of an awaited [`Ticket`](crate::Ticket). It works on any executor. Dropping it does not cancel the batch.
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

impl IntoFuture for RawTicket {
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
            let ticket = engine.raw.write(batch).unwrap();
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
        let ticket = engine.raw.write(batch).unwrap();
        assert_eq!(ticket.wait_for(Duration::from_millis(1)), None);
        let frame = &ticket.queue.lock().frames.queued[0];
        assert!(frame.inline_callbacks.is_empty() && frame.callbacks.is_empty());
    }
}
