//! The backend for systems other than Linux, on the standard library's file API.
//!
//! Everything in this file is the same on every system, so tests on Linux cover it. The module `system` has the calls that
//! differ between Unix and Windows. Files are opened by path, so each call first checks that the path still leads to the
//! store's directory, and through no symbolic link. Unlike the Linux backend's checks, these can lose a race with another
//! process that changes the directory.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::{
    SHARED, a_directory, check_links, create_durably, forked_child, lock_directory, not_a_directory, opening,
    plain, private_directory, random_bytes,
};
use crate::vfs::{Access, File, OutOfDescriptors, Unusual, Vfs};

mod aside;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use unix as system;
#[cfg(windows)]
use windows as system;

const UNVERIFIED: &str =
    "durability is not verified on this platform: the portable backend is for development";

/// A store's directory, accessed through the standard library. It is **for development**: every open reports in
/// [`RecoveryReport::caveat`](crate::RecoveryReport::caveat) that durability is not verified.
///
/// [`OsVfs`](super::OsVfs) uses this backend on every system except Linux. On Linux, pass it to
/// [`Engine::create_in`](crate::Engine::create_in) and [`Engine::open_in`](crate::Engine::open_in) to try it. Both backends
/// use the same files and the same lock. If the directory is moved while it is in use, calls fail.
#[derive(Clone, Debug)]
pub struct PortableVfs {
    root: Arc<Root>,
}

#[derive(Debug)]
struct Root {
    path: PathBuf,
    opened: OnceLock<InitialDirectory>,
    /// The process that may write. A forked child may not.
    owner: u32,
}

/// The store's directory as it was on first use.
#[derive(Debug)]
struct InitialDirectory {
    /// Canonical, which on Windows also turns off the special meaning of names such as `NUL`.
    path: PathBuf,
    /// Kept open, so that no other directory can get the same id.
    handle: fs::File,
    id: FileId,
    /// Whether an open file can be replaced, and loses its name when it is removed.
    has_posix_names: bool,
}

/// Identifies a file for as long as it is open: its device and inode, or its volume and file index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    device: u64,
    number: u64,
}

impl FileId {
    /// Whether both are the same file of one store. Wine reports volume 0 for an open file that was renamed.
    fn is_same(self, open: Self) -> bool {
        self.number == open.number && (self.device == open.device || cfg!(windows) && open.device == 0)
    }
}

impl Root {
    fn opened(&self) -> io::Result<&InitialDirectory> {
        if let Some(opened) = self.opened.get() {
            return Ok(opened);
        }
        let path = fs::canonicalize(&self.path)?;
        if !fs::metadata(&path)?.is_dir() {
            return Err(ErrorKind::NotADirectory.into());
        }
        let handle = opening(|| system::open_directory(&path))?;
        let id = system::id(&handle)?;
        let has_posix_names = system::has_posix_names(&handle)?;
        Ok(self.opened.get_or_init(|| InitialDirectory { path, handle, id, has_posix_names }))
    }

    /// The full path of a subdirectory, after checking that each component is a real directory.
    fn directory(&self, dir: &str) -> io::Result<PathBuf> {
        let (dir, opened) = (plain(dir), self.opened()?);
        if id_at(&opened.path)? != Some(opened.id) {
            // Not `NotFound`, which the engine would report as a lost file.
            return Err(io::Error::other("the store's directory was moved or removed under the handle"));
        }
        let mut path = opened.path.clone();
        for part in dir.split('/').filter(|part| !part.is_empty()) {
            path.push(part);
            if !file_type(&path)?.is_dir() {
                return Err(not_a_directory());
            }
        }
        Ok(path)
    }

    /// The full path of a directory entry, which need not exist.
    fn entry(&self, path: &str) -> io::Result<PathBuf> {
        let (dir, name) = plain(path).rsplit_once('/').unwrap_or(("", path));
        Ok(self.directory(dir)?.join(name))
    }

    /// Like [`Root::entry`], after checking that this process may change the store.
    fn own(&self, path: &str) -> io::Result<PathBuf> {
        self.check_owner()?;
        self.entry(path)
    }

    fn check_owner(&self) -> io::Result<()> {
        if std::process::id() == self.owner { Ok(()) } else { Err(forked_child()) }
    }
}

/// The type of a directory entry. A symbolic link is an error.
fn file_type(path: &Path) -> io::Result<fs::FileType> {
    let found = retried(|| fs::symlink_metadata(path))?.file_type();
    if found.is_symlink() { Err(Unusual("a symbolic link").into()) } else { Ok(found) }
}

/// The id of a directory entry, if it exists.
fn id_at(path: &Path) -> io::Result<Option<FileId>> {
    match retried(|| system::id_at(path)) {
        Err(e) if is_missing(&e) => Ok(None),
        id => id.map(Some),
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Makes a call that takes a path, and has no effect if it fails. Never use this for a write or a sync.
fn retried<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    opening(|| retry(&mut call, system::may_be_in_use, std::thread::sleep))
}

/// Repeats a call with exponential backoff, for about a second, while its error is transient.
fn retry<T>(
    mut call: impl FnMut() -> io::Result<T>,
    is_transient: impl Fn(&io::Error) -> bool,
    mut sleep: impl FnMut(Duration),
) -> io::Result<T> {
    const RETRIES: u32 = 10;
    for attempt in 0..RETRIES {
        match call() {
            Err(e) if is_transient(&e) => sleep(Duration::from_millis(1 << attempt)),
            result => return result,
        }
    }
    call()
}

impl PortableVfs {
    /// The store in `dir`, which need not exist yet.
    pub fn at(dir: impl AsRef<Path>) -> Self {
        let path = std::path::absolute(&dir).unwrap_or_else(|_| dir.as_ref().to_path_buf());
        Self { root: Arc::new(Root { path, opened: OnceLock::new(), owner: std::process::id() }) }
    }

    /// The absolute path of the store's directory.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root.path
    }

    fn file(&self, file: fs::File, access: Access) -> PortableFile {
        PortableFile { file, access, root: self.root.clone(), locked: AtomicBool::new(false) }
    }
}

/// What `OsVfs` needs for checkpoints.
#[cfg(any(not(target_os = "linux"), seawall_portable))]
impl PortableVfs {
    /// The device that holds the directory.
    pub(super) fn device(&self) -> io::Result<u64> {
        Ok(self.root.opened()?.id.device)
    }

    /// Hard-links a file into another directory under the same name.
    pub(super) fn link(&self, path: &str, other: &Self) -> io::Result<()> {
        fs::hard_link(self.root.own(path)?, other.root.own(path)?)
    }
}

impl Vfs for PortableVfs {
    type File = PortableFile;

    const PIECE: usize = 1 << 20;

    /// A quarter of macOS's default descriptor limit, which leaves enough for a mirror.
    const OPEN_FILES: usize = 64;

    fn create_root(&self) -> io::Result<()> {
        create_durably(&self.root.path, system::sync_parent)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        let path = self.root.own(path)?;
        private_directory().create(&path)?;
        system::inherit_owner(&path, &self.root.directory("")?)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let path = self.root.directory(dir)?;
        let mut names = Vec::new();
        for entry in retried(|| fs::read_dir(&path))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        if !self.root.opened()?.has_posix_names {
            names.retain(|name| !aside::is_aside(name));
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, path: &str) -> io::Result<PortableFile> {
        let path = self.root.own(path)?;
        // Windows would report an existing directory as "access denied".
        if fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir()) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let file = retried(|| system::private_file().read(true).write(true).create_new(true).open(&path))?;
        system::inherit_owner(&path, &self.root.directory("")?)?;
        Ok(self.file(file, Access::ReadWrite))
    }

    fn open(&self, name: &str, access: Access) -> io::Result<PortableFile> {
        let is_writable = access == Access::ReadWrite;
        let path = if is_writable { self.root.own(name)? } else { self.root.entry(name)? };
        // Check the type first, because opening a pipe would block.
        match file_type(&path)? {
            found if found.is_file() => {}
            found if found.is_dir() => return Err(a_directory()),
            _ => return Err(Unusual("not a regular file").into()),
        }
        let file = retried(|| fs::File::options().read(true).write(is_writable).open(&path))?;
        if system::links(&file)? > 1 {
            check_links(name, access, || self.root.entry(SHARED).is_ok_and(|marker| marker.exists()))?;
        }
        Ok(self.file(file, access))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.root.own(from)?, self.root.own(to)?);
        if self.root.opened()?.has_posix_names {
            retried(|| fs::rename(&from, &to))
        } else {
            aside::rename(&from, &to)
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.root.own(path)?;
        if self.root.opened()?.has_posix_names {
            retried(|| fs::remove_file(&path))
        } else {
            aside::remove(&path)
        }
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        match system::sync_directory(&self.root.directory(dir)?) {
            // Without a free descriptor, use the permanent handle, so that a rename does not stay in doubt.
            Err(e) if dir.is_empty() && OutOfDescriptors::carried(&e).is_some() => {
                self.root.opened()?.handle.sync_all()
            }
            synced => synced,
        }
    }

    fn available_space(&self) -> io::Result<u64> {
        fs2::available_space(self.root.directory("")?)
    }

    fn lock_root(&self) -> io::Result<Option<PortableFile>> {
        // Windows cannot lock a directory.
        if cfg!(windows) {
            return Ok(None);
        }
        let path = self.root.directory("")?;
        lock_directory(self.file(retried(|| system::open_directory(&path))?, Access::Read))
    }

    fn caveat(&self) -> io::Result<Option<&'static str>> {
        Ok(Some(UNVERIFIED))
    }

    fn entropy(&self) -> io::Result<[u8; 16]> {
        random_bytes()
    }
}

/// An open file of a [`PortableVfs`].
#[derive(Debug)]
pub struct PortableFile {
    file: fs::File,
    access: Access,
    root: Arc<Root>,
    locked: AtomicBool,
}

impl PortableFile {
    fn sync(&self, sync: fn(&fs::File) -> io::Result<()>) -> io::Result<()> {
        if self.access == Access::ReadWrite { sync(&self.file) } else { system::sync_read_only(&self.file) }
    }
}

/// Rejects an offset that is negative as a signed number. To Windows, -1 means the end of the file and -2 the cursor.
fn checked(offset: u64) -> io::Result<u64> {
    if i64::try_from(offset).is_ok() { Ok(offset) } else { Err(ErrorKind::InvalidInput.into()) }
}

impl Drop for PortableFile {
    /// Unlocks explicitly. On Unix a forked child would keep the lock, and Windows may release it some time after the close.
    fn drop(&mut self) {
        if self.locked.load(Ordering::Relaxed) && self.root.check_owner().is_ok() {
            drop(system::unlock(&self.file));
        }
    }
}

impl File for PortableFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        system::read_at(&self.file, buf, checked(offset)?)
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.root.check_owner()?;
        system::write_at(&self.file, buf, checked(offset)?)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.root.check_owner()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(fs::File::sync_data)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync(fs::File::sync_all)
    }

    fn try_lock(&self) -> io::Result<bool> {
        // On Windows, a lock conflicts even with one that the same handle holds.
        let is_locked = self.locked.load(Ordering::Relaxed) || system::try_lock(&self.file)?;
        self.locked.fetch_or(is_locked, Ordering::Relaxed);
        Ok(is_locked)
    }

    fn is_shared(&self) -> io::Result<bool> {
        Ok(system::links(&self.file)? > 1)
    }

    fn is_named(&self, path: &str) -> io::Result<bool> {
        let opened = self.root.opened()?;
        let full = plain(path).split('/').fold(opened.path.clone(), |full, part| full.join(part));
        let own = system::id(&self.file)?;
        Ok(id_at(&full)?.is_some_and(|named| named.is_same(own)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Retries a call that fails `failures` times. Returns the result, the number of calls and the total sleep.
    fn retry_after(failures: u32, kind: ErrorKind) -> (Result<(), ErrorKind>, u32, u128) {
        let (mut calls, mut slept) = (0, Duration::ZERO);
        let call = || {
            calls += 1;
            if calls > failures { Ok(()) } else { Err(kind.into()) }
        };
        let result = retry(call, |e| e.kind() == ErrorKind::ResourceBusy, |pause| slept += pause);
        (result.map_err(|e| e.kind()), calls, slept.as_millis())
    }

    #[test]
    fn only_transient_errors_are_retried_and_not_forever() {
        assert_eq!(retry_after(3, ErrorKind::ResourceBusy), (Ok(()), 4, 7));
        assert_eq!(retry_after(99, ErrorKind::ResourceBusy), (Err(ErrorKind::ResourceBusy), 11, 1023));
        assert_eq!(retry_after(3, ErrorKind::NotFound), (Err(ErrorKind::NotFound), 1, 0));
    }

    #[test]
    fn a_forked_child_cannot_write_or_unlock() {
        let home = tempfile::tempdir().unwrap();
        let vfs = PortableVfs::at(home.path());
        let file = vfs.create("f").unwrap();
        assert!(file.try_lock().unwrap());
        let root = Root { path: home.path().to_owned(), opened: OnceLock::new(), owner: vfs.root.owner + 1 };
        let child = PortableVfs { root: Arc::new(root) };
        let inherited = child.file(file.file.try_clone().unwrap(), Access::ReadWrite);
        inherited.locked.store(true, Ordering::Relaxed);
        for result in [
            inherited.write_at(b"child", 0).map(drop),
            inherited.set_len(9),
            child.create("g").map(drop),
            child.open("f", Access::ReadWrite).map(drop),
            child.create_dir("d"),
            child.rename("f", "g"),
            child.remove("f"),
        ] {
            assert_eq!(result.unwrap_err().kind(), ErrorKind::PermissionDenied);
        }
        drop(inherited);
        assert!(!vfs.open("f", Access::Read).unwrap().try_lock().unwrap());
    }
}
