//! Fetches the chunks of a peer's snapshot. Those that arrive while a batch is being stored form the next batch.

use std::io;
use std::sync::Arc;

use futures_util::future::join;
use seawall::ChunkRef;
use seawall::replica::supervised::Window;
use seawall::vfs::Vfs;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::group::Group;
use crate::overlap::overlap;
use crate::transport::{Pull, Transport};

impl<V: Vfs> Group<V> {
    /// Durably stores the chunks that arrive, even if others fail.
    pub(super) async fn fetch_chunks(
        self: &Arc<Self>,
        peer: &mut impl Transport,
        missing: &[ChunkRef],
    ) -> io::Result<()> {
        let window = Window::for_chunks(missing);
        let hashes = missing.iter().map(|part| part.hash.0).collect();
        let (queue, arrived) = channel(window.limit());
        // The queue closes when this ends.
        let fetching = async move {
            let queue = &queue;
            let fetch = |mut handle, hash| async move { self.fetch_chunk(&mut handle, hash, queue).await };
            for hash in overlap(peer, window, hashes, fetch).await? {
                self.fetch_chunk(peer, hash, queue).await?;
            }
            Ok(())
        };
        let (fetched, stored) = join(fetching, self.store_chunks(arrived, window.limit())).await;
        stored.and(fetched)
    }

    async fn fetch_chunk(
        &self,
        peer: &mut impl Transport,
        hash: [u8; 32],
        queue: &Sender<Vec<u8>>,
    ) -> io::Result<()> {
        let ((), chunk) = self.ask(peer, Pull::Chunk(hash)).await?;
        queue.send(chunk).await.map_err(|_| io::Error::other("an earlier chunk could not be stored"))
    }

    async fn store_chunks(self: &Arc<Self>, mut arrived: Receiver<Vec<u8>>, limit: usize) -> io::Result<()> {
        while let Some(first) = arrived.recv().await {
            let mut batch = vec![first];
            batch.extend((1..limit).map_while(|_| arrived.try_recv().ok()));
            self.receive(move |receiver| receiver.put_all(&batch)).await?;
        }
        Ok(())
    }
}
