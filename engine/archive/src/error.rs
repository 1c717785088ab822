//! The errors of the archive. No error loses a restore point, except those that a prune was asked to remove.

use seawall::Position;

/// The result type of this library.
pub type Result<T> = std::result::Result<T, Error>;

/// The errors of this library. Each message says what happened and what to do next.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The location cannot be used for an archive.
    #[error("invalid archive location: {why}")]
    Place {
        /// The reason.
        why: &'static str,
    },
    /// The target of a restore is inside the archive's directory. Nothing was changed.
    #[error("the target is inside the archive; choose a directory outside of it")]
    InsideArchive,
    /// No push to this location has completed.
    #[error("nothing is archived here; check the path or URL")]
    Empty,
    /// The archive belongs to another node's store, or to the store that this one replaces.
    #[error("the archive belongs to {owner}; give each store its own archive")]
    Foreign {
        /// The identity of that store.
        owner: String,
    },
    /// The store was rolled back, or a copy of it pushes to the same archive.
    #[error(
        "the archive has records up to position {archived} that this store lacks; if the store was restored, or a \
         copy of it has pushed here, push to a new archive"
    )]
    Diverged {
        /// The last position in the archive.
        archived: Position,
    },
    /// A concurrent push finished first.
    #[error("a concurrent push created point {point} first; run one uploader per store, and push again")]
    Raced {
        /// The number that both tried to create.
        point: u64,
    },
    /// The object store overwrites an existing object despite a conditional put.
    #[error(
        "the storage ignores conditional puts, so nodes could overwrite one another; use storage that supports them"
    )]
    Unconditional,
    /// The position is after the archive's end, or in a gap.
    #[error("position {position} is not archived; the nearest point is at {nearest}")]
    NotArchived {
        /// The requested position.
        position: Position,
        /// The first point after it, or else the last.
        nearest: Position,
    },
    /// An object is missing, truncated or corrupt.
    #[error("{object} {what}; restore an earlier position, or repair the archive from the store")]
    Damaged {
        /// Its name.
        object: String,
        /// What is wrong.
        what: &'static str,
    },
    /// A newer release wrote the archive.
    #[error("{object} has a format that this release does not support; use a newer release")]
    Unsupported {
        /// Its name.
        object: String,
    },
    /// A request to the object store failed. Repeating a push resumes it.
    #[error("the storage failed: {0}; fix that and try again")]
    Storage(#[from] object_store::Error),
    /// A system call failed.
    #[error("{0}; fix that and try again")]
    Io(#[from] std::io::Error),
    /// An error of the store that is being archived or restored.
    #[error(transparent)]
    Store(#[from] seawall::Error),
    /// A concurrent prune removed the point that was being restored.
    #[error("point {point} was pruned while it was read; restore a later position")]
    Pruned {
        /// Its number.
        point: u64,
    },
}

impl Error {
    /// Whether the storage's disk or quota is full.
    pub(crate) fn is_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source())
            .filter_map(|error| error.downcast_ref::<std::io::Error>())
            .any(|error| matches!(error.kind(), StorageFull | QuotaExceeded))
    }

    pub(crate) fn damaged(object: &str, what: &'static str) -> Self {
        Self::Damaged { object: object.to_owned(), what }
    }
}
