//! Runs callbacks once each, in the order in which they were pushed, with no lock held.
//!
//! A threaded delivery sends them to its own thread. An inline delivery, or one whose thread cannot be started, queues
//! them. The pushing thread then runs the queue, unless another thread is already doing so and will reach them too.

use std::collections::VecDeque;

use seawall_format::types::Outcome;

use super::Callbacks;
use crate::sync::{Mutex, Worker, lock, mpsc};

/// Callbacks with the outcome to pass to them.
type Ready = (Callbacks, Outcome);

type Thread = (mpsc::Sender<Ready>, Worker);

pub(super) struct Delivery {
    /// Starts the thread when the first callback arrives. `None` for an inline delivery.
    start: Option<fn() -> std::io::Result<Thread>>,
    thread: Option<Thread>,
    waiting: VecDeque<Ready>,
    /// A thread is running callbacks, so others must only add to `waiting`.
    calling: bool,
}

impl Delivery {
    pub(super) fn threaded() -> Self {
        Self { start: Some(start), ..Self::inline() }
    }

    pub(super) fn inline() -> Self {
        Self { start: None, thread: None, waiting: VecDeque::new(), calling: false }
    }

    /// Accepts callbacks. If this returns `true`, the caller must release all locks and call [`call_waiting`].
    pub(super) fn push(&mut self, callbacks: Callbacks, outcome: Outcome) -> bool {
        if callbacks.is_empty() {
            return false;
        }
        if let Some(start) = self.start
            && self.thread.is_none()
            && self.waiting.is_empty()
            && !self.calling
        {
            self.thread =
                start().inspect_err(|e| tracing::warn!(%e, "cannot start the callback thread")).ok();
        }
        match &self.thread {
            Some((sender, _)) => {
                assert!(self.waiting.is_empty(), "no earlier callback is still queued");
                sender.send((callbacks, outcome)).expect("the thread outlives its sender");
                false
            }
            None => {
                self.waiting.push_back((callbacks, outcome));
                true
            }
        }
    }
}

/// Lets the thread finish its callbacks and joins it. Callbacks that are pushed meanwhile run afterwards, on this thread.
pub(super) fn end(delivery: &Mutex<Delivery>) {
    let mut held = lock(delivery);
    let Some((sender, thread)) = held.thread.take() else { return };
    held.calling = true;
    drop((held, sender));
    // A callback may have dropped the engine, and a thread cannot join itself.
    if !thread.is_current() {
        drop(thread.join());
    }
    lock(delivery).calling = false;
    call_waiting(delivery);
}

fn start() -> std::io::Result<Thread> {
    let (sender, receiver) = mpsc::channel::<Ready>();
    let run = move || receiver.into_iter().for_each(|(callbacks, outcome)| callbacks.call(outcome));
    let thread = Worker::start("seawall-delivery", run)?;
    Ok((sender, thread))
}

/// Runs the queued callbacks, unless another thread is already running them.
pub(super) fn call_waiting(delivery: &Mutex<Delivery>) {
    let next = |done: bool| {
        let mut delivery = lock(delivery);
        if delivery.calling && !done {
            return None;
        }
        assert_eq!(delivery.calling, done, "one thread runs callbacks at a time");
        let next = delivery.waiting.pop_front();
        delivery.calling = next.is_some();
        next
    };
    let mut ready = next(false);
    while let Some((callbacks, outcome)) = ready {
        callbacks.call(outcome);
        ready = next(true);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use seawall_format::types::Position;

    /// Callbacks that are pushed from inside a callback run after it, on the thread that is already calling.
    #[test]
    fn without_a_thread_callbacks_are_called_once_each_in_order() {
        let delivery = Arc::new(Mutex::new(Delivery {
            start: Some(|| Err(std::io::ErrorKind::WouldBlock.into())),
            ..Delivery::inline()
        }));
        let (sender, calls) = mpsc::channel();
        let give = |n: u64, inner: Vec<u64>| {
            let (sender, again, more) = (sender.clone(), delivery.clone(), sender.clone());
            let callback = move |outcome| {
                sender.send((n, outcome)).unwrap();
                for n in inner {
                    let more = more.clone();
                    let callback = move |outcome| more.send((n, outcome)).unwrap();
                    assert!(lock(&again).push(Callbacks::one(Position(n), callback), Outcome::Durable));
                    call_waiting(&again);
                }
            };
            assert!(lock(&delivery).push(Callbacks::one(Position(n), callback), Outcome::Durable));
        };
        give(1, vec![4, 5]);
        give(2, vec![]);
        give(3, vec![]);
        call_waiting(&delivery);
        let order: Vec<_> = calls.try_iter().collect();
        assert_eq!(order, [1, 2, 3, 4, 5].map(|n| (n, Outcome::Durable)));
        assert!(!lock(&delivery).calling && lock(&delivery).waiting.is_empty());
    }
}
