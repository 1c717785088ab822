//! The file-system seam: every byte that the engine reads or writes passes here.
//!
//! I own the list of calls and, for each, what a crash may undo. I know nothing of logs. A path is
//! relative to the store's directory, with `/` between parts; the store's directory itself is `""`.
//! The two implementations are [`os`] (the only user of `std::fs` and of `unsafe`) and, with the feature `mem`, a
//! simulated disk (volatile and durable state apart, every operation recorded, errors injected on request).
//! [`Mirrored`] makes one of two.
//! What changes a disk is told who calls (`track_caller`): the checker leaves out each call in turn.
//!
//! Sources: fsync(2), rename(2), open(2); Rebello et al., "Can Applications Recover from fsync
//! Failures?", USENIX ATC 2020, for what a failed sync leaves behind.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;

use smallvec::SmallVec;

#[cfg(feature = "mem")]
pub mod mem;
pub(crate) mod mirrored;
pub mod os;

pub use mirrored::{Mirrored, MirroredFile};

use crate::planted::Bug;

/// What stands where a store has a regular file with one name, or a directory. Carried by an [`io::Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unusual(pub &'static str);

impl Unusual {
    /// The error of a call, where the system has a kind of its own for it.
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

/// A call that found no file descriptor free, and did nothing. Carried by an [`io::Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfDescriptors(&'static str);

/// The kernel's numbers, the same on Linux and macOS.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;
const LIMITS: [(i32, &str); 2] = [
    (EMFILE, "this process has as many files open as `ulimit -n` (RLIMIT_NOFILE) allows"),
    (ENFILE, "the system has as many files open as the sysctl fs.file-max allows"),
];

impl OutOfDescriptors {
    /// The error of a call that opens or makes a file or lists a directory, and that did nothing if it found no
    /// descriptor. Of other calls a number says nothing: they may have done half.
    #[must_use]
    pub fn of_opening(error: io::Error) -> io::Error {
        let limit = LIMITS.into_iter().find(|(number, _)| error.raw_os_error() == Some(*number));
        limit.map_or(error, |(_, limit)| io::Error::other(Self(limit)))
    }

    /// What an error carries, itself or in what it wraps.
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

    /// Which limit was reached, in words for an operator.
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
    /// Reads only; works on a read-only mount. What a store shares with a checkpoint may have a second name.
    Read,
    /// As `Read`, of a file that was open before, or written: it may have got a second name since.
    Again,
    /// Reads and writes.
    ReadWrite,
}

/// A directory tree that holds one store. What opens or makes a file or lists a directory says that no descriptor was
/// free by [`OutOfDescriptors`], and has then done nothing.
pub trait Vfs: Clone + Send + Sync + 'static {
    /// An open file description.
    type File: File;

    /// Bytes that are worth a call of their own: a larger frame is written in pieces of so many, each on
    /// its way to the disk while the next is written.
    const PIECE: usize;

    /// Descriptions of segments that are written no more and may be read again, that are open at once.
    const OPEN_FILES: usize;

    /// Creates the store's directory if it is not there, and makes its name durable.
    fn create_root(&self) -> io::Result<()>;

    /// Creates a subdirectory; `AlreadyExists` if there is one. A crash may undo it until the
    /// parent is synced.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// The names of the entries of a directory, sorted. `NotFound` if there is no such directory.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Creates an empty file that must not exist. A crash may undo the name until its directory is
    /// synced, whatever was synced of the file.
    fn create(&self, path: &str) -> io::Result<Self::File>;

    /// Opens an existing regular file with one name, but for [`Access::Again`], as a *new open file description*: the kernel reports a writeback
    /// error once for each description that was open before the write.
    fn open(&self, path: &str, access: Access) -> io::Result<Self::File>;

    /// Renames a file within the store, replacing `to`. Atomic; a crash may undo it until the
    /// directories of both names are synced.
    #[track_caller]
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a name. A crash may undo it until its directory is synced.
    #[track_caller]
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Makes the names in a directory durable. After an error they are in doubt for good.
    #[track_caller]
    fn sync_dir(&self, dir: &str) -> io::Result<()>;

    /// Bytes that an unprivileged writer may still take.
    fn available_space(&self) -> io::Result<u64>;

    /// Gives a file blocks of its own where it shares them with a copy (a reflink, as `cp -a` makes on xfs). A write to a
    /// shared block needs free space, so a preallocated file that has any reserves nothing. No byte of the file changes. Does
    /// nothing where blocks are never shared, or always copied on write.
    fn unshare_blocks(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }

    /// What this file system cannot promise whatever is synced, in words for an operator.
    fn caveat(&self) -> io::Result<Option<&'static str>> {
        Ok(None)
    }

    /// Sixteen bytes that no other store has. Called by `create` only.
    fn entropy(&self) -> io::Result<[u8; 16]>;

    /// Where every file is kept twice: each copy as a file system to read, for who found `path` damaged. One may be
    /// behind, so only what a checksum vouches for is to be taken. The copies of `path` are healed from one another later.
    fn copies(&self, _path: &str) -> Vec<Self> {
        Vec::new()
    }

    /// Whether a planted bug is switched on. Only the checker's own wrapper says yes; everywhere
    /// else this is a constant `false` that the compiler removes.
    #[doc(hidden)]
    #[inline(always)]
    #[must_use]
    fn planted(_bug: Bug) -> bool {
        false
    }
}

/// An open file description.
pub trait File: Send + Sync + 'static {
    /// The file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no byte.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads up to `buf.len()` bytes; fewer is not an error, zero is the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buf` if the page cache has all of the range, without waiting for the disk (preadv2(2), `RWF_NOWAIT`). Returns
    /// whether it did. A mirror makes every other read on a thread of its own, which it can abandon if the disk hangs.
    fn read_cached(&self, _buf: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Begins to read a range into the page cache, and waits for nothing (posix_fadvise(2), `POSIX_FADV_WILLNEED`). A hint: it
    /// reports nothing, and hides no error from a later read.
    fn begin_read(&self, _offset: u64, _len: u64) {}

    /// Lets the next read of a range ask the disk and not the page cache (posix_fadvise(2), `POSIX_FADV_DONTNEED`). What
    /// was written and is not on the disk yet stays: it did not come from there. But after a failed sync the cache alone
    /// may hold what it calls written. So the page in which the range begins stays, unless it is wrong within the
    /// range. A hint: where a system has no such call the cache answers again.
    fn forget(&self, _offset: u64, _len: u64) {}

    /// Writes up to `buf.len()` bytes; fewer is not an error. A crash may keep any of the
    /// alignment units that were written since the last sync, in any order, each old, new or torn.
    #[track_caller]
    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize>;

    /// As [`File::write_at`] of these slices after one another (pwritev(2)); a system without such a call
    /// writes the first that is not empty.
    #[track_caller]
    fn write_vectored_at(&self, slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.write_at(slices.iter().find(|slice| !slice.is_empty()).map_or(&[], |slice| slice), offset)
    }

    /// Begins to move what was written in a range towards the disk, so that a sync finds less to do. A
    /// hint: it promises nothing, reports nothing, and hides no error from a later sync.
    fn begin_sync(&self, _offset: u64, _len: u64) {}

    /// Extends the file to a length, with zeros that take room on the disk and are not written (fallocate(2)). `false` where
    /// the system cannot: the zeros must be written then. A crash may undo it until [`File::sync_all`] returns.
    #[track_caller]
    fn allocate(&self, _len: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Empties a file that has no name any more, a piece at a time. Its last close would give all blocks back at once, and
    /// where the disk discards them the syncs of others wait that long. The removal must be durable, or a crash may bring
    /// the name back with a part of the file. A hint; a file with a name stays as it is.
    fn release(&self) {}

    /// Sets the length. A crash may undo it until [`File::sync_all`] returns.
    #[track_caller]
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the file's data durable, and a length that grew (fdatasync). After an error each
    /// covered write may or may not be durable, and a later success says nothing about it.
    #[track_caller]
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the file's data and all attributes durable (fsync). Errors as for `sync_data`.
    #[track_caller]
    fn sync_all(&self) -> io::Result<()>;

    /// Takes the exclusive lock of the file's inode, or says `false` at once. Given back when the
    /// description closes; not inherited through exec.
    fn try_lock(&self) -> io::Result<bool>;

    /// Whether the file has another name besides, through which others see what is written.
    fn is_shared(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether there is a place in the file that takes no room on the disk, so that a write may find none (lseek(2),
    /// `SEEK_HOLE`). What was allocated is none. `false` where the system does not say.
    fn has_hole(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether `path` still names this file's inode.
    fn is_named(&self, path: &str) -> io::Result<bool>;
}

/// Reads exactly `buf.len()` bytes; goes on after `EINTR` and short counts; `UnexpectedEof` if the
/// file is shorter.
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
#[cfg(any(target_os = "linux", feature = "mem"))]
pub(crate) fn pages_begun(offset: u64, len: u64, page: u64) -> Range<u64> {
    offset.next_multiple_of(page)..(offset + len).next_multiple_of(page)
}

/// The smallest page of a cache.
const PAGE: u64 = 4096;

/// As [`File::forget`], and the page in which the range begins. For bytes before which nothing is relied on that was not
/// read already.
pub(crate) fn forget_around(file: &impl File, bytes: Range<u64>) {
    let start = bytes.start / PAGE * PAGE;
    file.forget(start, bytes.end - start);
}

/// Reads what a checksum vouches for. What does not hold is read once more past the page cache before anybody calls it
/// damaged: a disk, or the cache, may give wrong bytes once. If it holds then, its place is noted in `misread`.
pub(crate) fn read_checked<T, E>(
    file: &impl File,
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

/// Tells whoever watches the disk of places that were misread.
pub(crate) fn tell_misread(path: &str, places: &[u64]) {
    for offset in places {
        metrics::counter!("seawall_misreads").increment(1);
        tracing::warn!(path, offset, "wrong bytes were read, and the right ones when they were read again");
    }
}

/// Writes all of `buf` at `offset`; goes on at the same offsets after `EINTR` and short counts.
#[track_caller]
pub fn write_all_at<V: Vfs>(file: &V::File, buf: &[u8], offset: u64) -> io::Result<()> {
    write_slices_at::<V>(file, &mut [IoSlice::new(buf)], offset)
}

/// As [`write_all_at`], of these slices after one another, which are used up.
#[track_caller]
pub fn write_slices_at<V: Vfs>(
    file: &V::File,
    mut slices: &mut [IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    // Leaves out empty ones at the front.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        let written = match slices {
            [slice] => file.write_at(slice, offset),
            _ => file.write_vectored_at(slices, offset),
        };
        match written {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(_) if V::planted(Bug::ShortWriteIgnored) => return Ok(()),
            Ok(n) => {
                offset += n as u64;
                IoSlice::advance_slices(&mut slices, n);
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {
                if V::planted(Bug::OffsetLostAfterInterrupt) {
                    offset += slices.iter().map(|slice| slice.len() as u64).sum::<u64>();
                }
            }
            Err(_) if V::planted(Bug::WriteErrorIgnored) => return Ok(()),
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// So many bytes are on their way to the disk while more are written, or taken into state and index; for
/// fewer the call costs more than it saves.
const WORTH_A_HINT: usize = 32 << 10;

/// Writes parts after one another, a piece of them with each call, and begins to sync what was written.
#[track_caller]
pub fn write_parts_at<'p, V: Vfs>(
    file: &V::File,
    parts: impl IntoIterator<Item = &'p [u8]>,
    mut offset: u64,
) -> io::Result<()> {
    let mut parts = parts.into_iter();
    let mut piece = SmallVec::<[IoSlice<'_>; 1]>::new();
    loop {
        let mut len = 0;
        while len < V::PIECE
            && let Some(part) = parts.next()
        {
            len += part.len();
            piece.push(IoSlice::new(part));
        }
        if len == 0 {
            return Ok(());
        }
        write_slices_at::<V>(file, &mut piece, offset)?;
        if len >= WORTH_A_HINT {
            file.begin_sync(offset, len as u64);
        }
        if V::planted(Bug::FirstPieceOnly) {
            return Ok(());
        }
        offset += len as u64;
        piece.clear();
    }
}
