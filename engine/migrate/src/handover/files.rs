//! The file system calls of the hand-over.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use crate::{Error, Result};

/// The absolute path without symbolic links. Only its parent has to exist.
pub(super) fn resolve(path: &Path) -> Result<PathBuf> {
    if cfg!(not(any(target_os = "linux", target_os = "macos"))) {
        return Err(Error::path(path, "a hand-over needs Linux or macOS; use `copy` and `verify` instead"));
    }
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

/// An `flock`, held until it is dropped.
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
            Err(TryLockError::WouldBlock) => Err(Error::InUse { path }),
            Err(TryLockError::Error(e)) => Err(Error::io("lock", &path)(e)),
        }
    }

    /// Keeps other migrations out of a directory.
    pub(super) fn directory(dir: &Path) -> Result<Self> {
        let file = File::open(dir).map_err(Error::io("open", dir))?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(Error::path(
                dir,
                "the directory is locked, probably by another migration; wait until that ends",
            )),
            Err(TryLockError::Error(e)) => Err(Error::io("lock", dir)(e)),
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the descriptor.
        drop(self.0.unlock());
    }
}

/// Fails if somebody holds an exclusive `flock` on the store, or on a file directly inside it. A store that locks in
/// another way reports that itself when it is opened.
pub(super) fn check_unlocked(store: &Path) -> Result<()> {
    let inside = fs::read_dir(store).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in inside.filter(|path| path.is_file()).chain([store.to_owned()]) {
        // Opening a named pipe would block.
        let Some(Ok(file)) = (path.is_file() || path.is_dir()).then(|| File::open(&path)) else { continue };
        drop(Lock::shared(file, path)?);
    }
    Ok(())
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

/// Swaps two names atomically.
#[cfg(any(target_os = "linux", target_os = "macos"))]
pub(super) fn exchange(one: &Path, other: &Path) -> Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let exchanged = renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE).map_err(io::Error::from);
    exchanged.map_err(Error::io("rename (with RENAME_EXCHANGE)", one))
}

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub(super) fn exchange(one: &Path, _: &Path) -> Result<()> {
    Err(Error::io("rename", one)(io::ErrorKind::Unsupported.into()))
}

/// Checks that names next to `path` can be created and exchanged.
pub(super) fn check_exchange(path: &Path) -> Result<()> {
    let probes = [sibling(path, "probe-1"), sibling(path, "probe-2")];
    let create = |probe: &PathBuf| File::create(probe).map(drop).map_err(Error::io("create", probe));
    let checked = probes.iter().try_for_each(create).and_then(|()| exchange(&probes[0], &probes[1]));
    let remove = |probe: &PathBuf| ignore_missing(fs::remove_file(probe)).map_err(Error::io("remove", probe));
    checked.and(probes.iter().try_for_each(remove))
}

fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(Error::io("fsync", path))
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
