//! Claims the directory for a new store or a checkpoint, and empties it after a failure.
//!
//! Its writer holds the lock on `IDENTITY.new`. A failure leaves that file and no data, so that an open reports the directory
//! as unfinished and another attempt can use it.

use std::io::ErrorKind;

use crate::metadata::identity::{self, NAME, NEW_NAME};
use crate::recovery::facts::LOST_AND_FOUND;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynFile, DynVfs, File};

/// Checks that a directory is empty, or holds only what [`clear`] leaves. Returns whether it has the new identity file.
pub(crate) fn check_unused(vfs: &DynVfs) -> Result<bool> {
    let mut names = vfs.list("").map_err(Error::io("list", "the directory"))?;
    names.retain(|name| name != LOST_AND_FOUND);
    let Some(first) = names.first() else { return Ok(false) };
    if names.iter().any(|name| name == NAME) || !names.iter().any(|name| name == NEW_NAME) {
        return Err(Error::NotEmpty { found: first.clone() });
    }
    let is_left = |name: &String| {
        name == NEW_NAME || (name == SNAPSHOTS && vfs.list(name).is_ok_and(|it| it.is_empty()))
    };
    if names.iter().all(is_left) { Ok(true) } else { Err(identity::unfinished(vfs)) }
}

/// Returns the new identity file, empty and locked.
pub(crate) fn claim(vfs: &DynVfs, doing: &'static str) -> Result<DynFile> {
    vfs.create_root().map_err(Error::io("create", "the directory"))?;
    let file =
        match if check_unused(vfs)? { vfs.open(NEW_NAME, Access::ReadWrite) } else { vfs.create(NEW_NAME) } {
            Err(e) if matches!(e.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) => {
                return Err(Error::Locked);
            }
            file => file.map_err(Error::space(doing, NEW_NAME))?,
        };
    identity::lock_new(&file)?;
    // Another process may have had the lock in between.
    check_unused(vfs)?;
    if !file.is_empty().map_err(Error::io("stat", NEW_NAME))? {
        file.set_len(0).map_err(Error::io("truncate", NEW_NAME))?;
    }
    Ok(file)
}

/// Creates the snapshot directory, unless a failed attempt has.
pub(crate) fn add_snapshot_dir(vfs: &DynVfs, doing: &'static str) -> Result<()> {
    match vfs.create_dir(SNAPSHOTS) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.map_err(Error::space(doing, SNAPSHOTS)),
    }
}

/// Frees the space of an unfinished directory, but keeps the file that marks it as unfinished.
pub(crate) fn clear(vfs: &DynVfs) {
    let Ok(names) = vfs.list("") else { return };
    let inner = vfs.list(SNAPSHOTS).unwrap_or_default().into_iter().map(|name| format!("{SNAPSHOTS}/{name}"));
    for path in
        inner.chain(names).filter(|path| ![NEW_NAME, SNAPSHOTS, LOST_AND_FOUND].contains(&path.as_str()))
    {
        drop(vfs.remove(&path));
    }
}
