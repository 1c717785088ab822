//! How a store stands, as plain values.
//!
//! I own the shapes that operators and hosts read. I hold no logic.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::report::Lost;
use crate::sides::MirrorStatus;
use crate::types::{Epoch, GroupId, Identity, Incarnation, Index, LogId, Position, SnapshotPointer, Vote};

/// One group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct GroupStatus {
    /// Tells it from an earlier group of the same id.
    pub incarnation: Incarnation,
    /// The first index of the log.
    pub first: Index,
    /// The last entry, or the last one compacted away.
    pub last: LogId,
    /// The last entry compacted away.
    pub purged: LogId,
    /// The newest vote.
    pub vote: Option<Vote>,
    /// The commit index.
    pub commit: Index,
    /// The snapshot pointer.
    pub snapshot: Option<SnapshotPointer>,
    /// The last index that is durable.
    pub durable_last: Index,
    /// Its store replaces a lost one, and it has not caught up yet: it takes no vote, and entries through
    /// [`Engine::catch_up`](crate::Engine::catch_up) alone.
    pub recovering: bool,
    /// What it lacks of what was acknowledged; while this is not empty it takes no vote and no entry.
    pub lost: Vec<Lost>,
}

/// How [merging](crate::MergePolicy) stands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MergeStatus {
    /// Bytes that merges wrote since the open.
    pub moved_bytes: u64,
    /// Why a merge that is due does not happen, in words for an operator.
    pub held: Option<String>,
}

/// How much room the log has left: see [`Engine::space`](crate::Engine::space).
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

/// A store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// Whose it is.
    pub identity: Identity,
    /// The epoch of this open.
    pub epoch: Epoch,
    /// The format version.
    pub format: u32,
    /// The alignment unit in bytes.
    pub unit: u32,
    /// Bytes in a segment of full size.
    pub segment_bytes: u64,
    /// Segments with records, the active one included.
    pub segments: usize,
    /// Prepared segments.
    pub reserve: usize,
    /// How merging stands.
    pub merge: MergeStatus,
    /// The last position submitted.
    pub submitted: Position,
    /// The last position acknowledged.
    pub durable: Position,
    /// Bytes that wait for durability.
    pub in_flight_bytes: u64,
    /// How long ago the oldest record was submitted that is not durable, whether or not anybody writes it yet.
    pub in_flight_age: Option<Duration>,
    /// How long the disk holds up what has waited longest: a frame that the store itself writes or syncs, or a batch that
    /// has no room yet.
    pub stalled: Option<Duration>,
    /// The store's files lost their names under this handle: somebody removed them, or the directory. What is
    /// acknowledged is gone when the handle is.
    pub removed: bool,
    /// The error that poisoned the handle.
    pub poison: Option<String>,
    /// How the two sides stand, if there are two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorStatus>,
    /// Every group.
    pub groups: BTreeMap<GroupId, GroupStatus>,
}
