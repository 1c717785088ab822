//! Status values for applications and operators.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_format::types::{
    Epoch, GroupId, Identity, Incarnation, Index, LogId, Position, SnapshotPointer, Vote,
};
use serde::Serialize;

use crate::types::mirror::MirrorStatus;
use crate::types::report::Lost;

/// The state of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GroupStatus {
    /// Distinguishes this group from a removed group that had the same id.
    pub incarnation: Incarnation,
    /// The first index of the log.
    pub first: Index,
    /// The last entry or, if the log is empty, the last compacted entry.
    pub last: LogId,
    /// The last compacted entry.
    pub purged: LogId,
    /// The newest vote.
    pub vote: Option<Vote>,
    /// The commit index.
    pub commit: Index,
    /// The snapshot pointer.
    pub snapshot: Option<SnapshotPointer>,
    /// The last index that is durable.
    pub durable_last: Index,
    /// The store replaces a lost one and the group has not caught up yet. It accepts no votes, and accepts entries only
    /// through [`Engine::catch_up`](crate::Engine::catch_up).
    pub recovering: bool,
    /// The group's acknowledged data that is corrupt or missing. It accepts no votes or entries until this is empty.
    pub lost: Vec<Lost>,
}

/// The status of [segment rewrite](crate::MergePolicy).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MergeStatus {
    /// Bytes written by segment rewrites since the store was opened.
    pub moved_bytes: u64,
    /// Why a rewrite that is due cannot run, as a message for the operator.
    pub held: Option<String>,
}

/// The space that is left for the log: see [`Engine::space`](crate::Engine::space).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceStatus {
    /// Free bytes of the file system.
    pub available_bytes: u64,
    /// How many of them the log leaves for the next snapshot.
    pub snapshot_headroom_bytes: u64,
    /// About how many more bytes the log can take before entries are refused, preallocated segments included.
    pub appendable_bytes: u64,
    /// The log can grow by less than a quarter of its size, or by less than its shortest segment.
    pub is_low: bool,
}

/// The status of an open store: see [`Engine::status`](crate::Engine::status).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// The cluster, node and unique id of the store.
    pub identity: Identity,
    /// The epoch of this open.
    pub epoch: Epoch,
    /// The format version.
    pub format: u32,
    /// The alignment unit in bytes.
    pub unit: u32,
    /// The size of a full-size segment in bytes.
    pub segment_bytes: u64,
    /// The number of segments with records, including the active one.
    pub segments: usize,
    /// The number of preallocated segments.
    pub reserve: usize,
    /// The status of segment rewrite.
    pub merge: MergeStatus,
    /// The position of the last submitted record.
    pub submitted: Position,
    /// The position of the last durable record.
    pub durable: Position,
    /// Bytes that have been submitted but are not durable yet.
    pub in_flight_bytes: u64,
    /// The age of the oldest record that is not durable yet, whether it is queued or being written.
    pub in_flight_age: Option<Duration>,
    /// The duration of the longest current wait for the disk: a write or fsync of a frame by the engine itself, or a batch
    /// that waits for preallocation.
    pub stalled: Option<Duration>,
    /// The store's identity file or directory was deleted or replaced while it was open. The handle acknowledges nothing
    /// more, and what only its open files hold is lost when it is dropped.
    pub removed: bool,
    /// The error that poisoned the handle.
    pub poison: Option<String>,
    /// The status of the mirror, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorStatus>,
    /// Every group.
    pub groups: BTreeMap<GroupId, GroupStatus>,
}
