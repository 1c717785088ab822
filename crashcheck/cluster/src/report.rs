//! The result of a run: its failure, its trace, and what happened how often.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::config::Framework;

/// The property that a run has violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An acknowledged write is missing or changed, or two replicas differ at one index.
    LostWrite,
    /// A log was compacted beyond the durable snapshot.
    PurgedBeyondSnapshot,
    /// A linearizable read missed an acknowledged write.
    StaleRead,
    /// A task panicked.
    Panic,
    /// A member was stopped with `Fault::Removed`.
    MemberRemoved,
    /// A supervisor approved a removal that leaves no running majority.
    UnsafeRemoval,
    /// No injected fault explains an error, a supervisor's fault or a restart of Raft.
    Unexplained,
    /// A node was stopped with `Fault::OtherHistory`, although there was no fork.
    OtherHistory,
    /// A follower was sent a snapshot that it must discard.
    UselessSnapshot,
    /// The last copy of an acknowledged write disappeared between two faults.
    LastCopyDiscarded,
    /// A group does not serve, although a quorum of intact replicas runs.
    Unavailable,
    /// A group does not serve, although it can reach a copy of all its corrupt data.
    NotRepaired,
    /// A group does not serve because of a corrupt entry that was provably never committed.
    BlockedByUncommitted,
    /// A group serves, but a running member does not catch up.
    ReplicaStuck,
    /// A group serves, but a member's corrupt data is never repaired.
    DamageRemains,
    /// Raft restarts more often than a full disk explains.
    NeedlessRestart,
    /// The disks stay nearly full, although snapshots could replace the logs.
    SpaceNotFreed,
    /// A leader on a full disk neither writes nor is replaced, although the others are a quorum.
    NoHandover,
    /// A node that has forgotten nothing must catch up.
    NeedlessRefusal,
    /// A node takes part although its history differs from the others'.
    ForkUnnoticed,
    /// Old stores serve although a witness has shown them to be old, or the witness does not serve with the right ones.
    WitnessIgnored,
    /// The run did not end in real time.
    Hang,
}

/// Why the oracle has tolerated a loss, an error or an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// Too few voters run. A node that is catching up does not count.
    NoQuorum,
    /// A change of membership has not reached all nodes, and Raft cannot elect a leader under the other membership.
    UnsettledMembership,
    /// The node that was to initialize a new group failed first.
    NeverInitialized,
    /// A fault destroyed the last copy of an acknowledged write that the running members had.
    NoCopy,
    /// The last copy was a state machine that could not be saved, because an I/O error had poisoned its store.
    StorePoisoned,
    /// The last copy is a state machine whose log had already been switched to a newer snapshot, which is corrupt. Or it is in
    /// the log of a backup that lacks the state before that log, or in the application's record in a store that must catch up.
    /// Or it is an external state of raft-rs whose last entry is in no intact log, or a restored snapshot of openraft that is
    /// ahead of its log.
    StateBeforeLog,
    /// A corrupt entry has no copy, and the running nodes cannot prove that it was not committed.
    MayBeCommitted,
    /// A node that the quorum needs has no space for the uncommitted log. Only freeing space helps.
    FullOfUncommitted,
    /// A raft-rs follower that the quorum needs takes no entry until it gets a snapshot, which its leader has yet to commit.
    /// That happens with any storage.
    SnapshotRequested,
    /// A repair or a catch-up involves a node that has no supervisor.
    NoSupervisor,
    /// The adapter needs a snapshot, and the application gives it only the log.
    NoSnapshotAccess,
    /// A media fault destroyed acknowledged frames above the watermark, and no holder could be asked in time. The run ends.
    AboveWatermark,
    /// A node with an old or empty store has met only peers that had not seen its later state. The run ends.
    Unwitnessed,
    /// A node has been away for more terms than the others keep for it, and is refused. The run ends.
    TermForgotten,
    /// A node could not record a meeting, and has since dropped the timeline of that peer's mark. It counts as stale. The run ends.
    MeetingForgotten,
    /// The only member that had the history id was removed, and is added again with its data. The run ends.
    HistoryIdRemoved,
    /// A call failed, or Raft stopped, on a node that had just learnt that its store is old.
    OldCopy,
    /// A damaged store refused to open, and the operator replaced it.
    RefusedStoreReplaced,
    /// A damaged store refused to open, and stays down because it may have the last copy.
    RefusedStoreKept,
    /// I/O on an unreadable sector failed. The operator zeroes the sector, and starts the node again.
    BadSector,
    /// A call failed, or Raft stopped, on a disk that has had a media fault.
    ReportedDamage,
    /// A call failed, or Raft stopped, for lack of space or file descriptors.
    NoResources,
}

/// Something that shows that a step or a habit took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
#[expect(missing_docs, reason = "the names are the descriptions that the summary prints")]
pub enum Event {
    EntryCommitted,
    ReadServed,
    RecordWritten,
    OversizedProposalRefused,
    LowSpaceProposalRefused,
    MembershipChanged,
    JointConfiguration,
    RemovalRefused,
    RemovedNodeStopped,
    ReplicaDeleted,
    ReplicaRecreated,
    GroupSplit,
    SnapshotSaved,
    SnapshotInstalled,
    SnapshotSentInChunks,
    SnapshotRequested,
    InstallInterrupted,
    FetchDelivered,
    LeadershipHandedOver,
    FilledWithOwnData,
    FullLeaderReplaced,
    CleanExit,
    Kill,
    PowerLoss,
    Retired,
    Upgraded,
    DiskLost,
    BackupRestored,
    VolumeReverted,
    MachineCloned,
    HistoryForked,
    VolumesReturned,
    IdleForkUndone,
    LeaderRestarted,
    Founded,
    BitFlipped,
    SectorZeroed,
    SectorUnreadable,
    HeaderlessTailCut,
    DurableTailLost,
    Repaired,
    CaughtUp,
    CallLost,
    CallSlow,
    CallRepeated,
    CallTooLarge,
    GroupServed,
}

impl Event {
    /// Whether a long search on this framework must come across it.
    #[must_use]
    pub fn is_expected_on(self, framework: Framework) -> bool {
        match self {
            Self::CallTooLarge => false,
            Self::SnapshotSentInChunks
            | Self::SnapshotRequested
            | Self::InstallInterrupted
            | Self::FetchDelivered
            | Self::LeadershipHandedOver => framework == Framework::RaftRs,
            _ => true,
        }
    }
}

/// The first violation of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The property.
    pub kind: Kind,
    /// The simulated time.
    pub at: Duration,
    /// What was observed.
    pub text: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {:.3} s: {}", self.kind, self.at.as_secs_f64(), self.text)
    }
}

/// How often each value occurred.
pub type Counts<T> = BTreeMap<T, u64>;

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// `None` if the run passed.
    pub failure: Option<Failure>,
    /// The steps and the nodes' responses, with simulated times.
    pub trace: Vec<String>,
    /// What happened.
    pub events: Counts<Event>,
    /// What was tolerated.
    pub excuses: Counts<Excuse>,
}
