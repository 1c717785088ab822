//! [`RecoveryReport`]: what recovery found and did, as a typed value, as text and as JSON.

use std::fmt;

use seawall_format::types::{Epoch, GroupId, Index, Position, SegmentId, Term};
use serde::Serialize;

use crate::types::mirror::SideOut;

/// The name in [`Lost::File`] if a store has no usable segment.
pub(crate) const EVERY_SEGMENT: &str = "every segment";

/// The caveat of a directory with files of two pasts. [`Lost::File`] lists those that contradict the newest segment.
pub(crate) const MIXED_PASTS: &str = "the listed files are present, but they and the newest segment are from different \
    sides of a restore or rollback; first take out whichever were copied into the directory";

/// The caveat of a store with live entries that a trimmed log manifest does not name.
pub(crate) const UNCONFIRMED: &str = "the log manifest was too long for its segment, so nothing confirms the oldest \
    entries; if a segment file was lost or copied in, replace this node";

/// The caveat of a closed store without its high-water file. The segments of later runs may be gone with it.
pub(crate) const END_UNCONFIRMED: &str = "HIGHWATER is lost, so nothing shows that the store was not used again after this close; if \
    a segment file was lost with it, replace this node";

/// The records above the durable watermark. They may have been acknowledged, but nothing on disk proves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct MaybeAcked {
    /// The durable watermark. Every record up to here was durable, and is either present or listed in `lost`.
    pub above: Position,
    /// The highest position seen on disk.
    pub observed: Position,
}

/// How the newest segment ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Tail {
    /// Sealed by a clean close.
    Sealed,
    /// Sealed by a rotation or a recovery that was interrupted before it started the next segment.
    Ended,
    /// Unsealed, and ends with a complete batch.
    Whole,
    /// Ends with a torn batch above the durable watermark, which was discarded.
    Torn,
}

/// Acknowledged data that is corrupt or missing. It displays as a noun phrase, such as "the vote of group 3".
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub enum Lost {
    /// Entries of a group.
    Entries {
        /// The group.
        group: GroupId,
        /// The first lost index.
        from: Index,
        /// The last lost index.
        to: Index,
        /// Their term, if their record headers survived.
        term: Option<Term>,
    },
    /// A vote.
    Vote {
        /// The group.
        group: GroupId,
    },
    /// A suffix truncation.
    Truncate {
        /// The group.
        group: GroupId,
        /// The first truncated index.
        from: Index,
    },
    /// A prefix compaction.
    Purge {
        /// The group.
        group: GroupId,
        /// The last compacted index.
        to: Index,
    },
    /// A commit index.
    Commit {
        /// The group.
        group: GroupId,
        /// The index.
        index: Index,
    },
    /// A snapshot pointer, or the snapshot's files.
    SnapshotPointer {
        /// The group.
        group: GroupId,
        /// The last index that it covers.
        index: Index,
    },
    /// The creation or removal of a group, or a change to one of its application records.
    GroupEvent {
        /// The group.
        group: GroupId,
    },
    /// Records whose headers are lost too, so that their groups and kinds are unknown.
    Unnamed {
        /// The first position.
        from: Position,
        /// The last position.
        to: Position,
    },
    /// A record that has valid checksums but breaks the rules of its group's log, so the engine cannot have written it. The
    /// records after it are not trusted either.
    Unsound {
        /// Its position.
        position: Position,
        /// Its group.
        group: GroupId,
    },
    /// The state header of a segment, which holds the state of all groups.
    State {
        /// The segment.
        segment: SegmentId,
    },
    /// A required file.
    File {
        /// Its name.
        name: String,
    },
}

impl Lost {
    /// The affected group, or `None` if any group may be affected.
    #[must_use]
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Self::Entries { group, .. }
            | Self::Vote { group }
            | Self::Truncate { group, .. }
            | Self::Purge { group, .. }
            | Self::Commit { group, .. }
            | Self::SnapshotPointer { group, .. }
            | Self::Unsound { group, .. }
            | Self::GroupEvent { group } => Some(*group),
            Self::Unnamed { .. } | Self::State { .. } | Self::File { .. } => None,
        }
    }

    /// Whether this entry is among the lost ones.
    pub(crate) fn holds_entry(&self, group: GroupId, index: Index) -> bool {
        matches!(self, Self::Entries { group: of, from, to, .. } if *of == group && (*from..=*to).contains(&index))
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entries { group, from, to, .. } if from == to => write!(f, "entry {from} of group {group}"),
            Self::Entries { group, from, to, .. } => write!(f, "entries {from} to {to} of group {group}"),
            Self::Vote { group } => write!(f, "the vote of group {group}"),
            Self::Truncate { group, from } => write!(f, "the truncation of group {group} from index {from}"),
            Self::Purge { group, to } => write!(f, "the compaction of group {group} up to index {to}"),
            Self::Commit { group, index } => write!(f, "commit index {index} of group {group}"),
            Self::SnapshotPointer { group, index } => write!(f, "snapshot {index} of group {group}"),
            Self::GroupEvent { group } => {
                write!(f, "the creation, the removal or an application record of group {group}")
            }
            Self::Unnamed { from, to } => write!(f, "unidentified records at positions {from} to {to}"),
            Self::Unsound { position, group } => {
                write!(f, "the records from position {position} on (an invalid record of group {group})")
            }
            Self::State { segment } => write!(f, "the state header of segment {segment}"),
            Self::File { name } if name == EVERY_SEGMENT => f.write_str(name),
            Self::File { name } => write!(f, "the file {name}"),
        }
    }
}

/// Corruption that recovery repaired from a redundant copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Repair {
    /// The file.
    pub file: String,
    /// What was repaired, and from which source.
    pub what: &'static str,
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file, self.what)
    }
}

/// A transient read error: the bytes failed their checksum, but were correct when read again from the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Misread {
    /// The file.
    pub file: String,
    /// The offset of the first byte.
    pub offset: u64,
}

impl fmt::Display for Misread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "transient read error in {} at byte {}", self.file, self.offset)
    }
}

impl Misread {
    /// One `Misread` for each offset in a file.
    pub(crate) fn all(file: &str, places: &[u64]) -> impl Iterator<Item = Self> {
        places.iter().map(move |offset| Self { file: file.to_owned(), offset: *offset })
    }
}

/// What recovery found and did when the store was opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RecoveryReport {
    /// The epoch of this open. For a read-only open, the newest epoch on disk.
    pub epoch: Epoch,
    /// Whether the store had been closed cleanly.
    pub clean: bool,
    /// How the newest segment ended.
    pub tail: Tail,
    /// The position of the last recovered record.
    pub position: Position,
    /// Set unless the log ended with a sealed segment, as it does after a clean close. This is normal after a crash.
    pub maybe_acked: Option<MaybeAcked>,
    /// The acknowledged data that is corrupt or missing.
    pub lost: Vec<Lost>,
    /// The corruption that was repaired from redundant copies.
    pub repaired: Vec<Repair>,
    /// Transient read errors. Nothing was lost, but if they recur, suspect the disk, its controller or the memory. Always
    /// empty for a read-only open, which cannot distinguish them from concurrent writes.
    pub misread: Vec<Misread>,
    /// The files in which corrupt bytes were saved before they were overwritten.
    pub quarantined: Vec<String>,
    /// The number of records above the durable watermark that were rewritten to new space.
    pub rewritten: u64,
    /// Files in the directory that do not belong to the store. They were not touched.
    pub unknown: Vec<String>,
    /// A warning for the operator, such as a file system on which fsync does not guarantee durability. Several are joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caveat: Option<&'static str>,
    /// The degraded member of a mirror. One member is normally behind after a crash, which is not an alarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub side_out: Option<SideOut>,
}

impl RecoveryReport {
    pub(crate) fn warn(&mut self, caveat: Option<&'static str>) {
        self.caveat = crate::types::caveat::join(self.caveat, caveat);
    }

    /// The part of the caveat that also applies to any copy of the entries.
    pub(crate) fn doubt(&self) -> Option<&'static str> {
        let found = [UNCONFIRMED, END_UNCONFIRMED].map(|doubt| self.caveat?.contains(doubt).then_some(doubt));
        found.into_iter().fold(None, crate::types::caveat::join)
    }

    /// Whether anything was lost, repaired or quarantined. A crash alone never causes an alarm.
    #[must_use]
    pub fn is_alarm(&self) -> bool {
        !self.lost.is_empty()
            || !self.repaired.is_empty()
            || !self.quarantined.is_empty()
            || self.side_out.as_ref().is_some_and(|out| out.maybe_ahead)
    }
}

/// Writes the first few items, so that a report fits on a screen. Its fields and its JSON have all of them.
fn list(f: &mut fmt::Formatter<'_>, verb: &str, items: &[impl fmt::Display]) -> fmt::Result {
    const SHOWN: usize = 6;
    items.iter().take(SHOWN).try_for_each(|item| write!(f, ", {verb}{item}"))?;
    if items.len() > SHOWN { write!(f, " and {} more", items.len() - SHOWN) } else { Ok(()) }
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}, position {}", self.epoch, self.position)?;
        if let Some(m) = self.maybe_acked {
            write!(f, ", durable watermark {} (records seen up to {})", m.above, m.observed)?;
        }
        list(f, "lost ", &self.lost)?;
        list(f, "repaired ", &self.repaired)?;
        list(f, "", &self.misread)?;
        list(f, "quarantined ", &self.quarantined)?;
        if let Some(out) = &self.side_out {
            write!(f, ", {out}")?;
        }
        if let Some(caveat) = self.caveat {
            write!(f, ", warning: {caveat}")?;
        }
        Ok(())
    }
}
