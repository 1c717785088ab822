//! A trace: the file operations of one run, by inode.
//!
//! A trace contains every change to the tree, in the order in which the file system executed them. A sync appears at
//! the point where it *returned*, and covers the operations that preceded its *start* ([`Step::since`]). Attributes
//! such as modes and timestamps are not included.

use std::collections::BTreeMap;
use std::sync::Arc;

#[cfg(feature = "serde")]
use serde::{Deserialize, Serialize};

use crate::image::Image;

/// An inode number. Numbers are never reused within a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct Ino(pub u32);

/// One operation. Paths are relative to the root and `/`-separated; the root is `""`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub enum Op {
    /// Creates an empty directory.
    CreateDir {
        /// The new directory.
        path: String,
    },
    /// Removes an empty directory.
    RemoveDir {
        /// The removed directory.
        path: String,
    },
    /// Creates an empty file.
    Create {
        /// The new file's path.
        path: String,
        /// The new file's inode.
        ino: Ino,
    },
    /// Creates an empty file without a name (`O_TMPFILE`).
    CreateUnnamed {
        /// The new file's inode.
        ino: Ino,
    },
    /// Adds a hard link to a file, which may have had no name.
    Link {
        /// The new path.
        path: String,
        /// The file.
        ino: Ino,
    },
    /// Creates a symbolic link.
    Symlink {
        /// The link's path.
        path: String,
        /// The link's target.
        target: String,
    },
    /// Writes data, extending the file if necessary.
    Write {
        /// The file.
        ino: Ino,
        /// The offset in bytes.
        offset: u64,
        /// The bytes written.
        data: Arc<[u8]>,
    },
    /// Truncates a file, or extends it with zeros.
    SetLen {
        /// The file.
        ino: Ino,
        /// The new length.
        len: u64,
    },
    /// Zeroes a range without changing the file's size, as when punching a hole.
    Zero {
        /// The file.
        ino: Ino,
        /// The offset in bytes.
        offset: u64,
        /// The length in bytes. Any part beyond the end of the file is ignored.
        len: u64,
    },
    /// Renames a file, link or directory, replacing whatever is at the new path.
    Rename {
        /// The old path.
        from: String,
        /// The new path.
        to: String,
    },
    /// Swaps two directory entries (`RENAME_EXCHANGE`).
    Exchange {
        /// One path.
        one: String,
        /// The other path.
        other: String,
    },
    /// Unlinks a file or symbolic link. An open file remains usable.
    Remove {
        /// The path.
        path: String,
    },
    /// fdatasync.
    SyncData {
        /// The file.
        ino: Ino,
    },
    /// fsync.
    SyncAll {
        /// The file.
        ino: Ino,
    },
    /// fsync of a directory.
    SyncDir {
        /// The directory.
        path: String,
    },
    /// An event in the application's history, such as the start or acknowledgement of a call.
    Mark(u32),
    /// Like fdatasync, but only for a range: msync, or the sync that ends a synchronous write.
    ///
    /// An empty range stands for what `O_SYNC` adds to `O_DSYNC`: like fsync, but for none of the file's data.
    SyncRange {
        /// The file.
        ino: Ino,
        /// The offset in bytes.
        offset: u64,
        /// The length in bytes.
        len: u64,
    },
}

/// An operation and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize, Deserialize))]
pub struct Step {
    /// The operation.
    pub op: Op,
    /// Whether the operation returned an error. This matters only for a sync: what it covered can be lost even after
    /// later syncs. The recorder omits other failed operations, or records their partial effect.
    pub failed: bool,
    /// For a sync that overlapped other operations, the number of steps completed when it started. It covers only those
    /// steps. `None` means that it covers all earlier steps. For its meaning in other steps, see [`Step::with_partial_blocks`].
    pub since: Option<usize>,
}

/// The size of a file system block, in bytes.
pub(crate) const BLOCK: u64 = 4096;

impl Step {
    /// Like `Step::from`, but if the operation is an [`Op::SetLen`] or [`Op::Zero`] that begins or ends within a
    /// 4096-byte block, that block is zeroed by a separate write, as in the page cache. A crash keeps or loses this
    /// write independently of the rest of the operation.
    ///
    /// Such a step has [`Step::since`] set, so traces that were made without this function keep their crash states.
    #[must_use]
    pub fn with_partial_blocks(op: Op) -> Self {
        let is_partial = match op {
            Op::SetLen { len, .. } => len % BLOCK != 0,
            Op::Zero { offset, len, .. } => offset % BLOCK != 0 || len % BLOCK != 0,
            _ => false,
        };
        Self { op, failed: false, since: is_partial.then_some(0) }
    }

    /// Returns whether it zeroes partial blocks with separate writes: see [`Step::with_partial_blocks`].
    #[must_use]
    pub fn has_partial_blocks(&self) -> bool {
        matches!(self.op, Op::SetLen { .. } | Op::Zero { .. }) && self.since.is_some()
    }
}

impl From<Op> for Step {
    fn from(op: Op) -> Self {
        Self { op, failed: false, since: None }
    }
}

/// A durable initial tree and the operations applied to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// The tree before the first operation.
    pub initial: Image,
    /// The inode of each file in `initial`. Hard links share an inode.
    pub inos: BTreeMap<String, Ino>,
    /// The operations.
    pub steps: Vec<Step>,
}

/// A crash point: the position after the first `steps` steps of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cut {
    /// The number of completed steps.
    pub steps: usize,
    /// The number of marks among them. A state is checked against the first `marks` events of the history.
    pub marks: usize,
}

impl Trace {
    /// Returns the crash point after the first `steps` steps.
    ///
    /// # Panics
    /// If the trace is shorter.
    #[must_use]
    pub fn cut(&self, steps: usize) -> Cut {
        let marks = self.steps[..steps].iter().filter(|s| matches!(s.op, Op::Mark(_))).count();
        Cut { steps, marks }
    }

    /// Returns a copy of the trace in which the sync at step `at` covers nothing.
    #[must_use]
    pub fn without_sync(&self, at: usize) -> Self {
        let mut trace = self.clone();
        trace.steps[at].since = Some(0);
        trace
    }
}
