//! Makes calls to a simulated disk fail or hang, and observes them.
//!
//! A disk has one injector, so each method that takes or reports calls replaces the one before.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use seawall::vfs::Vfs;
use seawall::vfs::mem::{Call, CallKind, Fault, MemVfs, PAGE};

/// The system's codes for common errors. Windows has its own numbers.
pub mod code {
    /// An I/O error.
    pub const EIO: i32 = if cfg!(windows) { 1117 } else { 5 };
    /// No file descriptor is left.
    pub const EMFILE: i32 = if cfg!(windows) { 4 } else { 24 };
    /// No space is left.
    pub const ENOSPC: i32 = if cfg!(windows) { 112 } else { 28 };
}

/// An I/O error.
pub const EIO: Fault = Fault::Errno(code::EIO);
/// No file descriptor is left.
pub const EMFILE: Fault = Fault::Errno(code::EMFILE);
/// No space is left.
pub const ENOSPC: Fault = Fault::Errno(code::ENOSPC);

/// Fault injection for [`MemVfs`].
pub trait Inject {
    /// Makes the selected calls fail.
    fn fail(&self, fault: Fault, which: impl Fn(&Call) -> bool + Send + Sync + 'static);

    /// Runs `hook` before each call.
    fn watch(&self, hook: impl Fn(&Call) + Send + Sync + 'static);

    /// Reports the selected calls.
    fn calls(&self, which: impl Fn(&Call) -> bool + Send + Sync + 'static) -> Receiver<Call> {
        let (sender, calls) = mpsc::channel();
        self.watch(move |call| _ = which(call).then(|| sender.send(call.clone())));
        calls
    }

    /// Counts the bytes that reads ask for.
    fn count_reads(&self) -> Arc<AtomicU64> {
        let bytes = Arc::new(AtomicU64::new(0));
        let counted = bytes.clone();
        self.watch(move |call| {
            if call.kind == CallKind::Read {
                counted.fetch_add(call.bytes as u64, Ordering::Relaxed);
            }
        });
        bytes
    }

    /// Blocks the selected calls until the result is dropped.
    fn hang(&self, which: impl Fn(&Call) -> bool + Send + Sync + 'static) -> Hang {
        let ((arrive, arrived), (release, released)) = (mpsc::channel(), mpsc::channel());
        let released = Mutex::new(released);
        self.watch(move |call| {
            if which(call) {
                _ = arrive.send(());
                _ = released.lock().unwrap().recv();
            }
        });
        Hang { arrived, _release: release }
    }

    /// Sets the capacity so that only this many 512-byte blocks are free, and returns it.
    fn leave_free(&self, blocks: u64) -> u64;
}

impl Inject for MemVfs {
    fn fail(&self, fault: Fault, which: impl Fn(&Call) -> bool + Send + Sync + 'static) {
        self.set_faults(Some(Arc::new(move |call| which(call).then_some(fault))));
    }

    fn watch(&self, hook: impl Fn(&Call) + Send + Sync + 'static) {
        self.set_faults(Some(Arc::new(move |call| {
            hook(call);
            None
        })));
    }

    fn leave_free(&self, blocks: u64) -> u64 {
        const MANY: u64 = 1 << 30;
        self.set_capacity(Some(MANY));
        let used = MANY - self.available_space().expect("no fault is armed") / PAGE as u64;
        self.set_capacity(Some(used + blocks));
        used + blocks
    }
}

/// Selects only the `n`-th of the selected calls, counting from 0.
pub fn nth(n: u64, which: impl Fn(&Call) -> bool) -> impl Fn(&Call) -> bool {
    let seen = AtomicU64::new(0);
    move |call| which(call) && seen.fetch_add(1, Ordering::SeqCst) == n
}

/// Polls a condition that another thread makes true. Returns whether it held within the limit.
pub fn within(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let begun = Instant::now();
    while begun.elapsed() < limit {
        if holds() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    holds()
}

/// Keeps calls blocked. Dropping it releases them.
#[must_use]
pub struct Hang {
    arrived: Receiver<()>,
    _release: Sender<()>,
}

impl Hang {
    /// Waits until a call hangs. Returns `false` if the injector is removed first, and panics after two minutes.
    pub fn wait(&self) -> bool {
        let arrived = self.arrived.recv_timeout(Duration::from_secs(120));
        assert_ne!(arrived, Err(RecvTimeoutError::Timeout), "no call hangs");
        arrived.is_ok()
    }

    /// Like [`Hang::wait`], without waiting.
    pub fn has_begun(&self) -> bool {
        self.arrived.try_recv().is_ok()
    }

    /// Releases the calls. The result has an item for each selected call that was not waited for, and for later ones.
    pub fn release(self) -> Receiver<()> {
        self.arrived
    }
}
