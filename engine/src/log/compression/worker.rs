//! A background thread that compresses part of a large batch, so that the batch is ready sooner.
//!
//! The submitting thread works through the entries from the front, and the assistant from the back, until they meet. The
//! submitting thread never waits: it compresses every entry whose result is not there yet, so a busy or missing assistant
//! costs only speed.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use super::codec::Codec;
use crate::sync::Worker;
use crate::sync::mpsc::{SyncSender, sync_channel};

/// An entry's envelope, or `None` if compression does not make the entry shorter.
pub(super) type Compressed = Option<Arc<[u8]>>;

/// The compressible entries of one batch.
pub(super) struct CompressionJob {
    entries: Vec<(Arc<[u8]>, OnceLock<Compressed>)>,
    /// How many entries the submitting thread has reached.
    reached: AtomicUsize,
}

impl CompressionJob {
    /// The assistant's result for entry `n`, if it has one. It will not start on this entry or an earlier one.
    pub(super) fn reach(&self, n: usize) -> Option<Compressed> {
        self.reached.store(n + 1, Ordering::Relaxed);
        self.entries[n].1.get().cloned()
    }

    fn assist(&self, codec: &Codec) {
        let mut session = codec.session();
        let from_the_back = self.entries.iter().enumerate().rev();
        for (_, (entry, result)) in
            from_the_back.take_while(|(n, _)| *n >= self.reached.load(Ordering::Relaxed))
        {
            result.get_or_init(|| session.compress(entry));
        }
    }
}

/// The handle of the thread. Dropping it ends the thread.
pub(crate) struct CompressionWorker(Option<(SyncSender<Arc<CompressionJob>>, Worker)>);

impl CompressionWorker {
    /// Starts the thread, unless there is only one CPU or that fails.
    pub(crate) fn start(codec: Arc<Codec>) -> Option<Self> {
        std::thread::available_parallelism().ok().filter(|cpus| cpus.get() > 1)?;
        let (sender, jobs) = sync_channel::<Arc<CompressionJob>>(1);
        let run = move || jobs.into_iter().for_each(|job| job.assist(&codec));
        Some(Self(Some((sender, Worker::start("seawall-compress", run).ok()?))))
    }

    /// Offers entries to the thread. Returns `None` if another batch is waiting for it already.
    pub(super) fn offer(&self, entries: impl Iterator<Item = Arc<[u8]>>) -> Option<Arc<CompressionJob>> {
        let entries = entries.map(|entry| (entry, OnceLock::new())).collect();
        let job = Arc::new(CompressionJob { entries, reached: AtomicUsize::new(0) });
        self.0.as_ref()?.0.try_send(job.clone()).ok().map(|()| job)
    }
}

impl Drop for CompressionWorker {
    fn drop(&mut self) {
        let Some((sender, thread)) = self.0.take() else { return };
        if thread.is_here() {
            drop(sender);
            drop(thread.join());
        } else {
            // A forked child may have inherited the channel's lock in the locked state.
            std::mem::forget(sender);
        }
    }
}
