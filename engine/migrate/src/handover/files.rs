//! The file system calls of the hand-over.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{Error, Result};

/// The absolute path without symbolic links. Only its parent has to exist.
pub(super) fn resolve(path: &Path) -> Result<PathBuf> {
    let absolute: PathBuf =
        std::path::absolute(path).map_err(Error::io("resolve", path))?.components().collect();
    let resolved = match (fs::canonicalize(&absolute), absolute.file_name()) {
        (Err(e), Some(name)) if e.kind() == io::ErrorKind::NotFound => {
            let parent = parent(&absolute);
            fs::canonicalize(parent).map_err(Error::io("find the directory", parent))?.join(name)
        }
        (resolved, _) => resolved.map_err(Error::io("resolve", path))?,
    };
    if resolved.parent().is_none() {
        return Err(Error::path(path, "it is the root directory"));
    }
    Ok(resolved)
}

/// Like [`resolve`], but the parent directories need not exist, as on a new disk.
pub(super) fn resolve_if_present(path: &Path) -> Result<PathBuf> {
    resolve(path).or_else(|e| std::path::absolute(path).map_err(|_| e))
}

pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// The path with `.suffix` appended.
pub(super) fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
}

/// Fails if the path is on another device than its parent. A bind mount is noticed only when the exchange fails.
pub(super) fn check_not_mount_point(path: &Path) -> Result<()> {
    #[cfg(unix)]
    let device = |path: &Path| fs::metadata(path).map(|found| std::os::unix::fs::MetadataExt::dev(&found));
    #[cfg(not(unix))]
    let device = |path: &Path| fs::metadata(path).map(drop);
    match (device(path), device(parent(path))) {
        (Ok(own), Ok(parent)) if own != parent && path.is_dir() => {
            Err(Error::path(path, "it is a mount point, which cannot be renamed; use a directory inside it"))
        }
        _ => Ok(()),
    }
}

#[cfg(not(windows))]
fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(Error::io("fsync", path))
}

/// Windows flushes only through a handle with write access, and has its own way to open a directory.
#[cfg(windows)]
fn sync(path: &Path) -> Result<()> {
    use seawall::vfs::Vfs;
    let synced = if path.is_dir() {
        seawall::vfs::os::PortableVfs::at(path).sync_dir("")
    } else {
        File::options().write(true).open(path).and_then(|file| file.sync_all())
    };
    synced.map_err(Error::io("fsync", path))
}

/// Renames a path. On Windows it retries for about a second, because virus scanners open new files briefly.
pub(super) fn rename(from: &Path, to: &Path) -> Result<()> {
    const RETRIES: u32 = if cfg!(windows) { 10 } else { 0 };
    let mut pauses = (0..RETRIES).map(|attempt| Duration::from_millis(1 << attempt));
    loop {
        match (fs::rename(from, to), pauses.next()) {
            (Err(e), Some(pause)) if is_held_open(&e) => std::thread::sleep(pause),
            (Err(e), None) if is_held_open(&e) => {
                let why =
                    format!("it cannot be renamed: {e}; close every program that has a file open in it");
                return Err(Error::path(from, why));
            }
            (renamed, _) => return renamed.map_err(Error::io("rename", from)),
        }
    }
}

/// Whether Windows may have refused a call because of another handle.
fn is_held_open(error: &io::Error) -> bool {
    const ERROR_ACCESS_DENIED: i32 = 5;
    cfg!(windows) && error.raw_os_error() == Some(ERROR_ACCESS_DENIED) || is_locked(error)
}

/// Whether Windows refused a call because another handle does not share the file, or has locked it.
pub(super) fn is_locked(error: &io::Error) -> bool {
    const ERROR_SHARING_VIOLATION: i32 = 32;
    const ERROR_LOCK_VIOLATION: i32 = 33;
    cfg!(windows) && matches!(error.raw_os_error(), Some(ERROR_SHARING_VIOLATION | ERROR_LOCK_VIOLATION))
}

pub(super) fn sync_parent(path: &Path) -> Result<()> {
    sync(parent(path))
}

/// Fsyncs a file, or a directory with everything in it. Not every store syncs its names, or its last writes.
pub(super) fn sync_tree(path: &Path) -> Result<()> {
    let kind = fs::symlink_metadata(path).map_err(Error::io("read", path))?.file_type();
    if kind.is_dir() {
        for entry in fs::read_dir(path).map_err(Error::io("list", path))? {
            sync_tree(&entry.map_err(Error::io("list", path))?.path())?;
        }
    }
    if kind.is_dir() || kind.is_file() { sync(path) } else { Ok(()) }
}

/// Copies a file, or a directory with everything in it, and their permissions.
pub(super) fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_file() {
        return fs::copy(from, to).map(drop);
    }
    if !metadata.is_dir() {
        return Err(io::Error::other(format!(
            "{} is a link or a special file; move it away",
            from.display()
        )));
    }
    fs::create_dir(to)?;
    fs::set_permissions(to, metadata.permissions())?;
    fs::read_dir(from)?
        .try_for_each(|entry| entry.and_then(|entry| copy_tree(&entry.path(), &to.join(entry.file_name()))))
}

pub(super) fn remove_tree(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    ignore_missing(removed).map_err(Error::io("remove", path))
}

pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
}
