//! Locks and threads that tolerate panics, hung system calls and `fork`.
//!
//! - A panic does not spread through a poisoned mutex. The lock's owner handles any half-finished state.
//! - No thread waits for a thread of another process, or for a hung call once the store is abandoned.
//! - The commit queue blocks only on primitives from here, so that shuttle can replace them in tests.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::PoisonError;

#[cfg(feature = "shuttle")]
pub(crate) mod scheduled;

#[cfg(feature = "shuttle")]
pub(crate) use scheduled::{Condvar, Mutex, MutexGuard, OnceLock, mpsc, thread};
#[cfg(not(feature = "shuttle"))]
pub(crate) use std::{
    sync::{Condvar, Mutex, MutexGuard, OnceLock, mpsc},
    thread,
};

/// Locks a mutex, ignoring poisoning.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A first-in, first-out lock that is held across calls that may hang. Withdrawing it fails all waiters.
#[derive(Default)]
pub(crate) struct AbortableLock {
    state: Mutex<AbortableState>,
    changed: Condvar,
}

#[derive(Default)]
struct AbortableState {
    asked: u64,
    given_back: u64,
    is_withdrawn: bool,
}

impl AbortableLock {
    /// Waits for the lock. `None` if it has been withdrawn.
    pub(crate) fn take(&self) -> Option<AbortableGuard<'_>> {
        let mut state = lock(&self.state);
        let before = state.asked;
        state.asked += 1;
        let state = self.changed.wait_while(state, |state| state.given_back < before && !state.is_withdrawn);
        let is_withdrawn = state.unwrap_or_else(PoisonError::into_inner).is_withdrawn;
        (!is_withdrawn).then(|| AbortableGuard(self))
    }

    pub(crate) fn is_taken(&self) -> bool {
        let state = lock(&self.state);
        state.given_back < state.asked
    }

    /// Whether a thread is waiting behind the holder.
    pub(crate) fn is_wanted(&self) -> bool {
        let state = lock(&self.state);
        state.given_back + 1 < state.asked
    }

    /// Fails all current and future waiters, without waiting for the holder.
    pub(crate) fn withdraw(&self) {
        lock(&self.state).is_withdrawn = true;
        self.changed.notify_all();
    }
}

/// The guard of a [`AbortableLock`].
pub(crate) struct AbortableGuard<'a>(&'a AbortableLock);

impl Drop for AbortableGuard<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).given_back += 1;
        self.0.changed.notify_all();
    }
}

/// Runs `run`, and turns a panic into an error.
pub(crate) fn unwound<T>(run: impl FnOnce() -> T) -> std::io::Result<T> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|_| std::io::Error::other("the writing thread panicked"))
}

/// A process ID, to detect a `fork`. A child has none of its parent's threads, and may inherit held locks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process(u32);

impl Process {
    pub(crate) fn this() -> Self {
        Self(std::process::id())
    }

    pub(crate) fn is_this(self) -> bool {
        self.0 == std::process::id()
    }
}

/// A thread that only the process that started it can join.
#[derive(Debug)]
pub(crate) struct Worker {
    thread: thread::JoinHandle<()>,
    process: Process,
}

impl Worker {
    pub(crate) fn start(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        let thread = thread::Builder::new().name(name.into()).spawn(run)?;
        Ok(Self { thread, process: Process::this() })
    }

    /// Whether the thread belongs to this process.
    pub(crate) fn is_here(&self) -> bool {
        self.process.is_this()
    }

    pub(crate) fn is_current(&self) -> bool {
        self.thread.thread().id() == thread::current().id()
    }

    /// Waits for the thread to finish.
    ///
    /// # Errors
    /// If it panicked, or belongs to another process.
    pub(crate) fn join(self) -> Result<(), Box<dyn Any + Send>> {
        if self.is_here() { self.thread.join() } else { Err(Box::new("the thread of another process")) }
    }
}
