//! Writes a snapshot: cuts a byte stream into chunks, then publishes a manifest.
//!
//! Chunks are written as they fill, on the caller's thread or on workers. [`SnapshotBuilder::finish`] waits
//! until they are synced, writes and syncs the manifest, and then syncs the directory. The caller follows
//! with [`ChunkUse::point`] or [`discard`](super::collect::discard).
//!
//! After an error, the builder's files are removed and every call fails. A later call may report a chunk's
//! error.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use mincdc::{MinCdcHash4, SliceChunker};
use seawall_format::layout::Field;
use seawall_format::snapshot::{
    ChunkBytes, ChunkRef, FileName, MAX_CHUNK_BYTES, MAX_CHUNKS, MAX_MEMBERSHIP_BYTES, Manifest,
};
use seawall_format::types::Digest;

use crate::snapshot::load::read_manifest;
use crate::snapshot::usage::{BLOCK, ChunkUse};
use crate::snapshot::writer::{Packer, Writer, Writers};
use crate::snapshot::{SnapshotSpec, graver};
use crate::sync::{Mutex, lock};
use crate::vfs::DynVfs;

mod pull;

/// A durable snapshot that no pointer record refers to yet. Its files stay until [`ChunkUse::point`],
/// [`discard`](super::collect::discard) or the next open, so it is safe to drop if the pointer's outcome is
/// unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "no pointer names it yet"]
pub(crate) struct SealedSnapshot {
    /// The manifest's hash, by which a pointer refers to the snapshot.
    pub digest: Digest,
    /// The number of chunks.
    pub chunks: u32,
    /// The number of raw bytes.
    pub bytes: u64,
    /// Live files that were found corrupt and have been rewritten.
    pub repaired: Vec<String>,
}

/// Takes a snapshot's bytes through [`io::Write`]. Dropping it unfinished removes its files.
pub(crate) struct SnapshotBuilder {
    spec: SnapshotSpec,
    chunk_bytes: usize,
    known: Arc<Mutex<ChunkUse>>,
    writer: Arc<Writer>,
    packer: Packer,
    /// The number of worker threads, which start with the first full chunk.
    threads: usize,
    others: Option<Writers>,
    /// Space for a chunk header, followed by raw bytes. Between calls it holds less than one chunk.
    buffer: Vec<u8>,
    chunks: Vec<ChunkRef>,
    /// The chunks that have been written or queued.
    given: BTreeSet<Digest>,
    total: u64,
    spent: bool,
    /// The text of the error that ended it. A serializer may swallow that error, so later calls repeat it.
    failure: String,
}

impl SnapshotBuilder {
    /// A builder of an empty snapshot. Makes no file.
    ///
    /// # Errors
    /// `InvalidInput` if the membership or the chunk size is beyond the format's bounds.
    pub(crate) fn new(
        vfs: DynVfs,
        spec: SnapshotSpec,
        zstd_level: Option<i32>,
        chunk_bytes: u32,
        known: Arc<Mutex<ChunkUse>>,
    ) -> io::Result<Self> {
        if !(1..=MAX_CHUNK_BYTES).contains(&chunk_bytes) {
            return Err(invalid("the chunk size must be between 1 byte and 64 MiB"));
        }
        if u32::try_from(spec.membership.len()).is_ok_and(|len| len <= MAX_MEMBERSHIP_BYTES) {
            let writer = Arc::new(Writer::new(vfs, spec.identity.store, known.clone()));
            Ok(Self {
                spec,
                chunk_bytes: usize::try_from(chunk_bytes).expect("at least 32-bit"),
                known,
                writer,
                packer: Packer::new(zstd_level)?,
                threads: 0,
                others: None,
                buffer: vec![0; ChunkBytes::LEN],
                chunks: Vec::new(),
                given: BTreeSet::new(),
                total: 0,
                spent: false,
                failure: String::new(),
            })
        } else {
            Err(invalid("the membership must be at most 1 MiB"))
        }
    }

    /// Creates a builder that already has a manifest's chunks. They must be synced, and held during this
    /// call.
    pub(crate) fn of_synced(
        vfs: DynVfs,
        manifest: &Manifest,
        known: Arc<Mutex<ChunkUse>>,
    ) -> io::Result<Self> {
        let mut builder = Self::new(vfs, manifest.spec.clone(), None, manifest.chunk_bytes, known)?;
        manifest.chunks.iter().for_each(|part| builder.writer.share(FileName::Chunk(part.hash)));
        (builder.chunks, builder.total) = (manifest.chunks.clone(), manifest.total);
        Ok(builder)
    }

    /// Compresses, writes and syncs full chunks on this many worker threads, with a queue of the same length.
    /// With 0, the caller's thread does the work.
    #[must_use]
    pub(crate) fn on_threads(mut self, threads: usize) -> Self {
        self.threads = threads;
        self
    }

    /// Makes the snapshot's files durable. The caller writes the pointer record.
    ///
    /// # Errors
    /// If a write, sync or rename fails. The error names the file, and the builder's files are removed.
    pub(crate) fn finish(mut self) -> io::Result<SealedSnapshot> {
        self.seal().map_err(|error| self.fail(error))
    }

    /// Durably rewrites one chunk of a live snapshot, if it is corrupt.
    ///
    /// # Errors
    /// If a write, sync or rename fails.
    pub(crate) fn restore(mut self, raw: &[u8]) -> io::Result<()> {
        Arc::get_mut(&mut self.writer).expect("a new builder has no threads").is_repair = true;
        self.buffer.extend_from_slice(raw);
        self.cut(self.buffered())?;
        self.writer.sync_names()
    }

    fn seal(&mut self) -> io::Result<SealedSnapshot> {
        self.check_unspent()?;
        if self.buffered() > 0 {
            self.cut(self.buffered())?;
        }
        self.others.take().map_or(Ok(()), Writers::finish)?;
        let manifest = Manifest {
            spec: self.spec.clone(),
            chunk_bytes: u32::try_from(self.chunk_bytes).expect("bounded by new"),
            total: self.total,
            chunks: std::mem::take(&mut self.chunks),
        };
        let bytes = manifest.encode();
        let digest = Digest::of(&bytes);
        let identity = self.spec.identity;
        let read = |vfs: &DynVfs| read_manifest(vfs, &identity, digest).map(drop);
        self.writer.in_batch(|batch| batch.place(FileName::Manifest(digest), || Ok(&bytes), read))?;
        self.writer.sync_names()?;
        // A long snapshot may have lost its first chunks to a cleanup. Once it is published, the log is compacted on its account.
        self.given.iter().try_for_each(|hash| self.writer.check_exists(FileName::Chunk(*hash)))?;

        lock(&self.known).sealed(digest, &manifest);
        self.spent = true;
        Ok(SealedSnapshot {
            digest,
            chunks: u32::try_from(manifest.chunks.len()).expect("bounded by cut"),
            bytes: self.total,
            repaired: self.writer.keep(),
        })
    }

    pub(crate) fn len(&self) -> u64 {
        self.total + self.buffered() as u64
    }

    /// Whether it has failed, or is finished.
    pub(crate) fn is_spent(&self) -> bool {
        self.spent
    }

    fn buffered(&self) -> usize {
        self.buffer.len() - ChunkBytes::LEN
    }

    fn check_unspent(&self) -> io::Result<()> {
        if self.spent {
            Err(io::Error::other(format!("the snapshot writer failed earlier: {}", self.failure)))
        } else {
            Ok(())
        }
    }

    /// The length of the first chunk in `raw`, which has at least `chunk_bytes` bytes. Boundaries are
    /// content-defined, so that chunks after an insertion can still be shared.
    fn boundary(&self, raw: &[u8]) -> usize {
        let least = (self.chunk_bytes / 4).max(BLOCK).min(self.chunk_bytes);
        let mut chunks = SliceChunker::new(raw, least, self.chunk_bytes, MinCdcHash4::new());
        chunks.next().expect("there are bytes").len()
    }

    fn list(&mut self, hash: Digest, len: usize) -> io::Result<ChunkRef> {
        if self.chunks.len() >= usize::try_from(MAX_CHUNKS).expect("at least 32-bit") {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                "more than 2^20 chunks: use larger ones",
            ));
        }
        let raw_len = u32::try_from(len).expect("bounded by the chunk size");
        let part = ChunkRef { hash, raw_len };
        self.chunks.push(part);
        self.total += u64::from(raw_len);
        Ok(part)
    }

    /// Turns the first `len` buffered bytes into a chunk.
    fn cut(&mut self, len: usize) -> io::Result<()> {
        let part = self.list(Digest::of(&self.buffer[ChunkBytes::LEN..][..len]), len)?;
        if self.given.insert(part.hash) {
            let full = self.buffered() == self.chunk_bytes;
            if full && self.threads > 0 && self.others.is_none() {
                self.others = Writers::start(self.threads, &self.writer, self.packer.level());
            }
            if full && let Some(others) = &self.others {
                return others.give(part, &mut self.buffer);
            }
            self.writer.in_batch(|batch| batch.place_chunk(&part, &mut self.buffer, &mut self.packer))?;
        }
        self.buffer.drain(ChunkBytes::LEN..ChunkBytes::LEN + len);
        Ok(())
    }

    /// Releases all holds and removes the unused files. Returns a worker's error if it has not been reported.
    fn abandon(&mut self) -> Option<io::Error> {
        self.spent = true;
        let untold = self.others.take().and_then(|others| others.finish().err());
        self.writer.abandon();
        untold
    }

    /// Abandons the snapshot after an error, and returns the error to report.
    fn fail(&mut self, error: io::Error) -> io::Error {
        let error = self.abandon().into_iter().fold(error, graver);
        self.failure = error.to_string();
        error
    }
}

impl io::Write for SnapshotBuilder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check_unspent()?;
        let taken = bytes.len().min(self.chunk_bytes - self.buffered());
        self.buffer.extend_from_slice(&bytes[..taken]);
        if self.buffered() == self.chunk_bytes {
            self.cut(self.boundary(&self.buffer[ChunkBytes::LEN..])).map_err(|error| self.fail(error))?;
        }
        Ok(taken)
    }

    /// Does nothing, because chunk boundaries depend only on the content.
    fn flush(&mut self) -> io::Result<()> {
        self.check_unspent()
    }
}

impl Drop for SnapshotBuilder {
    fn drop(&mut self) {
        if !self.spent {
            self.abandon();
        }
    }
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}
