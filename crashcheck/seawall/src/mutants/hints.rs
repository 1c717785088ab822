//! Sequences that the search for an injected bug tries first. They decide only where to look, never what to check.

use std::ops::Range;

use seawall::vfs::mem::SyncFailure::{KeptClean, Reverted};

use crate::execute::Corruption;
use crate::execute::CorruptionTarget::{First, Last};
use crate::op::Compaction::{OneBatch, PastEnd, TwoBatches};
use crate::op::Flushes::*;
use crate::op::Group::{A, B};
use crate::op::Growth::{LargeFrame, LongVote, StateHeaderInParts, TwoLongVotes};
use crate::op::Leader::{Ahead, Conflicting};
use crate::op::Op::*;
use crate::op::{Action, EIO, EMFILE, Invalid, Op, sequence};
use crate::sequence::Sequence;

type Table = &'static [&'static [Op]];

const APPEND: Op = Append { group: A, entries: 1 };
const APPEND_THREE: Op = Append { group: A, entries: 3 };
const CORRUPT_OLD_ENTRY: Op = Corrupt(First(".seg"), Corruption::Entry);
const CORRUPT_LAST_ENTRIES: Op = Corrupt(Last(".seg"), Corruption::Entries);

/// Cases that short sequences miss: overlapping flushes, full disks, fsync errors and corruption.
const FAULTS: Table = &[
    &[Rotate(A)],
    &[Overlap(&[]), Overlap(&[SyncInOrder])],
    &[Overlap(&[AckEachSync])],
    &[Overlap(&[SyncFirstBeforeSecondWrite])],
    &[Overlap(&[SyncFirstBeforeSecondWrite, AckEachSync])],
    &[Overlap(&[AckEachSync, QueueThird])],
    &[Overlap(&[SyncFirstBeforeSecondWrite, SyncInOrder])],
    &[Overlap(&[AckEachSync, QueueThird, WriteThirdBeforeFirstSync])],
    &[FillDisk { free_blocks: 4 }],
    &[FillDisk { free_blocks: 20 }],
    &[FillDisk { free_blocks: 60 }],
    &[FillDisk { free_blocks: 200 }],
    &[Publish { group: B, bytes: 1500 }, CommitAll(A), MaintainDuringSnapshot],
    &[Publish { group: A, bytes: 200 }, CommitAll(A), MaintainDuringSnapshot],
    &[Publish { group: A, bytes: 700 }, CommitAll(B), MaintainDuringSnapshot],
    &[Rotate(A), Overlap(&[AckEachSync])],
    &[Rotate(A), Overlap(&[AckEachSync, AckInReverse])],
    &[Rotate(A), FailSync { during: Action::OverlapAckedInOrder, call: 0, failure: KeptClean }],
    &[Rotate(A), FailSync { during: Action::OverlapAckedInOrder, call: 1, failure: KeptClean }],
    &[APPEND_THREE, CreateGuest, RecreateGuest, APPEND],
    &[ReopenDuringSnapshot, Publish { group: B, bytes: 1500 }],
    &[Restarts],
    &[FillDisk { free_blocks: 132 }],
    &[FillDisk { free_blocks: 148 }],
    &[CORRUPT_LAST_ENTRIES, TruncateAndRepair],
    &[CORRUPT_OLD_ENTRY, Close],
    &[Rotate(A), CORRUPT_OLD_ENTRY, Close],
    &[Fail { during: Action::Rotate, call: 0, error: EMFILE }],
    &[Fail { during: Action::Rotate, call: 1, error: EMFILE }],
    &[Fail { during: Action::Rotate, call: 2, error: EMFILE }],
    &[Fail { during: Action::Rotate, call: 3, error: EMFILE }],
    &[Fail { during: Action::Rotate, call: 4, error: EMFILE }],
    &[Storm { votes: 12 }],
    &[Storm { votes: 15 }],
    &[Stall],
    &[CorruptHeaderOnFullDisk { segment: 0 }],
    &[CorruptHeaderOnFullDisk { segment: 1 }],
    &[CorruptHeaderOnFullDisk { segment: 2 }],
    &[Rotate(A), CorruptHeaderOnFullDisk { segment: 1 }],
    &[Rotate(A), CorruptHeaderOnFullDisk { segment: 2 }],
    &[Refuse(A, Invalid::SnapshotOutOfRange)],
    &[RefuseBehindQueue],
    &[Compact(A, TwoBatches), Refuse(A, Invalid::CompactionPastSnapshot)],
];

/// Snapshots, compactions, segment recycling and restarts.
const LIVES: Table = &[
    &[CreateGuest, RecreateGuest, CreateGuest],
    &[APPEND_THREE, Overwrite, Install(A, Conflicting)],
    &[APPEND_THREE, Install(A, Conflicting)],
    &[APPEND_THREE, Batch, Install(A, Conflicting)],
    &[Publish { group: A, bytes: 200 }, Reopen],
    &[Publish { group: A, bytes: 700 }, Install(A, Conflicting)],
    &[PublishAndCompact { bytes: 200 }],
    &[Rotate(A), Compact(A, TwoBatches), Maintain],
    &[Rotate(A), Rotate(B), CommitAll(B), MaintainDuringCompaction, Rotate(A)],
    &[Rotate(A), CommitAll(A), Compact(B, OneBatch), MaintainDuringCompaction, Rotate(B)],
    &[Rotate(A), Compact(A, PastEnd), Maintain, Rotate(B)],
    &[Rotate(A), CommitAll(A), Compact(A, TwoBatches), Maintain, Rotate(A)],
    &[Rotate(A), CommitAll(A), Compact(A, OneBatch), Compact(B, PastEnd), Maintain, Rotate(A), APPEND],
    &[
        Rotate(A),
        Rotate(B),
        CommitAll(A),
        CommitAll(B),
        Compact(A, TwoBatches),
        Compact(B, TwoBatches),
        Maintain,
        Rotate(A),
    ],
    &[Rotate(A), Rotate(A), CommitAll(A), Compact(A, OneBatch), Maintain, Rotate(A), Rotate(A), APPEND],
    &[CloseWithQueuedBatch, APPEND],
    &[Close, Vote(A)],
    &[Reopen, Reopen, APPEND],
    &[Rotate(A), Reopen, APPEND],
];

/// Segment rewrites: plain, with a concurrent truncation or reader, of corrupt data, and with a failing fsync.
pub(super) const MERGES: Table = &[
    &[Scatter { segments: 4 }, Merge],
    &[Scatter { segments: 2 }, MergeDuringTruncation],
    &[Scatter { segments: 4 }, MergeDuringRead],
    &[Scatter { segments: 2 }, CORRUPT_OLD_ENTRY, Merge, Reopen],
    &[Scatter { segments: 2 }, FailMergeSync { call: 3, failure: KeptClean }],
    &[Scatter { segments: 2 }, FailMergeSync { call: 2, failure: KeptClean }],
    &[Scatter { segments: 2 }, FailMergeSync { call: 1, failure: KeptClean }],
    &[Scatter { segments: 2 }, FailMergeSync { call: 0, failure: KeptClean }],
    &[Scatter { segments: 2 }, FailMergeSync { call: 0, failure: Reverted }],
];

/// The reserve or the state grows.
pub(super) const GROWTH: Table = &[
    &[GrowOnFullDisk(LongVote)],
    &[Grow(TwoLongVotes)],
    &[Grow(LargeFrame)],
    &[Install(A, Ahead), Install(B, Ahead), Grow(LongVote), Vote(B), Vote(B), Vote(B), Maintain],
    &[Grow(LargeFrame), Grow(LargeFrame), FillDisk { free_blocks: 4 }],
    &[Grow(LargeFrame); 4],
    &[Grow(StateHeaderInParts)],
];

/// A store reads through mappings, or shrinks after its state or a frame has grown.
pub(super) const SHRINK_OR_MAP: Table = &[
    &[Map { segments: 4 }],
    &[Grow(TwoLongVotes), Shrink],
    &[Grow(LargeFrame), Shrink],
    &[Grow(LargeFrame), Grow(LargeFrame), Shrink],
    &[Grow(LargeFrame), ShrinkOnFullDisk],
];

/// Application records.
pub(super) const RECORDS: Table = &[
    &[SetRecord],
    &[RefuseRecord],
    &[SetRecordWithEntry, APPEND, Reopen],
    &[SetRecordWithEntry, CloseWithQueuedBatch],
];

/// Compressed entries.
pub(super) const COMPRESSION: Table = &[
    &[Compress(A)],
    &[Compress(A), Reopen, AppendMarker],
    &[Compress(B), CORRUPT_LAST_ENTRIES, Maintain],
    &[CompressAndRestore],
    &[FailDictionarySync { call: 1, failure: KeptClean }, Compress(A)],
    &[FailDictionarySync { call: 1, failure: Reverted }, Compress(A)],
];

/// What to explore with torn writes.
pub(super) const TORN: Table = &[&[Reopen], &[Rotate(A)]];

/// Returns the sequences of a table.
pub(super) fn sequences(table: Table) -> impl Iterator<Item = Sequence> {
    table.iter().map(|ops| sequence(ops))
}

/// Returns the store's creation, and other sequences for bugs that the general search finds only after hundreds more.
pub(super) fn first() -> impl Iterator<Item = Sequence> {
    let others = sequences(&[
        &[Refuse(B, Invalid::StaleVote)],
        &[Interrupt { during: Action::Rotate, call: 0 }],
        &[FailSync { during: Action::Close, call: 0, failure: KeptClean }],
        &[Install(A, Conflicting)],
        &[FailReadOfOpen { call: 9 }],
        &[ShortWrite { during: Action::AppendLarge, call: 0 }],
        &[Rotate(A), Fail { during: Action::Rotate, call: 3, error: EIO }],
    ]);
    std::iter::once(Sequence { from_nothing: true, ..sequence(&[]) }).chain(others)
}

/// Returns the general hints: the first three tables, and failures of the first few fsyncs, reads and writes.
pub fn hints() -> impl Iterator<Item = Sequence> {
    let syncs = Action::OF_SYNCS.into_iter().flat_map(|during| {
        (0..6).map(move |call| sequence(&[FailSync { during, call, failure: KeptClean }]))
    });
    let reads =
        |before, calls: Range<u8>| calls.map(move |call| sequence(&[before, FailReadOfOpen { call }]));
    let writes = Action::OF_WRITES.iter().flat_map(|&during| {
        (0..4).flat_map(move |call| [Interrupt { during, call }, ShortWrite { during, call }])
    });
    // A persistent error leaves half-created files, which the next open has to handle.
    let persistent = [&[Rotate(A)][..], &[Rotate(A), Rotate(B)]].into_iter().flat_map(|before| {
        let fail = |call| FailFrom { during: Action::Rotate, call, error: EIO };
        (0..64).map(move |call| sequence(&[before, &[fail(call)]].concat()))
    });
    // The first record replaces the identity file. Each of those calls fails in turn.
    let records = [SetRecord].into_iter().chain((0..6).map(|call| FailRecord { call }));
    sequences(FAULTS)
        .chain(reads(APPEND, 1..40))
        .chain(sequences(LIVES))
        .chain(persistent)
        .chain(syncs)
        .chain(reads(AppendLarge { bytes: 1100 }, 0..40))
        .chain(writes.map(|op| sequence(&[op])))
        .chain(sequences(MERGES))
        .chain(records.map(|op| sequence(&[op])))
}
