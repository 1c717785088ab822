//! The files of owned snapshots: content-addressed chunks and one manifest for each snapshot.
//!
//! I own the directory `snapshots/`, and the faults that a reader of it may meet. Writing is in [`builder`], reading in [`reader`], who still
//! needs which file in [`usage`], and removal in [`collect`]. What a peer sends is checked in [`wire`] and kept by [`incoming`].
//!
//! (N1) A pointer record may be written only after [`builder::SnapshotBuilder::finish`] returned:
//! then every chunk, the manifest and their names are durable. (N2) A file is trusted only if a
//! durable pointer covers it or a builder of this process synced it; anything else with the same
//! name is a left-over and is written anew. (N3) A file that a pointer names or may name is never
//! removed, and is only replaced by a rename of a synced file of the same content.
//!
//! I do not know the log, nor whether a pointer became durable: the engine tells [`usage::ChunkUse`].

mod ahead;
pub(crate) mod builder;
pub(crate) mod collect;
pub(crate) mod footprint;
pub(crate) mod incoming;
pub(crate) mod reader;
pub(crate) mod usage;
pub(crate) mod wire;
mod writer;

use std::io;

pub(crate) use seawall_format::snapshot::{DIR, SnapshotSpec};
use seawall_format::snapshot::{FileName, Flaw, VERSION};
use serde::Serialize;

use crate::vfs::{OutOfDescriptors, is_full};

/// What is wrong with one file of a snapshot. The file's name is relative to the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(tag = "fault", rename_all = "snake_case")]
#[non_exhaustive]
pub enum SnapshotFault {
    /// There is no such file.
    #[error("{file} is missing")]
    Missing {
        /// The file.
        file: String,
    },
    /// The magic is not one of ours.
    #[error("{file} is not a snapshot file of this engine: unknown magic")]
    NotOurs {
        /// The file.
        file: String,
    },
    /// A newer program wrote it.
    #[error("{file} has format version {version}, and this program reads up to {supported}")]
    Unsupported {
        /// The file.
        file: String,
        /// Its version.
        version: u32,
        /// The newest version that this program reads.
        supported: u32,
    },
    /// The bytes are sound, but of another store or of another place.
    #[error("{file} does not belong here: {reason}")]
    Foreign {
        /// The file.
        file: String,
        /// What differs.
        reason: &'static str,
    },
    /// The bytes are not those that were written.
    #[error("{file} is corrupt: {reason}")]
    Corrupt {
        /// The file.
        file: String,
        /// The first check that failed.
        reason: &'static str,
    },
    /// The file system would not give the bytes.
    #[error("{file} cannot be read: {reason}")]
    Unreadable {
        /// The file.
        file: String,
        /// The error's kind.
        #[serde(serialize_with = "kind_name")]
        kind: io::ErrorKind,
        /// The error's text.
        reason: String,
        /// The limit that was reached, if no descriptor was free. That says nothing of the file.
        #[serde(skip)]
        descriptors: Option<OutOfDescriptors>,
    },
}

impl SnapshotFault {
    /// The file, relative to the store.
    #[must_use]
    pub fn file(&self) -> &str {
        match self {
            Self::Missing { file }
            | Self::NotOurs { file }
            | Self::Unsupported { file, .. }
            | Self::Foreign { file, .. }
            | Self::Corrupt { file, .. }
            | Self::Unreadable { file, .. } => file,
        }
    }

    /// The file, if it is corrupt or missing. A failed read and an unknown format are no corruption.
    pub(crate) fn corrupt_file(&self) -> Option<FileName> {
        let is_corrupt = !matches!(self, Self::Unreadable { .. } | Self::Unsupported { .. });
        parse_path(self.file()).filter(|_| is_corrupt)
    }

    /// What to do about it.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "mend that, then try again",
            _ => "fetch the snapshot from a peer",
        }
    }

    /// The fault of a file that decodes to none of ours.
    fn of(flaw: Flaw, file: &str) -> Self {
        let file = file.to_owned();
        match flaw {
            Flaw::NotOurs => Self::NotOurs { file },
            Flaw::Newer(version) => Self::Unsupported { file, version, supported: VERSION },
            Flaw::Foreign(reason) => Self::Foreign { file, reason },
            Flaw::Corrupt(reason) => Self::Corrupt { file, reason },
        }
    }

    /// The fault of a read that failed with `error`.
    fn unreadable(file: &str, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Missing { file: file.to_owned() },
            kind => Self::Unreadable {
                file: file.to_owned(),
                kind,
                reason: error.to_string(),
                descriptors: OutOfDescriptors::carried(error),
            },
        }
    }
}

impl From<SnapshotFault> for io::Error {
    fn from(fault: SnapshotFault) -> Self {
        let kind = match &fault {
            SnapshotFault::Missing { .. } => io::ErrorKind::NotFound,
            SnapshotFault::Unsupported { .. } => io::ErrorKind::Unsupported,
            SnapshotFault::Unreadable { kind, .. } => not_retried(*kind),
            SnapshotFault::NotOurs { .. } | SnapshotFault::Foreign { .. } | SnapshotFault::Corrupt { .. } => {
                io::ErrorKind::InvalidData
            }
        };
        io::Error::new(kind, fault)
    }
}

/// The snapshot file at a path that is relative to the store.
pub(crate) fn parse_path(path: &str) -> Option<FileName> {
    FileName::parse(path.strip_prefix(DIR)?.strip_prefix('/')?)
}

fn kind_name<S: serde::Serializer>(kind: &io::ErrorKind, s: S) -> Result<S::Ok, S::Error> {
    s.collect_str(kind)
}

/// An error of writing, syncing or removing, with the file's name; the `io::Error` around it has the
/// kind of the first, so that a full disk is still `StorageFull`.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {source}")]
pub(crate) struct SnapshotIo {
    /// The file, relative to the store.
    pub file: String,
    /// What the file system said.
    pub source: io::Error,
}

impl SnapshotIo {
    fn named(file: &str, source: io::Error) -> io::Error {
        io::Error::new(not_retried(source.kind()), Self { file: file.to_owned(), source })
    }

    /// Whether the file system failed to write or sync a file. A full disk is no such failure, nor a want of descriptors, nor what
    /// a builder itself refuses: that a snapshot is too long, or that it failed before.
    pub(crate) fn is_failure(error: &io::Error) -> bool {
        let of_disk = error.get_ref().is_some_and(|inner| inner.is::<Self>());
        of_disk && !is_full(error) && OutOfDescriptors::carried(error).is_none()
    }
}

/// What was `read` of a file, or its fault. A want of descriptors says nothing of the file, and is the error.
pub(crate) fn judged<T>(read: Result<T, SnapshotFault>) -> io::Result<Result<T, SnapshotFault>> {
    match read {
        Err(SnapshotFault::Unreadable { file, descriptors: Some(out), .. }) => {
            Err(SnapshotIo::named(&file, io::Error::other(out)))
        }
        read => Ok(read),
    }
}

/// The one to tell of the errors of two threads: the first, unless it would hide a failure.
fn graver(first: io::Error, second: io::Error) -> io::Error {
    if SnapshotIo::is_failure(&second) && !SnapshotIo::is_failure(&first) { second } else { first }
}

/// `Interrupted` invites `write_all` and `read_to_end` to call again; a failed sync must not be.
fn not_retried(kind: io::ErrorKind) -> io::ErrorKind {
    if kind == io::ErrorKind::Interrupted { io::ErrorKind::Other } else { kind }
}

#[cfg(test)]
mod tests;
