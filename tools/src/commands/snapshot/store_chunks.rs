//! Stores the chunks of an import on several threads, so that reading, hashing and the disk overlap.
//!
//! A thread takes whatever has arrived as one batch, and never waits for more. So a slow stream is stored chunk by chunk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use seawall::{ChunkRef, Error, Refusal, SnapshotReceiver};

/// While some threads wait for their syncs, the others hash and write.
const THREADS: usize = 4;
/// The most chunks and bytes in the queue, and in each thread's batch. Together they are what a crash can cost.
const BATCH_CHUNKS: usize = 8;
const BATCH_BYTES: usize = 8 << 20;

struct Storing<'a> {
    receiver: &'a SnapshotReceiver<'a>,
    queue: Mutex<Receiver<Vec<u8>>>,
    batch_chunks: usize,
    has_failed: AtomicBool,
    on_stored: &'a (dyn Fn(usize) + Sync),
}

impl Storing<'_> {
    fn next_batch(&self) -> Option<Vec<Vec<u8>>> {
        let queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        let first = queue.recv().ok()?;
        Some(std::iter::once(first).chain(queue.try_iter()).take(self.batch_chunks).collect())
    }

    fn work(&self) -> seawall::Result<()> {
        let mut result = Ok(());
        // After an error the queue is still emptied, because the reader may be blocked on it.
        while let Some(batch) = self.next_batch() {
            if result.is_ok() {
                result = self.receiver.put_all(&batch).map(self.on_stored);
                self.has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
            }
        }
        result
    }
}

/// Takes chunks until they end or one is refused, and reports each number of new ones to `on_stored`. Durable on return.
pub(super) fn store_chunks(
    receiver: &SnapshotReceiver<'_>,
    missing: &[ChunkRef],
    mut chunks: impl Iterator<Item = Vec<u8>>,
    on_stored: &(dyn Fn(usize) + Sync),
) -> seawall::Result<()> {
    let largest = missing.iter().map(|part| part.raw_len as usize).fold(1, usize::max);
    let batch_chunks = BATCH_CHUNKS.min(BATCH_BYTES / largest);
    let (sender, queue) = sync_channel(batch_chunks);
    let storing =
        Storing { receiver, queue: queue.into(), batch_chunks, has_failed: false.into(), on_stored };
    thread::scope(|scope| {
        let start = |_| thread::Builder::new().spawn_scoped(scope, || storing.work()).ok();
        let threads: Vec<_> = (0..if batch_chunks > 0 { THREADS } else { 0 }).filter_map(start).collect();
        if threads.is_empty() {
            return chunks.try_for_each(|chunk| receiver.put_all(&[chunk]).map(on_stored));
        }
        while !storing.has_failed.load(Ordering::Relaxed)
            && let Some(chunk) = chunks.next()
        {
            sender.send(chunk).expect("the queue outlives the loop");
        }
        drop(sender);
        let results =
            threads.into_iter().map(|thread| thread.join().expect("storing a chunk does not panic"));
        // A full disk cancels the offer, which is all that the other threads notice.
        let is_consequence = |e: &Error| matches!(e, Error::Transfer { refusal: Refusal::NotOffered, .. });
        results.filter_map(Result::err).min_by_key(is_consequence).map_or(Ok(()), Err)
    })
}
