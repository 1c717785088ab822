//! A ticket that a task awaits, on any executor.
//!
//! I own the meeting of a task and the thread that settles its batch. I do not know what settles it (see commit).

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::Ticket;
use crate::sync::{Mutex, lock};
use crate::types::Outcome;
use crate::vfs::Vfs;

/// Which of the two came first.
#[derive(Default)]
enum Meeting {
    #[default]
    Nobody,
    Task(Waker),
    Outcome(Outcome),
}

/// The outcome of a batch, once there is one. Dropping it cancels nothing.
#[must_use = "the batch may be lost in a crash until this says Durable"]
pub struct TicketFuture(Arc<Mutex<Meeting>>);

impl Future for TicketFuture {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let mut meeting = lock(&self.0);
        if let Meeting::Outcome(outcome) = *meeting {
            return Poll::Ready(outcome);
        }
        *meeting = Meeting::Task(context.waker().clone());
        Poll::Pending
    }
}

impl<V: Vfs> IntoFuture for Ticket<V> {
    type Output = Outcome;
    type IntoFuture = TicketFuture;

    fn into_future(self) -> TicketFuture {
        let meeting = Arc::<Mutex<Meeting>>::default();
        let settled = meeting.clone();
        self.signal(move |outcome| {
            let before = std::mem::replace(&mut *lock(&settled), Meeting::Outcome(outcome));
            if let Meeting::Task(waker) = before {
                waker.wake();
            }
        });
        TicketFuture(meeting)
    }
}
