//! The errors, named by what the caller does next.
//!
//! I own the kinds and their words. After any of them the archive holds the points that it held, except those that a prune
//! was asked to remove.

use seawall::Position;

/// A result of this library.
pub type Result<T> = std::result::Result<T, Error>;

/// What went wrong, and with it what to do next.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The name of the place cannot be used.
    #[error("not a place for an archive: {why}")]
    Place {
        /// What it must be.
        why: &'static str,
    },
    /// The target of a restore is inside the archive's directory. Nothing was changed.
    #[error("the target is inside the archive; choose a directory outside of it")]
    InsideArchive,
    /// No push was ever finished there.
    #[error("nothing is archived here; check the place")]
    Empty,
    /// It holds another store: of another node, or the one that this store replaces.
    #[error("the archive belongs to {owner}; give each store a place of its own")]
    Foreign {
        /// Whose it is.
        owner: String,
    },
    /// The store was rolled back, or another copy of it pushes too.
    #[error(
        "the archive holds records up to position {archived} that this store lacks; if it was restored, push to a new place"
    )]
    Diverged {
        /// Where the archive ends.
        archived: Position,
    },
    /// Somebody else finished a push meanwhile.
    #[error("another push made point {point} first; run one uploader for each store, and push again")]
    Raced {
        /// The number that both wanted.
        point: u64,
    },
    /// The storage writes over an object although it is told not to.
    #[error("the storage ignores conditional puts, so nodes could overwrite one another; use another")]
    Unconditional,
    /// The position is after the archive's end, or in a gap.
    #[error("position {position} is not archived; the nearest point is at {nearest}")]
    NotArchived {
        /// What was asked for.
        position: Position,
        /// The first point after it, or else the last.
        nearest: Position,
    },
    /// An object is missing, cut short or changed.
    #[error("{object} {what}; restore an earlier position, or repair the archive from the store")]
    Damaged {
        /// Its name.
        object: String,
        /// What is wrong.
        what: &'static str,
    },
    /// A newer program wrote the archive.
    #[error("{object} has a format that this program does not know; use a newer program")]
    Unsupported {
        /// Its name.
        object: String,
    },
    /// The storage failed. A push goes on where it was.
    #[error("the storage failed: {0}; mend that, then try again")]
    Storage(#[from] object_store::Error),
    /// A call of the operating system failed.
    #[error("{0}; mend that, then try again")]
    Io(#[from] std::io::Error),
    /// Of the store that is read or written.
    #[error(transparent)]
    Store(#[from] seawall::Error),
}

impl Error {
    pub(crate) fn damaged(object: &str, what: &'static str) -> Self {
        Self::Damaged { object: object.to_owned(), what }
    }
}
