//! Reference counts and sizes of the files in `snapshots/`. Does no I/O: callers remove files while they hold the
//! lock.
//!
//! - `live` counts the durable pointers to a manifest, or the live manifests that list a chunk.
//! - `held` counts the builders, offers, readers and sealed snapshots without a pointer that need a file. A
//!   name is held before its file is created.
//! - A file with neither count is not in the table, and may be removed.
//! - At most one builder writes a given file at a time. The others wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::{fmt, io};

use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, FileName, Manifest};
use seawall_format::types::Digest;

use crate::snapshot::SnapshotFault;
use crate::sync::{Condvar, Mutex, lock};
use crate::vfs::OutOfDescriptors;

/// The least disk space that a file takes. Shorter chunks would save nothing.
pub(crate) const BLOCK: usize = 4096;

/// Bytes on disk of one snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Footprint {
    pub bytes: u64,
    /// If `false`, `bytes` is an upper bound.
    pub is_measured: bool,
}

/// What the chunks of a snapshot take if none is shared or compressed.
pub(crate) fn most_bytes(manifest: &Manifest) -> u64 {
    manifest.chunks.iter().map(|part| blocks(ChunkBytes::LEN as u64 + u64::from(part.raw_len))).sum()
}

pub(super) fn blocks(len: u64) -> u64 {
    len.next_multiple_of(BLOCK as u64)
}

/// What is known of a file's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    /// Durable: a pointer covers it, or a builder of this process synced it.
    Synced,
    /// A builder has claimed it for writing.
    Writing,
    /// Needed, but missing, corrupt or not received yet.
    Damaged,
}

/// One file's counts.
#[derive(Clone, Copy, Debug)]
struct Usage {
    live: u32,
    held: u32,
    content: Content,
}

/// The chunks of one manifest, each once.
#[derive(Clone, Debug)]
struct ChunkList {
    chunks: Vec<Digest>,
    /// Whether the chunks' `live` includes this manifest.
    counted: bool,
    /// Pointers that were retired before [`ChunkUse::point`] was called for them.
    overtaken: u32,
    /// Whether most of the chunks already belonged to a snapshot when this one got its pointer.
    is_incremental: bool,
    footprint: Footprint,
}

/// The reference counts of the chunks and manifests; one for each store, under one lock.
#[derive(Debug, Default)]
pub struct ChunkUse {
    files: BTreeMap<FileName, Usage>,
    manifests: BTreeMap<Digest, ChunkList>,
    /// The faults of unreadable live manifests, whose chunks are unknown.
    faults: Vec<SnapshotFault>,
    /// A manifest was unreadable, so unused chunks may have been left on disk.
    needs_sweep: bool,
    /// The manifests by their footprint.
    by_size: BTreeSet<(u64, Digest)>,
    names_in_doubt: bool,
    changed: Arc<Condvar>,
    /// The offers that the open found, until the engine takes them over.
    pub(super) resumed: Vec<(Digest, Manifest)>,
    /// The engine is closed, so these counts no longer describe the files.
    pub(crate) closed: Arc<AtomicBool>,
    pub(crate) audit: Option<Arc<dyn RepairAudit>>,
}

/// Records the repairs that writing a snapshot makes in passing.
pub(crate) trait RepairAudit: Send + Sync {
    /// Called before a damaged file of a live snapshot is replaced.
    fn before_repair(&self, path: &str) -> io::Result<()>;
}

impl fmt::Debug for dyn RepairAudit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RepairAudit")
    }
}

/// What a builder must do after it claims a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameClaim {
    /// The file is durable. Verify it and reuse it.
    Trust,
    /// Write the file, through a rename if `replace`. `repair` means that it is already referenced.
    Write { replace: bool, repair: bool },
}

impl ChunkUse {
    /// The faults of live manifests that [`load`](super::collect::load) could not read. While there
    /// is one, no chunk is removed, for it may belong to that manifest.
    #[must_use]
    pub fn faults(&self) -> &[SnapshotFault] {
        &self.faults
    }

    /// The number of durable pointers to the manifest.
    #[must_use]
    pub fn pointers(&self, digest: Digest) -> u32 {
        self.files.get(&FileName::Manifest(digest)).map_or(0, |usage| usage.live)
    }

    /// Whether the snapshot is known to have reused most of its chunks.
    pub(crate) fn is_incremental(&self, digest: Digest) -> bool {
        self.manifests.get(&digest).is_some_and(|list| list.is_incremental)
    }

    /// The number of live manifests that list the chunk.
    #[must_use]
    pub fn chunk_count(&self, hash: Digest) -> u32 {
        self.files.get(&FileName::Chunk(hash)).map_or(0, |usage| usage.live)
    }

    /// Records that a pointer to a sealed snapshot is durable. Each call must be matched by one call of
    /// [`retire`](super::collect::retire).
    ///
    /// # Panics
    /// If no builder of this process sealed the snapshot.
    pub fn point(&mut self, digest: Digest) {
        let list = self.manifests.get_mut(&digest).expect("a sealed snapshot has its chunks listed");
        if list.overtaken > 0 {
            // Retired already. The holds stay, and the next open sweeps the files.
            list.overtaken -= 1;
            return;
        }
        self.unhold(FileName::Manifest(digest));
        self.usage(FileName::Manifest(digest)).live += 1;
        let list = self.manifests.get_mut(&digest).expect("a sealed snapshot has its chunks listed");
        let first = !std::mem::replace(&mut list.counted, true);
        let is_reused =
            |hash: &&Digest| self.files.get(&FileName::Chunk(**hash)).is_some_and(|usage| usage.live > 0);
        list.is_incremental |= first && 2 * list.chunks.iter().filter(is_reused).count() > list.chunks.len();
        for hash in list.chunks.clone() {
            self.unhold(FileName::Chunk(hash));
            self.usage(FileName::Chunk(hash)).live += u32::from(first);
        }
    }

    /// Counts another pointer to a known manifest at open. Returns `false` if the manifest is not known yet.
    pub(super) fn add_again(&mut self, digest: Digest) -> bool {
        let known = self.files.get_mut(&FileName::Manifest(digest));
        known.map(|usage| usage.live += 1).is_some()
    }

    /// Counts the first durable pointer found at open.
    pub(super) fn add_live(&mut self, digest: Digest, manifest: &Manifest) {
        let usage = Usage { live: 0, held: 0, content: Content::Synced };
        self.files.entry(FileName::Manifest(digest)).or_insert(usage).live += 1;
        let chunks = distinct(manifest);
        for hash in &chunks {
            self.files.entry(FileName::Chunk(*hash)).or_insert(usage).live += 1;
        }
        self.list(digest, manifest, chunks, true);
    }

    /// Counts a durable pointer to a manifest that cannot be read.
    pub(super) fn add_damaged(&mut self, digest: Digest, fault: SnapshotFault) {
        let usage = Usage { live: 0, held: 0, content: Content::Damaged };
        self.files.entry(FileName::Manifest(digest)).or_insert(usage).live += 1;
        self.faults.push(fault);
        self.needs_sweep = true;
    }

    /// The live manifests that could not be read.
    pub(super) fn unreadable(&self) -> Vec<Digest> {
        let names = self.faults.iter().filter_map(SnapshotFault::corrupt_file);
        names
            .filter_map(|name| if let FileName::Manifest(digest) = name { Some(digest) } else { None })
            .collect()
    }

    /// A live manifest that could not be read is intact again: counts its chunks.
    pub(super) fn recovered(&mut self, digest: Digest, manifest: &Manifest) {
        if self.pointers(digest) > 0 && !self.manifests.contains_key(&digest) {
            for hash in distinct(manifest) {
                let unverified = Usage { live: 0, held: 0, content: Content::Damaged };
                self.files.entry(FileName::Chunk(hash)).or_insert(unverified);
            }
            self.sealed(digest, manifest);
        }
    }

    /// A manifest no longer suspends the removal of chunks.
    fn clear_fault(&mut self, digest: Digest) {
        if !self.faults.is_empty() {
            let path = FileName::Manifest(digest).path();
            self.faults.retain(|fault| fault.file() != path);
        }
    }

    /// Whether chunks were kept for an unreadable manifest, and no such manifest remains.
    pub(super) fn is_sweep_due(&self) -> bool {
        self.needs_sweep && !self.is_incomplete()
    }

    pub(super) fn swept(&mut self) {
        self.needs_sweep = false;
    }

    fn list(&mut self, digest: Digest, manifest: &Manifest, chunks: Vec<Digest>, counted: bool) {
        let footprint = Footprint { bytes: most_bytes(manifest), is_measured: false };
        self.manifests
            .insert(digest, ChunkList { chunks, counted, overtaken: 0, is_incremental: false, footprint });
        self.by_size.insert((footprint.bytes, digest));
    }

    /// The snapshot that takes the most space, and its bytes.
    pub(crate) fn largest(&self) -> Option<(Digest, u64)> {
        self.by_size.last().map(|&(bytes, digest)| (digest, bytes))
    }

    pub(super) fn is_measured(&self, digest: Digest) -> bool {
        self.manifests.get(&digest).is_some_and(|list| list.footprint.is_measured)
    }

    pub(super) fn set_footprint(&mut self, digest: Digest, footprint: Footprint) {
        if let Some(list) = self.manifests.get_mut(&digest) {
            self.by_size.remove(&(std::mem::replace(&mut list.footprint, footprint).bytes, digest));
            self.by_size.insert((footprint.bytes, digest));
        }
    }

    /// Drops a pointer's reference. Returns the files that become unused, the manifest first.
    pub(super) fn unpoint(&mut self, digest: Digest) -> Vec<FileName> {
        let name = FileName::Manifest(digest);
        let mut unneeded = Vec::new();
        let usage = self.usage(name);
        if usage.live == 0 {
            // Another thread has made the pointer durable, but has not called `point` yet.
            let list = self.manifests.get_mut(&digest).expect("a sealed snapshot has its chunks listed");
            list.overtaken += 1;
            return unneeded;
        }
        usage.live -= 1;
        if usage.live > 0 {
            return unneeded;
        }
        self.clear_fault(digest);
        let chunks = match self.manifests.get_mut(&digest) {
            Some(list) if list.counted => {
                list.counted = false;
                list.chunks.clone()
            }
            _ => Vec::new(),
        };
        unneeded.extend(self.forget_unused(name));
        for hash in chunks {
            self.usage(FileName::Chunk(hash)).live -= 1;
            unneeded.extend(self.forget_unused(FileName::Chunk(hash)));
        }
        unneeded
    }

    /// Claims a name for a builder, which then holds it; `None` while another one writes the file.
    pub(super) fn claim(&mut self, name: FileName) -> Option<NameClaim> {
        let replace = self.is_incomplete();
        let fresh = Usage { live: 0, held: 0, content: Content::Damaged };
        let known = self.files.contains_key(&name);
        let usage = self.files.entry(name).or_insert(fresh);
        let claim = match usage.content {
            Content::Writing => return None,
            Content::Synced => NameClaim::Trust,
            Content::Damaged => NameClaim::Write { replace: known || replace, repair: known },
        };
        usage.held += 1;
        if claim != NameClaim::Trust {
            usage.content = Content::Writing;
        }
        Some(claim)
    }

    /// Holds a name, whether or not its file exists.
    pub(crate) fn want(&mut self, name: FileName) {
        self.files.entry(name).or_insert(Usage { live: 0, held: 0, content: Content::Damaged }).held += 1;
    }

    pub(super) fn is_synced(&self, name: FileName) -> bool {
        self.files.get(&name).is_some_and(|usage| usage.content == Content::Synced)
    }

    /// Records that the claimed file is written and synced.
    pub(super) fn written(&mut self, name: FileName) {
        let usage = self.usage(name);
        assert_eq!(usage.content, Content::Writing, "only the claimant writes");
        usage.content = Content::Synced;
        self.changed.notify_all();
    }

    /// Releases a trusted file that failed verification, so that the next claim rewrites it.
    pub(super) fn distrust(&mut self, name: FileName) {
        self.unhold(name);
        let usage = self.usage(name);
        if usage.content == Content::Synced {
            usage.content = Content::Damaged;
        }
        // Keep the entry even if it is unused: the next claim must find it damaged.
    }

    /// Releases a hold, and returns whether the file can be removed. `unwritten` means that the caller
    /// claimed the file and did not finish writing it.
    pub(super) fn release(&mut self, name: FileName, unwritten: bool) -> bool {
        self.unhold(name);
        let usage = self.usage(name);
        if unwritten {
            assert_eq!(usage.content, Content::Writing, "only the claimant writes");
            usage.content = Content::Damaged;
            self.changed.notify_all();
        }
        self.forget_unused(name).is_some()
    }

    /// Records a sealed snapshot, which takes over its builder's holds.
    pub(super) fn sealed(&mut self, digest: Digest, manifest: &Manifest) {
        if self.manifests.contains_key(&digest) {
            return;
        }
        // It already has a pointer if the open could not read it. Its chunks are now known.
        let (chunks, counted) = (distinct(manifest), self.pointers(digest) > 0);
        chunks.iter().for_each(|hash| self.usage(FileName::Chunk(*hash)).live += u32::from(counted));
        self.list(digest, manifest, chunks, counted);
        self.clear_fault(digest);
    }

    pub(super) fn names_of(&self, digest: Digest) -> Vec<FileName> {
        let chunks = self.manifests.get(&digest).map_or(&[][..], |list| &list.chunks);
        std::iter::once(FileName::Manifest(digest))
            .chain(chunks.iter().copied().map(FileName::Chunk))
            .collect()
    }

    /// Holds a snapshot's files for a reader. Returns `false` if any of them is unknown.
    pub(crate) fn hold(&mut self, digest: Digest) -> bool {
        let names = self.names_of(digest);
        let known = self.manifests.contains_key(&digest) && names.iter().all(|name| self.needs(*name));
        if known {
            names.iter().for_each(|name| self.usage(*name).held += 1);
        }
        known
    }

    pub(crate) fn needs(&self, name: FileName) -> bool {
        self.files.contains_key(&name)
    }

    /// Whether a pointer names this file.
    pub(crate) fn is_live(&self, name: FileName) -> bool {
        self.files.get(&name).is_some_and(|usage| usage.live > 0)
    }

    /// All files that a pointer names, in order.
    pub(super) fn live_names(&self) -> impl Iterator<Item = FileName> {
        self.files.iter().filter(|(_, usage)| usage.live > 0).map(|(name, _)| *name)
    }

    /// Whether some live manifest's chunks are not known.
    pub(crate) fn is_incomplete(&self) -> bool {
        !self.faults.is_empty()
    }

    /// Records a failed directory sync. A later successful one would not prove that the earlier names are
    /// durable. A lack of file descriptors is harmless, because the sync never started.
    pub(super) fn doubt_names(&mut self, error: &io::Error) {
        self.names_in_doubt |= OutOfDescriptors::carried(error).is_none();
    }

    /// Whether a sync of the directory failed since the store was opened.
    #[must_use]
    pub fn names_in_doubt(&self) -> bool {
        self.names_in_doubt
    }

    fn usage(&mut self, name: FileName) -> &mut Usage {
        self.files.get_mut(&name).expect("a needed file is in the table")
    }

    fn unhold(&mut self, name: FileName) {
        let usage = self.usage(name);
        assert!(usage.held > 0, "a reference is released only once");
        usage.held -= 1;
    }

    /// Drops the entry if it is unused, and returns the name if its file may be removed.
    fn forget_unused(&mut self, name: FileName) -> Option<FileName> {
        let usage = self.usage(name);
        if usage.live > 0 || usage.held > 0 {
            return None;
        }
        self.files.remove(&name);
        match name {
            FileName::Manifest(digest) => {
                if let Some(list) = self.manifests.remove(&digest) {
                    self.by_size.remove(&(list.footprint.bytes, digest));
                }
                Some(name)
            }
            FileName::Offer(_) => Some(name),
            FileName::Chunk(_) => (!self.is_incomplete()).then_some(name),
        }
    }
}

fn distinct(manifest: &Manifest) -> Vec<Digest> {
    let mut chunks: Vec<Digest> = manifest.chunks.iter().map(|chunk| chunk.hash).collect();
    chunks.sort_unstable();
    chunks.dedup();
    chunks
}

/// Claims a name; waits while another builder writes the file.
pub(super) fn claim(known: &Mutex<ChunkUse>, name: FileName) -> NameClaim {
    let mut table = lock(known);
    let changed = Arc::clone(&table.changed);
    loop {
        if let Some(claim) = table.claim(name) {
            return claim;
        }
        table = changed.wait(table).unwrap_or_else(std::sync::PoisonError::into_inner);
    }
}
