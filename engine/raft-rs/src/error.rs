//! Conversion of the engine's errors to raft's, and the classification that an application needs to handle them.

use std::io;

use raft::{Error, StorageError};
use seawall::vfs::OutOfDescriptors;

/// The [`seawall::Error`] inside an error that this crate returned, if there is one.
#[must_use]
pub fn engine_error(error: &Error) -> Option<&seawall::Error> {
    match error {
        Error::Store(StorageError::Other(source)) => source.downcast_ref(),
        _ => None,
    }
}

/// Whether the store and its other groups can keep running after this error.
///
/// This is true for a full disk, a lack of file descriptors, corruption in one group, an oversized entry, a refused
/// snapshot and a removed group. It is false for a failed write or fsync, after which the store must be reopened, and
/// for a call that breaks Raft's rules. See [Handling errors](crate#handling-errors) for what to do next.
#[must_use]
pub fn is_recoverable(error: &Error) -> bool {
    use seawall::Error as E;
    matches!(
        engine_error(error),
        Some(
            E::NoSpace { .. }
                | E::OutOfDescriptors { .. }
                | E::Overloaded { .. }
                | E::TooLarge { .. }
                | E::Blocked { .. }
                | E::Recovering { .. }
                | E::Damaged { .. }
                | E::Snapshot { .. }
                | E::Transfer { .. }
                | E::UnknownGroup { .. }
                | E::StaleHandle { .. }
        )
    )
}

/// Wraps an error of the engine in raft's error type.
pub(crate) fn failed(e: seawall::Error) -> Error {
    Error::Store(match e {
        seawall::Error::Compacted { .. } => StorageError::Compacted,
        seawall::Error::PastEnd { .. } => StorageError::Unavailable,
        seawall::Error::StaleSnapshot { .. } => StorageError::SnapshotOutOfDate,
        other => StorageError::Other(Box::new(other)),
    })
}

/// Converts an error of `SnapshotWriter::write`, so that [`is_recoverable`] recognizes the temporary ones.
pub(crate) fn snapshot_write_failed(e: io::Error) -> Error {
    let doing = "writing a snapshot";
    if let Some(out) = OutOfDescriptors::carried(&e) {
        return failed(seawall::Error::OutOfDescriptors { doing, path: "chunk".into(), limit: out.limit() });
    }
    match e.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            failed(seawall::Error::NoSpace { doing })
        }
        _ => Error::Io(e),
    }
}

/// The error for stored bytes that pass their checksum but were not written by this crate.
pub(crate) fn malformed(what: &str) -> Error {
    Error::Store(StorageError::Other(format!("the stored data is not {what} of raft").into()))
}
