//! Serves snapshot chunks to peers by their hash, and repairs corrupt ones with a peer's copies.

use std::sync::Arc;
use std::time::Duration;

use seawall_format::types::Digest;

use super::RawReplica;
use crate::engine::{RawSnapshotSender, Stopwatch};
use crate::snapshot::wire::Refusal;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};

/// A replaced snapshot is kept until no peer has asked for it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The most snapshots that are kept for peers.
const MAX_OUTGOING: usize = 4;

/// The snapshots that peers are fetching, each with the time since its last use. The most recently used is last.
pub(super) type Outgoing = Mutex<Vec<(Arc<RawSnapshotSender>, Stopwatch)>>;

impl RawReplica {
    pub fn manifest(&self) -> Result<Vec<u8>> {
        let sender = Arc::new(self.engine.snapshot_sender(self.snapshots)?);
        self.keep(&sender);
        Ok(sender.manifest())
    }

    pub fn chunk(&self, hash: Digest) -> Result<Vec<u8>> {
        let has_it = |sender: &Arc<RawSnapshotSender>| {
            sender.chunks().binary_search_by_key(&hash, |it| it.hash).is_ok()
        };
        let kept = lock(&self.outgoing).iter().rev().map(|(sender, _)| sender.clone()).find(has_it);
        match kept {
            Some(sender) => sender.chunk(hash).inspect(|_| self.keep(&sender)),
            None => self.engine.snapshot_sender(self.snapshots)?.chunk(hash),
        }
    }

    fn keep(&self, sender: &Arc<RawSnapshotSender>) {
        let mut outgoing = lock(&self.outgoing);
        outgoing.retain(|(other, _)| other.spec() != sender.spec());
        if outgoing.len() == MAX_OUTGOING {
            outgoing.remove(0);
        }
        outgoing.push((sender.clone(), Stopwatch::start()));
    }

    pub fn release_idle_snapshots(&self) -> bool {
        let mut outgoing = lock(&self.outgoing);
        let has_room = outgoing.is_empty() || !self.engine.is_low_on_space();
        outgoing.retain(|(_, idle)| has_room && idle.elapsed() < IDLE_TIMEOUT);
        outgoing.is_empty()
    }

    pub fn damaged_chunks(&self) -> Result<Vec<Digest>> {
        match self.engine.snapshot_reader(self.snapshots) {
            Ok(reader) => Ok(reader.damaged_chunks().into_iter().map(|(part, _)| part.hash).collect()),
            Err(Error::Snapshot { .. } | Error::NoSnapshot { .. } | Error::UnknownGroup { .. }) => {
                Ok(Vec::new())
            }
            Err(e) => Err(e),
        }
    }

    pub fn repair_chunk(&self, chunk: &[u8]) -> Result<()> {
        match self.engine.repair_sent_chunk(self.snapshots, chunk) {
            // A new snapshot has replaced the corrupt one meanwhile.
            Ok(_) | Err(Error::Transfer { refusal: Refusal::ForeignChunk, .. }) => Ok(()),
            Err(e) => Err(e),
        }
    }
}
