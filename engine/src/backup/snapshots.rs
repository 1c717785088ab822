//! The snapshot files of a backup, and their copies for a store with another identity.
//!
//! Chunks are copied as they are stored. They keep their size and their hash, so a restore needs no more space than the
//! original, and a chunk that is lost can be repaired from a peer.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use seawall_format::control::Group;
use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, ChunkRef, FileName, Manifest};
use seawall_format::types::{Digest, GroupId, Identity};

use super::check::is_corruption;
use super::files::{Files, Source};
use super::{Backup, BackupFile};
use crate::recovery::{View, owned};
use crate::snapshot::SnapshotFault;
use crate::snapshot::reader::RawSnapshotReader;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

/// Adds the manifests and chunks that the groups refer to, and returns the chunks. A snapshot that lacks a file is added
/// to the losses in the view's report.
pub(super) fn add(
    files: &mut Files,
    source: &Source,
    identity: &Identity,
    view: &mut View,
) -> Result<BTreeMap<Digest, ChunkRef>> {
    let (mut chunks, mut missing) = (BTreeMap::new(), BTreeSet::new());
    for (group, digest, index) in owned(view.groups.iter().map(|(id, group)| (*id, group))) {
        add_file(files, source, FileName::Manifest(digest), digest)?;
        let manifest = manifest(files, identity, digest, (group, &view.groups[&group]))?;
        let mut is_whole = manifest.is_some();
        for chunk in manifest.iter().flat_map(|manifest| &manifest.chunks) {
            let is_new = chunks.insert(chunk.hash, *chunk).is_none();
            if is_new && !add_file(files, source, FileName::Chunk(chunk.hash), chunk.hash)? {
                missing.insert(chunk.hash);
            }
            is_whole &= !missing.contains(&chunk.hash);
        }
        if !is_whole {
            view.report.lost.push(Lost::SnapshotPointer { group, index });
        }
    }
    chunks.retain(|hash, _| !missing.contains(hash));
    Ok(chunks)
}

/// Returns `false` if there is no such file.
fn add_file(files: &mut Files, source: &Source, name: FileName, tag: Digest) -> Result<bool> {
    match source.file(&name.path()) {
        Err(Error::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(false),
        file => {
            files.insert(&name.path(), file?.tagged(tag));
            Ok(true)
        }
    }
}

/// A group's manifest. `None` if it is missing or corrupt, or was written for another group or incarnation.
fn manifest(
    files: &Files,
    identity: &Identity,
    digest: Digest,
    (id, group): (GroupId, &Group),
) -> Result<Option<Manifest>> {
    match RawSnapshotReader::open(&files.as_vfs(), identity, digest) {
        Ok(reader) => {
            let is_own = (reader.group(), reader.incarnation()) == (id, group.incarnation);
            Ok(is_own.then_some(reader.manifest))
        }
        Err(fault @ (SnapshotFault::Unreadable { .. } | SnapshotFault::Unsupported { .. })) => {
            Err(fault.into())
        }
        Err(_) => Ok(None),
    }
}

impl Backup {
    /// The manifest of a group's snapshot, or `None` if the backup has lost it.
    pub(crate) fn manifest(&self, group: GroupId, digest: Digest) -> Result<Option<Manifest>> {
        let found = manifest(&self.files, &self.shape.identity, digest, (group, &self.view.groups[&group]))?;
        let is_this = |lost: &Lost| matches!(lost, Lost::SnapshotPointer { group: of, .. } if *of == group);
        if found.is_none() && !self.view.report.lost.iter().any(is_this) {
            let (file, what) = (FileName::Manifest(digest).path(), "the manifest has changed or is gone");
            return Err(Error::Damaged { file, offset: 0, what });
        }
        Ok(found)
    }

    /// Whether the backup has an intact manifest with this digest.
    pub(crate) fn has_manifest(&self, digest: Digest) -> bool {
        self.view.report.lost.is_empty()
            || RawSnapshotReader::open(&self.files.as_vfs(), &self.shape.identity, digest).is_ok()
    }

    /// The chunks of all snapshots, each once.
    pub(crate) fn chunks(&self) -> impl ExactSizeIterator<Item = &ChunkRef> {
        self.chunks.values()
    }

    /// The file of a chunk in another store, or `None` if the chunk is corrupt and a replacement goes without it.
    pub(crate) fn chunk_for(&self, chunk: &ChunkRef, store: [u8; 16]) -> Result<Option<BackupFile>> {
        let path = FileName::Chunk(chunk.hash).path();
        let file = &self.files[&path];
        // The length of a corrupt file is not a reason to allocate memory.
        let most = ChunkBytes::LEN as u64 + u64::from(chunk.raw_len);
        if file.bytes() <= most {
            let bytes = file.to_vec().map_err(Error::io("read", &path))?;
            let stored = bytes.get(ChunkBytes::LEN..).map(|stored| chunk.file(store, stored));
            if self.check(&path, &BackupFile::holding(bytes)).is_ok() {
                return Ok(stored.map(BackupFile::holding));
            }
        }
        // This reads it again, past the page cache.
        match self.check(&path, file) {
            Err(Error::Snapshot { fault }) if is_corruption(&fault) => {
                self.carry_over(fault.into()).map(|()| None)
            }
            checked => {
                let what = "two reads gave different bytes";
                checked.and(Err(Error::Damaged { file: path, offset: 0, what }))
            }
        }
    }
}
