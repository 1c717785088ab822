//! Typed operations, for sequences that people write.
//!
//! Each stands for a [`Step`], whose kind and salt are the short form that a finding prints for replay. Random sequences
//! use every salt; only the variants that some written sequence needs have a name here.

#![expect(missing_docs, reason = "a variant or field is documented only if its name does not explain it")]

use std::fmt::Debug;

use seawall::vfs::mem::SyncFailure;

use crate::execute::{CORRUPTIONS, Corruption, CorruptionTarget, ERRORS, FAILURES, IN_PLACE};
pub use crate::execute::{EIO, EMFILE};
use crate::sequence::Sequence;
use crate::step::{Kind, Step};

/// An operation. The [`Kind`] of its step describes it in more detail. Calls are counted from 0.
#[derive(Clone, Copy, Debug)]
#[rustfmt::skip]
pub enum Op {
    /// One to three entries.
    Append { group: Group, entries: u8 },
    /// An entry of 1,100, 1,500 or 1,900 bytes.
    AppendLarge { bytes: u16 },
    Batch,
    Vote(Group),
    /// 12 to 15 votes.
    Storm { votes: u8 },
    CommitAll(Group),
    Overwrite,
    Compact(Group, Compaction),
    /// A snapshot of 0, 200, 700 or 1,500 bytes.
    Publish { group: Group, bytes: u16 },
    PublishAndCompact { bytes: u16 },
    Install(Group, Leader),
    Rotate(Group),
    Reopen,
    ReopenDuringSnapshot,
    Close,
    CloseWithQueuedBatch,
    Restarts,
    /// Without options, the second flush is synced first, and both are then acknowledged in that order.
    Overlap(&'static [Flushes]),
    Stall,
    /// One, two, four or eight batches.
    Crowd { batches: u8 },
    /// Creates the guest group with a vote and an entry. If it exists, removes it first, in a batch of its own.
    CreateGuest,
    /// Like `CreateGuest`, in one batch.
    RecreateGuest,
    End,
    Maintain,
    /// Maintenance while a compaction is not durable yet.
    MaintainDuringCompaction,
    /// The same, while the snapshot pointer that allows the compaction is not durable either.
    MaintainDuringSnapshot,
    /// Truncates the last entry of a corrupt store, and repairs the rest.
    TruncateAndRepair,
    /// One to four segments.
    Scatter { segments: u8 },
    Merge,
    MergeDuringTruncation,
    MergeDuringRead,
    Refuse(Group, Invalid),
    RefuseBehindQueue,
    Corrupt(CorruptionTarget, Corruption),
    CorruptHeaderOnFullDisk { segment: u8 },
    Grow(Growth),
    GrowOnFullDisk(Growth),
    Shrink,
    ShrinkOnFullDisk,
    /// Like `Scatter`, with mapped reads.
    Map { segments: u8 },
    SetRecord,
    SetRecordWithEntry,
    RefuseRecord,
    FailRecord { call: u8 },
    Compress(Group),
    CompressAndRestore,
    /// Appends compressible entries and one that looks like an envelope, without turning compression on.
    AppendMarker,
    FailDictionarySync { call: u8, failure: SyncFailure },
    FailSync { during: Action, call: u8, failure: SyncFailure },
    FailMergeSync { call: u8, failure: SyncFailure },
    Interrupt { during: Action, call: u8 },
    ShortWrite { during: Action, call: u8 },
    /// The number is the step's salt, so its bits also select variants. From 128 on, the spares are sparse.
    FillDisk { free_blocks: u8 },
    FailReadOfOpen { call: u8 },
    Fail { during: Action, call: u8, error: i32 },
    /// Like `Fail`, and every later call fails too.
    FailFrom { during: Action, call: u8, error: i32 },
}

/// One of the two groups that every sequence has.
#[derive(Clone, Copy, Debug)]
pub enum Group {
    A,
    B,
}

/// How an external snapshot and its compaction are written.
#[derive(Clone, Copy, Debug)]
pub enum Compaction {
    TwoBatches = 0,
    OneBatch = 1,
    PastEnd = 3,
}

/// How a leader's snapshot relates to the log.
#[derive(Clone, Copy, Debug)]
pub enum Leader {
    Ahead = 0,
    Conflicting = 2,
}

/// Options of two overlapping flushes.
#[derive(Clone, Copy, Debug)]
pub enum Flushes {
    SyncInOrder = 2,
    AckEachSync = 4,
    /// With `AckEachSync`, also runs maintenance during the flushes.
    QueueThird = 8,
    AckInReverse = 16,
    SyncFirstBeforeSecondWrite = 32,
    WriteThirdBeforeFirstSync = 128,
}

/// Why a batch must be refused.
#[derive(Clone, Copy, Debug)]
pub enum Invalid {
    StaleVote = 1,
    CompactionPastSnapshot = 7,
    SnapshotOutOfRange = 11,
}

/// What makes a store grow.
#[derive(Clone, Copy, Debug)]
pub enum Growth {
    TwoLongVotes = 1,
    LongVote = 2,
    LargeFrame = 3,
    StateHeaderInParts = 32,
}

/// What the engine is doing when a call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    OverlapAckedInOrder,
    OverlapAckedInReverse,
    Open,
    Rotate,
    Publish,
    PublishAndCompact,
    Overwrite,
    AppendLarge,
    Batch,
    Maintain,
    Install,
    Close,
}

impl Action {
    /// The actions of [`Op::FailSync`], in the order of its salt.
    pub const OF_SYNCS: [Self; 8] = {
        use Action::*;
        [OverlapAckedInOrder, OverlapAckedInReverse, Rotate, Publish, Overwrite, AppendLarge, Batch, Close]
    };
    /// The actions of [`Op::Interrupt`] and [`Op::ShortWrite`].
    pub const OF_WRITES: &[Self] = Self::OF_SYNCS.split_at(2).1;
    /// The actions of [`Op::Fail`].
    const OF_CALLS: [Self; 8] = {
        use Action::*;
        [OverlapAckedInOrder, Open, Rotate, Publish, PublishAndCompact, Maintain, Install, Close]
    };
}

/// Returns the sequence of these operations, on a store with two groups and 512-byte alignment.
///
/// # Panics
/// If no salt stands for an operation's size, action, error or corruption.
#[must_use]
pub fn sequence(ops: &[Op]) -> Sequence {
    let (mut steps, mut configured) = (Vec::new(), 0);
    for op in ops {
        // The error of a `fail` step is set by an `errno` step, which stays in effect until the next.
        if let Op::Fail { call, error, .. } | Op::FailFrom { call, error, .. } = *op {
            let persists = u8::from(matches!(op, Op::FailFrom { .. }));
            let errno = (call / 32) << 4 | persists << 3 | position(&ERRORS, Some(error));
            if std::mem::replace(&mut configured, errno) != errno {
                steps.push(Step::new(Kind::Errno, errno));
            }
        }
        steps.push(op.step());
    }
    Sequence::of(steps)
}

fn position<T: PartialEq + Debug>(all: &[T], one: T) -> u8 {
    (0..).zip(all).find(|(_, other)| **other == one).unwrap_or_else(|| panic!("{one:?} is not in {all:?}")).0
}

impl Op {
    fn step(self) -> Step {
        let salt = |group: Group, variant: u8| variant << 1 | group as u8;
        let size = |bytes| position(&[0, 200, 700, 1500], bytes);
        let sync = |call: u8, failure| call << 2 | position(&FAILURES, failure);
        let write = |during, call: u8| position(Action::OF_WRITES, during) << 2 | call;
        let (kind, salt) = match self {
            Self::Append { group, entries } => (Kind::Append, salt(group, entries - 1)),
            Self::AppendLarge { bytes } => (Kind::AppendLarge, position(&[1100, 1500, 1900], bytes) << 1),
            Self::Batch => (Kind::Batch, 0),
            Self::Vote(group) => (Kind::Vote, salt(group, 0)),
            Self::Storm { votes } => (Kind::Storm, (votes - 12) << 1),
            Self::CommitAll(group) => (Kind::Commit, salt(group, 1)),
            Self::Overwrite => (Kind::Overwrite, 0),
            Self::Compact(group, how) => (Kind::CompactExternal, salt(group, how as u8)),
            Self::Publish { group, bytes } => (Kind::Publish, salt(group, size(bytes))),
            Self::PublishAndCompact { bytes } => (Kind::CompactOwned, size(bytes) << 1),
            Self::Install(group, leader) => (Kind::Install, salt(group, leader as u8)),
            Self::Rotate(group) => (Kind::Rotate, salt(group, 0)),
            Self::Reopen => (Kind::Reopen, 0),
            Self::ReopenDuringSnapshot => (Kind::Reopen, 2),
            Self::Close => (Kind::Close, 1),
            Self::CloseWithQueuedBatch => (Kind::Close, 0),
            Self::Restarts => (Kind::Restarts, 0),
            Self::Overlap(options) => (Kind::Overlap, options.iter().map(|option| *option as u8).sum()),
            Self::Stall => (Kind::Stall, 0),
            Self::Crowd { batches } => (Kind::Crowd, position(&[1, 2, 4, 8], batches)),
            Self::CreateGuest => (Kind::Group, 1),
            Self::RecreateGuest => (Kind::Group, 2),
            Self::End => (Kind::End, 0),
            Self::Maintain => (Kind::Maintain, 0),
            Self::MaintainDuringCompaction => (Kind::Maintain, 1),
            Self::MaintainDuringSnapshot => (Kind::Maintain, 17),
            Self::TruncateAndRepair => (Kind::Maintain, 2),
            Self::Scatter { segments } => (Kind::Scatter, (segments - 1) << 1),
            Self::Merge => (Kind::Merge, 0),
            Self::MergeDuringTruncation => (Kind::Merge, 2),
            Self::MergeDuringRead => (Kind::Merge, 4),
            Self::Refuse(group, why) => (Kind::Refused, salt(group, why as u8)),
            Self::RefuseBehindQueue => (Kind::Refused, 128),
            Self::Corrupt(file, how) => (Kind::Rot, IN_PLACE + position(CORRUPTIONS, (file, how))),
            Self::CorruptHeaderOnFullDisk { segment } => (Kind::Rot, segment << 2),
            Self::Grow(growth) => (Kind::Grow, growth as u8),
            Self::GrowOnFullDisk(growth) => (Kind::Grow, 64 | growth as u8),
            Self::Shrink => (Kind::Shrink, 0),
            Self::ShrinkOnFullDisk => (Kind::Shrink, 64),
            Self::Map { segments } => (Kind::Map, (segments - 1) << 1),
            Self::SetRecord => (Kind::Record, 0),
            Self::SetRecordWithEntry => (Kind::Record, 2),
            Self::RefuseRecord => (Kind::Record, 8),
            Self::FailRecord { call } => (Kind::Record, 128 | call),
            Self::Compress(group) => (Kind::Compress, salt(group, 0)),
            Self::CompressAndRestore => (Kind::Compress, 64),
            Self::AppendMarker => (Kind::Compress, 98),
            Self::FailDictionarySync { call, failure } => {
                (Kind::Compress, 192 | position(&FAILURES[..2], failure) << 4 | call << 2)
            }
            Self::FailSync { during, call, failure } => {
                (Kind::FailSync, position(&Action::OF_SYNCS, during) << 5 | sync(call, failure))
            }
            Self::FailMergeSync { call, failure } => (Kind::FailMerge, 192 | sync(call, failure)),
            Self::Interrupt { during, call } => (Kind::Interrupt, write(during, call)),
            Self::ShortWrite { during, call } => (Kind::ShortWrite, write(during, call)),
            Self::FillDisk { free_blocks } => (Kind::NoSpace, free_blocks),
            Self::FailReadOfOpen { call } => (Kind::ReadError, call),
            Self::Fail { during, call, .. } | Self::FailFrom { during, call, .. } => {
                (Kind::Fail, (call % 32) << 3 | position(&Action::OF_CALLS, during))
            }
        };
        Step::new(kind, salt)
    }
}
