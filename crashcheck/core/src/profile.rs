//! File system profiles: the order that a file system preserves among unsynced operations.
//!
//! Every profile only adds ordering to `posix-strict`, so its crash states are a subset of that profile's.
//!
//! In all profiles, `sync_data` persists a file's data and size increases, `sync_all` also persists truncations, and
//! `sync_dir` persists a directory's entries. Whatever is ordered before them persists too. A failed sync persists
//! nothing, and retrying does not help: the page, size or entry must be changed again and then synced.
//!
//! On ext4 and XFS, a sync commits the shared journal up to the inode's last change, which adds three rules:
//!
//! | this sync | also makes durable | ext4 | XFS |
//! | --- | --- | --- | --- |
//! | fsync of a file | its creation, links and renames | `i_sync_tid`, set by `ext4_update_inode_fsync_trans` | `xfs_fsync_flush_log`; `xfs_rename` and `xfs_link` log the inode |
//! | fdatasync, also of a range | a truncation | `i_datasync_tid`, set when `i_disksize` changes | the same function, which skips only timestamps |
//! | fsync of a directory | both halves of a rename into or out of it | one handle in `ext4_rename` | one transaction in `xfs_rename` |
//!
//! fdatasync does not cover a rename, and fsync does not cover an exchange. For ext4 with `fast_commit` or without a
//! journal, use `posix-strict`.
//!
//! `crashcheck calibrate` runs litmus tests on real file systems and fails if an outcome is missing from the profile.
//! Documented orderings that it showed to be violated (on Linux 6.18 and 7.3) are left out, as noted on each variant.
//!
//! The persistence properties come from T. S. Pillai et al., "All File Systems Are Not Created Equal" (OSDI 2014),
//! table 1. Validating a model with litmus tests follows J. Bornholt et al., "Specifying and Checking File System
//! Crash-Consistency Models" (ASPLOS 2016).

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

/// A file system's ordering guarantees for unsynced operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "kebab-case"))]
pub enum Profile {
    /// Unsynced data, sizes and directory entries can be lost in any order (POSIX.1-2024, fsync). Order is preserved
    /// only among writes to one page, size changes of one file and changes to one name, and between creating a
    /// directory and its entries.
    ///
    /// A rename within a directory is atomic. A file renamed across directories can end up in both, but never in
    /// neither. This was observed on btrfs when only the new directory is synced.
    #[default]
    PosixStrict,
    /// ext4 in its default mode, `data=ordered` with `auto_da_alloc`. It adds these orderings:
    ///
    /// - Directory changes and explicit size changes (ftruncate, fallocate) are journalled, so a crash keeps a prefix.
    /// - An append's size is written back with its data (delayed allocation). It follows earlier directory changes, but
    ///   is not ordered with later ones.
    /// - A rename over an existing file persists only with the new file's size (`ext4_alloc_da_blocks`).
    ///
    /// Sources: the kernel's Documentation/admin-guide/ext4.rst and Documentation/filesystems/ext4/journal.rst.
    ///
    /// Calibration disproved two documented orderings. An append's size can persist without its data, in an already
    /// allocated block or an unwritten extent (`dioread_nolock`, the default). A rename can also persist without the
    /// data, because a journal commit does not wait for unwritten extents (Linux 7.3). The replace-by-truncate
    /// heuristic acts on close, which traces do not record; omitting it only adds states. Overwrites are unordered.
    Ext4,
    /// Like [`Profile::Ext4`], but with `noauto_da_alloc`: a file renamed over another can be empty after a crash.
    #[cfg_attr(feature = "serde", serde(rename = "ext4-noauto_da_alloc"))]
    Ext4NoAutoDaAlloc,
    /// ext4 with `data=writeback`. Directory changes and explicit size changes are ordered, but data can persist after
    /// its metadata. Stale disk contents, which an append can expose with `dioread_lock`, are not modelled because a
    /// trace cannot represent them.
    Ext4Writeback,
    /// XFS. It adds these orderings to `posix-strict`:
    ///
    /// - Directory changes and explicit size changes are logged in order.
    /// - An append's size is logged only after that append's data is on disk, though earlier data can still be lost.
    ///
    /// A file renamed over another can be empty. Sources: the kernel's
    /// Documentation/filesystems/xfs/xfs-delayed-logging-design.rst, and the comments on `XFS_ITRUNCATED` and on size
    /// updates at I/O completion in `xfs_inode.c`, `xfs_iops.c` and `xfs_aops.c`.
    Xfs,
    /// Btrfs, which adds no ordering to `posix-strict`. A sync logs only its own file or directory, ahead of changes
    /// that wait for the next commit, and a size can persist before data in the middle of the file. Source: btrfs(5),
    /// `flushoncommit` and `notreelog`. Atomic block overwrites are modelled by [`Unit`] instead. On Linux 7.3,
    /// `crashcheck calibrate --generated 2` finds outcomes that this profile lacks, after repeated changes to one name.
    Btrfs,
}

impl Profile {
    /// Every profile.
    pub const ALL: [Self; 6] =
        [Self::PosixStrict, Self::Ext4, Self::Ext4NoAutoDaAlloc, Self::Ext4Writeback, Self::Xfs, Self::Btrfs];

    /// Returns the profile's command-line name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::PosixStrict => "posix-strict",
            Self::Ext4 => "ext4",
            Self::Ext4NoAutoDaAlloc => "ext4-noauto_da_alloc",
            Self::Ext4Writeback => "ext4-writeback",
            Self::Xfs => "xfs",
            Self::Btrfs => "btrfs",
        }
    }

    /// Parses a command-line name.
    ///
    /// # Errors
    /// If the name is unknown. The message lists the valid names.
    pub fn parse(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|profile| profile.name() == name);
        found.ok_or_else(|| format!("the profiles are {}", Self::ALL.map(Self::name).join(", ")))
    }

    /// Whether directory changes and explicit size changes persist in order, and an append's size only after the
    /// earlier ones. Otherwise a file renamed across directories can end up in both.
    pub(crate) fn journals_metadata(self) -> bool {
        !matches!(self, Self::PosixStrict | Self::Btrfs)
    }

    /// Whether an append's size persists only with that append's data, independently of earlier appends.
    pub(crate) fn orders_growth(self) -> bool {
        self == Self::Xfs
    }

    /// Whether a rename over a file persists only with the renamed file's size.
    pub(crate) fn orders_renames(self) -> bool {
        self == Self::Ext4
    }
}

/// The atomic write unit of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub enum Unit {
    /// 512 bytes.
    Sector,
    /// 4096 bytes.
    Block,
}

impl Unit {
    /// Returns the number of 512-byte pages in the unit.
    #[must_use]
    pub fn pages(self) -> usize {
        match self {
            Self::Sector => 1,
            Self::Block => 8,
        }
    }
}
