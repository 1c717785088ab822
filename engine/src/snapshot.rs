//! The `snapshots/` directory: content-addressed chunks, and one manifest for each snapshot.
//!
//! [`builder`] writes snapshots and [`reader`] reads them. [`usage`] counts references and [`collect`]
//! removes unused files. [`wire`] validates what a peer sends and [`incoming`] stores it. The engine reports
//! durable pointer records to [`usage::ChunkUse`]; this module never sees the log.
//!
//! - A pointer record may be written only after [`builder::SnapshotBuilder::finish`] has returned. By then
//!   every chunk, the manifest and their names are durable.
//! - A file is trusted only if a durable pointer covers it or this process synced it. Any other is rewritten.
//! - A file that a pointer may refer to is never removed, and is replaced only by renaming a synced copy over
//!   it.

pub(crate) mod builder;
pub(crate) mod collect;
pub(crate) mod footprint;
pub(crate) mod incoming;
mod load;
mod read_ahead;
pub(crate) mod reader;
pub(crate) mod usage;
pub(crate) mod wire;
mod writer;

use std::io;

pub(crate) use seawall_format::snapshot::{DIR, SnapshotSpec};
use seawall_format::snapshot::{FileName, Flaw, VERSION};
use serde::Serialize;

use crate::vfs::{OutOfDescriptors, is_full};

/// A problem with one file of a snapshot. File names are relative to the store's directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(tag = "fault", rename_all = "snake_case")]
#[non_exhaustive]
pub enum SnapshotFault {
    /// The file does not exist.
    #[error("{file} is missing")]
    Missing {
        /// The file.
        file: String,
    },
    /// The file does not start with a seawall magic number.
    #[error("{file} is not a snapshot file of this engine: unknown magic")]
    NotOurs {
        /// The file.
        file: String,
    },
    /// The file has a newer format version than this program reads.
    #[error("{file} has format version {version}, and this program reads up to {supported}")]
    Unsupported {
        /// The file.
        file: String,
        /// Its version.
        version: u32,
        /// The newest version that this program reads.
        supported: u32,
    },
    /// The file is intact, but belongs to another store, snapshot or name.
    #[error("{file} does not belong here: {reason}")]
    Foreign {
        /// The file.
        file: String,
        /// What differs.
        reason: &'static str,
    },
    /// The file's contents are corrupt.
    #[error("{file} is corrupt: {reason}")]
    Corrupt {
        /// The file.
        file: String,
        /// The first check that failed.
        reason: &'static str,
    },
    /// Reading the file failed. Its contents may be intact.
    #[error("{file} cannot be read: {reason}")]
    Unreadable {
        /// The file.
        file: String,
        /// The error's kind.
        #[serde(serialize_with = "kind_name")]
        kind: io::ErrorKind,
        /// The error's text.
        reason: String,
        /// The limit that was reached, if the cause was a lack of file descriptors.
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

    /// The file, if it is corrupt or missing. A failed read and an unknown format do not count.
    pub(crate) fn corrupt_file(&self) -> Option<FileName> {
        let is_corrupt = !matches!(self, Self::Unreadable { .. } | Self::Unsupported { .. });
        parse_path(self.file()).filter(|_| is_corrupt)
    }

    /// The next step to suggest to the operator.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "fix the cause, then try again",
            _ => "fetch the snapshot from a peer",
        }
    }

    fn of(flaw: Flaw, file: &str) -> Self {
        let file = file.to_owned();
        match flaw {
            Flaw::NotOurs => Self::NotOurs { file },
            Flaw::Newer(version) => Self::Unsupported { file, version, supported: VERSION },
            Flaw::Foreign(reason) => Self::Foreign { file, reason },
            Flaw::Corrupt(reason) => Self::Corrupt { file, reason },
        }
    }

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

/// A failed write, sync or removal, with the file's name. The enclosing `io::Error` keeps the source's kind,
/// so a full disk is still `StorageFull`.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {source}")]
pub(crate) struct SnapshotIo {
    /// The file, relative to the store.
    pub file: String,
    pub source: io::Error,
}

impl SnapshotIo {
    fn named(file: &str, source: io::Error) -> io::Error {
        io::Error::new(not_retried(source.kind()), Self { file: file.to_owned(), source })
    }

    /// Whether the file system failed to write or sync a file. This excludes a full disk, a lack of file
    /// descriptors, and the builder's own refusals.
    pub(crate) fn is_failure(error: &io::Error) -> bool {
        let of_disk = error.get_ref().is_some_and(|inner| inner.is::<Self>());
        of_disk && !is_full(error) && OutOfDescriptors::carried(error).is_none()
    }
}

/// Separates a lack of file descriptors, which says nothing about the file, from a fault of the file.
pub(crate) fn judged<T>(read: Result<T, SnapshotFault>) -> io::Result<Result<T, SnapshotFault>> {
    match read {
        Err(SnapshotFault::Unreadable { file, descriptors: Some(out), .. }) => {
            Err(SnapshotIo::named(&file, io::Error::other(out)))
        }
        read => Ok(read),
    }
}

/// Picks the error to report from two threads: the first, unless only the second is an I/O failure.
fn graver(first: io::Error, second: io::Error) -> io::Error {
    if SnapshotIo::is_failure(&second) && !SnapshotIo::is_failure(&first) { second } else { first }
}

/// Maps `Interrupted` to `Other`: `write_all` and `read_to_end` retry it, and a failed sync must not be
/// retried.
pub(crate) fn not_retried(kind: io::ErrorKind) -> io::ErrorKind {
    if kind == io::ErrorKind::Interrupted { io::ErrorKind::Other } else { kind }
}

#[cfg(test)]
mod tests;
