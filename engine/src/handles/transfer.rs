//! The handles of a snapshot transfer between stores. The application provides the transport.

use std::fmt;
use std::marker::PhantomData;

use seawall_format::types::{Digest, SnapshotPointer};

use super::{Erased, SnapshotReader};
use crate::engine::{RawReceived, RawSnapshotReceiver, RawSnapshotSender};
use crate::snapshot::SnapshotSpec;
use crate::types::error::Result;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;
#[cfg(doc)]
use crate::{Error, Refusal};
use seawall_format::snapshot::ChunkRef;

/// Serves the manifest and the chunks of a snapshot to peers. It keeps no state about a peer, so a new sender can resume a
/// transfer after a restart. It can be shared between threads.
pub struct SnapshotSender<V: Vfs = OsVfs> {
    raw: RawSnapshotSender,
    vfs: Erased<V>,
}

/// Creates a sender without a rate limit, for example from the reader of a read-only [`Store`](crate::Store).
impl<V: Vfs> From<SnapshotReader<V>> for SnapshotSender<V> {
    fn from(reader: SnapshotReader<V>) -> Self {
        Self::new(reader.raw.into())
    }
}

impl<V: Vfs> SnapshotSender<V> {
    pub(super) fn new(raw: RawSnapshotSender) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// The snapshot's group, log id and membership.
    #[must_use]
    #[doc(hidden)]
    pub fn spec(&self) -> &SnapshotSpec {
        self.raw.spec()
    }

    /// The distinct chunks, ordered by hash.
    #[must_use]
    pub fn chunks(&self) -> &[ChunkRef] {
        self.raw.chunks()
    }

    /// The encoded manifest, for [`SnapshotReceiver::offer`]. Its size is about 36 bytes per chunk, plus the membership.
    #[must_use]
    pub fn manifest(&self) -> Vec<u8> {
        self.raw.manifest()
    }

    /// A verified chunk in its stored, compressed form, for [`SnapshotReceiver::put`]. Blocks for the rate limit.
    ///
    /// # Errors
    /// [`Refusal::ForeignChunk`] if the snapshot has no such chunk, or [`Error::Snapshot`] if the local copy is corrupt.
    pub fn chunk(&self, hash: Digest) -> Result<Vec<u8>> {
        self.raw.chunk(hash)
    }
}

/// Receives a peer's snapshot for one group: call `offer`, `put` or `put_all` with the missing chunks, `finish` and `install`.
///
/// The store keeps the state of the transfer, even across restarts, so you can create a receiver for each message, on any
/// thread. Every call blocks. If the group is removed and created again, calls fail with [`Refusal::OtherIncarnation`].
pub struct SnapshotReceiver<'a, V: Vfs = OsVfs> {
    raw: RawSnapshotReceiver<'a>,
    vfs: Erased<V>,
}

impl<'a, V: Vfs> SnapshotReceiver<'a, V> {
    pub(super) fn new(raw: RawSnapshotReceiver<'a>) -> Self {
        Self { raw, vfs: PhantomData }
    }
}

impl<V: Vfs> SnapshotReceiver<'_, V> {
    /// Starts or resumes a transfer, and returns the chunks that the store is missing. Durable on return.
    ///
    /// A different manifest replaces the previous offer, and the chunks that they share are kept. It may be an older
    /// snapshot, because a new leader may have no other. Existing chunks are verified once per manifest and open.
    ///
    /// # Errors
    /// [`Error::Transfer`], [`Error::StaleSnapshot`], or [`Error::Overloaded`] if other incoming transfers use up the
    /// limits. [`Error::NoSpace`] if the group's last transfer has filled the disk within a minute, and this one would too.
    pub fn offer(&self, manifest: &[u8]) -> Result<Vec<ChunkRef>> {
        self.raw.offer(manifest)
    }

    /// Verifies and stores a chunk. Returns `false` if it was already stored. Durable on return. Blocks for the rate limit.
    ///
    /// # Errors
    /// After [`Error::Transfer`], the transfer can continue. [`Error::NoSpace`] cancels it, to free the space for the log.
    pub fn put(&self, chunk: &[u8]) -> Result<bool> {
        self.raw.put(chunk)
    }

    /// Like [`put`](Self::put) for several chunks, whose writes overlap and share a sync of the directory. Returns how many
    /// were not stored yet. Durable on return, so receive the next batch meanwhile.
    ///
    /// # Errors
    /// Like `put`. If a chunk is refused, the others have still been stored.
    pub fn put_all(&self, chunks: &[impl AsRef<[u8]>]) -> Result<usize> {
        self.raw.put_all(&Vec::from_iter(chunks.iter().map(AsRef::as_ref)))
    }

    /// Makes all files of the offered snapshot durable. Raft can then decide whether to [install](Self::install) it.
    ///
    /// # Errors
    /// [`Refusal::Incomplete`] if chunks are missing, or [`Refusal::NotOffered`] if this is not the latest offer.
    pub fn finish(&self, manifest: &[u8]) -> Result<Received<V>> {
        self.raw.finish(manifest).map(Received::new)
    }

    /// Atomically replaces the group's snapshot and membership and updates its log, like
    /// [`SnapshotWriter::install`](crate::SnapshotWriter::install). Durable on return.
    pub fn install(&self, received: Received<V>) -> Result<SnapshotPointer> {
        self.raw.install(received.raw)
    }

    /// Cancels the transfer, if any, and frees its space without waiting for
    /// [`max_incoming_idle`](crate::Options::max_incoming_idle). This is not durable: the offer may reappear after a crash.
    pub fn cancel(&self) {
        self.raw.cancel();
    }
}

/// A complete snapshot that has been received but not installed. It stays installable even if another is offered.
#[must_use = "nothing changes before it is installed"]
pub struct Received<V: Vfs = OsVfs> {
    raw: RawReceived,
    vfs: Erased<V>,
}

impl<V: Vfs> Received<V> {
    pub(super) fn new(raw: RawReceived) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// The snapshot's group, log id and membership.
    #[must_use]
    #[doc(hidden)]
    pub fn spec(&self) -> &SnapshotSpec {
        self.raw.spec()
    }
}

impl<V: fmt::Debug + Vfs> fmt::Debug for SnapshotSender<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}

impl<V: fmt::Debug + Vfs> fmt::Debug for Received<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}
