//! An in-memory [`Vfs`] for tests, backed by the simulated disk of `crashcheck-core`.
//!
//! [`MemVfs`] adds path checks, access modes and file descriptor errors. It dereferences to [`Disk`], which
//! provides tracing, fault injection and crash images.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crashcheck_core::disk::{self, Disk};

use super::os::plain;
use super::{Access, File, Mapping, OutOfDescriptors, Vfs};

pub use crashcheck_core::disk::{Call, CallKind, Fault, Faults, SyncFailure};
pub use crashcheck_core::image::{Content, Image, PAGE};
pub use crashcheck_core::trace::{Ino, Op, Trace};

/// What Windows returns for any change through a read-only handle.
const ERROR_ACCESS_DENIED: i32 = 5;
/// The error for a write through a read-only handle.
const EBADF: i32 = if cfg!(windows) { ERROR_ACCESS_DENIED } else { 9 };
/// The error for `set_len` through a read-only handle.
const EINVAL: i32 = if cfg!(windows) { ERROR_ACCESS_DENIED } else { 22 };

/// A store's directory on a simulated disk. Clones share the disk.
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

    #[cfg(test)]
    pub(crate) fn erased(&self) -> super::DynVfs {
        super::DynVfs::new(self.clone())
    }

    /// Returns an independent copy; see [`Disk::copy`].
    #[must_use]
    pub fn copy(&self) -> Self {
        let drawn = self.entropy_drawn.load(Ordering::Relaxed);
        Self { disk: self.disk.copy(), entropy_drawn: Arc::new(drawn.into()) }
    }
}

impl Vfs for MemVfs {
    type File = MemFile;

    /// Smaller than the checker's large entries, so that crashes also tear frames between pieces.
    const PIECE: usize = 1 << 10;

    /// Low enough that even small stores evict and reopen segments.
    const OPEN_FILES: usize = 2;

    /// The root always exists and is durable, so this fails only on an injected fault.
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
        Ok(MemFile { file: file.into(), access: Access::ReadWrite })
    }

    fn open(&self, path: &str, access: Access) -> io::Result<MemFile> {
        let file = self.disk.open(plain(path)).map_err(OutOfDescriptors::of_opening)?;
        Ok(MemFile { file: file.into(), access })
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

    /// Deterministic: `mem` followed by a counter. Fails if listing the root fails.
    fn entropy(&self) -> io::Result<[u8; 16]> {
        self.list("")?;
        let drawn = self.entropy_drawn.fetch_add(1, Ordering::Relaxed) + 1;
        let mut bytes = *b"mem\0\0\0\0\0........";
        bytes[8..].copy_from_slice(&drawn.to_le_bytes());
        Ok(bytes)
    }
}

/// A file handle on a simulated disk. It keeps working after the file is removed.
#[derive(Debug)]
pub struct MemFile {
    file: Arc<disk::File>,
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

    fn map(&self) -> Option<Box<dyn Mapping>> {
        Some(Box::new(MemMapping { file: self.file.clone(), size: self.len().ok()? }))
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.need_write(EBADF)?;
        self.file.write_at(buf, offset)
    }

    /// Simulated by writing zeros, so a crash or a full disk can leave any part.
    fn allocate(&self, len: u64) -> io::Result<bool> {
        let end = self.len()?;
        let zeros = vec![0; usize::try_from(len.saturating_sub(end)).expect("in memory")];
        super::write_all_at::<MemVfs>(self, &zeros, end).map(|()| true)
    }

    /// Truncates the file in one step.
    fn release(&self) {
        if self.file.links() == 0 {
            let _ = self.file.set_len(0);
        }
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

    fn is_shared(&self) -> io::Result<bool> {
        Ok(self.file.links() > 1)
    }

    fn has_hole(&self) -> io::Result<bool> {
        self.file.has_hole()
    }

    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.file.is_named(plain(path))
    }
}

/// A simulated mapping. It panics where a real one would raise `SIGBUS` because the file was shortened. An injected read
/// error only refuses the copy.
struct MemMapping {
    file: Arc<disk::File>,
    size: u64,
}

impl Mapping for MemMapping {
    fn size(&self) -> u64 {
        self.size
    }

    fn copy_to(&self, buf: &mut [u8], offset: u64) -> bool {
        let end = offset.saturating_add(buf.len() as u64);
        if end > self.size {
            return false;
        }
        assert!(
            !self.file.len().is_ok_and(|len| len < end),
            "SIGBUS: a file was shortened under its mapping"
        );
        self.file.read_at(buf, offset).is_ok_and(|len| len == buf.len())
    }
}
