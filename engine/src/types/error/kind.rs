//! The classification of errors by what the caller does next, and by the kinds of [`io::Error`].

use std::io;

use super::Error;
use crate::snapshot::wire::Refusal;
use crate::snapshot::{SnapshotFault, not_retried};

/// How a caller should react to an [`Error`]. Returned by [`Error::kind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A resource is busy or exhausted, a writer has overtaken a read, or a snapshot transfer must resend something. Back off
    /// and try again.
    Retry,
    /// The call was rejected because of its arguments or the group's state, and the store is unharmed. This is usually a
    /// bug in the caller, but a read can also lose a race with a compaction, and a peer can send an outdated snapshot.
    InvalidRequest,
    /// Stored data is corrupt, missing or rolled back. Repair it from a peer, or replace the store.
    Corruption,
    /// The store cannot be opened or used until an operator steps in or it is reopened. This includes every I/O error,
    /// although a failed read need not [poison](crate::Status::poison) the handle.
    Fatal,
}

impl Error {
    /// Classifies the error by how a caller should react to it.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Transfer { refusal, .. } => match refusal {
                Refusal::Malformed(_)
                | Refusal::NotOffered
                | Refusal::Incomplete(_)
                | Refusal::ForeignChunk
                | Refusal::ShortChunk
                | Refusal::OversizedChunk
                | Refusal::AlteredChunk => ErrorKind::Retry,
                Refusal::Newer(_)
                | Refusal::OtherCluster(_)
                | Refusal::OtherGroup(_)
                | Refusal::OtherIncarnation
                | Refusal::TooLarge { .. } => ErrorKind::InvalidRequest,
            },
            Self::Locked
            | Self::MemberBehind
            | Self::LogChanged { .. }
            | Self::Overloaded { .. }
            | Self::TimedOut { .. }
            | Self::NoSpace { .. }
            | Self::OutOfDescriptors { .. } => ErrorKind::Retry,
            Self::NotEmpty { .. }
            | Self::OneSide
            | Self::IsBackup
            | Self::InsideStore { .. }
            | Self::NotInBackup { .. }
            | Self::Recovering { .. }
            | Self::RepairMismatch { .. }
            | Self::OutOfRange { .. }
            | Self::StateFull { .. }
            | Self::TooLarge { .. }
            | Self::Gap { .. }
            | Self::Conflict { .. }
            | Self::WouldOverwrite { .. }
            | Self::Compacted { .. }
            | Self::PastEnd { .. }
            | Self::TermRegression { .. }
            | Self::StaleVote { .. }
            | Self::CommitOutOfRange { .. }
            | Self::Committed { .. }
            | Self::NotCovered { .. }
            | Self::StaleSnapshot { .. }
            | Self::NoSnapshot { .. }
            | Self::UnknownGroup { .. }
            | Self::StaleHandle { .. }
            | Self::GroupExists { .. }
            | Self::GroupInUse { .. }
            | Self::StoreExists
            | Self::WrongEncoding { .. }
            | Self::InvalidOption { .. } => ErrorKind::InvalidRequest,
            Self::NotAStore { .. }
            | Self::CreationIncomplete
            | Self::WrongIdentity { .. }
            | Self::MixedStores { .. }
            | Self::Guard { .. }
            | Self::Mirror { .. }
            | Self::UnsupportedVersion { .. }
            | Self::UnsupportedFeature { .. }
            | Self::Snapshot {
                fault: SnapshotFault::Unreadable { .. } | SnapshotFault::Unsupported { .. },
            }
            | Self::Poisoned { .. }
            | Self::NotAcknowledged { .. }
            | Self::Closed
            | Self::Io { .. } => ErrorKind::Fatal,
            Self::Corrupt { .. }
            | Self::LossNotAccepted { .. }
            | Self::RolledBack { .. }
            | Self::NumbersSpent { .. }
            | Self::Damaged { .. }
            | Self::Unusual { .. }
            | Self::Blocked { .. }
            | Self::Snapshot { .. } => ErrorKind::Corruption,
        }
    }
}

impl From<Error> for io::Error {
    /// Wraps the error, which [`io::Error::get_ref`] and [`io::Error::downcast`] return.
    ///
    /// A failed system call keeps its kind, a full disk is `StorageFull`, and all [corruption](ErrorKind::Corruption) is
    /// `InvalidData`, even if a file is missing. The kind is never `Interrupted`, which `write_all` and others would retry.
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Io { source, .. } => not_retried(source.kind()),
            Error::Snapshot { fault: SnapshotFault::Unreadable { kind, .. } } => not_retried(*kind),
            Error::NoSpace { .. } => io::ErrorKind::StorageFull,
            Error::TimedOut { .. } => io::ErrorKind::TimedOut,
            Error::NotAStore { .. } | Error::UnknownGroup { .. } | Error::NoSnapshot { .. } => {
                io::ErrorKind::NotFound
            }
            Error::NotEmpty { .. } | Error::StoreExists | Error::GroupExists { .. } => {
                io::ErrorKind::AlreadyExists
            }
            Error::UnsupportedVersion { .. }
            | Error::UnsupportedFeature { .. }
            | Error::Snapshot { fault: SnapshotFault::Unsupported { .. } } => io::ErrorKind::Unsupported,
            other => match other.kind() {
                ErrorKind::Retry => io::ErrorKind::ResourceBusy,
                ErrorKind::InvalidRequest => io::ErrorKind::InvalidInput,
                ErrorKind::Corruption => io::ErrorKind::InvalidData,
                ErrorKind::Fatal => io::ErrorKind::Other,
            },
        };
        Self::new(kind, error)
    }
}
