//! Reads snapshots. Every byte is verified before the caller sees it.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_format::snapshot::{ChunkRef, FileName, Flaw, Manifest};
use seawall_format::types::{Digest, GroupId, Identity, Incarnation, LogId};

use crate::snapshot::collect::release_all;
use crate::snapshot::load::{Scratch, load_chunk, read_manifest};
use crate::snapshot::read_ahead::Prefetcher;
use crate::snapshot::usage::ChunkUse;
use crate::snapshot::{SnapshotFault, SnapshotSpec};
use crate::sync::{Mutex, lock};
use crate::vfs::{DynVfs, tell_misread};

/// Records a fault that a reader found.
pub(crate) type FaultObserver = Box<dyn Fn(&SnapshotFault) + Send + Sync>;

/// The implementation of [`SnapshotReader`](crate::SnapshotReader), which documents its methods.
pub(crate) struct RawSnapshotReader {
    vfs: DynVfs,
    pub(crate) manifest: Manifest,
    /// The number of read-ahead threads to start at the first read.
    threads: usize,
    /// Behind a lock so that threads can share a sender.
    ahead: Option<Mutex<Prefetcher>>,
    scratch: Scratch,
    /// The next chunk to load, and the bytes consumed of the current one.
    next: usize,
    given: usize,
    /// Offsets at which a first read of the manifest returned wrong bytes.
    pub(crate) misread: Vec<u64>,
    observer: Option<AssertUnwindSafe<FaultObserver>>,
    /// Keeps the snapshot's files until the reader is dropped.
    _pin: Option<Pin>,
}

impl RawSnapshotReader {
    pub(crate) fn open(vfs: &DynVfs, identity: &Identity, digest: Digest) -> Result<Self, SnapshotFault> {
        let (manifest, misread) = read_manifest(vfs, identity, digest)?;
        Ok(Self {
            vfs: vfs.clone(),
            manifest,
            threads: 0,
            ahead: None,
            scratch: Scratch::default(),
            next: 0,
            given: 0,
            misread,
            observer: None,
            _pin: None,
        })
    }

    pub(crate) fn on_threads(self, threads: usize) -> Self {
        Self { threads, ..self }
    }

    pub(crate) fn open_pinned(
        vfs: &DynVfs,
        identity: &Identity,
        digest: Digest,
        known: &Arc<Mutex<ChunkUse>>,
    ) -> Result<Self, SnapshotFault> {
        let pin = Pin::take(vfs, digest, known);
        let mut reader = Self::open(vfs, identity, digest)?;
        if pin.is_none() {
            return Err(SnapshotFault::Missing { file: FileName::Manifest(digest).path() });
        }
        tell_misread(&FileName::Manifest(digest).path(), &reader.misread);
        reader._pin = pin;
        Ok(reader)
    }

    pub(crate) fn observed_by(self, observer: FaultObserver) -> Self {
        Self { observer: Some(AssertUnwindSafe(observer)), ..self }
    }

    fn report(&self, fault: &SnapshotFault) {
        if let Some(AssertUnwindSafe(observer)) = &self.observer {
            observer(fault);
        }
    }

    pub(crate) fn id(&self) -> LogId {
        self.manifest.spec.id
    }

    pub(crate) fn group(&self) -> GroupId {
        self.manifest.spec.group
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.manifest.spec.incarnation
    }

    pub(crate) fn membership(&self) -> &[u8] {
        &self.manifest.spec.membership
    }

    /// Refuses a snapshot that was taken of an earlier group with the same id.
    pub(crate) fn check_incarnation(&self, incarnation: Incarnation) -> Result<(), SnapshotFault> {
        if self.incarnation() == incarnation {
            return Ok(());
        }
        let path = FileName::Manifest(Digest::of(&self.manifest.encode())).path();
        Err(SnapshotFault::of(Flaw::Foreign("a snapshot of a group that was removed"), &path))
    }

    pub(crate) fn len(&self) -> u64 {
        self.manifest.total
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.manifest.total == 0
    }

    pub(crate) fn spec(&self) -> &SnapshotSpec {
        &self.manifest.spec
    }

    pub(crate) fn chunks(&self) -> &[ChunkRef] {
        &self.manifest.chunks
    }
}

impl RawSnapshotReader {
    pub(crate) fn read_chunk(&self, part: &ChunkRef) -> Result<Vec<u8>, SnapshotFault> {
        let mut scratch = Scratch::default();
        load_chunk(&self.vfs, &self.manifest.spec.identity.store, part, &mut scratch)
            .inspect_err(|fault| self.report(fault))?;
        Ok(scratch.raw)
    }

    /// The verified bytes of a chunk's file.
    pub(crate) fn chunk_file(&self, part: &ChunkRef) -> Result<Vec<u8>, SnapshotFault> {
        let store = self.manifest.spec.identity.store;
        let stored = stored_chunk(&self.vfs, &store, part).inspect_err(|fault| self.report(fault))?;
        Ok(part.file(store, &stored))
    }

    pub(crate) fn damaged_chunks(&self) -> Vec<(ChunkRef, SnapshotFault)> {
        let damaged = self.damaged_of(&mut BTreeMap::new());
        damaged.iter().for_each(|(_, fault)| self.report(fault));
        damaged
    }

    /// Like [`damaged_chunks`](Self::damaged_chunks), but reuses and extends the results in `known`.
    fn damaged_of(&self, known: &mut Known) -> Vec<(ChunkRef, SnapshotFault)> {
        let mut scratch = Scratch::default();
        let parts = self.manifest.distinct();
        let store = &self.manifest.spec.identity.store;
        let mut fault = |part: &ChunkRef| {
            let load = || load_chunk(&self.vfs, store, part, &mut scratch).err();
            known.entry((part.hash, part.raw_len)).or_insert_with(load).clone()
        };
        parts.into_iter().filter_map(|part| fault(&part).map(|fault| (part, fault))).collect()
    }
}

/// The stored bytes of a chunk, verified.
pub(crate) fn stored_chunk(
    vfs: &DynVfs,
    store: &[u8; 16],
    part: &ChunkRef,
) -> Result<Vec<u8>, SnapshotFault> {
    let mut scratch = Scratch::default();
    load_chunk(vfs, store, part, &mut scratch).map(|()| scratch.stored)
}

impl RawSnapshotReader {
    /// Loads the next chunk, on this thread if no other one does.
    fn load_next(&mut self) -> Result<(), SnapshotFault> {
        let chunks = &self.manifest.chunks[self.next..];
        if self.threads > 0 && chunks.len() > 1 {
            let threads = std::mem::take(&mut self.threads);
            let load = || {
                let (vfs, store) = (self.vfs.clone(), self.manifest.spec.identity.store);
                let mut scratch = Scratch::default();
                move |part: &ChunkRef, memory| {
                    scratch.raw = memory;
                    load_chunk(&vfs, &store, part, &mut scratch)?;
                    Ok(std::mem::take(&mut scratch.raw))
                }
            };
            self.ahead = Prefetcher::start(threads, chunks, load).map(Mutex::new);
        }
        if let Some(loaded) = self.ahead.as_ref().and_then(|ahead| lock(ahead).next(&mut self.scratch.raw)) {
            return loaded.inspect_err(|_| {
                // Discard the read-ahead, so that a retry reads the file again.
                self.ahead = None;
                self.scratch.raw.clear();
            });
        }
        self.ahead = None;
        load_chunk(&self.vfs, &self.manifest.spec.identity.store, &chunks[0], &mut self.scratch)
    }
}

impl io::Read for RawSnapshotReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if out.is_empty() {
            return Ok(0);
        }
        let rest = self.fill_buf()?;
        let n = rest.len().min(out.len());
        out[..n].copy_from_slice(&rest[..n]);
        self.consume(n);
        Ok(n)
    }
}

/// Returns the rest of the current chunk without copying it.
impl io::BufRead for RawSnapshotReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.given == self.scratch.raw.len() && self.next < self.manifest.chunks.len() {
            self.given = 0;
            self.load_next().inspect_err(|fault| self.report(fault))?;
            self.next += 1;
        }
        Ok(&self.scratch.raw[self.given..])
    }

    fn consume(&mut self, n: usize) {
        self.given = (self.given + n).min(self.scratch.raw.len());
    }
}

impl std::fmt::Debug for RawSnapshotReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader").field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

/// The result of verifying each chunk.
type Known = BTreeMap<(Digest, u32), Option<SnapshotFault>>;

/// Verifies several snapshots, reading a shared chunk only once.
#[derive(Default)]
pub(crate) struct SnapshotVerifier(Known);

impl SnapshotVerifier {
    /// Lists a snapshot's damaged files. If the manifest is damaged, the chunks cannot be checked.
    pub(crate) fn verify(&mut self, vfs: &DynVfs, identity: &Identity, digest: Digest) -> Vec<SnapshotFault> {
        match RawSnapshotReader::open(vfs, identity, digest) {
            Ok(reader) => reader.damaged_of(&mut self.0).into_iter().map(|(_, fault)| fault).collect(),
            Err(fault) => vec![fault],
        }
    }
}

pub(crate) fn verify_chunk(vfs: &DynVfs, identity: &Identity, part: &ChunkRef) -> Result<(), SnapshotFault> {
    load_chunk(vfs, &identity.store, part, &mut Scratch::default())
}

/// Lists the damaged files of one snapshot.
pub(crate) fn verify(vfs: &DynVfs, identity: &Identity, digest: Digest) -> Vec<SnapshotFault> {
    SnapshotVerifier::default().verify(vfs, identity, digest)
}

/// A reader's hold on the files of a snapshot.
struct Pin {
    vfs: DynVfs,
    names: Vec<FileName>,
    known: Arc<Mutex<ChunkUse>>,
}

impl Pin {
    fn take(vfs: &DynVfs, digest: Digest, known: &Arc<Mutex<ChunkUse>>) -> Option<Self> {
        let mut table = lock(known);
        let names = table.hold(digest).then(|| table.names_of(digest))?;
        Some(Self { vfs: vfs.clone(), names, known: Arc::clone(known) })
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut table = lock(&self.known);
        if !table.closed.load(Ordering::Acquire) {
            // Best effort: the next open removes what is left.
            let _ = release_all(&self.vfs, &mut table, &self.names);
        }
    }
}
