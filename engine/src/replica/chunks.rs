//! Serves snapshot chunks to peers by their hash, and repairs corrupt ones with a peer's copies.

use std::sync::Arc;
use std::time::Duration;

use seawall_format::types::Digest;

use super::Replica;
use crate::engine::{SnapshotSender, Stopwatch};
use crate::snapshot::wire::Refusal;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::vfs::Vfs;

/// A replaced snapshot is kept until no peer has asked for it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The most snapshots that are kept for peers.
const MAX_OUTGOING: usize = 4;

/// The snapshots that peers are fetching, each with the time since its last use. The most recently used is last.
pub(super) type Outgoing<V> = Mutex<Vec<(Arc<SnapshotSender<V>>, Stopwatch)>>;

impl<V: Vfs> Replica<V> {
    /// The manifest of the stored snapshot, for a peer. Its chunks stay available while the peer keeps fetching them, even
    /// if a newer snapshot replaces it.
    pub fn manifest(&self) -> Result<Vec<u8>> {
        let sender = Arc::new(self.engine.snapshot_sender(self.snapshots)?);
        self.keep(&sender);
        Ok(sender.manifest())
    }

    /// A chunk of the stored snapshot, or of one that a peer is fetching, as [`SnapshotSender::chunk`] returns it.
    pub fn chunk(&self, hash: Digest) -> Result<Vec<u8>> {
        let has_it = |sender: &Arc<SnapshotSender<V>>| {
            sender.chunks().binary_search_by_key(&hash, |it| it.hash).is_ok()
        };
        let kept = lock(&self.outgoing).iter().rev().map(|(sender, _)| sender.clone()).find(has_it);
        match kept {
            Some(sender) => sender.chunk(hash).inspect(|_| self.keep(&sender)),
            None => self.engine.snapshot_sender(self.snapshots)?.chunk(hash),
        }
    }

    fn keep(&self, sender: &Arc<SnapshotSender<V>>) {
        let mut outgoing = lock(&self.outgoing);
        outgoing.retain(|(other, _)| other.spec() != sender.spec());
        if outgoing.len() == MAX_OUTGOING {
            outgoing.remove(0);
        }
        outgoing.push((sender.clone(), Stopwatch::start()));
    }

    /// Lets go of the snapshots that peers have stopped fetching, and of all on a nearly full disk. Returns whether none is
    /// left.
    pub fn release_idle_snapshots(&self) -> bool {
        let mut outgoing = lock(&self.outgoing);
        let has_room = outgoing.is_empty() || !self.engine.is_low_on_space();
        outgoing.retain(|(_, idle)| has_room && idle.elapsed() < IDLE_TIMEOUT);
        outgoing.is_empty()
    }

    /// Reads the whole snapshot, and returns the chunks to fetch from a peer. There are none if the manifest is corrupt too.
    pub fn damaged_chunks(&self) -> Result<Vec<Digest>> {
        match self.engine.snapshot_reader(self.snapshots) {
            Ok(reader) => Ok(reader.damaged_chunks().into_iter().map(|(part, _)| part.hash).collect()),
            Err(Error::Snapshot { .. } | Error::NoSnapshot { .. } | Error::UnknownGroup { .. }) => {
                Ok(Vec::new())
            }
            Err(e) => Err(e),
        }
    }

    /// Replaces a corrupt chunk with what a peer's [`Replica::chunk`] returned. The peer's snapshot may be of another index.
    /// Durable on return.
    pub fn repair_chunk(&self, chunk: &[u8]) -> Result<()> {
        match self.engine.repair_sent_chunk(self.snapshots, chunk) {
            // A new snapshot has replaced the corrupt one meanwhile.
            Ok(_) | Err(Error::Transfer { refusal: Refusal::ForeignChunk, .. }) => Ok(()),
            Err(e) => Err(e),
        }
    }
}
