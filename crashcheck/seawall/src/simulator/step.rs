//! The steps of a life.
//!
//! Any step is valid in any state, so shrinking can remove steps freely. A step selects a group, file or copy by its rank
//! among those that exist, wrapping around. A step that needs the engine starts the node, and one that needs it stopped
//! kills it. Work on a store without groups creates one instead. A batch is cut to 12 entries and 2,400 bytes, and a fault
//! covers at least one unit.

#![expect(missing_docs, reason = "a variant or field is documented only if its name does not explain it")]

use seawall::Side;
use serde::{Deserialize, Serialize};
use strum::{EnumDiscriminants, IntoStaticStr, VariantArray};

pub mod probe;

/// One event in the life of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, EnumDiscriminants)]
#[strum_discriminants(name(Kind), derive(VariantArray, IntoStaticStr, PartialOrd, Ord))]
#[serde(deny_unknown_fields)]
#[rustfmt::skip]
pub enum Step {
    Append { group: u8, entries: u8, size: Size },
    /// Up to 32 batches of 2 KiB of text. `Compression` needs a quarter of a segment, or 64 KiB, in one run to take effect.
    Burst { group: u8, batches: u8 },
    /// Tries operations at the edges of the log. Those that the model refuses must be rejected, and change nothing.
    Invalid { group: u8 },
    /// Votes for a new leader, which replaces some uncommitted entries with its own.
    Elect { group: u8, same_term: bool, replaced: u8, entries: u8 },
    /// An `Elect` in every group.
    ElectAll { same_term: bool, replaced: u8 },
    /// Commits all entries but the last `lag`.
    Commit { group: u8, lag: u8 },
    /// One batch that appends to every group and raises its commit index.
    Batch,
    /// Submits up to 32 steps of work without waiting. The seed draws them and the order of their writes and fsyncs. With
    /// `close`, the store is closed while the last batches may still be queued.
    Pipeline { steps: u8, seed: u8, close: bool },
    /// Takes a snapshot at the commit index.
    Snapshot { group: u8, external: bool, size: Size },
    /// Compacts up to the snapshot, but keeps some of the entries that it covers.
    Compact { group: u8, kept: u8 },
    /// Installs a leader's snapshot, through a writer or a transfer. Every other transfer uses `put_all`.
    Install { group: u8, fit: Fit, transfer: bool },
    /// Sets an application record, sometimes in one batch with an entry. With 1 it is empty, and with 0 it is deleted.
    Record { group: u8, key: u8, bytes: u8 },
    /// Does nothing if there are five groups, or 24 with `ManyGroups`.
    CreateGroup,
    RemoveGroup { group: u8 },
    Seal,
    /// Reads every entry and snapshot.
    Read,
    /// Reads a group's log while new leaders replace its end. The seed draws their writes, and the reads that they precede.
    ReadDuringWrites { group: u8, reader: Reader, seed: u8 },
    /// From now on, the seed shrinks the engine's internal capacities.
    Capacities { seed: u8 },
    /// Writes harmless events into the audit log, whose ring has 64 slots.
    FillAuditLog { events: u8 },

    /// Runs one round of a background thread.
    Run(Job),
    /// The same, while the next step's first batch is written but not synced.
    Overlap(Job),
    /// What an idle store does: it returns to short segments.
    Shrink,
    /// Calls `Engine::maintain`.
    Maintain,

    /// Kills the node if it is running, and opens the store.
    Start,
    Close,
    /// Drops the handle without closing it.
    Drop,
    Kill,
    /// The seed decides which unsynced writes are lost, torn or kept.
    PowerLoss { seed: u8 },
    /// Lets `skipped` of the following steps' matching system calls pass, and hits the one after them. The next `Interrupt` replaces it.
    Interrupt { calls: Calls, file: Option<FileKind>, skipped: u8, effect: Effect },
    /// Leaves this many sectors of 4 KiB free.
    FillDisk { free: u8 },
    /// A mirror member's disk starts to fail.
    Outage(Member, Outage),
    /// Frees the disk and ends an outage.
    FixDisks,
    /// A media fault. `nth` counts from the newest file of its kind.
    Corrupt { place: Place, file: FileKind, nth: u8, at: Spot, harm: Harm },
    /// Makes the next `Corrupt` or `PutBackFile` hit each of several files in turn, on copies of the machine.
    OnEachFile,

    Scrub,
    /// Repairs what the store reports as lost, locally and then from a peer.
    Repair,
    Resync,
    /// Empties the directory of a mirror member that is out of service, and fills it again.
    NewDisk,
    /// Opens a mirror with one member while the other is unmounted. It need not be the better one.
    GoOnWith(Member),
    Checkpoint { linked: bool },
    /// Replaces the store with its checkpoint.
    Restore { keep_votes: bool },
    /// Replaces the store with what a salvage keeps.
    Salvage { from: Place, new_cluster: bool },
    /// Fetches the committed entries up to the next token for a group that is recovering.
    CatchUp { group: u8 },

    /// Copies the store's directories, as a volume snapshot does.
    SaveCopy,
    /// Puts back one of the files that differ in a saved copy. `copy` counts from the newest.
    PutBackFile { copy: u8, member: Member, file: FileKind, nth: u8 },
    /// Puts back one mirror member, or the whole store.
    PutBackDirectory { copy: u8, member: Option<Member> },
    /// Copies one of the checkpoint's segments into the store. `nth` counts from the newest.
    CopyFromCheckpoint { nth: u8 },
    /// On a copy of the machine, starts an intact store without some of its older segments, one for each bit.
    Mislay { segments: u8, comeback: Comeback, disk_full: bool },
    /// On a copy of the machine, deletes or replaces the open segment of an intact store's `nth` sealed entry, and drops the handle.
    /// Each bit of `open` first zeroes one of its last written units, and each bit of `by` does so in the copy that replaces it.
    Displace { nth: u8, open: u8, by: Option<u8>, then: Option<Remedy> },
    /// Runs a command again although its target is in use.
    Repeat(Command),

    /// Checks one feature exhaustively, on copies of the life.
    Probe(probe::Probe),
}

/// Declares an enum of plain choices for a step.
macro_rules! choices {
    ($($(#[$doc:meta])* $name:ident $variants:tt)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, VariantArray, IntoStaticStr)]
        pub enum $name $variants
    )*};
}

choices! {
    /// The size of a payload. `Text` is also compressible. A `Huge` entry is alone in its batch, and takes many sectors.
    Size { Small, Medium, Large, Text, Huge }
    /// A way of reading entries.
    Reader { Whole, ByteLimit, Scan, ReadOnlyStore }
    /// How a leader's snapshot relates to the log.
    Fit { Ahead, Matching, Conflicting }
    /// A background thread. `Timer` is what the driver thread does each second.
    Job { Maintenance, Rewrite, Mirror, Guard, Timer }
    /// A store's directory. Without a mirror, both mean the only one.
    Member { First, Second }
    /// A directory.
    Place { First, Second, Checkpoint, Guard }
    FileKind { Segment, Identity, HighWater, AuditLog, Role, Snapshot, Other }
    /// A class of system calls. `Changes` includes the syncs, and `Opens` are the calls that need a descriptor.
    Calls { Changes, Syncs, Reads, Opens }
    /// How one system call fails. The first three are ways in which an fsync loses data. A call that cannot fail that way gets `EIO`.
    Failure { KeptClean, Reverted, Partial, NoSpace, NoDescriptors, Short }
    /// How a disk keeps failing.
    Outage { Dead, Full, LosesWrites }
    /// How mislaid segments return. `Misnamed` never leaves, but has an unused number.
    Comeback { Stopped, Running, Misnamed }
    /// What a store does with a damaged segment. `Repair` gets a peer's copy of one entry.
    Remedy { Scrub, Repair }
    Command { Create, Open, Checkpoint, Restore, Salvage }
}

/// What happens at a system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Effect {
    PowerLoss {
        seed: u8,
    },
    Kill,
    Fail(Failure),
    /// The step goes on, but a copy of the machine loses power at this call and at the next few, and each is recovered.
    PowerLossAtEach {
        seed: u8,
    },
}

/// An alignment unit of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Spot {
    /// Counted from the start of the file.
    Start(u8),
    /// Counted backwards among the units that are not all zeros, from the one that was written last.
    Written(u8),
    /// Counted backwards from the end of the file.
    End(u8),
}

/// What a media fault does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(deny_unknown_fields)]
pub enum Harm {
    /// The number selects one of the bytes that are not zero, and a bit of it.
    FlipBit(u16),
    Zeros {
        units: u8,
    },
    Garbage {
        units: u8,
    },
    Unreadable,
    /// The file's last change is undone.
    LostWrite,
    /// The file's last change is undone, and lands at the spot instead.
    MisdirectedWrite,
    Truncate,
    Delete,
}

impl Step {
    /// Whether it does nothing without a suitable file, copy or entry.
    pub(super) fn needs_target(self) -> bool {
        use Kind::*;
        matches!(
            self.into(),
            CatchUp
                | Commit
                | Compact
                | CopyFromCheckpoint
                | Corrupt
                | CreateGroup
                | PutBackDirectory
                | PutBackFile
                | Snapshot
        )
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = ron::to_string(self).map_err(|_| std::fmt::Error)?;
        f.write_str(&text.replace(',', ", ").replace(':', ": "))
    }
}

impl From<Member> for Side {
    fn from(member: Member) -> Self {
        match member {
            Member::First => Self::First,
            Member::Second => Self::Second,
        }
    }
}

impl FileKind {
    /// The kind of the file at a path.
    #[must_use]
    pub fn of(path: &str) -> Self {
        match path.rsplit(['/', '.']).next().unwrap_or_default() {
            "seg" => Self::Segment,
            "chunk" | "manifest" => Self::Snapshot,
            seawall_format::identity::NAME => Self::Identity,
            seawall_format::highwater::NAME => Self::HighWater,
            seawall_format::evidence::NAME => Self::AuditLog,
            seawall_format::mirror::NAME => Self::Role,
            _ => Self::Other,
        }
    }
}
