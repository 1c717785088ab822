//! Locks whose holder may have panicked or may never return, and threads that a forked child does not have.
//!
//! I own three rules. Nobody panics because somebody else did: what a panic may have left half done, the owner of
//! the lock says and sees to (see commit for the front and the log). Nobody waits for a thread of another process,
//! nor for a call that hangs once the store is given up. What the commit queue blocks on comes from here, so that a scheduler can
//! take its place. I know nothing of what is locked, nor of what a thread does.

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

/// Takes a lock, whatever became of who held it last.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A right that one thread has at a time, in the order of asking, over calls that may never return. Who waits for it is
/// sent away when it is withdrawn.
#[derive(Default)]
pub(crate) struct Right {
    state: Mutex<RightState>,
    changed: Condvar,
}

#[derive(Default)]
struct RightState {
    asked: u64,
    given_back: u64,
    is_withdrawn: bool,
}

impl Right {
    /// Waits for the right; `None` once it was withdrawn.
    pub(crate) fn take(&self) -> Option<Taken<'_>> {
        let mut state = lock(&self.state);
        let before = state.asked;
        state.asked += 1;
        let state = self.changed.wait_while(state, |state| state.given_back < before && !state.is_withdrawn);
        let is_withdrawn = state.unwrap_or_else(PoisonError::into_inner).is_withdrawn;
        (!is_withdrawn).then(|| Taken(self))
    }

    pub(crate) fn is_taken(&self) -> bool {
        let state = lock(&self.state);
        state.given_back < state.asked
    }

    /// Whether somebody waits for who has the right.
    pub(crate) fn is_wanted(&self) -> bool {
        let state = lock(&self.state);
        state.given_back + 1 < state.asked
    }

    /// Nobody gets the right any more. Waits for nobody who has it.
    pub(crate) fn withdraw(&self) {
        lock(&self.state).is_withdrawn = true;
        self.changed.notify_all();
    }
}

/// Says that its holder alone has the right.
pub(crate) struct Taken<'a>(&'a Right);

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        lock(&self.0.state).given_back += 1;
        self.0.changed.notify_all();
    }
}

/// What `run` says; if it panics, an error that says so.
pub(crate) fn unwound<T>(run: impl FnOnce() -> T) -> std::io::Result<T> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|_| std::io::Error::other("the writing thread panicked"))
}

/// The process that made something. A child that was forked since has none of its threads, and maybe locks that
/// nobody gives back.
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

/// A thread that the process that started it can wait for.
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

    /// Whether the thread is one of this process.
    pub(crate) fn is_here(&self) -> bool {
        self.process.is_this()
    }

    /// Whether this is the thread at hand.
    pub(crate) fn is_current(&self) -> bool {
        self.thread.thread().id() == thread::current().id()
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// It panicked; or it is another process's, and what it did there is not known.
    pub(crate) fn join(self) -> Result<(), Box<dyn Any + Send>> {
        if self.is_here() { self.thread.join() } else { Err(Box::new("the thread of another process")) }
    }
}
