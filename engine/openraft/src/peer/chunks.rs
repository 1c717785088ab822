//! Fetches the chunks of a peer's snapshot, a window at a time. One window is stored while the next arrives.

use std::io;
use std::sync::Arc;

use futures_util::future::join;
use seawall::ChunkRef;
use seawall::replica::supervised::Window;
use seawall::vfs::Vfs;
use tokio::time::Instant;

use crate::group::Group;
use crate::transport::{Pull, Transport, unpack};

/// The replies to a window of requests.
#[derive(Default)]
struct Fetched {
    chunks: Vec<Vec<u8>>,
    /// The error of the first call that failed.
    failure: Option<io::Error>,
}

impl<V: Vfs> Group<V> {
    /// Durably stores the chunks that arrive, even if others fail.
    pub(super) async fn fetch_chunks(
        self: &Arc<Self>,
        peer: &mut impl Transport,
        mut missing: &[ChunkRef],
    ) -> io::Result<()> {
        let mut window = Window::new(missing);
        let mut last = Fetched::default();
        while !missing.is_empty() && last.failure.is_none() {
            let parts = window.take(&mut missing);
            let fetching = self.fetch_window(peer, parts, &mut window);
            let (stored, next) = join(self.store_chunks(last.chunks), fetching).await;
            last = stored.and(next)?;
        }
        self.store_chunks(last.chunks).await?;
        last.failure.map_or(Ok(()), Err)
    }

    async fn fetch_window(
        &self,
        peer: &mut impl Transport,
        parts: &[ChunkRef],
        window: &mut Window,
    ) -> io::Result<Fetched> {
        let mut requests = Vec::new();
        for part in parts {
            requests.push(self.scope().request(&Pull::Chunk(part.hash.0), &[])?);
        }
        let begun = Instant::now();
        let replies = peer.call_all(requests).await;
        window.on_answered(begun.elapsed());
        let mut fetched = Fetched::default();
        for reply in replies {
            match reply.and_then(|reply| unpack(self.scope().open_reply(reply)?.0)) {
                Ok(((), chunk)) => fetched.chunks.push(chunk),
                Err(e) => fetched.failure = fetched.failure.or(Some(e)),
            }
        }
        Ok(fetched)
    }

    async fn store_chunks(self: &Arc<Self>, chunks: Vec<Vec<u8>>) -> io::Result<()> {
        if !chunks.is_empty() {
            self.receive(move |receiver| receiver.put_all(&chunks)).await?;
        }
        Ok(())
    }
}
