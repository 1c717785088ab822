//! Synchronisation primitives that shuttle schedules, for `tests/schedules.rs`.
//!
//! Each notification records its source location, so the test can suppress them one at a time and check that
//! it detects the lost wake-up. Waits never time out here.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::panic::Location;

pub(crate) use shuttle::sync::{Mutex, MutexGuard, mpsc};
pub(crate) use shuttle::thread;

/// The source location of a notification.
type Place = &'static Location<'static>;

// Shuttle runs all threads of a schedule on one OS thread.
thread_local! {
    static LOST: Cell<Option<Place>> = const { Cell::new(None) };
    static SEEN: RefCell<BTreeSet<Place>> = const { RefCell::new(BTreeSet::new()) };
}

/// Runs `run` with the notifications at `lost` suppressed. Returns the locations of all notifications made.
pub fn wake_ups(lost: Option<Place>, run: impl FnOnce()) -> BTreeSet<Place> {
    LOST.set(lost);
    run();
    SEEN.take()
}

#[track_caller]
fn is_lost() -> bool {
    let place = Location::caller();
    SEEN.with_borrow_mut(|seen| seen.insert(place));
    LOST.get() == Some(place)
}

#[derive(Debug, Default)]
pub(crate) struct Condvar(shuttle::sync::Condvar);

impl Deref for Condvar {
    type Target = shuttle::sync::Condvar;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Condvar {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    #[track_caller]
    pub(crate) fn notify_one(&self) {
        if !is_lost() {
            self.0.notify_one();
        }
    }

    #[track_caller]
    pub(crate) fn notify_all(&self) {
        if !is_lost() {
            self.0.notify_all();
        }
    }
}

/// Like `std::sync::OnceLock`, which shuttle lacks.
pub(crate) struct OnceLock<T> {
    value: std::sync::OnceLock<T>,
    lock: Mutex<()>,
    set: Condvar,
}

impl<T> Default for OnceLock<T> {
    fn default() -> Self {
        Self { value: std::sync::OnceLock::new(), lock: Mutex::new(()), set: Condvar::new() }
    }
}

impl<T> OnceLock<T> {
    pub(crate) fn get(&self) -> Option<&T> {
        let _held = self.lock.lock();
        self.value.get()
    }

    pub(crate) fn wait(&self) -> &T {
        let _held =
            self.lock.lock().and_then(|held| self.set.wait_while(held, |()| self.value.get().is_none()));
        self.value.wait()
    }

    #[track_caller]
    pub(crate) fn get_or_init(&self, make: impl FnOnce() -> T) -> &T {
        let _held = self.lock.lock();
        self.set.notify_all();
        self.value.get_or_init(make)
    }
}
