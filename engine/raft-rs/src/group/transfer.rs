//! A snapshot of any size between two nodes: raft's message carries the manifest, and the chunks go before it.
//!
//! I own what is held between raft's calls. A leader keeps the snapshot that raft named until the host takes its sender. A
//! follower keeps what has arrived until raft has installed it or has committed more. I know no transport.

use std::sync::{MutexGuard, PoisonError};

use raft::Result;
use raft::eraftpb::Snapshot;
use seawall::vfs::Vfs;
use seawall::{Digest, Error, LogId, Refusal, SnapshotSender};

use super::{Group, Held};
use crate::convert::{failed, stored_configuration};

impl<V: Vfs> Group<V> {
    /// Lets each `MsgSnapshot` of this node carry a manifest in the place of the bytes. The host holds the message back, and
    /// takes the [`sender`](Self::sender). On the follower it calls [`offer`](Self::offer), [`put`](Self::put) for each missing
    /// chunk and [`finish`](Self::finish), and only then `step`. After an error it reports `SnapshotStatus::Failure`: raft
    /// tries again, and the transfer goes on where it was.
    #[must_use]
    pub fn in_chunks(mut self) -> Self {
        self.sends_chunks = true;
        self
    }

    /// Takes the sender for the last `MsgSnapshot` to a peer. It has that snapshot also if a newer one was saved since.
    #[must_use]
    pub fn sender(&self, to: u64) -> Option<SnapshotSender<V>> {
        self.held().senders.remove(&to)
    }

    /// The chunks that this node lacks of a message's snapshot; none if it has a newer one. Blocks, as `put` and `finish` do:
    /// call them on a clone, beside raft's loop.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::offer`].
    pub fn offer(&self, snapshot: &Snapshot) -> Result<Vec<Digest>> {
        match self.engine.snapshot_receiver(self.id).offer(&snapshot.data) {
            Err(Error::StaleSnapshot { .. }) => Ok(Vec::new()),
            missing => Ok(missing.map_err(failed)?.iter().map(|part| part.hash).collect()),
        }
    }

    /// Stores a chunk. Durable on return.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::put`].
    pub fn put(&self, chunk: &[u8]) -> Result<()> {
        self.engine.snapshot_receiver(self.id).put(chunk).map(drop).map_err(failed)
    }

    /// Raft may have the message now. If a ready then has the snapshot, [`Writer::ready`](crate::Writer::ready) installs it with
    /// one record, and the state machine takes the bytes from [`snapshot_reader`](Self::snapshot_reader).
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::finish`]; if the manifest is not of the message's index, term and configuration.
    pub fn finish(&self, snapshot: &Snapshot) -> Result<()> {
        let said = snapshot.get_metadata();
        let id = LogId::new(said.index, said.term);
        let received = match self.engine.snapshot_receiver(self.id).finish(&snapshot.data) {
            // Raft ignores it, and tells the leader how far this node is.
            Err(Error::StaleSnapshot { offered, .. }) if offered == id => return Ok(()),
            received => received.map_err(failed)?,
        };
        if (received.spec().id, &received.spec().membership)
            != (id, &stored_configuration(said.get_conf_state()))
        {
            return Err(self.refused(Refusal::Malformed("it is not of the message that carries it")));
        }
        self.held().received.insert(Digest::of(&snapshot.data), received);
        Ok(())
    }

    pub(crate) fn install_received(&self, manifest: &[u8]) -> Result<()> {
        let received = self.held().received.remove(&Digest::of(manifest));
        let received = received.ok_or_else(|| self.refused(Refusal::NotOffered))?;
        self.engine.snapshot_receiver(self.id).install(received).map(drop).map_err(failed)
    }

    /// Raft installs no snapshot below its commit index.
    pub(crate) fn drop_received_below(&self, commit: u64) {
        self.held().received.retain(|_, received| received.spec().id.index.0 >= commit);
    }

    pub(super) fn held(&self) -> MutexGuard<'_, Held<V>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn refused(&self, refusal: Refusal) -> raft::Error {
        failed(Error::Transfer { group: self.id, refusal })
    }
}
