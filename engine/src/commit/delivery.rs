//! Callbacks, on a thread of their own or on the thread at hand.
//!
//! I own the order: callbacks are called once each, in the order in which they were handed over, under no lock.
//! (C11) Where no thread can be started, whoever settles a frame calls them, one caller at a time. I do not know
//! what an outcome means.

use std::collections::VecDeque;

use super::Callbacks;
use crate::sync::{Mutex, Worker, lock, mpsc};
use crate::types::Outcome;

/// Callbacks that wait for the same outcome.
type Told = (Callbacks, Outcome);

/// The way to a thread that calls back.
type Thread = (mpsc::Sender<Told>, Worker);

/// The thread that calls back, once there is something to call; or what waits for a thread at hand.
pub(super) struct Delivery {
    /// `None` if there is to be no thread.
    start: Option<fn() -> std::io::Result<Thread>>,
    thread: Option<Thread>,
    waiting: VecDeque<Told>,
    /// Somebody calls what waits.
    calling: bool,
}

impl Delivery {
    /// For callbacks that may block.
    pub(super) fn on_a_thread() -> Self {
        Self { start: Some(start), ..Self::at_hand() }
    }

    /// For callbacks that whoever settles a frame calls.
    pub(super) fn at_hand() -> Self {
        Self { start: None, thread: None, waiting: VecDeque::new(), calling: false }
    }

    /// Takes callbacks over. Where this says so, [`call_waiting`] must follow under no lock.
    pub(super) fn take(&mut self, callbacks: Callbacks, outcome: Outcome) -> bool {
        if callbacks.is_empty() {
            return false;
        }
        if let Some(start) = self.start
            && self.thread.is_none()
            && self.waiting.is_empty()
            && !self.calling
        {
            self.thread = start().inspect_err(|e| tracing::warn!(%e, "no thread to call back on")).ok();
        }
        match &self.thread {
            Some((sender, _)) => {
                assert!(self.waiting.is_empty(), "nobody is passed over");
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

/// Ends the thread when it has called all that it was given. What is handed over meanwhile is called after that.
pub(super) fn end(delivery: &Mutex<Delivery>) {
    let mut held = lock(delivery);
    let Some((sender, thread)) = held.thread.take() else { return };
    held.calling = true;
    drop((held, sender));
    // A callback may itself drop the last handle: a thread does not wait for itself.
    if !thread.is_current() {
        drop(thread.join());
    }
    lock(delivery).calling = false;
    call_waiting(delivery);
}

fn start() -> std::io::Result<Thread> {
    let (sender, receiver) = mpsc::channel::<Told>();
    let run = move || receiver.into_iter().for_each(|(callbacks, outcome)| callbacks.call(outcome));
    let thread = Worker::start("seawall-delivery", run)?;
    Ok((sender, thread))
}

/// Calls what waits, unless somebody does.
pub(super) fn call_waiting(delivery: &Mutex<Delivery>) {
    let next = |done: bool| {
        let mut delivery = lock(delivery);
        if delivery.calling && !done {
            return None;
        }
        // (C11)
        assert_eq!(delivery.calling, done, "one thread calls at a time");
        let next = delivery.waiting.pop_front();
        delivery.calling = next.is_some();
        next
    };
    let mut told = next(false);
    while let Some((callbacks, outcome)) = told {
        callbacks.call(outcome);
        told = next(true);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::types::Position;

    /// Callbacks that are handed over while one of them runs are called after it, by who calls already.
    #[test]
    fn without_a_thread_callbacks_are_called_once_each_in_order() {
        let delivery = Arc::new(Mutex::new(Delivery {
            start: Some(|| Err(std::io::ErrorKind::WouldBlock.into())),
            ..Delivery::at_hand()
        }));
        let (told, calls) = mpsc::channel();
        let give = |n: u64, inner: Vec<u64>| {
            let (told, again, more) = (told.clone(), delivery.clone(), told.clone());
            let callback = move |outcome| {
                told.send((n, outcome)).unwrap();
                for n in inner {
                    let more = more.clone();
                    let callback = move |outcome| more.send((n, outcome)).unwrap();
                    assert!(lock(&again).take(Callbacks::one(Position(n), callback), Outcome::Durable));
                    call_waiting(&again);
                }
            };
            assert!(lock(&delivery).take(Callbacks::one(Position(n), callback), Outcome::Durable));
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
