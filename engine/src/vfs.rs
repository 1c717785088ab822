//! The file system abstraction. All of the engine's I/O goes through [`Vfs`] and its files.
//!
//! Each method documents what a crash may undo. Paths are relative to the store's directory, which itself is `""`, and use
//! `/` as the separator. [`os`] is the real file system, and the only user of `std::fs` and `unsafe`. The feature `mem`
//! adds a simulated disk that separates volatile from durable state, records every operation and injects errors.
//! Mutating methods are `#[track_caller]`, so that the checker can skip each call site in turn.
//!
//! Sources: fsync(2), rename(2), open(2), and, for the state after a failed fsync, Rebello et al., "Can Applications
//! Recover from fsync Failures?", USENIX ATC 2020.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;

pub(crate) mod bad_sectors;
#[cfg(test)]
pub(crate) mod code;
pub(crate) mod descriptors;
mod erased;
mod forward;
#[cfg(feature = "mem")]
pub mod mem;
mod mirrored;
pub mod os;
pub(crate) mod write;

pub(crate) use bad_sectors::read_or_fill;
pub(crate) use erased::{DynFile, DynVfs, FileSystem};
use forward::forward;
#[doc(hidden)]
pub use mirrored::{Mirrored, MirroredFile};

/// Defines the methods of a read-only [`Vfs`] or [`File`] that fail with `ReadOnlyFilesystem`.
macro_rules! refused {
    ($($name:ident($($type:ty),*) -> $result:ty;)*) => {$(
        fn $name(&self, $(_: $type),*) -> io::Result<$result> {
            Err(io::ErrorKind::ReadOnlyFilesystem.into())
        }
    )*};
}
pub(crate) use refused;

/// An [`io::Error`] payload that describes an unexpected file type, such as a symlink, a pipe or a hard-linked file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Unusual(pub &'static str);

impl Unusual {
    /// Wraps this in an [`io::Error`] of the given kind.
    #[must_use]
    pub fn of_kind(self, kind: io::ErrorKind) -> io::Error {
        io::Error::new(kind, self)
    }
}

impl fmt::Display for Unusual {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "this is {}", self.0)
    }
}

impl std::error::Error for Unusual {}

impl From<Unusual> for io::Error {
    fn from(unusual: Unusual) -> Self {
        unusual.of_kind(io::ErrorKind::InvalidData)
    }
}

/// Whether an error is ENOSPC or EDQUOT.
pub(crate) fn is_full(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// An [`io::Error`] payload: no file descriptor was available, and the call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct OutOfDescriptors(&'static str);

/// `EMFILE` and `ENFILE`, which have the same values on Linux, macOS and the BSDs.
#[cfg(not(windows))]
const LIMITS: [(i32, &str); 2] = [
    (24, "too many open files in this process (`ulimit -n`, RLIMIT_NOFILE)"),
    (23, "too many open files in the system (sysctl fs.file-max)"),
];

/// `ERROR_TOO_MANY_OPEN_FILES`. Windows uses 23 for a CRC error of the disk, which must not be retried.
#[cfg(windows)]
const LIMITS: [(i32, &str); 1] = [(4, "too many open files in this process")];

impl OutOfDescriptors {
    /// Converts `EMFILE` and `ENFILE` to this type, and returns other errors unchanged. Use it only for calls that open or
    /// create a file or list a directory. Other calls may have had a partial effect.
    #[must_use]
    pub fn of_opening(error: io::Error) -> io::Error {
        let limit = LIMITS.into_iter().find(|(number, _)| error.raw_os_error() == Some(*number));
        limit.map_or(error, |(_, limit)| io::Error::other(Self(limit)))
    }

    /// Finds this payload in an error or its chain of sources.
    #[must_use]
    pub fn carried(error: &io::Error) -> Option<Self> {
        let mut inner = error.get_ref().map(|inner| inner as &(dyn std::error::Error + 'static));
        while let Some(error) = inner {
            if let Some(found) = error.downcast_ref::<Self>() {
                return Some(*found);
            }
            inner = match error.downcast_ref::<io::Error>() {
                Some(wrapped) => wrapped.get_ref().map(|inner| inner as _),
                None => error.source(),
            };
        }
        None
    }

    /// The limit that was reached, as a message for the operator.
    #[must_use]
    pub fn limit(self) -> &'static str {
        self.0
    }
}

impl fmt::Display for OutOfDescriptors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for OutOfDescriptors {}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read-only, which works on a read-only mount. A file that is shared with a checkpoint may have another hard link.
    Read,
    /// Like `Read`, for a file that the engine has opened or written before. It may have been hard-linked since.
    Again,
    /// Reads and writes.
    ReadWrite,
}

/// The directory tree of one store. If no file descriptor is available, a method that opens or creates a file or lists a
/// directory must fail with `OutOfDescriptors` and have no effect.
pub trait Vfs: Clone + Send + Sync + 'static {
    /// An open file handle.
    type File: File;

    /// Larger frames are written in pieces of about this many bytes, or of 256 KiB if that is less, so that writeback of one
    /// overlaps with writing the next.
    const PIECE: usize;

    /// The maximum number of sealed segments that are kept open for reading. Zero counts as one. On Linux, it is
    /// capped at a quarter of the descriptor limit.
    const OPEN_FILES: usize;

    /// Creates the store's directory if it is missing, and makes its directory entry durable.
    fn create_root(&self) -> io::Result<()>;

    /// Creates a subdirectory, or fails with `AlreadyExists`. A crash may undo this until the parent is synced.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// The sorted names of a directory's entries. Fails with `NotFound` if the directory is missing.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Creates an empty file, which must not exist. A crash may undo this until its directory is synced, even if the file
    /// itself has been synced.
    fn create(&self, path: &str) -> io::Result<Self::File>;

    /// Opens an existing regular file, which must have no other hard link unless `access` allows it. The handle must be a
    /// *new open file description*, because the kernel reports a writeback error once to each that was open before the
    /// write.
    fn open(&self, path: &str, access: Access) -> io::Result<Self::File>;

    /// Atomically renames a file within the store, replacing `to`. A crash may undo this until both directories are synced.
    #[track_caller]
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Unlinks a file. A crash may undo this until its directory is synced.
    #[track_caller]
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Makes a directory's entries durable. After an error their durability is unknown, even if a later sync succeeds.
    #[track_caller]
    fn sync_dir(&self, dir: &str) -> io::Result<()>;

    /// The free bytes that are available to an unprivileged process.
    fn available_space(&self) -> io::Result<u64>;

    /// Unshares the blocks that a file shares with a reflink copy, such as `cp -a` makes on XFS, without changing its
    /// content. Writing to a shared block needs free space, which defeats preallocation. Does nothing on file systems that
    /// never share blocks or always copy on write.
    fn unshare_blocks(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }

    /// Takes an exclusive lock on the store's directory, which lasts until the returned handle is closed. Fails with
    /// `WouldBlock` if the lock is taken. Returns `None` if directories cannot be locked here.
    fn lock_root(&self) -> io::Result<Option<Self::File>> {
        Ok(None)
    }

    /// A warning for the operator, if this file system cannot give the guarantees that the engine relies on.
    fn caveat(&self) -> io::Result<Option<&'static str>> {
        Ok(None)
    }

    /// Sixteen random bytes for the unique id of a new store.
    fn entropy(&self) -> io::Result<[u8; 16]>;

    /// A file system that keeps redundant copies returns each as one to read from after `path` was found corrupt, and schedules
    /// `path` for repair. A copy may be behind, so use only data that passes its checksum.
    fn copies(&self, _path: &str) -> Vec<Self> {
        Vec::new()
    }
}

/// An open file handle: an *open file description* in POSIX terms.
pub trait File: Send + Sync + 'static {
    /// The file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads up to `buf.len()` bytes. A short read is not an error, and zero means the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buf` if the page cache has all of the range, without waiting for the disk (preadv2(2), `RWF_NOWAIT`). Returns
    /// whether it did. A mirror makes every other read on a thread of its own, which it can abandon if the disk hangs.
    fn read_cached(&self, _buf: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// A hint to prefetch a range into the page cache (posix_fadvise(2), `POSIX_FADV_WILLNEED`). It must not block, or hide
    /// an error from a later read.
    fn begin_read(&self, _offset: u64, _len: u64) {}

    /// A hint to evict a range from the page cache, so that the next read goes to the disk (posix_fadvise(2),
    /// `POSIX_FADV_DONTNEED`). Dirty pages stay. After a failed fsync, a clean page may be the only copy of its data, so
    /// the page in which the range starts also stays, unless it is wrong within the range.
    fn forget(&self, _offset: u64, _len: u64) {}

    /// A hint that the file's cached pages are not needed (posix_fadvise(2), `POSIX_FADV_DONTNEED`). Unlike
    /// [`File::forget`], it affects only speed. Call it only for a file whose contents do not matter.
    fn drop_cache(&self) {}

    /// Maps the whole file for reading (mmap(2)), or returns `None` if that is unsupported or fails. The mapping outlives
    /// the handle and the file's name. The caller must not shorten the file while it is mapped.
    fn map(&self) -> Option<Box<dyn Mapping>> {
        None
    }

    /// Writes up to `buf.len()` bytes. A short write is not an error. After a crash, each alignment unit that was written
    /// since the last sync may be old, new or torn, regardless of the order of the writes.
    #[track_caller]
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize>;

    /// Like [`File::write_at`], for several buffers (pwritev(2)). The default writes only the first non-empty one.
    #[track_caller]
    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.write_at(slices.iter().find(|slice| !slice.is_empty()).map_or(&[], |slice| slice), offset)
    }

    /// A hint to start writeback of a range, so that a later sync is faster. It guarantees nothing, and must not hide an
    /// error from that sync.
    fn begin_sync(&self, _offset: u64, _len: u64) {}

    /// Extends the file with allocated but unwritten zeros (fallocate(2)). Returns `false` if that is unsupported, and the
    /// caller must then write the zeros. A crash may undo this until [`File::sync_all`] returns.
    #[track_caller]
    fn allocate(&self, _len: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// A hint to free the blocks of an unlinked file gradually. Closing it would free them all at once, which stalls other
    /// fsyncs on a disk that discards blocks. The unlink must be durable first, or a crash may bring back a truncated file.
    /// Does nothing to a file that still has a name.
    fn release(&self) {}

    /// Sets the length. A crash may undo this until [`File::sync_all`] returns.
    #[track_caller]
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the file's data, and any growth in length, durable (fdatasync). After an error, each write that it covered may
    /// or may not be durable, even if a later sync succeeds.
    #[track_caller]
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the file's data and all metadata durable (fsync). Errors mean the same as for `sync_data`.
    #[track_caller]
    fn sync_all(&self) -> io::Result<()>;

    /// Takes an exclusive lock on the inode, or returns `false` without blocking. The lock is released when the handle is
    /// closed, and is not inherited across exec.
    fn try_lock(&self) -> io::Result<bool>;

    /// Whether the file has another hard link, through which writes would be visible.
    fn is_shared(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether the file is sparse, so that a write may fail for lack of space (lseek(2), `SEEK_HOLE`). Allocated but
    /// unwritten ranges are not holes. Returns `false` if the system cannot tell.
    fn has_hole(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether `path` still refers to this file's inode. The engine calls this after each fsync of the log.
    fn is_named(&self, path: &str) -> io::Result<bool>;

    /// Like [`File::is_named`], for a file that had this name. To be cheaper, it may overlook that the file has been renamed.
    fn may_be_named(&self, path: &str) -> io::Result<bool> {
        self.is_named(path)
    }
}

/// A read-only memory mapping of a file. It shows later writes to the file, so its bytes can only be copied.
pub trait Mapping: Send + Sync {
    /// The length that the file had when it was mapped.
    fn size(&self) -> u64;

    /// Fills `buf` from `offset`, or returns `false` if the range is not mapped. If the disk fails the read, or the file has
    /// been shortened, the process receives `SIGBUS`.
    fn copy_to(&self, buf: &mut [u8], offset: u64) -> bool;

    /// Drops the mapping's references to cached pages, which would otherwise keep [`File::forget`] from evicting them.
    fn unpin(&self) {}
}

/// Sets the length of a buffer that a read is about to overwrite, and may discard its contents.
///
/// A new zeroed allocation avoids copying the old bytes, and is far faster than `Vec::resize` in unoptimised builds.
#[inline]
pub(crate) fn resize_for_read(buffer: &mut Vec<u8>, len: usize) {
    if len > buffer.capacity() { *buffer = vec![0; len] } else { buffer.resize(len, 0) }
}

/// Reads exactly `buf.len()` bytes, continuing after `EINTR` and short reads. Fails with `UnexpectedEof` at the end of the
/// file.
#[doc(hidden)]
pub fn read_exact_at(file: &(impl File + ?Sized), mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buf.is_empty() {
        match file.read_at(buf, offset) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(n) => {
                offset += n as u64;
                buf = &mut buf[n..];
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// The pages that begin in a range, which are those that [`File::forget`] drops.
#[cfg(any(all(target_os = "linux", not(seawall_portable)), feature = "mem"))]
pub(crate) fn pages_begun(offset: u64, len: u64, page: u64) -> Range<u64> {
    offset.next_multiple_of(page)..(offset + len).next_multiple_of(page)
}

/// The smallest page size.
pub(crate) const PAGE: u64 = 4096;

/// Like [`File::forget`], but also evicts the page in which the range starts. The caller must already have read everything
/// that it needs from that page before the range.
pub(crate) fn forget_around(file: &dyn File, bytes: Range<u64>) {
    let start = bytes.start / PAGE * PAGE;
    file.forget(start, bytes.end - start);
}

/// Reads checksummed data. If `holds` rejects it, reads it once more bypassing the page cache, because a disk or the cache
/// can return wrong bytes transiently. If the second read passes, its offset is added to `misread`.
pub(crate) fn read_checked<T, E>(
    file: &dyn File,
    bytes: Range<u64>,
    misread: &mut Vec<u64>,
    holds: impl Fn(&T) -> bool,
    mut read: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let first = read()?;
    if holds(&first) {
        return Ok(first);
    }
    forget_around(file, bytes.clone());
    let again = read()?;
    if !holds(&again) {
        return Ok(first);
    }
    misread.push(bytes.start);
    Ok(again)
}

/// Logs and counts transient read errors.
pub(crate) fn tell_misread(path: &str, places: &[u64]) {
    for offset in places {
        metrics::counter!("seawall_misreads").increment(1);
        tracing::warn!(path, offset, "transient read error: the data was correct when read again");
    }
}

/// Writes all of `buf` at `offset`, continuing after `EINTR` and short writes.
#[track_caller]
#[doc(hidden)]
pub fn write_all_at<V: Vfs>(file: &V::File, buf: &[u8], offset: u64) -> io::Result<()> {
    write::write_all_at(file, buf, offset)
}

/// Like [`write_all_at`], for several buffers. The slices are consumed.
#[track_caller]
#[doc(hidden)]
pub fn write_slices_at<V: Vfs>(file: &V::File, slices: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
    write::write_slices_at(file, slices, offset)
}

/// Writes `parts` consecutively, in pieces as [`Vfs::PIECE`] describes, and starts writeback of each but the last.
#[track_caller]
#[doc(hidden)]
pub fn write_parts_at<'p, V: Vfs>(
    file: &V::File,
    parts: impl IntoIterator<Item = &'p [u8]>,
    offset: u64,
) -> io::Result<()> {
    write::write_parts_at(file, parts, offset, V::PIECE)
}
