//! Replaces and removes open files on a Windows volume without POSIX semantics, such as FAT, a network share or Wine.
//!
//! There, an open file cannot be replaced, and a deleted one keeps its name until it is closed. It can be renamed, though,
//! so it first moves aside, to a name that listings omit. A replacement is then not atomic: a crash between the two renames
//! leaves the name missing, which recovery reports, and the old file under its other name.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{random_bytes, retried};

const SUFFIX: &str = ".aside";

pub(super) fn is_aside(name: &str) -> bool {
    name.ends_with(SUFFIX)
}

fn move_aside(path: &Path) -> io::Result<PathBuf> {
    let mut aside = path.as_os_str().to_owned();
    aside.push(format!(".{:032x}{SUFFIX}", u128::from_le_bytes(random_bytes()?)));
    retried(|| fs::rename(path, &aside))?;
    Ok(aside.into())
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied && to.is_file() => {}
        Err(_) => return retried(|| fs::rename(from, to)),
        Ok(()) => return Ok(()),
    }
    let aside = move_aside(to)?;
    retried(|| fs::rename(from, to)).inspect_err(|_| drop(fs::rename(&aside, to)))?;
    // The rename has happened, so it must not be reported as failed.
    drop(retried(|| fs::remove_file(&aside)));
    Ok(())
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    // A directory must stay where it is, although its removal fails.
    let doomed = if path.is_file() { move_aside(path)? } else { path.to_owned() };
    retried(|| fs::remove_file(&doomed))
}
