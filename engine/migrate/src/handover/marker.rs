//! Markers, which hold a path that no store may use.
//!
//! A marker is a text file, or a directory with that file inside. Its first line is `seawall-migrate 1 ROLE PATH`, and
//! the rest is for the operator. `PATH` is the other store, relative to the marker's parent directory, so that both can
//! be moved or mounted elsewhere together. A marker appears atomically, with its content durable.

use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use super::exchange::exchange;
use super::{MARKER, files};
use crate::{Error, Result};

const PREFIX: &str = "seawall-migrate 1 ";
/// The name of the text file inside a marker that is a directory.
const NOTE: &str = "MIGRATED.txt";
/// Longer files are not read. A path of 4096 bytes fits even if every byte is escaped.
const MAX_BYTES: u64 = 20 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The store has moved away from this path.
    Retired,
    /// The store is moving to this path.
    Reserved,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Marker {
    role: Role,
    /// The relative path of the other store, escaped to ASCII, and with `/` as the separator on every system.
    other: String,
}

/// What a path holds.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Content {
    Missing,
    Empty,
    Marker(Marker),
    /// Anything else.
    Store,
}

impl Content {
    pub(super) fn of(path: &Path) -> Result<Self> {
        Self::read(path).map_err(Error::io("read", path))
    }

    fn read(path: &Path) -> io::Result<Self> {
        let metadata = match fs::symlink_metadata(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Self::Missing),
            other => other?,
        };
        if metadata.is_dir() {
            let names = fs::read_dir(path)?.take(2).map(|entry| Ok(entry?.file_name()));
            return match &names.collect::<io::Result<Vec<_>>>()?[..] {
                [] => Ok(Self::Empty),
                [name] if name == NOTE => Self::read(&path.join(NOTE)),
                _ => Ok(Self::Store),
            };
        }
        if !metadata.is_file() || metadata.len() > MAX_BYTES {
            return Ok(Self::Store);
        }
        let bytes = match fs::read(path) {
            // Nobody locks a marker.
            Err(e) if files::is_locked(&e) => return Ok(Self::Store),
            other => other?,
        };
        Ok(if bytes.is_empty() {
            Self::Empty
        } else {
            Marker::parse(&bytes).map_or(Self::Store, Self::Marker)
        })
    }
}

impl Marker {
    /// The marker for the path `at`. Both paths are absolute.
    pub(super) fn new(role: Role, at: &Path, other: &Path) -> Self {
        let from = files::parent(at);
        let common = from.components().zip(other.components()).take_while(|(a, b)| a == b).count();
        let escape = |part: &OsStr| part.as_encoded_bytes().escape_ascii().to_string();
        if common == 0 {
            // No relative path leads to another drive.
            return Self { role, other: escape(dunce::simplified(other).as_os_str()) };
        }
        let up = from.components().skip(common).map(|_| "..".to_owned());
        let down = other.components().skip(common).map(|part| escape(part.as_os_str()));
        Self { role, other: up.chain(down).collect::<Vec<_>>().join("/") }
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (line, _) = str::from_utf8(bytes).ok()?.strip_prefix(PREFIX)?.split_once('\n')?;
        let (role, other) = match line.split_once(' ')? {
            ("retired", other) => (Role::Retired, other),
            ("reserved", other) => (Role::Reserved, other),
            _ => return None,
        };
        Some(Self { role, other: other.to_owned() })
    }

    fn text(&self) -> String {
        let (role, note) = match self.role {
            Role::Retired => ("retired", "The Raft store has moved to the path above."),
            Role::Reserved => {
                ("reserved", "The Raft store above is moving here. Run the migration again to finish.")
            }
        };
        let warning =
            "Do not delete this marker: a program that finds this path missing may start empty and vote.";
        format!("{PREFIX}{role} {}\n{note}\n{warning}\n", self.other)
    }

    /// Durably puts the marker at `path`, in a form that the store at `store` cannot have. `path` must be missing or
    /// empty, or hold a marker.
    pub(super) fn place(&self, path: &Path, store: &Path) -> Result<()> {
        let temporary = files::sibling(path, MARKER);
        remove(&temporary)?;
        let write = || {
            let mut note = temporary.clone();
            if !fs::metadata(store)?.is_dir() {
                fs::create_dir(&temporary)?;
                note.push(NOTE);
            }
            File::create_new(note)?.write_all(self.text().as_bytes())
        };
        write().map_err(Error::io("create", &temporary))?;
        files::sync_tree(&temporary)?;
        files::sync_parent(path)?;
        if Content::of(path)? == Content::Missing {
            files::rename(&temporary, path)?;
        } else {
            exchange(path, &temporary)?;
        }
        files::sync_parent(path)?;
        remove(&temporary)
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            Role::Retired => write!(f, "retired, because the store has moved to {}", self.other),
            Role::Reserved => write!(f, "reserved for an unfinished migration from {}", self.other),
        }
    }
}

/// Removes a marker, or what a crash left of one. It fails for a directory that holds anything else.
pub(super) fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() {
        files::ignore_missing(fs::remove_file(path.join(NOTE))).and_then(|()| fs::remove_dir(path))
    } else {
        files::ignore_missing(fs::remove_file(path))
    };
    removed.map_err(Error::io("remove", path))
}
