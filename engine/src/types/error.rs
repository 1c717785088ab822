//! [`Error`] and its classification, [`ErrorKind`].
//!
//! Details are in fields, so callers never need to parse a message. A message says what happened and what to do next.

use std::fmt;
use std::io;
use std::time::Duration;

use seawall_format::types::{GroupId, Identity, Index, LogId, Outcome, Term, VoteKey};

use crate::snapshot::SnapshotFault;
use crate::snapshot::wire::Refusal;
use crate::types::mirror::{Side, SideFault};
use crate::types::report::{Lost, RecoveryReport};
use crate::types::salvage_report::SalvageReport;
use crate::vfs::{OutOfDescriptors, Unusual, is_full};

mod kind;

pub use kind::ErrorKind;

/// The result type of this library.
pub type Result<T> = std::result::Result<T, Error>;

/// Is called with the errors of work that may have run into corruption.
pub(crate) type Observer = std::sync::Arc<dyn Fn(&Error) + Send + Sync>;

/// The limit that caused an [`Error::Overloaded`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverloadReason {
    /// [`Options::max_in_flight_bytes`](crate::Options::max_in_flight_bytes).
    Bytes,
    /// [`Options::max_in_flight_entries`](crate::Options::max_in_flight_entries).
    Entries,
    /// One group may use at most half of the in-flight bytes.
    GroupShare,
    /// The limits on snapshots that are being written or received.
    Snapshots,
}

impl fmt::Display for OverloadReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bytes => "too many bytes are waiting for an fsync",
            Self::Entries => "too many entries are waiting for an fsync",
            Self::GroupShare => "the group has used its half of the in-flight limit",
            Self::Snapshots => "too many snapshots are being written or received",
        })
    }
}

fn in_group(group: Option<GroupId>) -> String {
    group.map_or_else(String::new, |id| format!(" in group {id}"))
}

/// What [`Error::Unusual`] says of a guard path that names a directory, which may well be the store's.
pub(crate) const GUARD_DIRECTORY: &str = "a directory in place of the guard file";

fn unusual_hint(what: &str) -> &'static str {
    if what == GUARD_DIRECTORY {
        "the path must name a file"
    } else {
        "restore the original or remove the path; for a hard link, remove the other link or replace the file with a copy"
    }
}

/// A salvage is refused too while the high-water file is of another past.
fn salvage_hint(report: &RecoveryReport) -> &'static str {
    if report.lost.contains(&Lost::File { name: seawall_format::highwater::NAME.into() }) {
        ""
    } else {
        " or, if no peer has the data, run `seawall salvage DIR --dry-run`"
    }
}

fn catch_up_hint(report: &RecoveryReport) -> &'static str {
    if report.lost.iter().any(|lost| matches!(lost, Lost::Vote { .. } | Lost::Unnamed { .. })) {
        "; with `Builder::catch_up_after_loss`, the node may be able to keep this store"
    } else {
        ""
    }
}

fn remedy_for(file: &str) -> &'static str {
    match file {
        seawall_format::identity::NAME => {
            "take the file from the latest copy of this store, or replace the node"
        }
        _ => "repair entries from a peer, or restore other data from a backup",
    }
}

/// The values of [`Error::TooLarge`]'s `what` for the fixed limits on application records.
pub(crate) const RECORD_KEY: &str = "record key";
pub(crate) const RECORD_VALUE: &str = "record value";
pub(crate) const GROUP_RECORDS: &str = "a group's record total";

fn size_advice(what: &str) -> &'static str {
    match what {
        RECORD_KEY => "use a shorter key",
        RECORD_VALUE => "store large values in entries or snapshots",
        GROUP_RECORDS => "delete some of its records first, or store large values in entries or snapshots",
        _ => "split it, or raise `max_entry_bytes` or `max_batch_bytes` (a quarter of a segment at most)",
    }
}

fn fate(outcome: Outcome) -> &'static str {
    if outcome == Outcome::NotDurable { "was not written" } else { "may or may not be durable" }
}

/// The errors of this library. [`Error::kind`] groups them by how to react.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory is missing or does not contain a store.
    #[error(
        "not a store: {why}; check the path, or create a store (as a replacement, if this node had one before)"
    )]
    NotAStore {
        /// What was found instead.
        why: String,
    },
    /// A `create`, a checkpoint, a restore or a salvage was interrupted. The directory holds no acknowledged data.
    #[error(
        "creation of the store was cut short, so it holds no data; remove the directory and create it again"
    )]
    CreationIncomplete,
    /// The directory for a new store is not empty.
    #[error(
        "the directory is not empty (found {found}); open it if it is this node's store, or choose an empty or missing directory"
    )]
    NotEmpty {
        /// The name of one file in it.
        found: String,
    },
    /// Another handle has the store open for writing.
    #[error("locked by another writer, in this process or another; open it read-only, or close that writer")]
    Locked,
    /// The store belongs to another cluster or node than [`Options::expect`](crate::Options::expect) specifies.
    #[error("{}", wrong_identity(*expected, found))]
    WrongIdentity {
        /// The expected cluster and node.
        expected: (u64, u64),
        /// The store's identity.
        found: Identity,
    },
    /// A mirror member is unusable. This fails an open if the member may hold acknowledged writes that the other lacks.
    #[error(
        "the {side} member of the mirror {fault}; fix that. If this fails an open, `Mirror::go_on_with` opens with one member and loses any writes that only the other has"
    )]
    Mirror {
        /// The member.
        side: Side,
        /// What is wrong with it.
        fault: SideFault,
    },
    /// A mirror member was opened for writing without the other member.
    #[error(
        "this is one member of a mirror, and the other may have newer data; open both with `Options::mirror`"
    )]
    OneSide,
    /// The directory is a [checkpoint](crate::Engine::checkpoint), and was opened for writing.
    #[error(
        "this is a backup, and its node may have voted since; open it read-only, or restore it into another directory"
    )]
    IsBackup,
    /// The target of a checkpoint, a push or a restore is inside a store's directory. Nothing was changed.
    #[error("the target is inside the store {}; choose a directory outside of it", store.display())]
    InsideStore {
        /// The store's directory.
        store: std::path::PathBuf,
    },
    /// The directory is a mirror member whose resync has not finished.
    #[error(
        "this member of a mirror is behind: its resync has not finished; use the other member, or wait for the resync"
    )]
    MemberBehind,
    /// A backup cannot be restored to this position.
    #[error("position {position} cannot be restored: {why}; choose a position at which a backup ends")]
    NotInBackup {
        /// The requested position.
        position: seawall_format::types::Position,
        /// What is missing.
        why: &'static str,
    },
    /// A newer release wrote this file.
    #[error(
        "{file} has format version {found}, but this release reads only up to {supported}; use a newer release"
    )]
    UnsupportedVersion {
        /// The file.
        file: String,
        /// Its version.
        found: u32,
        /// The newest version that this release reads.
        supported: u32,
    },
    /// The store uses a format feature that this release does not know.
    #[error("{file} uses format features {bits:#x} that this release does not support; use a newer release")]
    UnsupportedFeature {
        /// The file.
        file: String,
        /// The unknown bits.
        bits: u32,
    },
    /// Recovery found that acknowledged data is corrupt or missing, and refused to open the store. Nothing was changed.
    #[error(
        "the store is corrupt: {report}; nothing was changed; move it aside and create a replacement{}{}",
        salvage_hint(report),
        catch_up_hint(report)
    )]
    Corrupt {
        /// The report that lists what is lost.
        report: Box<RecoveryReport>,
    },
    /// The store is older than the [rollback guard](crate::RollbackGuard) allows. Nothing was changed.
    #[error("the store was rolled back: expected {what} {witnessed} or later{}, but found {found}; move it aside and create a replacement", in_group(*group))]
    RolledBack {
        /// "epoch", "position" or "commit index".
        what: &'static str,
        /// The group, for a commit index.
        group: Option<GroupId>,
        /// The value in the rollback guard.
        witnessed: u64,
        /// The value in the store. For a commit index, this is the last index of the log.
        found: u64,
    },
    /// A counter in the store is implausibly close to overflow, so the store was not opened. Nothing was changed.
    #[error(
        "{what} number {found} is close to overflow, so the store is corrupt or has been tampered with; open it read-only to salvage data"
    )]
    NumbersSpent {
        /// The counter: "epoch", "segment", "position" or "event".
        what: &'static str,
        /// Its value.
        found: u64,
    },
    /// A read found corrupt data.
    #[error("{file} is damaged at byte {offset}: {what}; {}", remedy_for(file))]
    Damaged {
        /// The file.
        file: String,
        /// The offset in the file.
        offset: u64,
        /// What is corrupt.
        what: &'static str,
    },
    /// A path in the store has an unexpected file type, such as a symlink, a pipe or a device, or an unexpected hard link.
    /// Nothing was read or written through it.
    #[error("{file} is {what}, which the store does not expect; {}", unusual_hint(what))]
    Unusual {
        /// The file.
        file: String,
        /// What it is.
        what: &'static str,
    },
    /// The group has lost acknowledged data, and accepts no votes or entries until it is repaired.
    #[error(
        "group {group} is blocked because it has lost {lost}; repair it from a peer, or install a snapshot"
    )]
    Blocked {
        /// The group.
        group: GroupId,
        /// The first of its losses.
        lost: Lost,
    },
    /// The store replaces a lost one or is an old copy, and the group accepts no votes or entries until it
    /// has caught up. A group whose history has diverged from its peers' is refused in the same way.
    #[error(
        "group {group} is recovering from the loss of its store; have the cluster commit its `rejoin_token`, then pass the committed entries to `catch_up`. A supervisor does that, also for a new store or an old copy: wait until it starts Raft"
    )]
    Recovering {
        /// The group.
        group: GroupId,
    },
    /// The data that was supplied for a repair differs from what was acknowledged. Nothing was changed.
    #[error(
        "group {group}: the copy of {offered} cannot be used for repair: {why}; fetch it from another peer"
    )]
    RepairMismatch {
        /// The group.
        group: GroupId,
        /// The supplied entry, or the snapshot's last entry.
        offered: LogId,
        /// What differs.
        why: &'static str,
    },
    /// The index of an entry or a snapshot is above [`Index::LAST`].
    #[error("group {group}: index {index} is above the maximum of {last}; discard the message that it came in", last = Index::LAST)]
    OutOfRange {
        /// The group.
        group: GroupId,
        /// The index.
        index: Index,
    },
    /// The state of all groups (votes, commit indexes, snapshot pointers and application records) would not fit in a
    /// segment's state header.
    #[error(
        "the state of all groups needs {size} bytes, but a segment has room for {limit}; remove groups or application records, or create a store with larger segments"
    )]
    StateFull {
        /// The size of the state in bytes.
        size: u64,
        /// The capacity of the store's largest segment size.
        limit: u64,
    },
    /// A record or a batch exceeds the size limit of the options or of a segment, or a limit on application records.
    #[error("{what} of {size} bytes is over the limit of {limit}; {}", size_advice(what))]
    TooLarge {
        /// "entry", "batch", "vote" or "record"; for application records also "record key", "record value" or "a group's
        /// record total".
        what: &'static str,
        /// Its size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// An append would leave a gap in the log.
    #[error("group {group}: appending index {index} would leave a gap; append index {expected} first")]
    Gap {
        /// The group.
        group: GroupId,
        /// The rejected index.
        index: Index,
        /// The next index of the log.
        expected: Index,
    },
    /// An entry or a snapshot contradicts a stored entry, which indicates two leaders in one term or an application bug.
    #[error(
        "group {group}: {id} conflicts with the stored entry at that index; check that the group has only one leader per term"
    )]
    Conflict {
        /// The group.
        group: GroupId,
        /// The rejected log id.
        id: LogId,
    },
    /// The log has an entry of another term at this index, which must be truncated first.
    #[error("group {group}: {offered} would overwrite an entry of term {present}; truncate the log first")]
    WouldOverwrite {
        /// The group.
        group: GroupId,
        /// The rejected entry.
        offered: LogId,
        /// The term of the stored entry.
        present: Term,
    },
    /// The index is below the first index of the log.
    #[error("group {group}: index {index} was compacted; use the snapshot, or the log from index {first}")]
    Compacted {
        /// The group.
        group: GroupId,
        /// The requested index.
        index: Index,
        /// The first index.
        first: Index,
    },
    /// The index is above the last index of the log.
    #[error("group {group}: index {index} is past the end of the log; use an index up to {last}")]
    PastEnd {
        /// The group.
        group: GroupId,
        /// The requested index.
        index: Index,
        /// The last index.
        last: Index,
    },
    /// An entry has a lower term than the entry before it.
    #[error(
        "group {group}: {offered} has a lower term than the last entry, {last}; truncate the log first, or discard the entry"
    )]
    TermRegression {
        /// The group.
        group: GroupId,
        /// The rejected entry.
        offered: LogId,
        /// The last entry.
        last: LogId,
    },
    /// A vote is older than the stored vote, or has the same key and different data.
    #[error("group {group}: the vote (term {}, rank {}) is not newer than (term {}, rank {}); votes cannot go backwards, so discard it", offered.term, offered.rank, present.term, present.rank)]
    StaleVote {
        /// The group.
        group: GroupId,
        /// The rejected key.
        offered: VoteKey,
        /// The stored key.
        present: VoteKey,
    },
    /// The commit index would decrease or exceed the last index.
    #[error(
        "group {group}: commit index {offered} is out of range; use one from the current commit index, {present}, to the last index, {last}"
    )]
    CommitOutOfRange {
        /// The group.
        group: GroupId,
        /// The rejected index.
        offered: Index,
        /// The stored commit index.
        present: Index,
        /// The last index.
        last: Index,
    },
    /// A truncation or a snapshot install would remove committed entries.
    #[error(
        "group {group}: index {index} is committed and cannot be removed; truncate only above the commit index, {commit}"
    )]
    Committed {
        /// The group.
        group: GroupId,
        /// The committed index that would be removed.
        index: Index,
        /// The commit index.
        commit: Index,
    },
    /// A compaction would remove entries that no snapshot covers.
    #[error("group {group}: no snapshot covers index {index}; publish a snapshot before compacting")]
    NotCovered {
        /// The group.
        group: GroupId,
        /// The requested index.
        index: Index,
        /// The last entry of the current snapshot, if there is one.
        covered: Option<LogId>,
    },
    /// A snapshot is older than the stored snapshot or the compacted prefix. Nothing was changed.
    #[error(
        "group {group}: snapshot {offered} is older than {present}, which the store already covers; discard it"
    )]
    StaleSnapshot {
        /// The group.
        group: GroupId,
        /// The rejected snapshot.
        offered: LogId,
        /// The last entry that the store already covers.
        present: LogId,
    },
    /// A step of a snapshot transfer was rejected. Nothing was changed.
    #[error("group {group}: {refusal}")]
    Transfer {
        /// The group.
        group: GroupId,
        /// The reason.
        refusal: Refusal,
    },
    /// The group has no snapshot, or only one that the application stores itself.
    #[error("group {group} has no snapshot in this store; publish or install one first")]
    NoSnapshot {
        /// The group.
        group: GroupId,
    },
    /// The group does not exist.
    #[error("group {group} does not exist; create it first")]
    UnknownGroup {
        /// The group.
        group: GroupId,
    },
    /// A snapshot writer or a guarded batch was made for a group that has been removed since. Nothing was changed.
    #[error(
        "group {group} was removed and created again since this handle was made; drop the handle and make a new one"
    )]
    StaleHandle {
        /// The group.
        group: GroupId,
    },
    /// The group already exists.
    #[error("group {group} already exists; use it, or choose another id")]
    GroupExists {
        /// The group.
        group: GroupId,
    },
    /// The group is already [claimed](crate::Engine::claim).
    #[error("group {group} is already in use; give each Raft instance its own group id")]
    GroupInUse {
        /// The group.
        group: GroupId,
    },
    /// A node was started as a new one or as a replacement, but it already has a store.
    #[error(
        "the directory already holds a store, which was not changed; start the node as a restart (or with the automatic intent, if it has a supervisor), after `seawall restore` if it is a backup; if the store is unusable, move it aside (with a mirror, both directories) and start a replacement"
    )]
    StoreExists,
    /// An adapter was given another codec or kind of node id than the group was written with. Nothing was changed.
    #[error(
        "group {group} was written with {stored}, but is opened with {offered}; open it as it was written"
    )]
    WrongEncoding {
        /// The group.
        group: GroupId,
        /// What the group was written with.
        stored: String,
        /// What it was opened with.
        offered: String,
    },
    /// An in-flight limit was reached. Nothing was written.
    #[error(
        "overloaded: {reason} ({in_flight} bytes in flight); nothing was written; try again when some have completed"
    )]
    Overloaded {
        /// The limit that was reached.
        reason: OverloadReason,
        /// Bytes in flight.
        in_flight: u64,
        /// The number of bytes that must complete before a retry can succeed.
        until_admission: u64,
    },
    /// [`Engine::write_timeout`](crate::Engine::write_timeout) timed out waiting for admission. Nothing was written.
    #[error(
        "timed out after {waited:?} waiting for the in-flight limit; nothing was written; slow down and try again"
    )]
    TimedOut {
        /// The timeout.
        waited: Duration,
    },
    /// The disk has no space for a new segment or chunk, or for the corrupt bytes that recovery must quarantine. Nothing
    /// was changed. The handle remains usable, and still accepts votes, truncations and compactions.
    #[error("no space left while {doing}; nothing was changed; free disk space and try again")]
    NoSpace {
        /// The operation that needed the space.
        doing: &'static str,
    },
    /// No file descriptor was available (`EMFILE` or `ENFILE`). Nothing was changed, and the handle remains usable.
    #[error("{doing} {path}: {limit}; nothing was changed; raise that limit or close files, and try again")]
    OutOfDescriptors {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: String,
        /// The limit that was reached.
        limit: &'static str,
    },
    /// An earlier write or fsync failed, or the store was abandoned. This handle accepts no more writes.
    #[error("the handle is poisoned: {cause}; close and reopen the store to recover its durable state")]
    Poisoned {
        /// The first error.
        cause: String,
    },
    /// A submitted batch did not become durable.
    #[error("the batch {}: {cause}; close and reopen the store to recover its durable state", fate(*outcome))]
    NotAcknowledged {
        /// [`Outcome::Unknown`] or [`Outcome::NotDurable`].
        outcome: Outcome,
        /// The first error.
        cause: String,
    },
    /// The handle has been closed.
    #[error("the handle was closed; open the store again")]
    Closed,
    /// An option has an invalid value.
    #[error("option {option} {why}")]
    InvalidOption {
        /// Its name.
        option: &'static str,
        /// What is wrong, or which values are valid.
        why: &'static str,
    },
    /// A snapshot file is corrupt, missing or unreadable.
    #[error("{fault}; {}", fault.advice())]
    Snapshot {
        /// The file and its fault.
        fault: SnapshotFault,
    },
    /// A system call failed.
    #[error("{doing} {path}: {source}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: String,
        /// The error.
        source: io::Error,
    },
    /// A [salvage](crate::Salvage) would lose data, and that was not accepted. No store was made.
    #[error("the salvage would lose data; review its report, and then accept the loss{}", report.first_loss())]
    LossNotAccepted {
        /// What would be kept and lost.
        report: Box<SalvageReport>,
    },
    /// The directory to salvage holds files of more than one store.
    #[error("{file} and {other} belong to different stores; move the files of one store elsewhere")]
    MixedStores {
        /// A file of one store.
        file: String,
        /// A file of another.
        other: String,
    },
    /// The [guard file](crate::Builder::guard_file) rules out this store, or cannot be read. Nothing was changed.
    #[error("the guard file {file} {why}")]
    Guard {
        /// Its path.
        file: String,
        /// What it shows, and what to do.
        why: &'static str,
    },
    /// A concurrent writer has replaced entries, so the read cannot continue in the log that it began in.
    #[error("group {group}: entries were replaced while the log was read up to index {index}; read it again")]
    LogChanged {
        /// The group.
        group: GroupId,
        /// The first index that was not read.
        index: Index,
    },
}

impl From<SnapshotFault> for Error {
    /// Running out of file descriptors is not reported as a fault of the snapshot.
    fn from(fault: SnapshotFault) -> Self {
        match fault {
            SnapshotFault::Unreadable { file, descriptors: Some(out), .. } => {
                Self::OutOfDescriptors { doing: "open", path: file, limit: out.limit() }
            }
            fault => Self::Snapshot { fault },
        }
    }
}

fn wrong_identity((cluster, node): (u64, u64), found: &Identity) -> String {
    if (cluster, node) == (found.cluster, found.node) {
        return format!(
            "the directory has files of two stores of cluster {cluster} node {node}; take out those that were copied into it"
        );
    }
    format!(
        "the store belongs to cluster {} node {}, not to cluster {cluster} node {node}; check the node's id and which volume is mounted, and take out any files that were copied from another node",
        found.cluster, found.node
    )
}

impl Error {
    /// For an entry within a log's bounds that no segment lists. Its segment is unknown, and naming another could make an operator
    /// replace an intact file.
    pub(crate) fn entry_in_no_segment() -> Self {
        let what = "an entry's segment is missing or corrupt, and `seawall verify` shows which";
        Self::Damaged { file: "the log".into(), offset: 0, what }
    }

    pub(crate) fn io(doing: &'static str, path: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| {
            if let Some(out) = OutOfDescriptors::carried(&source) {
                return Self::OutOfDescriptors { doing, path, limit: out.limit() };
            }
            match unusual(&source) {
                Some(what) => Self::Unusual { file: path, what },
                None => Self::Io { doing, path, source },
            }
        }
    }

    /// Like [`Error::io`], but maps a full disk to `NoSpace`.
    pub(crate) fn space(doing: &'static str, path: &str) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| {
            if is_full(&source) { Self::NoSpace { doing } } else { Self::io(doing, path)(source) }
        }
    }
}

/// The unexpected file type that an error or one of its sources reports.
fn unusual(e: &io::Error) -> Option<&'static str> {
    let inner = e.get_ref()?;
    match inner.downcast_ref::<Unusual>() {
        Some(unusual) => Some(unusual.0),
        None => unusual(inner.source()?.downcast_ref()?),
    }
}
