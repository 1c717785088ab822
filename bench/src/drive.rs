//! Runs a workload against an engine and records the latency of each acknowledgement.
//!
//! Every engine goes through the same code. The log is compacted periodically, and that cost is part of the measurement.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::flight::{Done, Window};
use crate::lock;
use crate::sample::{Latencies, Sample};
use crate::subject::{Item, Subject};
use crate::workload::{Payloads, Shape, Workload};

/// When a measurement ends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Limit {
    /// After this time.
    Time(Duration),
    /// When each writer has written this many batches.
    Batches(u64),
}

/// When a log is compacted.
#[derive(Clone, Copy, Debug)]
pub enum Compaction {
    /// The log only grows.
    Never,
    /// The whole log is dropped after this many bytes.
    AllAfter(u64),
    /// Each group takes a snapshot after this many entries, and keeps as many.
    Retain(u64),
}

/// A workload in progress on one engine.
pub struct Run {
    subject: Arc<dyn Subject>,
    workload: Workload,
    compaction: Compaction,
    stopped: AtomicBool,
    callers: Vec<Mutex<Caller>>,
    data: Payloads,
}

/// One writer's position in its groups.
struct Caller {
    groups: Vec<u64>,
    next: u64,
    /// The index of the last snapshot.
    snapshot: u64,
}

impl Run {
    /// Starts a workload.
    #[must_use]
    pub fn new(
        subject: Arc<dyn Subject>,
        workload: Workload,
        data: Payloads,
        compaction: Compaction,
    ) -> Self {
        let callers = match workload.shape {
            Shape::Callers(callers) => callers as u64,
            Shape::Deep(_) | Shape::Paced(_) | Shape::Load => 1,
        };
        let groups = |caller| if workload.groups > 1 { (0..workload.groups).collect() } else { vec![caller] };
        let callers =
            (0..callers).map(|c| Mutex::new(Caller { groups: groups(c), next: 1, snapshot: 0 })).collect();
        Self { subject, workload, compaction, stopped: AtomicBool::new(false), callers, data }
    }

    /// Ends the current measurement before its limit, and all later ones.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Drives the workload until the limit is reached, at least one batch for each caller.
    pub fn go(&self, limit: Limit) -> anyhow::Result<Sample> {
        match self.workload.shape {
            Shape::Callers(_) | Shape::Paced(_) => self.callers(limit),
            Shape::Load => self.load(limit),
            Shape::Deep(depth) => self.deep(depth, limit),
        }
    }

    fn is_over(&self, limit: Limit, began: Instant, batches: u64) -> bool {
        let is_reached = match limit {
            Limit::Time(time) => began.elapsed() >= time,
            Limit::Batches(most) => batches >= most,
        };
        is_reached || self.stopped.load(Ordering::Relaxed)
    }

    fn callers(&self, limit: Limit) -> anyhow::Result<Sample> {
        let start = Barrier::new(self.callers.len());
        let began = OnceLock::new();
        let one = |caller: &Mutex<Caller>| -> anyhow::Result<Latencies> {
            let mut latencies = Latencies::default();
            let mut caller = lock(caller);
            // With `--slow`, strace stops a new thread at every system call until it makes a traced one.
            std::hint::black_box(std::os::unix::process::parent_id());
            start.wait();
            let began = *began.get_or_init(Instant::now);
            while latencies.count() == 0 || !self.is_over(limit, began, latencies.count()) {
                let begun = Instant::now();
                self.subject.append(&self.batch(&mut caller))?;
                latencies.record(begun.elapsed());
                self.forget(&mut caller)?;
                if let Shape::Paced(rate) = self.workload.shape {
                    let next = Duration::from_secs(latencies.count()) / rate;
                    std::thread::sleep(next.saturating_sub(began.elapsed()));
                }
            }
            Ok(latencies)
        };
        std::thread::scope(|scope| {
            let one = &one;
            let threads: Vec<_> = self.callers.iter().map(|c| scope.spawn(move || one(c))).collect();
            let mut all = Latencies::default();
            for thread in threads {
                all.add(&thread.join().expect("a caller does not panic")?);
            }
            Ok(Sample::new(all, began.wait().elapsed()))
        })
    }

    /// The latencies are those of the submissions, and the time includes the final sync.
    fn load(&self, limit: Limit) -> anyhow::Result<Sample> {
        let mut latencies = Latencies::default();
        let mut caller = lock(&self.callers[0]);
        let began = Instant::now();
        while latencies.count() == 0 || !self.is_over(limit, began, latencies.count()) {
            let begun = Instant::now();
            self.batch(&mut caller).into_iter().try_for_each(|item| self.subject.append_unsynced(item))?;
            latencies.record(begun.elapsed());
        }
        self.subject.sync()?;
        Ok(Sample::new(latencies, began.elapsed()))
    }

    fn batch(&self, caller: &mut Caller) -> Vec<Item> {
        let indexes = caller.next..caller.next + self.workload.entries;
        caller.next = indexes.end;
        let mut items = Vec::new();
        for &group in &caller.groups {
            let item = |index| Item { group, index, data: self.data.get(group + index) };
            items.extend(indexes.clone().map(item));
        }
        items
    }

    fn forget(&self, caller: &mut Caller) -> anyhow::Result<()> {
        let each = (self.workload.bytes * self.callers.len() * caller.groups.len()) as u64;
        let (last, previous) = (caller.next - 1, caller.snapshot);
        match self.compaction {
            Compaction::AllAfter(bytes) if (last - previous) * each >= bytes => {
                caller.snapshot = last;
                self.subject.forget(&caller.groups.iter().map(|group| (*group, last)).collect::<Vec<_>>())
            }
            Compaction::Retain(entries) if last - previous >= entries => {
                caller.snapshot = last;
                self.subject.snapshot(&caller.groups, last, last - entries)
            }
            _ => Ok(()),
        }
    }

    fn deep(&self, depth: usize, limit: Limit) -> anyhow::Result<Sample> {
        let window = Arc::new(Window::default());
        let queue = Arc::new(Queue::default());
        let mut caller = lock(&self.callers[0]);
        std::thread::scope(|scope| {
            let host = scope.spawn(|| queue.serve(&*self.subject));
            let begun = Instant::now();
            let mut result = Ok(());
            let first = caller.next;
            while !self.is_over(limit, begun, caller.next - first) && result.is_ok() {
                result = self.fill(depth, &window, &queue, &mut caller);
            }
            // What is in flight still counts: the clock stops when all of it is acknowledged.
            window.wait_for(1);
            let elapsed = begun.elapsed();
            queue.close();
            host.join().expect("the application thread does not panic");
            result?;
            Ok(Sample::new(window.close()?, elapsed))
        })
    }

    /// Fills the window with single entries once.
    fn fill(
        &self,
        depth: usize,
        window: &Arc<Window>,
        queue: &Queue,
        caller: &mut Caller,
    ) -> anyhow::Result<()> {
        for _ in 0..window.wait_for(depth) {
            for item in self.batch(caller) {
                if let Err((item, done)) = self.subject.submit(item, Done::begin(window)) {
                    queue.push(item, done);
                }
            }
        }
        self.forget(caller)
    }
}

/// Emulates callbacks for engines without them: one thread appends all waiting entries as one batch.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    filled: Condvar,
}

#[derive(Default)]
struct Waiting {
    entries: VecDeque<(Item, Done)>,
    closed: bool,
}

impl Queue {
    fn push(&self, item: Item, done: Done) {
        let mut waiting = lock(&self.waiting);
        waiting.entries.push_back((item, done));
        if waiting.entries.len() == 1 {
            self.filled.notify_one();
        }
    }

    fn close(&self) {
        lock(&self.waiting).closed = true;
        self.filled.notify_all();
    }

    fn serve(&self, subject: &dyn Subject) {
        let mut waiting = lock(&self.waiting);
        loop {
            if waiting.entries.is_empty() {
                if waiting.closed {
                    return;
                }
                waiting = self.filled.wait(waiting).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let (items, callbacks): (Vec<_>, Vec<_>) =
                std::mem::take(&mut waiting.entries).into_iter().unzip();
            drop(waiting);
            let result = subject.append(&items).map_err(|e| format!("{e:#}"));
            for done in callbacks {
                done.call(result.clone().map_err(|e| anyhow::anyhow!(e)));
            }
            waiting = lock(&self.waiting);
        }
    }
}
