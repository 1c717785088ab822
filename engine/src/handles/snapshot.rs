//! [`SnapshotWriter`] and [`SnapshotReader`]: the handles that stream a snapshot's bytes.

use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;

use seawall_format::types::{Digest, GroupId, Identity, Incarnation, LogId, SnapshotPointer};

use super::Erased;
use crate::engine::RawSnapshotWriter;
use crate::snapshot::reader::RawSnapshotReader;
use crate::snapshot::usage::ChunkUse;
use crate::snapshot::{SnapshotFault, SnapshotSpec};
use crate::sync::Mutex;
use crate::types::error;
use crate::vfs::{DynVfs, Vfs};
use seawall_format::snapshot::ChunkRef;

/// Streams a snapshot to disk, chunk by chunk, through [`io::Write`]. Created by [`Engine::snapshot_writer`](crate::Engine::snapshot_writer).
pub struct SnapshotWriter<'a, V: Vfs> {
    raw: RawSnapshotWriter<'a>,
    vfs: Erased<V>,
}

impl<'a, V: Vfs> SnapshotWriter<'a, V> {
    pub(super) fn new(raw: RawSnapshotWriter<'a>) -> Self {
        Self { raw, vfs: PhantomData }
    }
}

impl<V: Vfs> SnapshotWriter<'_, V> {
    /// Copies everything from `reader` into the snapshot, and returns the number of bytes. This is faster than
    /// [`io::copy`], because the worker threads take turns reading, and each compresses the chunk that it has read.
    ///
    /// # Errors
    /// Any error of `write` or of the reader. After a reader's error, `flush` succeeds and the snapshot has the bytes read
    /// so far.
    pub fn read_from(&mut self, mut reader: impl io::Read + Send) -> io::Result<u64> {
        self.raw.read_from(&mut reader)
    }

    /// Publishes a snapshot of the local state machine. Its log id must be that of an entry in the log. The snapshot is
    /// durable on return, and the log can then be compacted up to it.
    pub fn publish(self) -> error::Result<SnapshotPointer> {
        self.raw.publish()
    }

    /// Installs a snapshot from a leader, and updates the log in the same atomic step. Durable on return. If the log has
    /// the snapshot's last entry, later entries are kept. Otherwise the log is emptied, and continues after the snapshot.
    pub fn install(self) -> error::Result<SnapshotPointer> {
        self.raw.install()
    }
}

impl<V: Vfs> io::Write for SnapshotWriter<'_, V> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.raw.write(buf)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.raw.flush()
    }
}

/// Streams a snapshot through [`io::Read`], or without a copy through [`io::BufRead`]. Each chunk is verified
/// before it is returned. A read error names the file and its fault, and does not advance the reader.
pub struct SnapshotReader<V: Vfs> {
    pub(super) raw: RawSnapshotReader,
    vfs: Erased<V>,
}

impl<V: Vfs> SnapshotReader<V> {
    pub(super) fn new(raw: RawSnapshotReader) -> Self {
        Self { raw, vfs: PhantomData }
    }

    /// Opens the snapshot with this digest, and verifies its manifest.
    ///
    /// # Errors
    /// If the manifest is missing, unreadable, corrupt, too new or from another store.
    #[doc(hidden)]
    pub fn open(vfs: &V, identity: &Identity, digest: Digest) -> Result<Self, SnapshotFault> {
        RawSnapshotReader::open(&DynVfs::new(vfs.clone()), identity, digest).map(Self::new)
    }

    /// Loads and verifies chunks ahead of the reader on this many threads. Each uses memory for three chunks.
    #[must_use]
    #[doc(hidden)]
    pub fn on_threads(self, threads: usize) -> Self {
        Self::new(self.raw.on_threads(threads))
    }

    /// Like [`open`](Self::open), but keeps the files until the reader is dropped, even if the snapshot is
    /// replaced.
    ///
    /// # Errors
    /// Those of [`open`](Self::open), and `Missing` if the snapshot is no longer referenced.
    #[doc(hidden)]
    pub fn open_pinned(
        vfs: &V,
        identity: &Identity,
        digest: Digest,
        known: &Arc<Mutex<ChunkUse>>,
    ) -> Result<Self, SnapshotFault> {
        RawSnapshotReader::open_pinned(&DynVfs::new(vfs.clone()), identity, digest, known).map(Self::new)
    }

    /// The last entry that the snapshot covers.
    #[must_use]
    pub fn id(&self) -> LogId {
        self.raw.id()
    }

    /// The group that the snapshot belongs to.
    #[must_use]
    #[doc(hidden)]
    pub fn group(&self) -> GroupId {
        self.raw.group()
    }

    /// The group's incarnation, which distinguishes it from removed groups with the same ID.
    #[must_use]
    #[doc(hidden)]
    pub fn incarnation(&self) -> Incarnation {
        self.raw.incarnation()
    }

    /// The membership at the last covered entry.
    #[must_use]
    pub fn membership(&self) -> &[u8] {
        self.raw.membership()
    }

    /// The snapshot's uncompressed length in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.raw.len()
    }

    /// Whether the snapshot's length is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.raw.is_empty()
    }

    /// The snapshot's metadata.
    #[must_use]
    #[doc(hidden)]
    pub fn spec(&self) -> &SnapshotSpec {
        self.raw.spec()
    }

    /// The chunks, in order.
    #[must_use]
    #[doc(hidden)]
    pub fn chunks(&self) -> &[ChunkRef] {
        self.raw.chunks()
    }

    /// Reads and verifies one chunk, and returns its uncompressed bytes.
    ///
    /// # Errors
    /// If the chunk's file is missing, unreadable or invalid.
    pub fn read_chunk(&self, part: &ChunkRef) -> Result<Vec<u8>, SnapshotFault> {
        self.raw.read_chunk(part)
    }

    /// Reads every chunk and lists those that are damaged.
    #[must_use]
    pub fn damaged_chunks(&self) -> Vec<(ChunkRef, SnapshotFault)> {
        self.raw.damaged_chunks()
    }
}

impl<V: Vfs> io::Read for SnapshotReader<V> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.raw.read(out)
    }
}

/// Returns the rest of the current chunk without copying it.
impl<V: Vfs> io::BufRead for SnapshotReader<V> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.raw.fill_buf()
    }

    fn consume(&mut self, n: usize) {
        self.raw.consume(n);
    }
}

impl<V: Vfs> fmt::Debug for SnapshotReader<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}
