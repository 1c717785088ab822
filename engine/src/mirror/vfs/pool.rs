//! The thread pool that runs a mirror's blocking reads.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use crate::sync::{Condvar, Mutex, Worker, lock};

/// A thread of the pool ends after it was idle for this long.
const LINGER: Duration = Duration::from_secs(5);

type Job = Box<dyn FnOnce() + Send>;

/// Threads that are started on demand, so that no job waits behind one that hangs.
#[derive(Default)]
pub(super) struct Pool {
    state: Mutex<PoolState>,
    work: Condvar,
}

#[derive(Default)]
struct PoolState {
    jobs: VecDeque<Job>,
    /// Threads that are not running a job.
    idle: usize,
    is_stopped: bool,
}

impl Pool {
    /// Starts a job. If no thread can be started, the caller runs it.
    pub(super) fn run(self: &Arc<Self>, job: Job) {
        let mut state = lock(&self.state);
        if state.idle <= state.jobs.len() {
            let pool = self.clone();
            if Worker::start("seawall-read", move || pool.work()).is_err() {
                drop(state);
                return job();
            }
            state.idle += 1;
        }
        state.jobs.push_back(job);
        drop(state);
        self.work.notify_one();
    }

    fn work(&self) {
        let mut state = lock(&self.state);
        loop {
            let waited = self.work.wait_timeout_while(state, LINGER, |s| s.jobs.is_empty() && !s.is_stopped);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            state.idle -= 1;
            let Some(job) = state.jobs.pop_front() else { return };
            drop(state);
            job();
            state = lock(&self.state);
            state.idle += 1;
        }
    }

    /// Ends each thread as soon as it is idle.
    pub(super) fn stop(&self) {
        lock(&self.state).is_stopped = true;
        self.work.notify_all();
    }
}
