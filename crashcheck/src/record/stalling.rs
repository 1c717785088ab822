//! A directory on a file system that stops answering when it is told to, as a disk does that hangs.
//!
//! I own the silence. One thread serves the mount: what was asked before is answered, and what is asked for meanwhile
//! waits in the kernel. A process that waits so can be ended, which one that waits for a disk cannot always be.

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
    /// Mounts a file system over a directory, which does there all that it is asked for. This process must have entered
    /// its namespace ([`namespaces::enter`]).
    ///
    /// # Errors
    /// If it cannot be mounted.
    pub fn mount(dir: &Path) -> anyhow::Result<Self> {
        // A trace that knows no directory takes nothing.
        let trace = Arc::new(SharedTrace::new(Start::default(), 0, None));
        let recorder = Recorder::new(at(dir)?, trace, None)?;
        let silence = recorder.silence();
        Ok(Self { dir: dir.to_owned(), silence, _session: mount(recorder, dir, 1)? })
    }

    /// Nothing is answered any more until the guard is dropped.
    ///
    /// # Panics
    /// If a thread panicked while it held the guard.
    pub fn stall(&self) -> MutexGuard<'_, ()> {
        // Answered once the thread has left an earlier silence; else it would wait for this guard with that question.
        let _ = rustix::fs::statfs(&self.dir);
        let guard = self.silence.lock().expect("nobody panics under the silence");
        // No such file; but the thread that says so then waits for the guard.
        drop(fs::metadata(self.dir.join(".crashcheck/stall")));
        guard
    }
}

impl Drop for StallingDir {
    fn drop(&mut self) {
        namespaces::unmount(&self.dir);
    }
}
