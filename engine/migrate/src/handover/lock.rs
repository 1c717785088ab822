//! The locks that keep nodes and other migrations away from a hand-over.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use super::files;
use crate::{Error, Result};

/// A lock on a file or directory, held until it is dropped.
#[derive(Debug)]
pub(super) struct Lock(File);

impl Lock {
    /// Keeps a node from opening a seawall store, whose lock is on one of its few files without an extension.
    pub(super) fn store(dir: &Path) -> Result<Vec<Self>> {
        let files = fs::read_dir(dir).map_err(Error::io("list", dir))?.flatten().map(|entry| entry.path());
        let lock = |path: PathBuf| Self::shared(File::open(&path).map_err(Error::io("open", &path))?, path);
        files.filter(|path| path.is_file() && path.extension().is_none()).map(lock).collect()
    }

    fn shared(file: File, path: PathBuf) -> Result<Self> {
        match file.try_lock_shared() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(Error::in_use(&path)),
            Err(TryLockError::Error(e)) => Err(Error::io("lock", &path)(e)),
        }
    }

    /// Keeps other migrations out of a directory.
    #[cfg(not(windows))]
    pub(super) fn directory(dir: &Path) -> Result<Self> {
        let file = File::open(dir).map_err(Error::io("open", dir))?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(another_migration(dir)),
            Err(TryLockError::Error(e)) => Err(Error::io("lock", dir)(e)),
        }
    }

    /// Windows cannot lock a directory. This opens a file in it without sharing, which is deleted when the process ends.
    #[cfg(windows)]
    pub(super) fn directory(dir: &Path) -> Result<Self> {
        use std::os::windows::fs::OpenOptionsExt;
        const FILE_FLAG_DELETE_ON_CLOSE: u32 = 0x0400_0000;
        let mut options = File::options();
        options.write(true).create(true).share_mode(0).custom_flags(FILE_FLAG_DELETE_ON_CLOSE);
        match options.open(dir.join("seawall-migrate.lock")) {
            Ok(file) => Ok(Self(file)),
            Err(e) if files::is_locked(&e) => Err(another_migration(dir)),
            Err(e) => Err(Error::io("lock", dir)(e)),
        }
    }
}

fn another_migration(dir: &Path) -> Error {
    Error::path(dir, "the directory is locked, probably by another migration; wait until that ends")
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the descriptor.
        drop(self.0.unlock());
    }
}

/// Fails if somebody holds an exclusive `flock`, or its equivalent on Windows, on the store or on a file directly inside it.
/// A store that locks in another way reports that itself when it is opened.
pub(super) fn check_unlocked(store: &Path) -> Result<()> {
    let inside = fs::read_dir(store).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in inside.filter(|path| path.is_file()).chain([store.to_owned()]) {
        // Opening a named pipe would block.
        match (path.is_file() || path.is_dir()).then(|| File::open(&path)) {
            Some(Ok(file)) => drop(Lock::shared(file, path)?),
            Some(Err(e)) if files::is_locked(&e) => return Err(Error::in_use(&path)),
            _ => {}
        }
    }
    Ok(())
}
