//! Keeps a sliding window of calls in flight, one for each chunk of a snapshot.

use std::collections::VecDeque;
use std::io;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use seawall::replica::supervised::Window;
use tokio::time::Instant;

use crate::transport::Transport;

/// Runs `transfer` for each hash, concurrently if the transport allows that. Returns the hashes that are left, which the
/// caller must transfer one at a time.
///
/// A call that fails next to others narrows the window, and is repeated. An error is returned only if no calls have overlapped
/// yet, so that the concurrency cannot have caused it.
pub(crate) async fn overlap<P: Transport, F: Future<Output = io::Result<()>>>(
    peer: &mut P,
    mut window: Window,
    mut hashes: VecDeque<[u8; 32]>,
    transfer: impl Fn(P, [u8; 32]) -> F,
) -> io::Result<VecDeque<[u8; 32]>> {
    let mut calls = FuturesUnordered::new();
    let mut has_overlapped = false;
    loop {
        while window.limit() > 1
            && calls.len() < window.size()
            && let Some(handle) = peer.concurrent_handle()
            && let Some(hash) = hashes.pop_front()
        {
            let begun = Instant::now();
            let call = transfer(handle, hash);
            calls.push(async move { (hash, call.await.map(|()| begun.elapsed())) });
        }
        has_overlapped |= calls.len() > 1;
        match calls.next().await {
            None => return Ok(hashes),
            Some((_, Ok(elapsed))) => window.on_answered(elapsed),
            Some((_, Err(error))) if !has_overlapped => return Err(error),
            Some((hash, Err(error))) => {
                tracing::debug!(%error, "repeating a call with fewer in flight");
                hashes.push_front(hash);
                window.on_failed();
            }
        }
    }
}
