//! Unwinds stacks on a separate thread, with a timeout, to avoid deadlocks.
//!
//! Reading a process's memory takes its mmap lock. One of its threads may hold that lock while it waits for the
//! recorder, in munmap or a page fault, possibly for the very call being unwound. No lock order or number of serving
//! threads prevents this, so a slow unwind is abandoned and its call gets no site.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::Sites;
use crate::trace::recording::{Frame, Module};

/// The initial timeout, long enough for a busy machine.
const FIRST_MICROS: u64 = 1_000_000;
/// Each timeout halves the next, down to this, so that a program that often blocks the unwinder still makes progress.
const LEAST_MICROS: u64 = 2_000;
/// The queue length, which exceeds the number of recorder threads.
const MOST_ASKED: usize = 16;

/// Gives the sites of calls, each within a bounded time.
#[derive(Debug)]
pub struct Walker {
    sites: Arc<Mutex<Sites>>,
    asks: SyncSender<UnwindRequest>,
    timeout_micros: AtomicU64,
}

struct UnwindRequest {
    tid: u32,
    until: Instant,
    answer: SyncSender<u32>,
}

impl Walker {
    /// Starts the thread, which ends when this is dropped.
    ///
    /// # Errors
    /// If there is no thread for it.
    pub fn start(sites: Sites) -> io::Result<Self> {
        let sites = Arc::new(Mutex::new(sites));
        let (asks, asked) = sync_channel::<UnwindRequest>(MOST_ASKED);
        let shared = Arc::clone(&sites);
        thread::Builder::new().name("stacks".to_owned()).spawn(move || {
            for ask in asked.iter().filter(|ask| Instant::now() < ask.until) {
                let site = shared.lock().expect("no walk panics").of(ask.tid);
                // After a timeout the thread has moved on, so the result is rightly discarded.
                let _ = ask.answer.send(site);
            }
        })?;
        Ok(Self { sites, asks, timeout_micros: FIRST_MICROS.into() })
    }

    /// The site of the call that a thread waits in; 0 if it is not known.
    pub fn site(&self, tid: u32) -> u32 {
        let micros = self.timeout_micros.load(Ordering::Relaxed);
        let timeout = Duration::from_micros(micros);
        let (answer, answered) = sync_channel(1);
        if self.asks.try_send(UnwindRequest { tid, until: Instant::now() + timeout, answer }).is_err() {
            return 0;
        }
        answered.recv_timeout(timeout).unwrap_or_else(|_| {
            self.timeout_micros.fetch_min(LEAST_MICROS.max(micros / 2), Ordering::Relaxed);
            0
        })
    }

    /// [`Sites::list`], once the program has ended.
    pub fn list(&self) -> (Vec<Vec<Frame>>, Vec<Module>) {
        self.sites.lock().expect("no walk panics").list()
    }
}
