//! A simulated disk under the engine: that of `crashcheck-core`, as a [`Vfs`].
//!
//! I own what the engine asks of files beyond a disk's own: that a path is inside the store, how a file was opened,
//! and what a want of descriptors looks like. What a disk does, records and gets wrong on request is the business of
//! [`Disk`], which a [`MemVfs`] is otherwise.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crashcheck_core::disk::{self, Disk};

use super::os::plain;
use super::{Access, File, OutOfDescriptors, Vfs};

pub use crashcheck_core::disk::{Call, CallKind, Fault, Faults, SyncFailure};
pub use crashcheck_core::image::{Content, Image, PAGE};
pub use crashcheck_core::trace::{Ino, Op, Trace};

/// Writing through a description that only reads.
const EBADF: i32 = 9;
/// Setting the length through one.
const EINVAL: i32 = 22;

/// A store's directory on a simulated disk. A clone is the same disk.
#[derive(Clone, Debug, Default)]
pub struct MemVfs {
    disk: Disk,
    entropy_drawn: Arc<AtomicU64>,
}

impl Deref for MemVfs {
    type Target = Disk;

    fn deref(&self) -> &Disk {
        &self.disk
    }
}

/// A store's directory on a disk that [`crashcheck_core::disk::record`] or [`crashcheck_core::disk::explore`] hands out.
impl From<Disk> for MemVfs {
    fn from(disk: Disk) -> Self {
        Self { disk, ..Self::default() }
    }
}

impl MemVfs {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A disk that holds `image`.
    #[must_use]
    pub fn from_image(image: Image) -> Self {
        Self { disk: Disk::from_image(image), ..Self::default() }
    }

    /// As [`Disk::copy`].
    #[must_use]
    pub fn copy(&self) -> Self {
        let drawn = self.entropy_drawn.load(Ordering::Relaxed);
        Self { disk: self.disk.copy(), entropy_drawn: Arc::new(drawn.into()) }
    }
}

impl Vfs for MemVfs {
    type File = MemFile;

    /// Less than an entry that the checker calls large, so that its frames are torn between pieces too.
    const PIECE: usize = 1 << 10;

    /// So few that small stores open segments again, too.
    const OPEN_FILES: usize = 2;

    /// It is always there, and durable; only looking may fail.
    fn create_root(&self) -> io::Result<()> {
        self.list("").map(drop)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(plain(path))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(plain(dir)).map_err(OutOfDescriptors::of_opening)
    }

    fn create(&self, path: &str) -> io::Result<MemFile> {
        let file = self.disk.create_new(plain(path)).map_err(OutOfDescriptors::of_opening)?;
        Ok(MemFile { file, access: Access::ReadWrite })
    }

    fn open(&self, path: &str, access: Access) -> io::Result<MemFile> {
        let file = self.disk.open(plain(path)).map_err(OutOfDescriptors::of_opening)?;
        Ok(MemFile { file, access })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(plain(from), plain(to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(plain(path))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.sync_dir(plain(dir))
    }

    fn available_space(&self) -> io::Result<u64> {
        self.disk.available_space()
    }

    /// The same on every run: "mem" and how often it was asked for. It fails where a look at the root does.
    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.list("")?;
        let drawn = self.entropy_drawn.fetch_add(1, Ordering::Relaxed) + 1;
        let mut bytes = *b"mem\0\0\0\0\0........";
        bytes[8..].copy_from_slice(&drawn.to_le_bytes());
        Ok(bytes)
    }
}

/// An open file description on a simulated disk. Works on after its name is gone.
#[derive(Debug)]
pub struct MemFile {
    file: disk::File,
    access: Access,
}

impl MemFile {
    fn need_write(&self, otherwise: i32) -> io::Result<()> {
        match self.access {
            Access::ReadWrite => Ok(()),
            Access::Read | Access::Again => Err(io::Error::from_raw_os_error(otherwise)),
        }
    }
}

impl File for MemFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn forget(&self, offset: u64, len: u64) {
        self.file.forget(super::pages_begun(offset, len, super::PAGE));
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.need_write(EBADF)?;
        self.file.write_at(buf, offset)
    }

    /// As a write of zeros, of which a crash or a full disk may leave any part.
    fn allocate(&self, len: u64) -> io::Result<bool> {
        let end = self.len()?;
        let zeros = vec![0; usize::try_from(len.saturating_sub(end)).expect("in memory")];
        super::write_all_at::<MemVfs>(self, &zeros, end).map(|()| true)
    }

    /// In one step. The engine alone asks, and of no file with a name.
    fn release(&self) {
        let _ = self.file.set_len(0);
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.need_write(EINVAL)?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }

    fn has_hole(&self) -> io::Result<bool> {
        self.file.has_hole()
    }

    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.file.is_named(plain(path))
    }
}
