//! A real directory with injectable faults: I/O errors, a full disk or a stall.

use std::io;
use std::sync::{Arc, Condvar, Mutex};

use nix::errno::Errno;
use seawall::vfs::os::{OsFile, OsVfs};
use seawall::vfs::{Access, File, Vfs};
use seawall_bench::lock;
use serde::Serialize;

/// An injected fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) enum Trouble {
    #[default]
    None,
    /// Every call is EIO.
    Killed,
    /// No file can be made or grow.
    Filled,
    /// Every call that modifies the disk blocks.
    Stalled,
    /// Entries are silently corrupted.
    Rotted,
}

/// A directory or a file on such a disk.
#[derive(Clone)]
pub(super) struct Troubled<T> {
    pub inner: T,
    disk: Arc<(Mutex<Trouble>, Condvar)>,
}

impl<T> Troubled<T> {
    pub(super) fn new(inner: T) -> Self {
        Self { inner, disk: Arc::default() }
    }

    pub(super) fn set(&self, trouble: Trouble) {
        *lock(&self.disk.0) = trouble;
        self.disk.1.notify_all();
    }

    fn is(&self, trouble: Trouble) -> bool {
        *lock(&self.disk.0) == trouble
    }

    fn look(&self) -> io::Result<&T> {
        if self.is(Trouble::Killed) { Err(Errno::EIO.into()) } else { Ok(&self.inner) }
    }

    fn change(&self) -> io::Result<&T> {
        drop(self.disk.1.wait_while(lock(&self.disk.0), |trouble| *trouble == Trouble::Stalled));
        self.look()
    }

    fn grow(&self) -> io::Result<&T> {
        if self.is(Trouble::Filled) { Err(Errno::ENOSPC.into()) } else { self.change() }
    }
}

impl Vfs for Troubled<OsVfs> {
    type File = Troubled<OsFile>;
    const PIECE: usize = OsVfs::PIECE;
    const OPEN_FILES: usize = OsVfs::OPEN_FILES;

    fn create_root(&self) -> io::Result<()> {
        self.grow()?.create_root()
    }
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.grow()?.create_dir(path)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.look()?.list(dir)
    }
    fn create(&self, path: &str) -> io::Result<Self::File> {
        Ok(Troubled { inner: self.grow()?.create(path)?, disk: self.disk.clone() })
    }
    fn open(&self, path: &str, access: Access) -> io::Result<Self::File> {
        Ok(Troubled { inner: self.look()?.open(path, access)?, disk: self.disk.clone() })
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change()?.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.change()?.remove(path)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.change()?.sync_dir(dir)
    }
    fn available_space(&self) -> io::Result<u64> {
        self.look()?.available_space()
    }
    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.inner.entropy()
    }
}

impl File for Troubled<OsFile> {
    fn len(&self) -> io::Result<u64> {
        self.look()?.len()
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.look()?.read_at(buf, offset)
    }
    fn forget(&self, offset: u64, len: u64) {
        self.inner.forget(offset, len);
    }
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        let finds_no_room = self.is(Trouble::Filled) && offset + buf.len() as u64 > self.inner.len()?;
        if finds_no_room { self.grow() } else { self.change() }?.write_at(buf, offset)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change()?.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.change()?.sync_data()
    }
    fn sync_all(&self) -> io::Result<()> {
        self.change()?.sync_all()
    }
    fn try_lock(&self) -> io::Result<bool> {
        self.look()?.try_lock()
    }
    fn has_hole(&self) -> io::Result<bool> {
        self.look()?.has_hole()
    }
    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.look()?.is_named(path)
    }
}
