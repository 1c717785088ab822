//! Opens files relative to the store's directory descriptor, and keeps them from escaping it.
//!
//! - Renaming the directory, or changing the working directory, does not affect an open store.
//! - No symbolic link is followed: each path component is opened with `O_NOFOLLOW`.
//! - Only regular files are opened, and opening never blocks. A file with several hard links is never opened
//!   for writing, so no write can reach a file outside the store.
//! - If no descriptor is free, nothing has changed and the error says so.
//! - No file gets the descriptor of a standard stream.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, StatxFlags};
use rustix::io::Errno;
use seawall_format::identity;

use crate::vfs::os::{SHARED, a_directory, check_links, not_a_directory, opening};
use crate::vfs::{Access, OutOfDescriptors, Unusual};

const FILE: Mode = Mode::RUSR.union(Mode::WUSR);
const DIRECTORY: Mode = Mode::RWXU;
const A_DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// What identifies a file, and how many names it has.
pub(super) struct Inode {
    /// The device and the inode number.
    pub id: (u64, u64),
    pub links: u64,
}

impl Inode {
    pub(super) fn of(file: impl AsFd) -> io::Result<Self> {
        Self::find(file.as_fd(), "".as_ref(), AtFlags::EMPTY_PATH)
    }

    /// Does not follow a symbolic link in the last component.
    pub(super) fn at_path(path: &Path) -> io::Result<Self> {
        Self::find(fs::CWD, path, AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Asks for no timestamp. Since Linux 6.13 that would make the next write dirty the inode, which slows its fsync by half.
    #[expect(clippy::useless_conversion, reason = "the widths of the fields differ by system")]
    fn find(dir: BorrowedFd<'_>, path: &Path, flags: AtFlags) -> io::Result<Self> {
        match fs::statx(dir, path, flags, StatxFlags::INO | StatxFlags::NLINK) {
            Ok(stat) => {
                let device = fs::makedev(stat.stx_dev_major, stat.stx_dev_minor);
                Ok(Self { id: (device.into(), stat.stx_ino), links: stat.stx_nlink.into() })
            }
            // The kernel is older than 4.11, or a seccomp filter forbids the call.
            Err(Errno::NOSYS) => {
                let stat = fs::statat(dir, path, flags)?;
                Ok(Self { id: (stat.st_dev.into(), stat.st_ino.into()), links: stat.st_nlink.into() })
            }
            Err(e) => Err(e.into()),
        }
    }
}

/// A directory that is open.
#[derive(Debug)]
pub(super) struct DirHandle(OwnedFd);

impl DirHandle {
    /// Opens a directory. The path itself may be a symbolic link.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self(opening(|| Ok(fs::open(dir, A_DIRECTORY, Mode::empty())?))?))
    }

    /// Opens a new descriptor for a subdirectory, or for the directory itself.
    pub(super) fn directory(&self, path: &str) -> io::Result<OwnedFd> {
        let mut dir = opening(|| Ok(fs::openat(&self.0, ".", A_DIRECTORY, Mode::empty())?))?;
        for part in path.split('/').filter(|part| !part.is_empty()) {
            let flags = A_DIRECTORY | OFlags::NOFOLLOW;
            dir = open_in(dir.as_fd(), part, flags)?;
        }
        Ok(dir)
    }

    /// Syncs a directory through a new handle, so that it does not consume another sync's error. If no
    /// descriptor is free, the root is synced through its permanent handle, so that a rename in it does not
    /// stay in doubt.
    pub(super) fn sync(&self, path: &str) -> io::Result<()> {
        match self.directory(path) {
            Err(e) if path.is_empty() && OutOfDescriptors::carried(&e).is_some() => Ok(fs::fsync(&self.0)?),
            directory => Ok(fs::fsync(directory?)?),
        }
    }

    /// Runs `call` with the parent directory and the last component of `path`.
    fn at<T>(&self, path: &str, call: impl FnOnce(BorrowedFd<'_>, &str) -> io::Result<T>) -> io::Result<T> {
        match path.rsplit_once('/') {
            None => call(self.0.as_fd(), path),
            Some((dir, name)) => call(self.directory(dir)?.as_fd(), name),
        }
    }

    pub(super) fn file(&self, path: &str, access: Access) -> io::Result<OwnedFd> {
        let mode = if access == Access::ReadWrite { OFlags::RDWR } else { OFlags::RDONLY };
        let flags = mode | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        self.at(path, |dir, name| {
            let file = open_in(dir, name, flags)?;
            let stat = fs::fstat(&file)?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::RegularFile if stat.st_nlink <= 1 => Ok(file),
                FileType::RegularFile => {
                    let is_marked = match self.inode(SHARED) {
                        Err(e) if e.kind() == io::ErrorKind::NotFound => false,
                        marker => marker.map(|_| true)?,
                    };
                    check_links(name, access, || is_marked).map(|()| file)
                }
                FileType::Directory => Err(a_directory()),
                _ => Err(Unusual("not a regular file").into()),
            }
        })
    }

    /// Hard-links a file into another directory under the same name.
    pub(super) fn link(&self, path: &str, other: &Self) -> io::Result<()> {
        self.at(path, |old, name| {
            other.at(path, |new, _| Ok(fs::linkat(old, name, new, name, AtFlags::empty())?))
        })
    }

    /// Creates a file with mode 0600. If root creates it, it gets the directory's owner.
    pub(super) fn create(&self, path: &str) -> io::Result<OwnedFd> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        self.at(path, |dir, name| {
            let file = opening(|| Ok(fs::openat(dir, name, flags, FILE)?))?;
            self.give_away(&file)?;
            Ok(file)
        })
    }

    pub(super) fn create_dir(&self, path: &str) -> io::Result<()> {
        self.at(path, |dir, name| Ok(fs::mkdirat(dir, name, DIRECTORY)?))?;
        self.give_away(&self.directory(path)?)
    }

    /// When running as root, gives a new file to the store's owner, who could not open it otherwise. On a volume that
    /// belongs to root, that is the owner of the identity file.
    fn give_away(&self, made: impl AsFd) -> io::Result<()> {
        if !rustix::process::geteuid().is_root() {
            return Ok(());
        }
        let mut owner = fs::fstat(&self.0)?;
        if owner.st_uid == 0 {
            owner = fs::statat(&self.0, identity::NAME, AtFlags::SYMLINK_NOFOLLOW).unwrap_or(owner);
        }
        if owner.st_uid != 0 {
            let owner = (fs::Uid::from_raw(owner.st_uid), fs::Gid::from_raw(owner.st_gid));
            fs::fchown(made, Some(owner.0), Some(owner.1))?;
        }
        Ok(())
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.at(from, |old, from| self.at(to, |new, to| Ok(fs::renameat(old, from, new, to)?)))
    }

    pub(super) fn remove(&self, path: &str) -> io::Result<()> {
        self.at(path, |dir, name| Ok(fs::unlinkat(dir, name, AtFlags::empty())?))
    }

    /// Does not follow a symbolic link.
    pub(super) fn inode(&self, path: &str) -> io::Result<Inode> {
        self.at(path, |dir, name| Inode::find(dir, name.as_ref(), AtFlags::SYMLINK_NOFOLLOW))
    }

    /// The sorted names in a directory. Invalid UTF-8 is replaced.
    pub(super) fn names(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::Dir::new(self.directory(dir)?)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if ![&b"."[..], b".."].contains(&name) {
                names.push(String::from_utf8_lossy(name).into_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn is_removed(&self) -> io::Result<bool> {
        Ok(fs::fstat(&self.0)?.st_nlink == 0)
    }

    /// The free bytes available to an unprivileged user, or 0 if no file can be created.
    pub(super) fn available_space(&self) -> io::Result<u64> {
        let stat = fs::fstatvfs(&self.0)?;
        // A file system without a fixed number of inodes reports a total of 0.
        let has_inodes = stat.f_files == 0 || stat.f_favail > 0;
        Ok(if has_inodes { stat.f_bavail.saturating_mul(stat.f_frsize) } else { 0 })
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn open_in(dir: BorrowedFd<'_>, name: &str, flags: OFlags) -> io::Result<OwnedFd> {
    opening(|| fs::openat(dir, name, flags, Mode::empty()).map_err(|e| unusual(dir, name, e)))
}

/// Converts an error of opening, and describes the file's type if that was the cause.
fn unusual(dir: impl AsFd, name: &str, error: Errno) -> io::Error {
    let kind =
        || fs::statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW).map(|s| FileType::from_raw_mode(s.st_mode));
    match error {
        Errno::LOOP | Errno::NOTDIR if kind() == Ok(FileType::Symlink) => Unusual("a symbolic link").into(),
        Errno::NOTDIR => not_a_directory(),
        Errno::ISDIR => a_directory(),
        Errno::NXIO => Unusual("not a regular file").into(),
        other => other.into(),
    }
}
