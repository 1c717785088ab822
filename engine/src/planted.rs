//! The injected bugs that the checker must detect.
//!
//! Each is a failpoint behind [`Vfs::planted`](crate::vfs::Vfs::planted), which is a constant `false` for
//! every file system except the checker's wrapper. A test checks that no shipped program contains one.

/// Declares the enum, the list of all and the names from one table.
macro_rules! bugs {
    ($($name:ident: $text:literal,)*) => {
        /// An injected bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Bug {
            $(#[doc = $text] $name,)*
        }

        impl Bug {
            /// Every bug, in declaration order.
            pub const ALL: &[Bug] = &[$(Bug::$name,)*];

            /// The bug in one line.
            #[must_use]
            pub fn text(self) -> &'static str {
                match self { $(Bug::$name => $text,)* }
            }

            /// The bug's name, as in the table.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Bug::$name => stringify!($name),)* }
            }
        }
    };
}

/// Runs `$action` if the bug is switched on for the file system `V` that is in scope, and `$condition` holds.
macro_rules! failpoint {
    ($bug:ident $(if $condition:expr)?, $action:expr) => {
        if V::planted($crate::planted::Bug::$bug) $(&& $condition)? {
            $action;
        }
    };
}
pub(crate) use failpoint;

bugs! {
    AckWithoutSync: "no sync before the acknowledgement",
    AckBeforeSync: "acknowledged before the sync returns",
    SyncWrongFile: "after a rotation the previous segment is synced",
    AckLateWriter: "a sync acknowledges what was written after it began",
    SyncErrorIgnored: "a sync error is ignored",
    SyncRetried: "a failed sync is retried and its success believed",
    NotPoisoned: "the handle goes on after a failed sync",
    ShortWriteIgnored: "a short write is taken for a whole one",
    FirstPieceOnly: "of a frame in several pieces only the first is written",
    OffsetLostAfterInterrupt: "a write goes on at another offset after EINTR",
    CloseErrorLost: "an error of the last sync is lost at close",
    SharedDescription: "concurrent syncs share one open file description",
    AckOutOfOrder: "a batch is acknowledged before an earlier one",
    PaddingAsserted: "bad padding is taken for a programming error",
    ReadUnchecked: "an entry is returned without checking it",
    SuffixKept: "an install keeps a suffix of another term",
    SegmentIdReused: "a segment number is used again",
    HeaderNotSynced: "a new segment's start is not synced before its first batch",
    RotationNameNotSynced: "a new segment is written before its name is durable",
    SealedBeforeData: "a segment is sealed before its data is synced",
    TrailerWithTables: "a trailer is written before the tables that it vouches for are durable",
    OpenedWhenWritten: "the next segment is opened when it is written, and not before a batch is taken for it",
    DamageNeedsRoom: "an open is refused when the disk has no space for a copy of damaged bytes",
    ResolvedAnew: "each call looks the store's directory up by its path again",
    HolesBelieved: "a prepared segment with holes is taken for whole",
    RecycledBeforeDurable: "a segment is recycled before what emptied it is durable",
    MergedBeforeDurable: "a merge leaves an entry out before what dropped it is durable",
    MergedPastNeighbour: "a merge moves entries past a live segment that stays",
    MergedUnderReader: "a segment is still opened by its name while a merged one takes that name",
    MergedNameBelieved: "an open recycles the sources of a merged segment whose name may be in the cache only",
    MergeEmptiesEarly: "the file that a merged segment replaces is emptied before the new name is durable",
    MergeLaundersRot: "a merge gives a damaged entry a checksum that holds",
    LockIgnored: "the lock is not looked at",
    GivenUpUnlocked: "a store that is given up is unlocked while a call of it hangs",
    ReadErrorIsEnd: "a read error is taken for the end of the log",
    HolesUnseen: "a missing segment in the middle is taken for a shorter log",
    MissingLastUnseen: "a missing last segment is not noticed",
    RotTakenForTorn: "damage below a mark is cut like a torn tail",
    TornCalledCorrupt: "a torn tail is called corrupt",
    CacheExposed: "recovery exposes what may be only in the cache",
    CutNotSynced: "recovery does not sync what it wrote",
    RecycledBeforeCarry: "old segments are recycled before the carried state is durable",
    CompactedUncovered: "a compaction goes beyond the durable snapshot",
    SnapshotDataNotSynced: "a snapshot is published before its chunks are synced",
    WindowSyncsLastOnly: "of the chunks that are written together, the last alone is synced",
    SnapshotDirNotSynced: "a snapshot is published before the names of its files are durable",
    ManifestNotSynced: "a snapshot is published before its manifest is synced",
    ShortChunkAccepted: "a chunk that is too short is accepted, and its content not checked",
    ForeignChunkAccepted: "a chunk of another store or another content is accepted",
    StaleChunkReused: "a left-over chunk that no durable pointer covers is trusted",
    ChunkHashUnchecked: "a chunk's content is not checked",
    TransferTakesAnyBytes: "a peer's chunk is stored unchecked",
    TransferOfAnyCluster: "a snapshot of another cluster is received",
    TransferOfferNotSynced: "an offer is answered before it is synced",
    TransferNameNotSynced: "a chunk is acknowledged before its name is durable",
    TransferSweptAtOpen: "an open removes the chunks that have arrived",
    TransferTrustsCache: "a chunk that an earlier handle left counts as durable because it can be read",
    TransferSharesRot: "a damaged chunk of another snapshot is not asked for",
    TransferBeginsAnew: "a newer offer does not take the chunks of the older along",
    TransferKeepsReplaced: "the files of an offer that was replaced stay",
    TransferEndsEarly: "a transfer is finished while chunks are missing",
    MarkIsWritten: "the mark is what was written, not what was acknowledged",
    WriteErrorIgnored: "a failed write is taken for a whole one",
    WrittenTakenBack: "what a failed write may have left is called not durable",
    DescriptionTooLate: "a sync uses a description that was opened after the writes",
    TruncateAckedEarly: "a truncation is acknowledged before it is durable",
    VoteAckedEarly: "a vote is acknowledged before it is durable",
    RefusalMakesDurable: "entries that a refused batch truncated are called durable",
    VoteGoesBack: "an older vote replaces a newer one",
    SpareNotSettled: "a prepared segment's length is believed, though it may be in the cache only",
    AllocatedWithHoles: "a prepared segment gets its length, and no blocks",
    ZerosNotSynced: "the zeros of a prepared segment are not synced before its name",
    CreateNamesNotSynced: "a creation returns before the identity's name is durable",
    HighWaterNotRaised: "the high-water file is not raised",
    HighWaterTooEarly: "the high-water file names a segment before it is durable",
    CarryForgetsVote: "the state carried forward has no votes",
    CarryForgetsCommit: "the state carried forward has no commit index",
    CarryForgetsSnapshot: "the state carried forward has no snapshot pointer",
    CarryForgetsRecords: "a state header omits the application records",
    RefusedRecordKept: "an application record of a refused batch stays readable",
    RecordWithoutFeature: "an application record is written without enabling its format feature",
    PartsWithoutParity: "a checkpoint in parts is written without its parity",
    PartsNotRebuilt: "a part of a checkpoint that is missing is taken for zeros",
    SealedStateNotReplayed: "the state of a segment that a rotation sealed is that of its checkpoint",
    ReserveSpent: "entries may take the reserve of the control records",
    ReserveNotBehindEntries: "entries fill a segment without the whole reserve behind them",
    FloorBeforeReserve: "longer batches are let through when one prepared segment is long enough",
    ReserveGivenUpFirst: "prepared segments are given up before the longer ones are there",
    ShortSegmentKept: "a dead segment joins the reserve though it is too short",
    StateOutgrowsReserve: "the state grows and the reserve does not",
    RecoveryTakesShortest: "a recovery takes the shortest spare, whatever it has to write again",
    MirrorNotLocked: "the second directory of a mirror is not locked",
    MirrorOnWrongMount: "an empty directory where a side's volume is not mounted is taken for a new side",
    MirrorLeaksFiles: "a side that comes back keeps the files that were removed meanwhile",
    MirrorSyncsOneSide: "a sync covers the first side of a mirror alone",
    MirrorOutUnsaid: "a side goes on alone and does not say so on its disk",
    MirrorFirstPreferred: "an open takes the first side, and not the one that is ahead",
    MirrorCopiesRot: "a side that comes back is written over before it gave what the other has lost",
    BackupNamedEarly: "a copy gets its identity before the names of its files are durable",
    BackupBelieved: "the files of a copy are not checked",
    BackupNotMarked: "a node starts from a checkpoint as if it were its store",
    BackupSegmentsNotPinned: "segments are recycled while a backup reads them",
    BackupSnapshotsNotPinned: "a snapshot is dropped while a backup reads it",
    BackupUnpinsTooMuch: "a segment of which the archive has a part is unpinned",
    BackupPinsEndAtOpen: "an open recycles segments that the archive lacks",
    BackupPinsOnFullDisk: "pins keep the segments that votes need on a full disk",
    BackupResurrects: "a copy that lacks a segment shows the entries that were truncated there",
    BackupKeepsVotes: "a restored node goes on with the votes of its backup",
    BackupKeepsTokens: "a restored node has the rejoin tokens of the lost store",
    BackupKeepsUncommitted: "a restored node takes all entries of its backup for committed",
    ZerosEndLog: "a unit of zeros is taken for the end of the log",
    TwinIgnored: "the second copy of a frame is not looked at",
    InterruptedStartIsDamage: "a segment whose start a crash cut short is called damaged",
    DamagedStartForgiven: "a segment that was exposed is taken for one whose start was cut short",
    RecoveredToIgnored: "the output of an interrupted recovery is taken for whole",
    ResealedBeforeCarry: "a segment is cut before what was above the cut is durable elsewhere",
    SyncedNotRewritten: "records above the mark are synced where they are, and not written again",
    MaybeAckedUnsaid: "the report does not say what may have been acknowledged",
    EpochNotRaised: "an open does not raise the epoch",
    HollowAboveMark: "a torn batch above the mark is kept for its names",
    RotForgotten: "a sealed segment does not say that it has damaged entries",
    OldSnapshotDroppedEarly: "an old snapshot is dropped before its successor's pointer is durable",
    DamageEndsRead: "a damaged entry ends a read as if nothing followed",
    EvidenceNotSynced: "evidence is not synced before the act that it names",
    EvidenceAfterAct: "a torn tail is cut before the evidence of it is written",
    IdleMarkTooEarly: "what is under way is marked as durable",
    RepairUnchecked: "a repair takes any bytes of the right length",
    BlockedVotes: "a group that lacks something takes votes",
    RecoveringVotes: "a replacement votes before it has caught up",
    RecoveringAppends: "a replacement acknowledges entries before it has caught up",
    AnyEntryRejoins: "an entry from before the loss proves that a replacement has caught up",
    TokenOfNode: "two replacements of one node have the same tokens",
    OneToken: "one token is enough, though a deposed leader may have written it",
    LossKeptWhole: "of a loss that is truncated in part all is kept",
    FindingForgotten: "what a scrub found is forgotten by the next open",
    ClosedAtFullLength: "a close leaves its segment at full length, so that each restart takes a segment",
    StateBoundOfFrame: "each vote of a frame counts the payload of all of them against the segment",
    StaleDescription: "a repaired segment is read through the description of the damaged one",
    NoLastIndex: "a snapshot at the last of all numbers is let through",
}
