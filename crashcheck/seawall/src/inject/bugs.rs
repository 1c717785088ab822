//! The named bugs that the checker must detect.
//!
//! A bug that drops, delays or changes a file operation is implemented by `operations` or `reorder`. Each of the others is
//! a failpoint of the same name in the engine.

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

bugs! {
    AckWithoutSync: "a frame is acknowledged without an fsync",
    AckBeforeSync: "a frame is acknowledged before its fsync returns",
    SyncWrongFile: "after a rotation the previous segment is synced",
    AckLateWriter: "an fsync also acknowledges frames written after it started",
    SyncErrorIgnored: "a failed fsync is treated as success",
    SyncRetried: "a failed fsync is retried, and the retry's success is trusted",
    NotPoisoned: "the handle accepts writes after a failed fsync",
    ShortWriteIgnored: "a short write is treated as complete",
    FirstPieceOnly: "only the first piece of a large frame is written",
    OffsetLostAfterInterrupt: "a write resumes at the wrong offset after EINTR",
    CloseErrorLost: "close does not report a failure of the last fsync",
    SharedDescription: "concurrent fsyncs share one file handle",
    AckOutOfOrder: "a batch is acknowledged before an earlier one",
    PaddingAsserted: "corrupt padding causes a panic",
    ReadUnchecked: "an entry is returned without verifying its checksum",
    SuffixKept: "installing a snapshot keeps later entries of a conflicting term",
    SegmentIdReused: "a segment number is reused",
    HeaderNotSynced: "a new segment's header is not synced before its first batch",
    RotationNameNotSynced: "a new segment is written before its name is durable",
    SealedBeforeData: "a segment is sealed before its data is synced",
    TrailerWithTables: "a footer's trailer is written before its tables are durable",
    OpenedWhenWritten: "a batch is accepted before the segment that it needs is open",
    DamageNeedsRoom: "an open fails when there is no space to quarantine corrupt bytes",
    ResolvedAnew: "each call resolves the store's path again",
    HolesBelieved: "a sparse preallocated segment is treated as fully allocated",
    RecycledBeforeDurable: "a segment is recycled before the compaction that freed it is durable",
    MergedBeforeDurable: "a rewrite drops an entry before its removal is durable",
    MergedPastNeighbour: "a rewrite moves entries past a live segment",
    MergedUnderReader: "a reader opens a segment by name while a rewrite replaces it",
    MergedNameBelieved: "an open recycles a rewrite's sources before the new name is durable",
    MergeEmptiesEarly: "a rewrite truncates the replaced file before the new name is durable",
    MergeLaundersRot: "a rewrite gives a corrupt entry a valid checksum",
    LockIgnored: "the store's lock is ignored",
    GivenUpUnlocked: "an abandoned store is unlocked while one of its calls still hangs",
    ReadErrorIsEnd: "a read error is treated as the end of the log",
    HolesUnseen: "a missing segment in the middle of the log is not reported",
    MissingLastUnseen: "a missing last segment is not noticed",
    RotTakenForTorn: "corruption below the durable watermark is truncated as a torn write",
    TornCalledCorrupt: "a torn write is reported as corruption",
    CacheExposed: "recovery returns records that may be only in the page cache",
    CutNotSynced: "recovery does not sync what it wrote",
    RecycledBeforeCarry: "recovery recycles old segments before the new state header is durable",
    CompactedUncovered: "a compaction goes beyond the durable snapshot",
    SnapshotDataNotSynced: "a snapshot is published before its chunks are synced",
    WindowSyncsLastOnly: "only the last of several chunks written together is synced",
    SnapshotDirNotSynced: "a snapshot is published before the names of its files are durable",
    ManifestNotSynced: "a snapshot is published before its manifest is synced",
    ShortChunkAccepted: "a truncated chunk is accepted",
    ForeignChunkAccepted: "a chunk from another store, or with another hash, is accepted",
    StaleChunkReused: "a leftover chunk that may not be durable is reused",
    ChunkHashUnchecked: "a chunk's content is not checked",
    TransferTakesAnyBytes: "a peer's chunk is stored unchecked",
    TransferOfAnyCluster: "a snapshot from another cluster is accepted",
    TransferOfferNotSynced: "a snapshot offer is acknowledged before it is synced",
    TransferNameNotSynced: "a chunk is acknowledged before its name is durable",
    TransferSweptAtOpen: "an open removes the chunks of an unfinished transfer",
    TransferTrustsCache: "a chunk received before a restart is assumed to be durable",
    TransferSharesRot: "a corrupt chunk shared with another snapshot is not requested",
    TransferBeginsAnew: "a newer offer does not reuse the previous offer's chunks",
    TransferKeepsReplaced: "the files of a replaced offer are not deleted",
    TransferEndsEarly: "a transfer is finished while chunks are missing",
    MarkIsWritten: "the durable watermark covers frames that are not yet synced",
    WriteErrorIgnored: "a failed write is treated as complete",
    WrittenTakenBack: "a failed write is reported as not durable instead of unknown",
    DescriptionTooLate: "an fsync uses a file handle opened after the writes",
    TruncateAckedEarly: "a truncation is acknowledged before it is durable",
    VoteAckedEarly: "a vote is acknowledged before it is durable",
    RefusalMakesDurable: "entries that a rejected batch would have truncated are reported as durable",
    VoteGoesBack: "an older vote replaces a newer one",
    SpareNotSettled: "a preallocated segment's length is not made durable before use",
    AllocatedWithHoles: "a preallocated segment is sparse",
    ZerosNotSynced: "a preallocated segment is not synced before it is renamed",
    CreateNamesNotSynced: "create returns before the identity file's name is durable",
    HighWaterNotRaised: "the high-water file is never updated",
    HighWaterTooEarly: "the high-water file names a segment before it is durable",
    CarryForgetsVote: "the state header omits votes",
    CarryForgetsCommit: "the state header omits commit indexes",
    CarryForgetsSnapshot: "the state header omits snapshot pointers",
    CarryForgetsRecords: "the state header omits application records",
    RefusedRecordKept: "an application record of a rejected batch stays readable",
    RecordWithoutFeature: "an application record is written without enabling its format feature",
    DictionaryNameNotSynced: "entries are compressed before the identity file with their dictionary has a durable name",
    DictionaryTrusted: "a dictionary that an open finds is assumed to be durable",
    DictionaryNotRestored: "a replacement gets the compressed entries of its backup, but not their dictionary",
    MarkerNotEscaped: "without compression, an entry that looks like an envelope is stored as it is",
    RepairNotCompressed: "a repair writes a peer's uncompressed bytes over a compressed entry",
    PartsWithoutParity: "a multi-part state header is written without parity",
    PartsNotRebuilt: "a missing part of a state header is read as zeros",
    SealedStateNotReplayed: "a sealed segment's records are not applied to its state header",
    ReserveSpent: "entries may use the segments reserved for control records",
    ReserveNotBehindEntries: "entries are accepted while the reserve is incomplete",
    FloorBeforeReserve: "larger batches are accepted before the whole reserve can hold them",
    ReserveGivenUpFirst: "reserve segments are deleted before their larger replacements exist",
    ShortSegmentKept: "a recycled segment joins the reserve although it is too short",
    StateOutgrowsReserve: "the reserve does not grow with the state",
    RecoveryTakesShortest: "recovery uses the shortest preallocated segment, even if its output does not fit",
    MirrorNotLocked: "the second directory of a mirror is not locked",
    MirrorOnWrongMount: "the empty mount point of a missing volume is treated as a new mirror member",
    MirrorLeaksFiles: "a resynced mirror member keeps files that were deleted while it was out",
    MirrorSyncsOneSide: "an fsync covers only the first mirror member",
    MirrorOutUnsaid: "a mirror member continues alone without recording that",
    MirrorFirstPreferred: "an open chooses the first mirror member instead of the newest",
    MirrorCopiesRot: "a resync overwrites a member before using it to repair the other",
    BackupNamedEarly: "a backup gets its identity file before its other names are durable",
    BackupBelieved: "the files of a backup are not verified",
    BackupNotMarked: "a node can start directly from a checkpoint",
    BackupSegmentsNotPinned: "segments are recycled while a backup reads them",
    BackupSnapshotsNotPinned: "a snapshot is dropped while a backup reads it",
    BackupUnpinsTooMuch: "a partly archived segment is unpinned",
    BackupPinsEndAtOpen: "an open recycles segments that the archive lacks",
    BackupPinsOnFullDisk: "backup pins hold the segments that votes need on a full disk",
    BackupResurrects: "a backup with a missing segment returns entries that were truncated",
    BackupKeepsVotes: "a restored node keeps the votes of its backup",
    BackupKeepsTokens: "a restored node has the rejoin tokens of the lost store",
    BackupKeepsUncommitted: "a restored node treats all entries of its backup as committed",
    ZerosEndLog: "a block of zeros is treated as the end of the log",
    TwinIgnored: "the duplicate of a corrupt frame is not used",
    InterruptedStartIsDamage: "a segment whose creation was interrupted is reported as corrupt",
    DamagedStartForgiven: "a segment with a corrupt header is treated as an interrupted creation",
    RecoveredToIgnored: "the output of an interrupted recovery is treated as complete",
    ResealedBeforeCarry: "recovery truncates a segment before its tail is durable in the new one",
    SyncedNotRewritten: "recovery syncs records above the watermark in place instead of rewriting them",
    MaybeAckedUnsaid: "the recovery report omits the records that may have been acknowledged",
    EpochNotRaised: "an open does not increment the epoch",
    HollowAboveMark: "a torn batch above the watermark is kept as corrupt entries",
    RotForgotten: "a sealed segment does not record that it has corrupt entries",
    OldSnapshotDroppedEarly: "an old snapshot is dropped before its successor's pointer is durable",
    DamageEndsRead: "a read stops at a corrupt entry without an error",
    EvidenceNotSynced: "an audit event is not synced before the action that it records",
    EvidenceAfterAct: "a torn tail is truncated before its audit event is written",
    IdleMarkTooEarly: "the idle watermark covers frames that are still in flight",
    RepairUnchecked: "a repair accepts any bytes of the right length",
    BlockedVotes: "a group with lost data accepts votes",
    RecoveringVotes: "a replacement votes before it has caught up",
    RecoveringAppends: "a replacement acknowledges entries before it has caught up",
    AnyEntryRejoins: "an entry from before the loss proves that a replacement has caught up",
    TokenOfNode: "two replacements of one node have the same tokens",
    OneToken: "a replacement rejoins after one token, which a deposed leader may have written",
    LossKeptWhole: "a reported loss does not shrink when part of it is truncated",
    FindingForgotten: "corruption found by a scrub is forgotten at the next open",
    ClosedAtFullLength: "close does not shorten its segment, so each restart uses a whole one",
    StateBoundOfFrame: "the footer's size bound grows quadratically with the votes in a frame",
    StaleDescription: "a repaired segment is read through the handle of the corrupt file",
    NoLastIndex: "a snapshot at the maximum index is accepted",
    MappedReadUnchecked: "an entry that is read through a mapping is not verified",
    MappedFileTruncated: "a deleted segment is truncated while a reader has it mapped",
    ShrunkBelowState: "the reserve shrinks to segments that cannot hold the state",
    ShrunkBeforeSeal: "the reserve shrinks while recovery may still have to copy a large frame",
    HistoryNotRepeated: "only the next frame repeats a frame's record headers, so two bad sectors can lose them",
    GapAboveWatermark: "recovery continues past a torn frame that no watermark covers",
    TruncationInGapIgnored: "a truncation in a destroyed frame is not applied, so its entries return",
    VoteInGapIgnored: "a group goes on with its old vote after both copies of a newer one were destroyed",
    UnidentifiedGapIgnored: "destroyed records that nothing identifies are taken for harmless",
    CatchUpKeepsVote: "a group that must catch up keeps its vote",
    CatchUpKeepsSuffix: "a group that must catch up keeps entries that may have been truncated",
    TailHeadersOverwritten: "the high-water file moves on while it alone identifies the last entries",
    TimelineIgnored: "a segment from an abandoned past is used if it has the expected epoch",
    SeveralHolesRefused: "an open is refused if several ranges of entries need placeholders",
    IdleWatermarkLags: "an idle store saves the watermark of its last frame, which does not cover that frame",
    WatermarkTimerNotStarted: "the timer never runs, so only a rotation or a close saves the watermark",
    CatchUpSparesLastGroup: "unidentified records leave the last group its vote",
    CatchUpRefusedWithSnapshot: "a catch-up is refused if any group has a snapshot",
    PutAllSyncsLastOnly: "only the last of several chunks from a peer is synced",
    RewriteFooterNotSynced: "a rewritten segment is renamed before its footer is synced",
    SalvageTrustsGap: "a salvage keeps entries that the records in a gap may have replaced",
    SalvageIgnoresCopy: "a salvage gives up an entry that has an intact second copy",
    CheckpointSnapshotsNotSynced: "the names of a checkpoint's snapshot files are not synced",
    MirrorTailNotTaken: "the chosen mirror member does not take the frames that continue its log",
    MirrorFilesNotSupplied: "a mirror member does not get the files that it lacks from the other",
    MirrorReadsOneMember: "a read fails although the other mirror member has the entry",
    GuardAcceptsFork: "the guard accepts a copy from another past if it has come as far",
    GuardRecordsWritten: "the guard records the written position instead of the durable one",
    TruncationKeepsLastEntry: "a truncation of exactly the last entry does nothing",
    EarlierVoteReplacesLost: "an earlier vote counts as replacing a destroyed one",
    TwoLossesRefused: "two repairable losses refuse the open instead of blocking their groups",
    BlockSpreads: "one blocked group blocks the votes and entries of all others",
    RepairOverwritesCopy: "a repair overwrites a copy that has been moved over the damaged segment",
}

#[test]
fn each_failpoint_belongs_to_a_listed_bug() {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../../engine/src");
    let pattern = r"^ *failpoint!\(\s*[A-Za-z]+( \| [A-Za-z]+)*";
    let found = std::process::Command::new("grep").args(["-rhoE", pattern, source]).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap().replace("failpoint!(", "");
    let names: Vec<_> = found.split_whitespace().filter(|name| *name != "|").collect();
    assert!(names.contains(&"AckLateWriter"), "{found}");
    for name in names {
        assert!(Bug::ALL.iter().any(|bug| bug.name() == name), "{name} is not listed");
    }
}
