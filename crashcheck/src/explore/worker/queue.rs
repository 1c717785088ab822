//! Chooses which waiting job a worker takes next.
//!
//! The search jumps between crash points, and laying out a state costs what differs from the worker's last one. While the
//! checker is so quick that this cost matters, more jobs may wait, and a worker takes the one with the nearest crash
//! point. Otherwise jobs run in the order of the search, which puts the likeliest failures first.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::Job;
use crate::lock;

/// How many more jobs may wait while the checker is quick.
pub(super) const MOST_EXTRA: usize = 88;
/// A job runs next once this many later ones were submitted.
const MOST_OVERTAKING: u64 = 120;
/// A state that takes longer shortens the queue again.
const QUICK: Duration = Duration::from_millis(100);

/// Tracks how quickly the workers answer.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The number of quick answers since the last slow one.
    quick: AtomicUsize,
}

impl Pace {
    pub(super) fn answered(&self, took: Duration) {
        if took < QUICK {
            self.quick.fetch_add(1, Ordering::Relaxed);
        } else {
            self.quick.store(0, Ordering::Relaxed);
        }
    }

    /// How many more jobs may wait now. It stays 0 in a short search.
    pub(super) fn extra(&self) -> usize {
        (self.quick.load(Ordering::Relaxed).saturating_sub(32) / 2).min(MOST_EXTRA)
    }
}

/// The receiving end of the pool's jobs, and those taken from it that still wait, oldest first.
pub(super) struct Queue(Mutex<(Receiver<Numbered>, Vec<Numbered>)>);

type Numbered = (u64, Job);

impl Queue {
    pub(super) fn new(source: Receiver<Numbered>) -> Self {
        Self(Mutex::new((source, Vec::new())))
    }

    /// Waits for a job: the one nearest to the crash point `near`, or else the oldest. Returns `None` at the end.
    pub(super) fn take(&self, near: Option<usize>) -> Option<Numbered> {
        let (source, waiting) = &mut *lock(&self.0);
        if waiting.is_empty() {
            waiting.push(source.recv().ok()?);
        }
        waiting.extend(source.try_iter());
        let is_due = waiting[waiting.len() - 1].0 - waiting[0].0 >= MOST_OVERTAKING;
        let nearest = |cut| (0..waiting.len()).min_by_key(|at| waiting[*at].1.loss.cut.abs_diff(cut));
        let chosen = near.filter(|_| !is_due).and_then(nearest).unwrap_or(0);
        Some(waiting.remove(chosen))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::crash_states::Loss;

    #[test]
    fn the_nearest_job_runs_first_unless_an_older_one_is_overdue() {
        let (jobs, source) = std::sync::mpsc::channel();
        let queue = Queue::new(source);
        let give = |number, cut| {
            jobs.send((number, Job { loss: Loss { cut, ..Loss::default() }, ..Job::default() })).unwrap()
        };
        let take = |near| queue.take(near).unwrap().0;
        (0..).zip([90, 80, 10, 20]).for_each(|(number, cut)| give(number, cut));
        assert_eq!([take(Some(12)), take(None)], [2, 0]);
        give(1 + MOST_OVERTAKING, 12);
        assert_eq!([take(Some(12)), take(Some(12)), take(Some(12))], [1, 1 + MOST_OVERTAKING, 3]);
    }

    #[test]
    fn one_slow_answer_shortens_the_queue() {
        let pace = Pace::default();
        (0..1000).for_each(|_| pace.answered(Duration::ZERO));
        assert_eq!(pace.extra(), MOST_EXTRA);
        pace.answered(QUICK);
        assert_eq!(pace.extra(), 0);
    }
}
