//! The callbacks of one frame, ordered by position and then by arrival.
//!
//! Consecutive callbacks of the same type share one allocation. A box for each would be allocated on one thread and freed
//! on another, which costs an application with small batches about a tenth of its time.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use smallvec::SmallVec;

use seawall_format::types::{Outcome, Position};

/// An application's function that receives an outcome.
pub(crate) trait Callback: FnOnce(Outcome) + Send + 'static {}

impl<F: FnOnce(Outcome) + Send + 'static> Callback for F {}

/// Callbacks of one type, in position order.
type RunOf<F> = SmallVec<(Position, F), 1>;

/// A [`RunOf`] with its type erased.
trait Run: Any + Send {
    /// Splits off the callbacks after `position`. Returns `None`, and changes nothing, if that would be all of them.
    fn split(&mut self, position: Position) -> Option<Box<dyn Run>>;
    fn call(self: Box<Self>, outcome: Outcome);
}

impl<F: Callback> Run for RunOf<F> {
    fn split(&mut self, position: Position) -> Option<Box<dyn Run>> {
        let kept = self.partition_point(|(at, _)| *at <= position);
        (kept > 0).then(|| Box::new(self.drain(kept..).collect::<Self>()) as _)
    }

    fn call(self: Box<Self>, outcome: Outcome) {
        for (_, callback) in *self {
            if catch_unwind(AssertUnwindSafe(|| callback(outcome))).is_err() {
                tracing::error!("a callback panicked");
                metrics::counter!("seawall_callback_panics").increment(1);
            }
        }
    }
}

/// A list of runs. Each has a boundary: its own positions are at most that, and those of the next run at least that.
#[derive(Default)]
pub(super) struct Callbacks(Vec<(Position, Box<dyn Run>)>);

impl Callbacks {
    pub(super) fn one(position: Position, callback: impl Callback) -> Self {
        let mut one = Self::default();
        one.insert(position, callback);
        one
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline(always)]
    pub(super) fn insert<F: Callback>(&mut self, position: Position, callback: F) {
        if let Some((end, run)) = self.0.last_mut().filter(|(end, _)| *end <= position)
            && let Some(run) = (&mut **run as &mut dyn Any).downcast_mut::<RunOf<F>>()
        {
            *end = position;
            return run.push((position, callback));
        }
        self.begin_run(position, callback);
    }

    fn begin_run<F: Callback>(&mut self, position: Position, callback: F) {
        let mut at = self.0.partition_point(|(end, _)| *end <= position);
        if let Some(above) = self.0.get_mut(at).and_then(|(_, run)| run.split(position)) {
            let end = std::mem::replace(&mut self.0[at].0, position);
            at += 1;
            self.0.insert(at, (end, above));
        }
        self.0.insert(at, (position, Box::new(RunOf::from([(position, callback)]))));
    }

    /// Calls each callback once. A panic is caught and counted.
    pub(super) fn call(self, outcome: Outcome) {
        self.0.into_iter().for_each(|(_, run)| run.call(outcome));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn callbacks_run_in_position_order_and_then_in_arrival_order(
            given in proptest::collection::vec((0..8u64, proptest::bool::weighted(0.8)), 0..30),
        ) {
            let (mut callbacks, (sender, calls)) = (Callbacks::default(), std::sync::mpsc::channel());
            for (n, &(position, is_usual)) in given.iter().enumerate() {
                let sender = sender.clone();
                let callback = move |_| sender.send((position, n)).unwrap();
                match is_usual {
                    true => callbacks.insert(Position(position), callback),
                    false => callbacks.insert(Position(position), Box::new(callback)),
                }
            }
            callbacks.call(Outcome::Durable);
            let called: Vec<_> = calls.try_iter().collect();
            prop_assert!(called.is_sorted() && called.len() == given.len(), "{:?}", called);
        }
    }
}
