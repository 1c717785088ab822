//! Keeps caches of open files from using up the descriptors of the process.
//!
//! A cache takes what is free, so without this a call that works under a low limit could fail under a higher one.

use std::io;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::OutOfDescriptors;

/// Holds files open only for speed.
pub(crate) trait HandleCache: Send + Sync {
    /// Closes them all, and returns how many there were.
    fn close_all(&self) -> usize;
}

/// The limit belongs to the process, and so does this list.
static CACHES: Mutex<Vec<Weak<dyn HandleCache>>> = Mutex::new(Vec::new());

pub(crate) fn register(cache: &Arc<impl HandleCache + 'static>) {
    let mut caches = CACHES.lock().unwrap_or_else(PoisonError::into_inner);
    caches.retain(|cache| cache.strong_count() > 0);
    caches.push(Arc::<_>::downgrade(cache) as _);
}

/// Runs a call that needs a descriptor. If none is free, closes all cached files and runs it once more.
pub(super) fn with_room<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    match open().map_err(OutOfDescriptors::of_opening) {
        Err(e) if OutOfDescriptors::carried(&e).is_some() && close_cached() > 0 => {
            open().map_err(OutOfDescriptors::of_opening)
        }
        opened => opened,
    }
}

fn close_cached() -> usize {
    let caches = CACHES.lock().unwrap_or_else(PoisonError::into_inner).clone();
    caches.iter().filter_map(Weak::upgrade).map(|cache| cache.close_all()).sum()
}

/// The most files that one cache may hold, so that the application's own calls find descriptors too.
#[cfg(target_os = "linux")]
pub(super) fn share_of_cache() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit / 4).ok()).unwrap_or(usize::MAX)
}

#[cfg(not(target_os = "linux"))]
pub(super) fn share_of_cache() -> usize {
    usize::MAX
}
