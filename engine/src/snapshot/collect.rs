//! Removes snapshot files that are no longer referenced.
//!
//! A manifest is removed before its chunks, under the lock of the reference counts, so that no builder reuses
//! a file that is being removed. Removals are not synced: if a crash undoes one, [`sweep`] repeats it at the
//! next open.

use std::collections::BTreeSet;
use std::io;

use seawall_format::snapshot::{FileName, PART};
use seawall_format::types::{Digest, Identity};

use crate::snapshot::load::read_manifest;
use crate::snapshot::usage::ChunkUse;
use crate::snapshot::{DIR, SnapshotFault, SnapshotIo};
use crate::sync::{Mutex, lock};
use crate::vfs::{DynVfs, OutOfDescriptors, tell_misread};

/// The result of [`sweep`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SweepResult {
    /// The number of files removed.
    pub removed: u64,
    /// Unrecognised names, which were left alone.
    pub unknown: Vec<String>,
    /// Files that a live manifest needs but that are missing.
    pub missing: Vec<SnapshotFault>,
}

/// Builds the reference counts. `live` has one digest for each durable pointer. Unreadable manifests are
/// listed in [`ChunkUse::faults`].
pub(crate) fn load(vfs: &DynVfs, identity: &Identity, live: &[Digest]) -> ChunkUse {
    let mut table = ChunkUse::default();
    for &digest in live {
        // Read each manifest only once.
        if table.add_again(digest) {
            continue;
        }
        match read_manifest(vfs, identity, digest) {
            Ok((manifest, misread)) => {
                tell_misread(&FileName::Manifest(digest).path(), &misread);
                table.add_live(digest, &manifest);
            }
            Err(fault) => table.add_damaged(digest, fault),
        }
    }
    table
}

/// Removes unreferenced files at open, before any builder exists. If a live manifest is unreadable, all chunks are kept,
/// because any of them may belong to it.
///
/// # Errors
/// If listing or removing fails.
pub(crate) fn sweep(vfs: &DynVfs, table: &ChunkUse) -> io::Result<SweepResult> {
    let listed = vfs.list(DIR).map_err(|error| SnapshotIo::named(DIR, error))?;
    let mut swept = SweepResult::default();
    let mut present = BTreeSet::new();
    for entry in listed {
        let whole = entry.strip_suffix(PART);
        let Some(name) = FileName::parse(whole.unwrap_or(&entry)) else {
            swept.unknown.push(entry);
            continue;
        };
        let is_chunk = whole.is_none() && matches!(name, FileName::Chunk(_));
        let stays = whole.is_none() && table.needs(name) || is_chunk && table.is_incomplete();
        failpoint!(StaleChunkReused if is_chunk, let stays = true);
        if stays {
            present.insert(name);
        } else {
            remove(vfs, &format!("{DIR}/{entry}"))?;
            swept.removed += 1;
        }
    }
    swept.missing = table
        .live_names()
        .filter(|name| !present.contains(name))
        .map(|name| SnapshotFault::Missing { file: name.path() })
        .collect();
    Ok(swept)
}

/// Drops one pointer's reference, once its removal is durable, and removes the files that become unused. If
/// [`ChunkUse::point`] has not been called for the snapshot yet, its files stay until the next open.
///
/// # Errors
/// The first failed removal. The counts stay correct, and the next open removes the file.
///
/// # Panics
/// If the snapshot is unknown.
pub(crate) fn retire(vfs: &DynVfs, known: &Mutex<ChunkUse>, digest: Digest) -> io::Result<()> {
    let mut table = lock(known);
    let unneeded = table.unpoint(digest);
    left_over(remove_all(vfs, &unneeded).and_then(|()| resume(vfs, &mut table)))
}

/// Discards a sealed snapshot whose pointer record was definitely not written.
///
/// # Errors
/// As [`retire`].
///
/// # Panics
/// If no builder of this process sealed it.
pub(crate) fn discard(vfs: &DynVfs, known: &Mutex<ChunkUse>, digest: Digest) -> io::Result<()> {
    let mut table = lock(known);
    let names = table.names_of(digest);
    left_over(release_all(vfs, &mut table, &names).and_then(|()| resume(vfs, &mut table)))
}

/// Retries the manifests that the open could not read, and counts those that are now intact.
pub(crate) fn reload(vfs: &DynVfs, identity: &Identity, known: &Mutex<ChunkUse>) -> io::Result<()> {
    let unreadable = lock(known).unreadable();
    for digest in unreadable {
        if let Ok((manifest, _)) = read_manifest(vfs, identity, digest) {
            lock(known).recovered(digest, &manifest);
        }
    }
    left_over(resume(vfs, &mut lock(known)))
}

/// Once no live manifest is unreadable, removes the chunks that were kept because they might belong to one.
fn resume(vfs: &DynVfs, table: &mut ChunkUse) -> io::Result<()> {
    if !table.is_sweep_due() {
        return Ok(());
    }
    let listed = vfs.list(DIR).map_err(|error| SnapshotIo::named(DIR, error))?;
    let names = listed.iter().filter_map(|entry| FileName::parse(entry));
    let unneeded: Vec<_> =
        names.filter(|name| matches!(name, FileName::Chunk(_)) && !table.needs(*name)).collect();
    remove_all(vfs, &unneeded).map(|()| table.swept())
}

/// Ignores a lack of file descriptors. The next open removes the files.
fn left_over(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(e) if OutOfDescriptors::carried(&e).is_some() => Ok(()),
        removed => removed,
    }
}

/// Releases holds, and removes the files that become unused.
pub(super) fn release_all(vfs: &DynVfs, table: &mut ChunkUse, names: &[FileName]) -> io::Result<()> {
    let unneeded: Vec<_> = names.iter().copied().filter(|name| table.release(*name, false)).collect();
    remove_all(vfs, &unneeded)
}

/// Tries to remove each of the files; returns the first error.
fn remove_all(vfs: &DynVfs, names: &[FileName]) -> io::Result<()> {
    let mut result = Ok(());
    for name in names {
        result = result.and(remove(vfs, &name.path()));
    }
    result
}

fn remove(vfs: &DynVfs, path: &str) -> io::Result<()> {
    match vfs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(SnapshotIo::named(path, error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::vfs::code::{EIO, EMFILE};

    #[test]
    fn emfile_defers_file_removal_to_the_next_open() {
        let removed = |errno| {
            let error = OutOfDescriptors::of_opening(io::Error::from_raw_os_error(errno));
            left_over(Err(SnapshotIo::named("snapshots/file", error)))
        };
        assert_eq!([EMFILE, EIO].map(|errno| removed(errno).is_ok()), [true, false]);
    }
}
