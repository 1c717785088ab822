//! Swaps the name of a store, or of its marker, with a sibling: the same name with a suffix.
//!
//! Linux and macOS do that atomically. Other systems need three renames, and a crash can interrupt them:
//!
//! | After | `PATH` | `SIBLING` | `SIBLING.parked` | [`finish_interrupted`] |
//! | --- | --- | --- | --- | --- |
//! | The first rename | as before | missing | the sibling | undoes it |
//! | The second | missing | what the path held | the sibling | does the third |
//!
//! So once that function has run, an exchange has either happened or not, as an atomic one would.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::lock::Lock;
use super::marker::Content;
use super::{DISPLACED, MARKER, RETIRED, STAGING, files};
use crate::{Error, Result};

/// `--cfg seawall_portable` selects the renames on Linux too, where crashcheck can test them.
const IS_ATOMIC: bool = cfg!(all(any(target_os = "linux", target_os = "macos"), not(seawall_portable)));
const PARKED: &str = "parked";

/// Swaps the two names. The caller syncs the directory.
pub(super) fn exchange(path: &Path, sibling: &Path) -> Result<()> {
    if IS_ATOMIC { atomically(path, sibling) } else { by_renames(path, sibling) }
}

#[cfg(any(target_os = "linux", target_os = "macos"))]
fn atomically(path: &Path, sibling: &Path) -> Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let exchanged = renameat_with(CWD, path, CWD, sibling, RenameFlags::EXCHANGE);
    exchanged.map_err(std::io::Error::from).map_err(Error::io("rename (with RENAME_EXCHANGE)", path))
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
fn atomically(path: &Path, _: &Path) -> Result<()> {
    Err(Error::io("rename", path)(std::io::ErrorKind::Unsupported.into()))
}

/// The renames that make an exchange, as pairs of the old and the new name.
pub(super) fn renames(path: &Path, sibling: &Path) -> [(PathBuf, PathBuf); 3] {
    let parked = files::sibling(sibling, PARKED);
    [(sibling.into(), parked.clone()), (path.into(), sibling.into()), (parked, path.into())]
}

fn by_renames(path: &Path, sibling: &Path) -> Result<()> {
    // The syncs keep a power loss from reordering the renames.
    let rename =
        |(from, to): &(PathBuf, PathBuf)| files::rename(from, to).and_then(|()| files::sync_parent(to));
    renames(path, sibling).iter().try_for_each(rename).inspect_err(|_| {
        // If this fails too, the next start repeats it.
        drop(finish(&files::sibling(sibling, PARKED)));
    })
}

/// Checks that names next to `path` can be exchanged.
pub(super) fn check_supported(path: &Path) -> Result<()> {
    if !IS_ATOMIC {
        return Ok(());
    }
    let probes = [files::sibling(path, "probe-1"), files::sibling(path, "probe-2")];
    let create = |probe: &PathBuf| File::create(probe).map(drop).map_err(Error::io("create", probe));
    let checked = probes.iter().try_for_each(create).and_then(|()| atomically(&probes[0], &probes[1]));
    let remove =
        |probe: &PathBuf| files::ignore_missing(fs::remove_file(probe)).map_err(Error::io("remove", probe));
    checked.and(probes.iter().try_for_each(remove))
}

/// What interrupted exchanges have parked next to the path of a source or target.
fn parked_by(path: &Path) -> impl Iterator<Item = PathBuf> {
    let path: PathBuf = path.components().collect();
    // A symbolic link dangles while the real path is missing.
    let path = fs::read_link(&path).map_or_else(|_| path.clone(), |real| files::parent(&path).join(real));
    let siblings = [RETIRED, STAGING, DISPLACED].map(|suffix| files::sibling(&path, suffix));
    let markers = [&path, &siblings[0], &siblings[2]].map(|replaced| files::sibling(replaced, MARKER));
    // The canonical name has the original's upper and lower case, which a rename would otherwise change.
    siblings
        .into_iter()
        .chain(markers)
        .filter_map(|sibling| files::sibling(&sibling, PARKED).canonicalize().ok())
}

/// Completes or undoes the exchanges of a source or target that a crash has interrupted. The caller has locked its directory.
pub(super) fn finish_interrupted(path: &Path) -> Result<()> {
    parked_by(path).try_for_each(|parked| finish(&parked))
}

/// Like [`finish_interrupted`], for a caller without the lock. It takes none unless there is something to do.
pub(super) fn lock_and_finish_interrupted(path: &Path) -> Result<()> {
    let Some(parked) = parked_by(path).next() else { return Ok(()) };
    let _lock = Lock::directory(files::parent(&parked))?;
    finish_interrupted(path)
}

fn finish(parked: &Path) -> Result<()> {
    let sibling = parked.with_extension("");
    let path = sibling.with_extension("");
    if Content::of(parked)? == Content::Missing {
        return Ok(());
    }
    // A killed process may not have synced its last rename.
    files::sync_parent(parked)?;
    match (Content::of(&sibling)?, Content::of(&path)?) {
        (Content::Missing, _) => files::rename(parked, &sibling)?,
        // Many programs create their directory before they do anything else.
        (_, Content::Missing | Content::Empty) => {
            files::remove_tree(&path)?;
            files::rename(parked, &path)?;
        }
        _ => {
            let why = "it was created after a crash had interrupted a migration, so a node may have run on it without \
                       its votes and entries; replace the node, or if none has run, move it away and migrate again";
            return Err(Error::path(&path, why));
        }
    }
    files::sync_parent(parked)
}
