//! Conversion of the engine's errors to raft's, and the classification that an application needs to handle them.

use std::io;

use raft::{Error, StorageError};
use seawall::vfs::OutOfDescriptors;

/// A call that would make the store disagree with the application's state machine or its cluster. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UsageError {
    /// The state machine at [`Group::start`](crate::Group::start), or the index given to
    /// [`Writer::applied`](crate::Writer::applied), is behind an index that the application has declared durable.
    #[error(
        "group {group}: the state machine is at index {applied}, but was recorded as durable up to {stored}; if it has lost data, restore it or replace the node"
    )]
    StateMachineBehind {
        /// The id of the group.
        group: u64,
        /// The index that was given.
        applied: u64,
        /// The stored applied index, or the index of the external snapshot.
        stored: u64,
    },
    /// The install of an external snapshot was interrupted, and has been neither finished nor cancelled.
    #[error(
        "group {group}: the install of the snapshot at index {index} was interrupted; call `with_external_snapshots` on the group"
    )]
    InstallInterrupted {
        /// The id of the group.
        group: u64,
        /// The index of the snapshot.
        index: u64,
    },
    /// The application returned a snapshot that is older than it was asked for.
    #[error(
        "group {group}: the application's snapshot is at index {index}, but {min_index} or later is needed; build a newer one"
    )]
    SnapshotTooOld {
        /// The id of the group.
        group: u64,
        /// The index of the snapshot.
        index: u64,
        /// The index that was asked for.
        min_index: u64,
    },
    /// The application returned a snapshot whose last entry is not in the log.
    #[error(
        "group {group}: the log has no entry at index {index} that matches the application's snapshot of term {term}; use the index and term of the last applied entry"
    )]
    SnapshotNotInLog {
        /// The id of the group.
        group: u64,
        /// The index of the snapshot.
        index: u64,
        /// The term of the snapshot, or 0 if the application did not set it.
        term: u64,
    },
    /// The key of an application record starts with `seawall/`.
    #[error("the record key \"{}\" is reserved; use one that does not start with \"seawall/\"", key.escape_ascii())]
    ReservedKey {
        /// The key.
        key: Vec<u8>,
    },
    /// A request or reply came from another cluster or group.
    #[error(
        "the peer is in group {} of cluster {}, but this is group {} of cluster {}; check the peer's network address",
        peer.1, peer.0, own.1, own.0
    )]
    ForeignPeer {
        /// This node's cluster id and group id.
        own: (u64, u64),
        /// The peer's.
        peer: (u64, u64),
    },
    /// The state machine at [`Group::start`](crate::Group::start) has applied entries that the log does not have.
    #[error(
        "group {group}: the state machine is at index {applied}, but the log ends at {last}; check that both are this node's, and use an older state machine, or replace the node and empty its state machine too"
    )]
    StateMachineAhead {
        /// The id of the group.
        group: u64,
        /// The index of the state machine, or of the snapshot that it would load.
        applied: u64,
        /// The index of the log's last entry.
        last: u64,
    },
    /// The state machine at [`Group::start`](crate::Group::start) has applied another entry than the log has at that index.
    #[error(
        "group {group}: the state machine has applied entry {applied} of term {term}, but the log has term {stored} there, so one of them is of another history or an old copy; move both aside, and replace the node"
    )]
    StateMachineDiverged {
        /// The id of the group.
        group: u64,
        /// The index of the state machine.
        applied: u64,
        /// The term that the state machine reports.
        term: u64,
        /// The term of the log's entry.
        stored: u64,
    },
}

/// The [`UsageError`] inside an error that this crate returned, if there is one.
#[must_use]
pub fn usage_error(error: &Error) -> Option<&UsageError> {
    match error {
        Error::Store(StorageError::Other(source)) => source.downcast_ref(),
        _ => None,
    }
}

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
/// This is true for a full disk, a lack of file descriptors, corruption in one group, an oversized entry or record, a
/// refused snapshot or peer, and a removed group. It is false for a failed write or fsync, after which the store must be reopened,
/// and for a call that breaks Raft's rules. See [Handling errors](crate#handling-errors) for what to do next.
#[must_use]
pub fn is_recoverable(error: &Error) -> bool {
    use seawall::Error as E;
    if matches!(usage_error(error), Some(UsageError::ForeignPeer { .. })) {
        return true;
    }
    matches!(
        engine_error(error),
        Some(
            E::NoSpace { .. }
                | E::OutOfDescriptors { .. }
                | E::Overloaded { .. }
                | E::TooLarge { .. }
                | E::StateFull { .. }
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
        seawall::Error::PastEnd { .. } | seawall::Error::LogChanged { .. } => StorageError::Unavailable,
        seawall::Error::StaleSnapshot { .. } => StorageError::SnapshotOutOfDate,
        other => StorageError::Other(Box::new(other)),
    })
}

pub(crate) fn misused(e: UsageError) -> Error {
    Error::Store(StorageError::Other(Box::new(e)))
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
