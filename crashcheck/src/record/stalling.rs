//! A directory whose file system can be made to hang, for testing stalled disks.
//!
//! A single FUSE thread serves it, so while that is blocked, all requests queue in the kernel. Unlike one that waits
//! for a real disk, a process that waits here can always be killed.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use fuser::BackgroundSession;

use crate::record::fuse::Recorder;
use crate::record::session::mount;
use crate::record::trace_writer::{SharedTrace, Start};
use crate::sandbox::namespaces;
use crate::sandbox::temp_dirs::at;

/// A directory whose file system can stop answering. Unmounted when it is dropped.
#[derive(Debug)]
pub struct StallingDir {
    dir: PathBuf,
    silence: Arc<Mutex<()>>,
    _session: BackgroundSession,
}

impl StallingDir {
    /// Mounts a pass-through file system over a directory. Call [`sandbox::enter`](crate::program::sandbox::enter)
    /// first.
    ///
    /// # Errors
    /// If it cannot be mounted.
    pub fn mount(dir: &Path) -> anyhow::Result<Self> {
        // A trace without directories records nothing.
        let trace = Arc::new(SharedTrace::new(Start::default(), 0, None));
        let recorder = Recorder::new(at(dir)?, trace, None)?;
        let silence = recorder.silence();
        Ok(Self { dir: dir.to_owned(), silence, _session: mount(recorder, dir, 1)? })
    }

    /// Blocks all requests until the guard is dropped.
    ///
    /// # Panics
    /// If a thread panicked while it held the guard.
    pub fn stall(&self) -> MutexGuard<'_, ()> {
        // Wait until the serving thread has left any earlier stall. Otherwise the lookup below would deadlock.
        let _ = rustix::fs::statfs(&self.dir);
        let guard = self.silence.lock().expect("the lock is not poisoned");
        // The lookup fails, and the thread that answered it then blocks on the guard.
        drop(fs::metadata(self.dir.join(".crashcheck/stall")));
        guard
    }
}

impl Drop for StallingDir {
    fn drop(&mut self) {
        namespaces::unmount(&self.dir);
    }
}
