//! The lock files by which a migration marks its source and its copy, so that an open can tell them from a node's store.
//!
//! The application opens both with its own code, so the migration cannot pass a setting to those opens. Instead it holds a
//! lock on an empty file next to each path. A file counts only while it is locked, so what a crash leaves has no effect.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::Path;

use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynFile, DynVfs, File};

/// The extension of the path in which a copy is built. A store anywhere else is never taken for a copy.
pub(crate) const STAGING: &str = "migrating";
/// Marks a copy that must stay readable by a release without application records.
const NO_RECORDS: &str = "no-records";
const DOING: &str = "marking the paths of a migration";

/// What a path, with all stores at or below it, is to a running migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Source,
    /// The copy will be the node's first store at the target path.
    NewCopy,
    /// The copy will replace the store at the target path. It is first created only to show the node's id, and then
    /// overwritten with a copy of that store.
    ExtendedCopy,
}

impl Role {
    fn suffix(self) -> &'static str {
        match self {
            Self::Source => "source-lock",
            Self::NewCopy => "new-lock",
            Self::ExtendedCopy => "extend-lock",
        }
    }

    /// The directory or its ancestor to which a running migration has given this role.
    pub(crate) fn find(self, dir: &Path) -> Result<Option<&Path>> {
        for path in dir.ancestors().filter(|path| self == Self::Source || is_staging(path)) {
            if Marker::next_to(path, self.suffix()).is_locked()? {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }
}

fn is_staging(path: &Path) -> bool {
    path.extension() == Some(OsStr::new(STAGING))
}

/// An empty file next to a path.
struct Marker<'a> {
    parent: &'a Path,
    name: String,
}

impl<'a> Marker<'a> {
    fn next_to(path: &'a Path, suffix: &str) -> Self {
        let parent = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        Self { parent, name: format!("{}.{suffix}", path.file_name().unwrap_or_default().display()) }
    }

    fn exists(&self) -> bool {
        self.parent.join(&self.name).is_file()
    }

    fn is_locked(&self) -> Result<bool> {
        if !self.exists() {
            return Ok(false);
        }
        match DynVfs::at(self.parent).open(&self.name, Access::ReadWrite).and_then(|file| file.try_lock()) {
            Ok(was_free) => Ok(!was_free),
            Err(e) => match e.kind() {
                // The migration has just ended, or this process cannot have made the file.
                ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                    Ok(false)
                }
                _ => Err(Error::io("lock", &self.name)(e)),
            },
        }
    }

    fn create(&self) -> Result<DynFile> {
        DynVfs::at(self.parent).create(&self.name).map_err(Error::space(DOING, &self.name))
    }

    fn remove(&self) -> Result<()> {
        match DynVfs::at(self.parent).remove(&self.name) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(Error::io("remove", &self.name)),
        }
    }
}

/// Gives a path a role until the result is dropped. The caller keeps other migrations away, and has called [`clear`].
pub(crate) fn lock(path: &Path, role: Role) -> Result<DynFile> {
    let marker = Marker::next_to(path, role.suffix());
    let file = marker.create()?;
    let is_locked = file.try_lock().map_err(Error::io("lock", &marker.name))?;
    if is_locked { Ok(file) } else { Err(Error::Locked) }
}

/// Removes the files of a migration that has ended, or was interrupted.
pub(crate) fn clear(source: &Path, staging: &Path) -> Result<()> {
    Marker::next_to(source, Role::Source.suffix()).remove()?;
    let suffixes = [Role::NewCopy.suffix(), Role::ExtendedCopy.suffix(), NO_RECORDS];
    suffixes.into_iter().try_for_each(|suffix| Marker::next_to(staging, suffix).remove())
}

/// Keeps the migration that builds its copy at `staging` from adding application records to it.
pub(crate) fn forbid_records(staging: &Path) -> Result<()> {
    let marker = Marker::next_to(staging, NO_RECORDS);
    if marker.exists() { Ok(()) } else { marker.create().map(drop) }
}

pub(crate) fn allows_records(copy: &Path) -> bool {
    !copy.ancestors().any(|path| is_staging(path) && Marker::next_to(path, NO_RECORDS).exists())
}
