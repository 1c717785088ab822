//! The portable backend's calls on Unix.
//!
//! Every sync goes through the standard library, which issues `F_FULLFSYNC` on macOS. A plain fsync would leave the data in
//! the drive's cache there.

use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::Path;

use super::FileId;
use crate::vfs::os::opening;

/// An open file never blocks a rename or an unlink.
pub(super) fn may_be_in_use(_error: &io::Error) -> bool {
    false
}

pub(super) fn private_file() -> OpenOptions {
    let mut options = File::options();
    options.mode(0o600);
    options
}

/// Gives a file that root created to the owner of the store's directory or identity file, who could not open it otherwise.
pub(super) fn inherit_owner(path: &Path, dir: &Path) -> io::Result<()> {
    let mut store = dir.metadata()?;
    if store.uid() == 0 {
        store = dir.join(seawall_format::identity::NAME).symlink_metadata().unwrap_or(store);
    }
    if store.uid() != 0 && fs::symlink_metadata(path)?.uid() == 0 {
        lchown(path, Some(store.uid()), Some(store.gid()))?;
    }
    Ok(())
}

fn id_in(metadata: &Metadata) -> FileId {
    FileId { device: metadata.dev(), number: metadata.ino() }
}

pub(super) fn id(file: &File) -> io::Result<FileId> {
    Ok(id_in(&file.metadata()?))
}

pub(super) fn id_at(path: &Path) -> io::Result<FileId> {
    Ok(id_in(&fs::symlink_metadata(path)?))
}

pub(super) fn links(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.nlink())
}

pub(super) fn read_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buf, offset)
}

pub(super) fn write_at(file: &File, buf: &[u8], offset: u64) -> io::Result<usize> {
    file.write_at(buf, offset)
}

pub(super) fn sync_read_only(file: &File) -> io::Result<()> {
    file.sync_all()
}

pub(super) fn has_posix_names(_dir: &File) -> io::Result<bool> {
    Ok(true)
}

pub(super) fn open_directory(path: &Path) -> io::Result<File> {
    File::open(path)
}

pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    opening(|| open_directory(path))?.sync_all()
}

/// Syncs a directory above the store, which must be readable.
pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(path)
}

/// flock(2), like the Linux backend, so each excludes the other.
pub(super) fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(e)) => Err(e),
    }
}

pub(super) fn unlock(file: &File) -> io::Result<()> {
    file.unlock()
}
