//! The errors of a migration. Each names its cause and what to do next.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};

use dunce::simplified;

/// An error of a store, or of the code that opens it.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The result of a migration or of one of its steps.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a migration stopped. This crate never writes to the source, and it is safe to run the migration again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no store at the source path.
    #[error("there is no store at {}; check the source path", path.display())]
    SourceMissing {
        /// The source path.
        path: PathBuf,
    },
    /// The source has no vote and no log. Many stores create a group when they open one, so this is usually a mistake.
    #[error("the source has no vote and no log; check its path and the group id")]
    SourceEmpty,
    /// A store is open, in this process or in another.
    #[error("{} is locked, so the store is still open; stop the node that uses it", path.display())]
    InUse {
        /// The file that is locked.
        path: PathBuf,
    },
    /// The source was written to during the migration.
    #[error("the source changed while it was read; stop the node that uses it")]
    SourceChanged,
    /// The source is the store of another node.
    #[error("the source belongs to node {found}, not to node {expected}; check the source path")]
    WrongNode {
        /// The node that is being migrated.
        expected: String,
        /// The node that the source records.
        found: String,
    },
    /// An entry is missing from the source's log.
    #[error("the source's log has a gap: entry {index} is missing; repair or replace the node")]
    Gap {
        /// The first index that is missing.
        index: u64,
    },
    /// The parts of the source contradict each other.
    #[error(
        "the source is inconsistent: {what}; start and stop the node once so that it recovers, or replace it"
    )]
    Inconsistent {
        /// The contradiction.
        what: String,
    },
    /// The source store returned an error, for example because it is corrupt.
    #[error("cannot {doing} the source: {source}")]
    Source {
        /// The operation that failed.
        doing: &'static str,
        /// The store's error.
        source: BoxError,
    },
    /// The target already holds data.
    #[error("the target is not empty: it has {found}; choose an unused target")]
    TargetNotEmpty {
        /// What it holds.
        found: String,
    },
    /// The target store returned an error, for example because its disk is full.
    #[error("cannot {doing} the target: {source}")]
    Target {
        /// The operation that failed.
        doing: &'static str,
        /// The store's error.
        source: BoxError,
    },
    /// The copy is not equal to the source.
    #[error("the copy differs from the source: {what}; do not use the copy")]
    Mismatch {
        /// The first difference.
        what: String,
    },
    /// A path cannot take part in a hand-over.
    #[error("cannot migrate with {}: {why}", path.display())]
    Path {
        /// The path.
        path: PathBuf,
        /// The reason, and what to do.
        why: String,
    },
    /// A file system call of the hand-over failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// Its path.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The source holds more than this call copies, and retiring it would lose the rest.
    #[error("the source has {what}, which this call cannot move; {next}")]
    LeftBehind {
        /// What it holds.
        what: String,
        /// What to call instead.
        next: &'static str,
    },
}

impl Error {
    pub(crate) fn of_source<E: Into<BoxError>>(doing: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::Source { doing, source: source.into() }
    }

    pub(crate) fn of_target<E: Into<BoxError>>(doing: &'static str) -> impl FnOnce(E) -> Self {
        move |source| Self::Target { doing, source: source.into() }
    }

    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, path: simplified(path).to_owned(), source }
    }

    pub(crate) fn path(path: &Path, why: impl Into<String>) -> Self {
        Self::Path { path: simplified(path).to_owned(), why: why.into() }
    }

    pub(crate) fn in_use(path: &Path) -> Self {
        Self::InUse { path: simplified(path).to_owned() }
    }

    pub(crate) fn mismatch(what: &str, source: impl Debug, target: impl Debug) -> Self {
        Self::Mismatch { what: format!("{what} is {source:?} in the source and {target:?} in the target") }
    }
}

/// Fails with [`Error::Mismatch`] unless the two values are equal.
pub(crate) fn check_equal<T: PartialEq + Debug>(what: &str, source: T, target: T) -> Result<()> {
    if source == target { Ok(()) } else { Err(Error::mismatch(what, source, target)) }
}
