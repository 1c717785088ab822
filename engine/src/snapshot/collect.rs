//! Removal of snapshot files that nobody needs.
//!
//! I own the order: a manifest goes before its chunks, and everything goes under the table's lock, so
//! that no builder can take a file for present while it is being removed. A removal that a crash
//! undoes leaves a left-over, which [`sweep`] removes at the next open, so none is synced. I never read a chunk.

use std::collections::BTreeSet;
use std::io;

use seawall_format::snapshot::{FileName, PART};

use crate::planted::Bug;
use crate::snapshot::reader::read_manifest;
use crate::snapshot::usage::ChunkUse;
use crate::snapshot::{DIR, SnapshotFault, SnapshotIo};
use crate::sync::{Mutex, lock};
use crate::types::{Digest, Identity};
use crate::vfs::{OutOfDescriptors, Vfs, tell_misread};

/// What [`sweep`] did and saw.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Swept {
    /// How many left-overs were removed.
    pub removed: u64,
    /// Names that are not ours; they were left alone.
    pub unknown: Vec<String>,
    /// Files that a live manifest needs and that are not there.
    pub missing: Vec<SnapshotFault>,
}

/// Builds the reference counts from the manifests that durable pointers name, each as often as it is
/// named. What cannot be read is in [`ChunkUse::faults`].
pub(crate) fn load<V: Vfs>(vfs: &V, identity: &Identity, live: &[Digest]) -> ChunkUse {
    let mut table = ChunkUse::default();
    for &digest in live {
        // Not read twice because it is named twice.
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

/// Removes what no live manifest names, at open, before any builder exists. If a live manifest could
/// not be read, chunks stay, for they may be its own. So does what `hold` holds, which sees the names first.
///
/// # Errors
/// Of `hold`; of listing or removing, with the name.
pub(crate) fn sweep<V: Vfs>(
    vfs: &V,
    table: &mut ChunkUse,
    hold: impl FnOnce(&[String], &mut ChunkUse) -> io::Result<()>,
) -> io::Result<Swept> {
    let listed = vfs.list(DIR).map_err(|error| SnapshotIo::named(DIR, error))?;
    hold(&listed, table)?;
    let mut swept = Swept::default();
    let mut present = BTreeSet::new();
    for entry in listed {
        let whole = entry.strip_suffix(PART);
        let Some(name) = FileName::parse(whole.unwrap_or(&entry)) else {
            swept.unknown.push(entry);
            continue;
        };
        let is_chunk = whole.is_none() && matches!(name, FileName::Chunk(_));
        let stays = whole.is_none() && table.needs(name)
            || is_chunk && (table.is_incomplete() || V::planted(Bug::StaleChunkReused));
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

/// A pointer to the snapshot is durably gone: removes what nobody needs any more.
///
/// # Errors
/// The first of removing. The counts are right all the same, and what could not be removed
/// is swept at the next open.
///
/// A snapshot that is sealed and whose [`ChunkUse::point`] is still to come may be retired, too: then
/// its files stay until the next open.
///
/// # Panics
/// If the table does not know the snapshot.
pub(crate) fn retire<V: Vfs>(vfs: &V, known: &Mutex<ChunkUse>, digest: Digest) -> io::Result<()> {
    let mut table = lock(known);
    let unneeded = table.unpoint(digest);
    left_over(remove_all(vfs, &unneeded).and_then(|()| resume(vfs, &mut table)))
}

/// Gives up a sealed snapshot whose pointer record was certainly not written.
///
/// # Errors
/// As [`retire`].
///
/// # Panics
/// If no builder of this process sealed it.
pub(crate) fn discard<V: Vfs>(vfs: &V, known: &Mutex<ChunkUse>, digest: Digest) -> io::Result<()> {
    let mut table = lock(known);
    let names = table.names_of(digest);
    left_over(release_all(vfs, &mut table, &names).and_then(|()| resume(vfs, &mut table)))
}

/// Reads the manifests again that the open could not read, and counts those that are intact by now.
pub(crate) fn reload<V: Vfs>(vfs: &V, identity: &Identity, known: &Mutex<ChunkUse>) -> io::Result<()> {
    let unreadable = lock(known).unreadable();
    for digest in unreadable {
        if let Ok((manifest, _)) = read_manifest(vfs, identity, digest) {
            lock(known).recovered(digest, &manifest);
        }
    }
    left_over(resume(vfs, &mut lock(known)))
}

/// Once the last unreadable manifest is replaced or gone, removes the chunks that were left because they might be its own.
fn resume<V: Vfs>(vfs: &V, table: &mut ChunkUse) -> io::Result<()> {
    if !table.is_sweep_due() {
        return Ok(());
    }
    let listed = vfs.list(DIR).map_err(|error| SnapshotIo::named(DIR, error))?;
    let names = listed.iter().filter_map(|entry| FileName::parse(entry));
    let unneeded: Vec<_> =
        names.filter(|name| matches!(name, FileName::Chunk(_)) && !table.needs(*name)).collect();
    remove_all(vfs, &unneeded).map(|()| table.swept())
}

/// What no descriptor was free for is left to the next open, which sweeps it: nobody waits for it.
fn left_over(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(e) if OutOfDescriptors::carried(&e).is_some() => Ok(()),
        removed => removed,
    }
}

/// Gives holds back and removes what nobody needs any more.
pub(super) fn release_all<V: Vfs>(vfs: &V, table: &mut ChunkUse, names: &[FileName]) -> io::Result<()> {
    let unneeded: Vec<_> = names.iter().copied().filter(|name| table.release(*name, false)).collect();
    remove_all(vfs, &unneeded)
}

/// Tries to remove each of the files; returns the first error.
fn remove_all<V: Vfs>(vfs: &V, names: &[FileName]) -> io::Result<()> {
    let mut result = Ok(());
    for name in names {
        result = result.and(remove(vfs, &name.path()));
    }
    result
}

/// Removes a file if it is there.
fn remove<V: Vfs>(vfs: &V, path: &str) -> io::Result<()> {
    match vfs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(SnapshotIo::named(path, error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_want_of_descriptors_leaves_files_to_the_next_open() {
        let removed = |errno| {
            let error = OutOfDescriptors::of_opening(io::Error::from_raw_os_error(errno));
            left_over(Err(SnapshotIo::named("snapshots/file", error)))
        };
        assert_eq!([24, 5].map(|errno| removed(errno).is_ok()), [true, false]);
    }
}
