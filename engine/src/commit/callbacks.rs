//! The callbacks of one frame.
//!
//! I own their order: by position, and then as they came. Those of one type that follow each other share their memory. A box
//! for each is made on one thread and freed on another, which cost a host of small batches a tenth of its time. I do not
//! know which thread calls them (see delivery).

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use smallvec::SmallVec;

use crate::types::{Outcome, Position};

/// What a host wants to be called with an outcome.
pub(crate) trait Callback: FnOnce(Outcome) + Send + 'static {}

impl<F: FnOnce(Outcome) + Send + 'static> Callback for F {}

/// Callbacks of one type, by ascending positions.
type RunOf<F> = SmallVec<[(Position, F); 1]>;

/// A [`RunOf`] any type.
trait Run: Any + Send {
    /// Takes out those above a position; `None` if that is all of them.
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

/// Runs, each with a position that none of it is above, and none of the next is below.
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
        self.0.insert(at, (position, Box::new(RunOf::from_buf([(position, callback)]))));
    }

    /// Calls each once. A panic is caught and counted.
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
        fn they_are_called_by_position_and_then_as_they_came(
            given in proptest::collection::vec((0..8u64, proptest::bool::weighted(0.8)), 0..30),
        ) {
            let (mut callbacks, (tell, told)) = (Callbacks::default(), std::sync::mpsc::channel());
            for (n, &(position, is_usual)) in given.iter().enumerate() {
                let tell = tell.clone();
                let callback = move |_| tell.send((position, n)).unwrap();
                match is_usual {
                    true => callbacks.insert(Position(position), callback),
                    false => callbacks.insert(Position(position), Box::new(callback)),
                }
            }
            callbacks.call(Outcome::Durable);
            let called: Vec<_> = told.try_iter().collect();
            prop_assert!(called.is_sorted() && called.len() == given.len(), "{:?}", called);
        }
    }
}
