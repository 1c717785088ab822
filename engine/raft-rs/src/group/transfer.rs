//! Chunked snapshot transfer: raft's message carries only the manifest, and the application sends the chunks first.
//!
//! The leader keeps the snapshot that raft chose until the application takes its sender. The follower keeps a received
//! snapshot until raft installs it or commits past it.

use raft::Result;
use raft::eraftpb::Snapshot;
use seawall::vfs::Vfs;
use seawall::{ChunkRef, Digest, Error, LogId, Refusal, SnapshotSender};

use super::Group;
use crate::convert::stored_configuration;
use crate::error::failed;

/// # Optional: sending large snapshots in chunks
impl<V: Vfs> Group<V> {
    /// Makes each `MsgSnapshot` of this node carry a manifest instead of the snapshot's bytes.
    ///
    /// The application holds the message back and takes the [`sender`](Self::sender). On the follower it calls
    /// [`offer`](Self::offer), [`put_all`](Self::put_all) with the missing chunks and [`finish`](Self::finish), and only then `step`.
    /// After an error it reports `SnapshotStatus::Failure`. Raft then tries again, and the transfer resumes where it stopped.
    #[must_use]
    pub fn in_chunks(mut self) -> Self {
        self.sends_chunks = true;
        self
    }

    /// Takes the sender for the last `MsgSnapshot` to a peer. It still has that snapshot if a newer one was saved since.
    #[must_use]
    pub fn sender(&self, to: u64) -> Option<SnapshotSender<V>> {
        self.held().senders.remove(&to)
    }

    /// Returns the chunks of a message's snapshot that this node lacks, or none if it has a newer snapshot.
    ///
    /// This call, `put_all` and `finish` block on the disk. Call them on a clone of the group, outside raft's loop.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::offer`].
    pub fn offer(&self, snapshot: &Snapshot) -> Result<Vec<Digest>> {
        Ok(self.missing_chunks(snapshot)?.iter().map(|part| part.hash).collect())
    }

    /// [`Self::offer`], with the length of each chunk.
    pub(crate) fn missing_chunks(&self, snapshot: &Snapshot) -> Result<Vec<ChunkRef>> {
        match self.engine.snapshot_receiver(self.id).offer(&snapshot.data) {
            Err(Error::StaleSnapshot { .. }) => Ok(Vec::new()),
            missing => missing.map_err(failed),
        }
    }

    /// Stores a chunk. Durable on return.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::put`].
    #[doc(hidden)]
    pub fn put(&self, chunk: &[u8]) -> Result<()> {
        self.engine.snapshot_receiver(self.id).put(chunk).map(drop).map_err(failed)
    }

    /// Stores chunks, with fewer syncs than one call for each. Durable on return.
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::put_all`].
    pub fn put_all(&self, chunks: &[impl AsRef<[u8]>]) -> Result<()> {
        self.engine.snapshot_receiver(self.id).put_all(chunks).map(drop).map_err(failed)
    }

    /// Completes the transfer, after which the message may be passed to `step`.
    ///
    /// If a `Ready` then holds the snapshot, [`Writer::ready`](crate::Writer::ready) installs it, and the state machine
    /// reads the bytes from [`snapshot_reader`](Self::snapshot_reader).
    ///
    /// # Errors
    /// As [`seawall::SnapshotReceiver::finish`], or if the manifest's index, term or configuration differs from the message's.
    pub fn finish(&self, snapshot: &Snapshot) -> Result<()> {
        let metadata = snapshot.get_metadata();
        let id = LogId::new(metadata.index, metadata.term);
        let received = match self.engine.snapshot_receiver(self.id).finish(&snapshot.data) {
            // Raft ignores it, and tells the leader how far this node is.
            Err(Error::StaleSnapshot { offered, .. }) if offered == id => return Ok(()),
            received => received.map_err(failed)?,
        };
        if (received.spec().id, &received.spec().membership)
            != (id, &stored_configuration(metadata.get_conf_state()))
        {
            return Err(self.refused(Refusal::Malformed("it does not match the message that carries it")));
        }
        self.held().received.insert(Digest::of(&snapshot.data), received);
        Ok(())
    }

    /// Installs a snapshot that [`finish`](Self::finish) accepted. A repeated call, for a retried `Ready`, does nothing.
    pub(crate) fn install_received(&self, id: LogId, manifest: &[u8]) -> Result<()> {
        let received = self.held().received.remove(&Digest::of(manifest));
        let Some(received) = received else {
            return if self.is_installed(id)? { Ok(()) } else { Err(self.refused(Refusal::NotOffered)) };
        };
        self.engine.snapshot_receiver(self.id).install(received).map(drop).map_err(failed)
    }

    fn is_installed(&self, id: LogId) -> Result<bool> {
        let status = self.status()?;
        Ok(status.purged == id && status.snapshot.is_some_and(|pointer| pointer.id == id))
    }

    /// Raft installs no snapshot below its commit index.
    pub(crate) fn drop_received_below(&self, commit: u64) {
        self.held().received.retain(|_, received| received.spec().id.index.0 >= commit);
    }

    fn refused(&self, refusal: Refusal) -> raft::Error {
        failed(Error::Transfer { group: self.id, refusal })
    }
}
