//! Steps that check one feature exhaustively, on copies of the life.
//!
//! A probe never changes the life itself, and does nothing unless the store is healthy and has small segments. If it needs
//! work, it takes the steps that follow it. An *operation* is one batch of those steps, or a step that writes no batch.

use seawall::backup::Purpose;
use serde::{Deserialize, Serialize};

use super::{FileKind, Member, Outage, Size};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Probe {
    Mirror(MirrorProbe),
    Backup(BackupProbe),
    /// Receives a snapshot under the events that follow, and checks every crash state of both stores (P39, P40).
    Transfer {
        chunks: u8,
    },
    /// Does nothing without an earlier `Transfer`.
    InTransfer(TransferEvent),
    /// Runs the following steps and actions on the selected group, each within a budget of bytes. Needs the settings
    /// `Budgets`, `SmallUnit` and `SmallChunks`, and none that changes the bytes written, such as `Compression`.
    Scenario,
    /// Does nothing without an earlier `Scenario`.
    InScenario(Action),
}

/// Selects among the numbered cases of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sample {
    pub first: u16,
    pub stride: u16,
}

impl Sample {
    pub const ALL: Self = Self { first: 0, stride: 1 };
    pub const NONE: Self = Self { first: u16::MAX, stride: 1 };

    /// One case in `stride`. Consecutive rounds select all cases.
    #[must_use]
    pub fn in_round(round: u64, stride: u16) -> Self {
        Self { first: (round % u64::from(stride.max(1))) as u16, stride }
    }

    /// The selected cases.
    pub fn of<T>(self, cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        cases.into_iter().skip(self.first.into()).step_by(self.stride.max(1).into())
    }
}

/// A check of a mirror (P32 to P34).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[rustfmt::skip]
pub enum MirrorProbe {
    /// Recovers every crash state of the following work, with both members and with each alone.
    Crashes,
    /// Crashes at the end of each operation, and again anywhere in the recovery.
    NestedCrashes(Sample),
    /// Starts an outage at each call in turn, and checks the crash states of this many operations from there on.
    Outages { member: Member, outage: Outage, file: Option<FileKind>, operations: u8, calls: Sample },
    /// Fails each call in turn while the second member is attached, filled, brought back and repaired.
    SingleErrors(Sample),
    /// Crashes the second member's resync and its rollback, with the first member lost.
    Rollback(Resync),
    Fault(Member, MemberFault),
    /// Corrupts each used sector of a member in turn, and deletes each file.
    Corruption(Member, Condition, Sample),
}

/// The circumstances of a resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum Resync {
    /// The member is behind, and its disk cannot hold both states. It may give up the previous one and refuse to open.
    DiskFull,
    /// The member missed the following work, so most files differ.
    Behind,
    /// The process was killed, so most files are equal.
    Restarted,
}

/// A fault that affects a whole member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum MemberFault {
    SecondWriter,
    OpenedAlone,
    NotMounted,
    Swapped,
    Stale,
    Foreign,
    Diverged,
    /// It is degraded for a while and then returns.
    Outage,
    /// It is degraded, and is missing at the next open.
    Dead,
    /// It is degraded, and the other member has corrupt data of which it has a good copy.
    LastCopy,
}

/// The state of a mirror when a member is corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum Condition {
    Open,
    /// Open, and the other member is out of service.
    Degraded,
    Closed,
    Killed,
}

/// The most copies that one [`BackupProbe::MixedCopies`] checks.
pub const MAX_MIXES: u32 = 5_000;

/// A check of the backups of a store in one directory (P41, P42).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum BackupProbe {
    /// Takes a backup and writes it after the following work, with a power loss at every call.
    Crashes(Target),
    /// Fails each call on the destination in turn.
    Errors(Target),
    /// Corrupts each sector of the source in turn while a backup is held.
    Corruption(Target),
    /// Runs operations before each call in turn of a backup that pins no segments.
    ConcurrentWrites { operations: u8 },
    /// Archives a backup at this interval of operations, and restores every position.
    Rewinds { every: u8 },
    /// Crashes the store at every call while segments await archiving.
    PinnedCrashes { operations: u8 },
    /// Stops archiving, and checks that the pinned segments stay within their limit.
    PinLimit,
    /// Stops archiving, on a full disk.
    PinsOnFullDisk,
    /// Omits each segment in turn from a copy, after each operation.
    MissingSegments,
    /// Copies all files atomically before each call, as a volume snapshot does.
    AtomicCopies,
    /// Reads the start of a file, and the rest some operations later.
    SplicedCopies { operations: u8 },
    /// Copies each file at another operation or call, within the longest span that has at most `most` combinations.
    MixedCopies { each_call: bool, most: u32, mixes: Sample },
}

/// What a backup is written as.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum Target {
    Checkpoint,
    Original,
    Replacement,
}

impl From<Target> for Purpose {
    fn from(target: Target) -> Self {
        match target {
            Target::Checkpoint => Self::Checkpoint,
            Target::Original => Self::Original,
            Target::Replacement => Self::Replacement,
        }
    }
}

impl From<Purpose> for Target {
    fn from(purpose: Purpose) -> Self {
        match purpose {
            Purpose::Checkpoint => Self::Checkpoint,
            Purpose::Original => Self::Original,
            Purpose::Replacement => Self::Replacement,
        }
    }
}

/// What happens during a transfer. `chunks` is the seed of a snapshot's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[rustfmt::skip]
pub enum TransferEvent {
    /// The sender gets a newer snapshot.
    Publish { chunks: u8 },
    /// Another group of the receiver takes a snapshot, which may share chunks.
    PublishOther { chunks: u8 },
    RestartSender { power_loss: bool },
    RestartReceiver { power_loss: bool },
    /// An offer arrives. `age` counts from the newest snapshot.
    Offer { age: u8 },
    /// One of the chunks in flight leaves the network.
    Deliver { nth: u8, how: Delivery },
    Finish,
    /// Fails one call on a snapshot file during a whole transfer, and then restarts the receiver.
    Fail { call: u8, no_space: bool },
}

/// What the network does to a chunk. A `Forged` one has other bytes and valid checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Delivery {
    Intact,
    Dropped,
    Duplicated,
    FlipBit(u16),
    Truncated(u16),
    Extended,
    Forged,
}

/// What a scenario does in addition to the ordinary steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[rustfmt::skip]
pub enum Action {
    /// Selects one of three groups. Any step creates the selected group if it is missing.
    Select(u8),
    /// Appends a batch that fills a fifth of a segment.
    Fill,
    /// Removes the uncommitted entries, or the last one, without a new vote.
    Truncate { all: bool },
    /// Commits the log and takes a snapshot of it, even if there is one at that index.
    Publish { size: Size, compact: bool },
    /// Removes the group and creates it again, in one batch.
    Recreate,
    /// Creates many small groups, or removes them.
    ManyGroups,
    Hold(Handle, Size),
    UseHandles,
    /// Appends and seals entries, and corrupts every copy but that of the spared member.
    CorruptEntries { entries: u8, spared: Option<Member>, scrub: bool },
    /// Corrupts every copy of a snapshot file during a restart.
    CorruptSnapshot(SnapshotHarm),
    /// A second thread reads in the middle of the next step. The failing member fails only its reads.
    ReadDuringNext { method: Method, at: Pauses, failing: Option<Member> },
    /// Releases all handles, and checks that no unreferenced file is left.
    Audit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum Handle {
    Publisher,
    Installer,
    Receiver,
    Reader,
    Sender,
    Received,
    Batch,
    Claim,
    Backup,
    GuardedBatch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum SnapshotHarm {
    Manifest,
    Chunk,
    MissingChunk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum Method {
    Read,
    Scan,
    Scrub,
}

/// The calls before which a step pauses for a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::VariantArray)]
pub enum Pauses {
    DirectorySyncs,
    NameChanges,
    Syncs,
}
