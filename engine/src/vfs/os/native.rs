//! [`OsVfs`]: a store's directory on the real file system, through the backend of this platform.

use std::fmt;
use std::io::{self, IoSlice};
use std::path::Path;

use super::{DirFile, OsDir, SHARED};
use crate::vfs::{Access, File, Mapping, Vfs, forward};

/// A store's directory on the real file system. The directory is opened once, on first use. Changing the
/// working directory afterwards does not affect the store, and on Linux neither does renaming the directory, unless
/// a copy of the store then takes its place.
///
/// On other systems this forwards to `PortableVfs`, which is for development.
#[derive(Clone)]
pub struct OsVfs(OsDir);

/// An open file of an [`OsVfs`].
#[doc(hidden)]
pub struct OsFile(DirFile);

impl OsVfs {
    /// The store in `dir`, which need not exist yet.
    pub fn at(dir: impl AsRef<Path>) -> Self {
        Self(OsDir::at(dir))
    }

    /// Allows hard links between two directories, if they are on one device, by marking both as sharing files.
    /// Only this directory's marker is synced.
    pub(crate) fn share_with(&self, other: &Self) -> io::Result<bool> {
        let mark =
            |dir: &OsDir| dir.create(SHARED).err().is_none_or(|e| e.kind() == io::ErrorKind::AlreadyExists);
        if self.0.device().ok() == other.0.device().ok() && mark(&other.0) && mark(&self.0) {
            self.0.sync_dir("").map(|()| true)
        } else {
            Ok(false)
        }
    }

    /// Hard-links a file into a directory that it is shared with. Returns `false` on failure.
    pub(crate) fn link(&self, path: &str, other: &Self) -> bool {
        self.0.link(path, &other.0).is_ok()
    }

    /// The absolute path of the store's directory.
    #[must_use]
    #[doc(hidden)]
    pub fn root(&self) -> &Path {
        self.0.root()
    }
}

impl fmt::Debug for OsVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OsVfs").field(&self.root()).finish()
    }
}

impl fmt::Debug for OsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[deny(clippy::missing_trait_methods)]
impl Vfs for OsVfs {
    type File = OsFile;

    const PIECE: usize = OsDir::PIECE;

    const OPEN_FILES: usize = OsDir::OPEN_FILES;

    fn create(&self, path: &str) -> io::Result<OsFile> {
        self.0.create(path).map(OsFile)
    }

    fn open(&self, path: &str, access: Access) -> io::Result<OsFile> {
        self.0.open(path, access).map(OsFile)
    }

    fn copies(&self, path: &str) -> Vec<Self> {
        self.0.copies(path).into_iter().map(Self).collect()
    }

    fn lock_root(&self) -> io::Result<Option<OsFile>> {
        Ok(self.0.lock_root()?.map(OsFile))
    }

    forward!(Vfs);
}

#[deny(clippy::missing_trait_methods)]
impl File for OsFile {
    forward!(File);
}
