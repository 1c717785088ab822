//! What goes into the core, and what comes out. Indexes are the engine's.

use std::fmt;
use std::ops::RangeInclusive;

use super::Hold;
use crate::replica::extension::EntryId;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::Role;
use crate::replica::{Objection, list};
use crate::state::generation::Generation;
use crate::types::report::Lost;

/// The Raft library of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    /// The application owns the state machine, and a configuration takes effect when it is applied.
    RaftRs,
    /// Raft owns the state machine, and a configuration takes effect when it is appended.
    Openraft,
}

impl Library {
    pub(super) fn keeps_state_machine(self) -> bool {
        self == Self::RaftRs
    }
}

/// A running Raft instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftState {
    pub role: Role,
    pub term: u64,
    /// The last index that is both committed and stored.
    pub commit: u64,
    pub applied: u64,
    /// It follows a leader, or leads a quorum.
    pub has_leader: bool,
    /// It has accepted entries that it has not given to the store yet.
    pub has_unstored_entries: bool,
    /// The leader in the ids of the entries that this node writes. It is 0 if a term has only one.
    pub leader_tag: u64,
}

/// A group's state in the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub term: u64,
    pub commit: u64,
    pub commit_term: u64,
    pub purged: u64,
    pub last: EntryId,
    pub history: Option<u64>,
    /// On a founder that has a hold, the index of the new cluster's first membership.
    pub founded_at: Option<u64>,
    /// Why it may not vote.
    pub hold: Option<Hold>,
    /// A recovering group has uncommitted entries outside its log.
    pub retains_entries: bool,
    /// What the group has recorded, and the store's generation when that was read.
    pub generation: Generation,
    pub store_generation: u64,
    pub damage: Option<Damage>,
}

impl Facts {
    pub(crate) fn is_recovering(&self) -> bool {
        self.hold == Some(Hold::Recovering)
    }

    pub(crate) fn is_retracted(&self) -> bool {
        matches!(self.hold, Some(Hold::Retracted { .. }))
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.hold == Some(Hold::Stale) || self.is_retracted()
    }

    pub(crate) fn must_catch_up(&self) -> bool {
        self.is_recovering() || self.is_stale()
    }

    /// Whether a log with this end lacks entries with which this node has founded the cluster. A restore leaves out corrupt ones.
    pub(crate) fn lacks_founding(&self, last: u64) -> bool {
        self.founded_at.is_some_and(|founded_at| last < founded_at)
    }

    /// Whether it has no entry that a leader wrote.
    pub(crate) fn is_empty(&self) -> bool {
        self.last.index < FIRST_ENTRY.0 && !self.retains_entries
    }
}

/// The result of comparing a peer's history with the group's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Admitted,
    /// Nothing conflicts, but the group's own history id may be about to arrive.
    Undecided,
    Refused,
}

/// The known corruption in a group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Damage {
    pub lost: Vec<Lost>,
    /// The first corrupt entry that is not known to be committed.
    pub uncommitted: Option<EntryId>,
    /// The first index, the last index and the term of the runs of entries above the commit index.
    pub uncommitted_terms: Vec<(u64, u64, u64)>,
    /// How many groups of the store have corrupt entries.
    pub groups: usize,
}

impl Damage {
    /// The corrupt entries, in ascending order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        self.lost.iter().filter_map(|lost| match lost {
            Lost::Entries { from, to, .. } => Some(from.0..=to.0),
            _ => None,
        })
    }

    pub(crate) fn first_entry(&self) -> Option<u64> {
        self.entries().next().map(|range| *range.start())
    }

    pub(crate) fn last_entry(&self) -> Option<u64> {
        self.entries().last().map(|range| *range.end())
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.lost.iter().any(|lost| matches!(lost, Lost::SnapshotPointer { .. }))
    }
}

/// What the adapter must do next in a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Exchange summaries with these nodes. Unless it `must_wait`, the step may go on before they have answered.
    Probe { nodes: Vec<u64>, must_wait: bool },
    /// Try a remedy, and report its outcome.
    Try(Remedy),
    /// The step is over.
    Done(Directive),
}

/// An operation on the store. While Raft runs, only those that read the log or replace corrupt bytes are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Read what a start of Raft would, so that corruption is found, and report the configurations in it.
    ReadLog,
    /// Use what the store itself has, and report the index of the durable snapshot.
    RepairLocally,
    /// Store this term, unless the stored one is as high.
    RaiseTerm(u64),
    /// Raise the term, and then truncate the log from this index.
    Discard { from: u64, term: u64 },
    /// Install the peer's snapshot if it reaches the index, and otherwise ask the peer to save one.
    FetchSnapshot { peer: u64, min_index: u64 },
    /// Do without the snapshot, if a whole log or a durable state machine then replaces corrupt data.
    DropSnapshot,
    /// Fetch a replacement's committed entries, and have its token proposed if the peer leads.
    CatchUp { peer: u64 },
    /// Have this leader commit a stale group's token, and report if it has.
    CommitToken { peer: u64 },
    /// Pass this peer to `Supervised::perform`.
    Ask(u64, Task),
    /// Call `Supervised::record`.
    Record(Change),
}

/// A remedy that needs only a peer's entries and chunks, and is the same for each Raft library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Fetch copies of the corrupt entries. Those that are shared are kept for `StoreCopies`, and others are stored.
    CopyEntries { is_shared: bool },
    /// Fetch and store copies of the corrupt chunks of the snapshot.
    CopyChunks,
    /// Store the peer's copies of the corrupt entries, although they encode to other bytes than the stored ones did.
    ReplaceEntries,
    /// Copy the peer's log up to `last`. If it `is_newer`, it also replaces entries that conflict with it.
    AdoptLog { last: u64, is_newer: bool },
    /// Stop for good if one of these entries shows that the peer has another history.
    CompareEntries { first: u64, last: u64 },
}

/// A remedy that needs neither a peer nor the Raft library.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Store the copies that all groups have fetched, with one rewrite of each segment.
    StoreCopies,
    /// Record where a retracted log ends, now that Raft has stopped.
    MarkRetractedEnd,
    /// Record that a snapshot has replaced a retracted log.
    EndRetraction,
    /// Turn a recovering group into a stale one, which can store terms and uncommitted entries.
    MakeStale,
    /// Record that the group may vote in this generation of the store.
    MakeCurrent { generation: u64 },
}

/// The result of a remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has done what it could, which may be nothing.
    Finished,
    /// It has made progress, and must be continued in the next step.
    Unfinished,
    Failed,
}

/// What must become of Raft after a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Directive {
    Start,
    Wait(Obstacle),
    /// Keep it running, and hand the leadership to the successor if there is one.
    Run {
        successor: Option<u64>,
    },
    /// Save a snapshot, because the state machine may be the last intact copy of corrupt data.
    Save,
    Stop,
}

/// Why a group cannot start yet. It displays as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The next step may follow at once.
    InProgress,
    SharedRepair,
    NoIntactCopy {
        lost: Vec<Lost>,
        answered: Vec<u64>,
    },
    CatchingUp {
        answered: Vec<u64>,
    },
    NotAMember,
    Objection(Objection),
    CutWrite {
        absent: Vec<u64>,
    },
    /// A remedy that the start depends on has failed.
    Failed,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InProgress => write!(f, "fetching data from peers"),
            Self::SharedRepair => write!(f, "waiting to be repaired together with the store's other groups"),
            Self::NoIntactCopy { lost, answered } => write!(
                f,
                "{} must be repaired, and no intact copy has been found yet; nodes {answered:?} answered. Start any \
                 member that is down, or one from a backup that has a copy. Only if all surviving members answer and this \
                 persists, found a new cluster",
                list(lost)
            ),
            Self::CatchingUp { answered } => write!(
                f,
                "the store must catch up, which needs a quorum of the other members; nodes {answered:?} answered. If a \
                 majority is lost for good, found a new cluster, whose other members start as new nodes and not as \
                 replacements. With two voters, start the other, and use the automatic intent"
            ),
            Self::NotAMember => write!(
                f,
                "the store must catch up, but no peer that answers has this node as a member: it was removed from the \
                 cluster, or has not been added yet"
            ),
            Self::CutWrite { absent } if absent.is_empty() => write!(
                f,
                "a crash may have cost this node a write that it had acknowledged, and the store does not show who the members \
                 are; waiting for one to call. List all members as seeds, including this node"
            ),
            Self::CutWrite { absent } => write!(
                f,
                "a crash may have cost this node a write that it had acknowledged; waiting to compare its log with \
                 nodes {absent:?}. Start them if they are down, or else see their logs"
            ),
            Self::Objection(objection) => objection.fmt(f),
            Self::Failed => write!(f, "will try again after an error"),
        }
    }
}
