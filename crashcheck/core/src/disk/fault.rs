//! The calls and faults that a fault injector works with. The caller decides when to inject which.
//!
//! The four fsync failure modes come from Rebello et al., "Can Applications Recover from
//! fsync Failures?", USENIX ATC 2020.

use std::sync::Arc;

/// The calls that may fail, as methods of [`Disk`](super::Disk) and [`File`](super::File).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum CallKind {
    /// `Disk::create_dir`.
    CreateDir,
    /// `Disk::list`.
    List,
    /// `Disk::create_new` and `Disk::hard_link`.
    Create,
    /// `Disk::open`.
    Open,
    /// `Disk::rename`.
    Rename,
    /// `Disk::remove`.
    Remove,
    /// `Disk::sync_dir`.
    SyncDir,
    /// `Disk::available_space`.
    AvailableSpace,
    /// `File::len` and `File::has_hole`.
    Len,
    /// `File::read_at`.
    Read,
    /// `File::write_at`.
    Write,
    /// `File::set_len`.
    SetLen,
    /// `File::sync_data`.
    SyncData,
    /// `File::sync_all`.
    SyncAll,
    /// `File::try_lock`.
    TryLock,
    /// `File::is_named`.
    IsNamed,
}

/// A call that is about to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The call's position since the injector was installed, starting at 0.
    pub number: u64,
    /// The method being called.
    pub kind: CallKind,
    /// The path argument (the source, for a rename) or the open file's current path; `""` if there is none.
    pub path: String,
    /// The offset of a read or write, or the new size for `SetLen`.
    pub offset: u64,
    /// The number of bytes requested by a read or write.
    pub bytes: usize,
}

/// A fault to inject into one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fault {
    /// The call fails with this OS error code and has no effect. After such a sync, a retry can still succeed.
    Errno(i32),
    /// A write stores at most this many bytes.
    ShortWrite(usize),
    /// A read returns at most this many bytes.
    ShortRead(usize),
    /// A sync fails during writeback, as on a real file system.
    FailSync(SyncFailure),
}

/// The effect of a failed sync. The data it covered can be lost until it is rewritten, even if a later sync succeeds.
/// Each open file handle reports the error once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SyncFailure {
    /// The new data stays in the cache, marked clean, but is not on disk (ext4 `data=ordered`, xfs).
    KeptClean,
    /// The cache reverts to the data and size on disk (btrfs). Directory entries are not reverted.
    Reverted,
    /// This sync reports success without writing anything, and the next one fails (ext4 `data=journal`).
    Late,
    /// Every second page or directory entry persists, starting with the second. The others behave as in `KeptClean`.
    Partial,
}

/// What a power failure does to one unsynced change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fate {
    /// It does not reach the disk, unless it is a directory entry on which a surviving change to the same path builds.
    Lost,
    /// It reaches the disk.
    Kept,
    /// Only this many bytes at the start of a page reach the disk. Other changes are atomic, and are lost.
    Torn(usize),
}

/// A fault injector: decides for each call whether it fails. It runs outside the disk's lock.
pub type Faults = Arc<dyn Fn(&Call) -> Option<Fault> + Send + Sync>;
