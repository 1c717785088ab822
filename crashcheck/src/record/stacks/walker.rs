//! Unwinds stacks on a separate thread, with a timeout, to avoid deadlocks.
//!
//! Reading a process's memory takes its mmap lock. One of its threads may hold that lock while it waits for the
//! recorder, in munmap or a page fault, possibly for the very call being unwound. No lock order or number of serving
//! threads prevents this, so a slow unwind is abandoned and its call gets no site.
//!
//! Loading a program's executable and libraries takes no such lock, and can take seconds on a cold or busy disk. The
//! timeout therefore starts again after each load.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::Sites;
use super::modules::Loads;
use crate::trace::recording::{Frame, Module};

/// The initial timeout, long enough for a busy machine.
const FIRST_MICROS: u64 = 1_000_000;
/// Each timeout halves the next, down to this, so that a program that often blocks the unwinder still makes progress.
const LEAST_MICROS: u64 = 2_000;
/// How long a call waits for loads. One can block on the recorder, if a bind mount gives a recorded file another path.
const LONGEST_LOAD: Duration = Duration::from_secs(30);

/// Gives the sites of calls, each within a bounded time.
#[derive(Debug)]
pub struct Walker {
    sites: Arc<Mutex<Sites>>,
    loads: Arc<Loads>,
    asks: Sender<UnwindRequest>,
    timeout_micros: AtomicU64,
}

struct UnwindRequest {
    tid: u32,
    /// Gone once the caller has stopped waiting.
    answer: Weak<Sender<u32>>,
}

impl Walker {
    /// Starts the thread, which ends when this is dropped.
    ///
    /// # Errors
    /// If there is no thread for it.
    pub fn start(sites: Sites) -> io::Result<Self> {
        let loads = Arc::clone(&sites.modules.loads);
        let sites = Arc::new(Mutex::new(sites));
        let (asks, asked) = channel::<UnwindRequest>();
        let shared = Arc::clone(&sites);
        thread::Builder::new().name("stacks".to_owned()).spawn(move || {
            for ask in asked {
                let Some(answer) = ask.answer.upgrade() else { continue };
                let site = shared.lock().expect("no walk panics").of(ask.tid);
                // After a timeout the thread has moved on, so the result is rightly discarded.
                let _ = answer.send(site);
            }
        })?;
        Ok(Self { sites, loads, asks, timeout_micros: FIRST_MICROS.into() })
    }

    /// The site of the call that a thread waits in; 0 if it is not known.
    pub fn site(&self, tid: u32) -> u32 {
        let micros = self.timeout_micros.load(Ordering::Relaxed);
        let (answer, answered) = channel();
        let answer = Arc::new(answer);
        let begun = Instant::now();
        if self.asks.send(UnwindRequest { tid, answer: Arc::downgrade(&answer) }).is_err() {
            return 0;
        }
        loop {
            let mark = self.loads.mark();
            if let Ok(site) = answered.recv_timeout(Duration::from_micros(micros)) {
                return site;
            }
            if !self.loads.any_since(mark) || begun.elapsed() > LONGEST_LOAD {
                self.timeout_micros.fetch_min(LEAST_MICROS.max(micros / 2), Ordering::Relaxed);
                return 0;
            }
        }
    }

    /// [`Sites::list`], once the program has ended.
    pub fn list(&self) -> (Vec<Vec<Frame>>, Vec<Module>) {
        self.sites.lock().expect("no walk panics").list()
    }
}
