//! Runs numbered work items on a thread pool and delivers the results in order.
//!
//! Results have no gaps and do not depend on the number of threads, so a later call can resume at [`Progress::next`].
//! The time limit affects only where the pool stops.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

/// Where a call to [`pool`] stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The number of the first item whose result was not delivered.
    pub next: u64,
    /// Whether all work was completed, without reaching the time limit or a break from `take`.
    pub finished: bool,
}

/// Processes `work` on `jobs` threads, numbering the items from `first`. `each` processes one item, and returns `None`
/// if it stopped because its flag was set. `take` receives the results in order on the calling thread, and can break to
/// stop the pool. After `limit`, the flag is set and no more items start.
///
/// # Panics
/// If `jobs` is 0, or if `each` or `take` panics.
pub fn pool<W, R: Send>(
    jobs: usize,
    first: u64,
    work: impl Iterator<Item = W> + Send,
    limit: Option<Duration>,
    each: impl Fn(u64, W, &AtomicBool) -> Option<R> + Sync,
    mut take: impl FnMut(u64, R) -> ControlFlow<()>,
) -> Progress {
    assert!(jobs > 0, "at least one worker is required");
    let begun = Instant::now();
    let (source, stop) = (Mutex::new((first..).zip(work.fuse())), AtomicBool::new(false));
    let draw = || source.lock().expect("the work does not panic").next();
    // The number of results received, the next number to deliver, and whether `take` wants more.
    let (mut came, mut next, mut wanted) = (0, first, true);
    thread::scope(|scope| {
        let (sender, results) = sync_channel(jobs);
        for _ in 0..jobs {
            let (sender, draw, each, stop) = (sender.clone(), &draw, &each, &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    let Some((number, item)) = draw() else { break };
                    let result = catch_unwind(AssertUnwindSafe(|| each(number, item, stop)));
                    if sender.send((number, result)).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        let mut waiting = BTreeMap::new();
        loop {
            let left = limit.map_or(Duration::MAX, |limit| limit.saturating_sub(begun.elapsed()));
            if left.is_zero() || !wanted {
                stop.store(true, Ordering::Relaxed);
            }
            match results.recv_timeout(if left.is_zero() { Duration::MAX } else { left }) {
                Ok((number, Ok(result))) => waiting.insert(number, result),
                Ok((_, Err(panic))) => {
                    stop.store(true, Ordering::Relaxed);
                    resume_unwind(panic)
                }
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            came += 1;
            while let Some(result) = waiting.remove(&next).flatten().filter(|_| wanted) {
                wanted = take(next, result).is_continue();
                next += 1;
            }
        }
    });
    Progress { next, finished: wanted && first + came == next && draw().is_none() }
}
