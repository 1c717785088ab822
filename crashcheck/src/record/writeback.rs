//! Forces the kernel to write dirty mapped pages back to the FUSE recorder.
//!
//! A dirty page can reach the disk at any time, so a store must be in the trace before the calls that follow it. The
//! kernel knows which pages are dirty, so the cost depends on their number and not on the size of the mapping.
//!
//! A dedicated thread opens the root of the mount, calls `syncfs` and closes it. `syncfs` need not wait for the writes,
//! but they and the release of the directory are background requests, which the kernel sends one at a time and in
//! order. When that release arrives, every store has been recorded. However, `syncfs` may skip files while the queue of
//! those requests is long, so after a busy round there is another.
//!
//! The kernel holds back the pages of a file that is being truncated, and the release then overtakes them. The tracer
//! therefore lets no `sync` or `syncfs` overlap a truncation.
//!
//! Two rules prevent deadlocks:
//!
//! - No thread that serves the mount waits for writeback, so those threads are free to receive it.
//! - The thread has its own descriptor table, without `/dev/fuse`. If crashcheck is killed while the thread waits for a
//!   reply, the connection still closes, and the kernel ends the wait.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, OnceLock};
use std::thread::{self, JoinHandle};

use anyhow::Context;
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{Mode, OFlags, openat, syncfs};

use crate::lock;
use crate::sandbox::temp_dirs::at;

/// A round with fewer background requests than this has skipped nothing. The kernel's congestion threshold is 9.
const BUSY: usize = 8;
/// How many busy rounds may bring no new file. The limit is for programs that keep storing in another thread.
const RETRIES: usize = 2;

/// The writeback of one mount. It does nothing until it is started.
#[derive(Debug, Default)]
pub(super) struct Writeback {
    /// Whether the program may have a mapping that is writable or can become so. Each sync then forces writeback.
    may_store: AtomicBool,
    /// Whether it is known to have a writable mapping. Each change then forces writeback too.
    stores: AtomicBool,
    /// Locked while writeback is forced.
    worker: Mutex<Option<Worker>>,
    tid: AtomicU32,
    arrivals: OnceLock<Sender<()>>,
    traffic: Mutex<Traffic>,
}

/// The background requests since writeback was last forced.
#[derive(Debug, Default)]
struct Traffic {
    requests: usize,
    /// The files that received stores.
    files: HashSet<u64>,
}

#[derive(Debug)]
struct Worker {
    thread: JoinHandle<()>,
    requests: Sender<()>,
    /// For each request, whether the thread could open the directory.
    results: Receiver<io::Result<()>>,
    arrivals: Receiver<()>,
}

/// Ends the thread when it is dropped. Until then the thread keeps the mount alive.
pub(super) struct Started<'w>(&'w Writeback);

impl Drop for Started<'_> {
    fn drop(&mut self) {
        if let Some(Worker { thread, requests, .. }) = lock(&self.0.worker).take() {
            drop(requests);
            let _ = thread.join();
        }
    }
}

impl Writeback {
    /// Starts the thread for the mount at `dir`. Unless the program `is_traced`, nobody reports its mappings.
    pub(super) fn start(&self, dir: &Path, is_traced: bool) -> anyhow::Result<Started<'_>> {
        let ((requests, requested), (report, results)) = (channel(), channel());
        let (dir, (announce, tid)) = (dir.to_owned(), channel());
        let thread = thread::Builder::new().name("writeback".to_owned()).spawn(move || {
            let root = drop_descriptors().and_then(|()| at(&dir));
            let Ok(root) = root.map_err(|e| announce.send(Err(e))) else { return };
            let _ = announce.send(Ok(rustix::thread::gettid().as_raw_pid().cast_unsigned()));
            for () in requested {
                let _ = report.send(write_back(&root));
            }
        })?;
        self.tid.store(tid.recv()?.context("starting the writeback thread")?, Ordering::Relaxed);
        let (arrived, arrivals) = channel();
        self.arrivals.get_or_init(|| arrived);
        *lock(&self.worker) = Some(Worker { thread, requests, results, arrivals });
        self.may_store.store(!is_traced, Ordering::Relaxed);
        Ok(Started(self))
    }

    /// Reports a shared mapping of a file that is open for writing.
    pub(super) fn saw_mapping(&self, is_writable: bool) {
        self.may_store.store(true, Ordering::Relaxed);
        self.stores.fetch_or(is_writable, Ordering::Relaxed);
    }

    /// Whether there can be dirty pages.
    pub(super) fn is_needed(&self) -> bool {
        self.may_store.load(Ordering::Relaxed)
    }

    /// Whether writeback must be forced before each change, and not only before each sync.
    pub(super) fn precedes_changes(&self) -> bool {
        self.stores.load(Ordering::Relaxed)
    }

    /// Returns when all earlier stores are recorded. A thread that serves the mount must not call this.
    ///
    /// Each caller gets its own round, because one that has already begun may have passed a page before the store.
    pub(super) fn force(&self) {
        if self.is_needed() {
            lock(&self.worker).iter().for_each(|worker| self.run(worker));
        }
    }

    fn run(&self, worker: &Worker) {
        *lock(&self.traffic) = Traffic::default();
        let (mut files, mut retries) = (0, 0);
        while retries <= RETRIES {
            worker.round();
            let mut traffic = lock(&self.traffic);
            if std::mem::take(&mut traffic.requests) < BUSY {
                return;
            }
            retries += usize::from(traffic.files.len() == files);
            files = traffic.files.len();
        }
    }

    /// Reports a request that the kernel may have queued in the background: a read, a release, or a store to a file.
    pub(super) fn saw_request(&self, stored: Option<u64>) {
        let mut traffic = lock(&self.traffic);
        traffic.requests += 1;
        traffic.files.extend(stored);
    }

    /// Whether a request comes from the writeback thread.
    pub(super) fn is_thread(&self, tid: u32) -> bool {
        tid != 0 && tid == self.tid.load(Ordering::Relaxed)
    }

    /// Reports that the kernel has released the directory that the thread opened.
    pub(super) fn barrier_arrived(&self) {
        let _ = self.arrivals.get().map(|arrivals| arrivals.send(()));
    }
}

impl Worker {
    fn round(&self) {
        if self.requests.send(()).is_ok() && matches!(self.results.recv(), Ok(Ok(()))) {
            let _ = self.arrivals.recv();
        }
    }
}

/// Starts writeback, and queues the release of a directory behind it.
fn write_back(root: &File) -> io::Result<()> {
    let dir = openat(root, ".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    // A store that fails is reported to the program, by its next sync of that file.
    let _ = syncfs(&dir);
    Ok(())
}

/// Gives this thread its own descriptor table, with only the standard streams.
fn drop_descriptors() -> io::Result<()> {
    unshare(CloneFlags::CLONE_FILES)?;
    let open = fs::read_dir("/proc/thread-self/fd")?.flatten();
    let open: Vec<i32> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    // The descriptor that listed them is already closed.
    open.into_iter().filter(|fd| *fd > 2).for_each(|fd| _ = nix::unistd::close(fd));
    Ok(())
}
