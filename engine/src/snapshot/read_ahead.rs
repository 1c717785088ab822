//! Read-ahead for snapshots: worker threads load and verify chunks before the reader asks for them.
//!
//! With `n` threads, each loads every `n`-th chunk and holds at most two. A thread stops at its first error,
//! which is returned in place of the chunk. Dropping the [`Prefetcher`] joins all threads.

use seawall_format::snapshot::ChunkRef;

use crate::snapshot::SnapshotFault;
use crate::sync::Worker;
use crate::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};

type Loaded = Result<Vec<u8>, SnapshotFault>;

pub(super) struct Prefetcher {
    prefetchers: Vec<PrefetchThread>,
    next: usize,
}

/// One thread and its channels.
struct PrefetchThread {
    full: Option<Receiver<Loaded>>,
    empty: Sender<Vec<u8>>,
    thread: Option<Worker>,
}

impl Prefetcher {
    /// Starts the threads, or returns `None` if that fails. `load` makes each thread's function, which loads
    /// a chunk into the buffer that it is given.
    pub(super) fn start<L>(threads: usize, chunks: &[ChunkRef], load: impl Fn() -> L) -> Option<Self>
    where
        L: FnMut(&ChunkRef, Vec<u8>) -> Loaded + Send + 'static,
    {
        let lane =
            |n| PrefetchThread::start(chunks.iter().skip(n).step_by(threads).copied().collect(), load());
        let prefetchers = (0..threads).map(lane).collect::<Option<Vec<_>>>()?;
        Some(Self { prefetchers, next: 0 })
    }

    /// Waits for the next chunk and swaps it into `raw`. `None` if its thread is gone.
    pub(super) fn next(&mut self, raw: &mut Vec<u8>) -> Option<Result<(), SnapshotFault>> {
        let lane = &self.prefetchers[self.next];
        self.next = (self.next + 1) % self.prefetchers.len();
        lane.thread.as_ref().filter(|thread| thread.is_here())?;
        let loaded = lane.full.as_ref()?.recv().ok()?;
        Some(loaded.map(|loaded| {
            // Return the old buffer for reuse. The thread may have finished already.
            let _ = lane.empty.send(std::mem::replace(raw, loaded));
        }))
    }
}

impl PrefetchThread {
    fn start(
        chunks: Vec<ChunkRef>,
        load: impl FnMut(&ChunkRef, Vec<u8>) -> Loaded + Send + 'static,
    ) -> Option<Self> {
        let (loaded, full) = sync_channel(1);
        let (empty, free) = channel();
        let run = move || fill(&chunks, load, &loaded, &free);
        let thread = Worker::start("seawall-snapshot", run).ok()?;
        Some(Self { full: Some(full), empty, thread: Some(thread) })
    }
}

impl Drop for PrefetchThread {
    fn drop(&mut self) {
        // Closing the channel stops the thread.
        self.full = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn fill(
    chunks: &[ChunkRef],
    mut load: impl FnMut(&ChunkRef, Vec<u8>) -> Loaded,
    loaded: &SyncSender<Loaded>,
    free: &Receiver<Vec<u8>>,
) {
    for part in chunks {
        let chunk = load(part, free.try_recv().unwrap_or_default());
        let last = chunk.is_err();
        if loaded.send(chunk).is_err() || last {
            return;
        }
    }
}
