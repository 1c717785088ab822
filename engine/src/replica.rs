//! The parts of a self-repairing node that do not depend on its Raft library.
//!
//! **The supervisor is experimental.** Tests still find faults under which it silently loses acknowledged writes. Its API
//! and stored data stay compatible.
//!
//! Applications use the `Supervisor` of an adapter, which is built on this module. A [`Replica`] is one node's copy of one
//! Raft group, and describes itself to its peers in a [`Summary`]. Nothing here sends a message or starts Raft. Methods that
//! return a `Result` may block on the disk.

mod chunks;
#[doc(hidden)]
mod configuration;
#[doc(hidden)]
mod core;
mod divergence;
mod extension;
mod greeting;
mod handle;
pub(crate) mod history;
pub(crate) mod leaderships;
mod objection;
#[doc(hidden)]
mod pages;
mod sightings;
mod summary;
#[doc(hidden)]
pub mod supervised;
mod terms;
mod window;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use seawall_format::types::{GroupId, Index, Term};

use self::core::Damage;
use crate::engine::RawEngine;
use crate::failpoints::capacity;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::types::report::Lost;
pub use handle::Replica;
use history::{FIRST_ENTRY, History};
pub use objection::Objection;
pub use summary::{Members, Role, Summary};
use terms::{Run, Terms};

/// How much the log may grow while compaction waits for a peer.
const MAX_PINNED_BYTES: u64 = 1 << 30;
/// For how many rounds it goes on waiting for a peer that does not answer. A transfer can make a node slow to respond.
const MAX_MISSED_ROUNDS: u32 = 15;
/// How many of the newest terms of the committed log a summary describes.
const SUMMARY_TERMS: usize = 16;

/// Why a group must stop. The other groups of its store can go on, unless the fault [affects the store](Fault::affects_store).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// A write or an fsync has failed, or the disk has stalled.
    #[error("the store has failed ({cause}); check the disk, and start the node again")]
    Poisoned {
        /// The first error.
        cause: String,
    },
    /// The store's directory was deleted or moved while it was open.
    #[error("the store's files were deleted while the node was running; start it as a replacement")]
    Deleted,
    /// The leader has committed a membership without this node.
    #[error(
        "this node was removed from the cluster, or from this one of its groups. Once it has left all of them, its machine can \
         be added as a new member with an empty directory"
    )]
    Removed,
    /// The node's log and its peers' do not continue the same history.
    #[error(
        "the two nodes have different histories: they come from different clusters or foundings, a node was reverted, or the \
         group's id was used again. First check the list of members. Each side may have the only copy of some writes, so \
         keep all directories. Give a node that was reverted its right volume back. To go on with the side that serves, move \
         the other's directory aside and start it again. Otherwise stop all nodes, and found a new cluster from the side that is right"
    )]
    OtherHistory,
    /// The node cannot be reached at the address that the membership has for it.
    #[error(
        "the cluster knows this node as {stored}, and cannot reach it there; update the member's address, or move it \
         back. If a majority has moved, found a new cluster"
    )]
    Moved {
        /// The stored address.
        stored: String,
    },
    /// Data is corrupt, and the group has no other member.
    #[error(
        "{} cannot be repaired without a peer; found a new cluster from this store or from a backup",
        list(lost)
    )]
    Unrepairable {
        /// What is lost.
        lost: Vec<Lost>,
    },
    /// A repair needs Raft to be stopped, and the application keeps its Raft instance. The next start does the repair.
    #[error("restart this node to complete the repair of {}", if lost.is_empty() { "its group".into() } else { list(lost) })]
    MustRestart {
        /// What is corrupt. It is empty if only the restart is left to do, or a peer's repair needs it.
        lost: Vec<Lost>,
    },
    /// The store was created for another member of the group.
    #[error(
        "this is node {node}, but the store belongs to member {stored}; correct the node's id or its directory"
    )]
    WrongNode {
        /// The Raft id that the supervisor was given.
        node: u64,
        /// The store's node id.
        stored: u64,
    },
}

impl Fault {
    /// Whether all groups of the store must stop.
    #[must_use]
    pub fn affects_store(&self) -> bool {
        matches!(self, Self::Poisoned { .. } | Self::Deleted | Self::WrongNode { .. })
    }
}

fn list(lost: &[Lost]) -> String {
    lost.iter().map(Lost::to_string).collect::<Vec<_>>().join(", ")
}

/// The member that compaction is waiting for.
#[derive(Clone, Copy)]
struct Pin {
    node: u64,
    commit: Index,
    missed_rounds: u32,
    /// The size of the log when the wait began.
    log_bytes: u64,
}

/// The implementation of [`Replica`], which documents its methods.
#[doc(hidden)]
pub struct RawReplica {
    /// Declared before the engine so that it is dropped first: releasing a snapshot's files needs the engine.
    outgoing: chunks::Outgoing,
    history: History,
    pin: Mutex<Option<Pin>>,
    engine: Arc<RawEngine>,
    /// The application's handle of the engine, which it must not unwrap and close while the replica exists. It is dropped last.
    _handle: Arc<dyn Send + Sync>,
    log: GroupId,
    snapshots: GroupId,
}

impl RawReplica {
    fn new(engine: Arc<RawEngine>, handle: Arc<dyn Send + Sync>, log: GroupId, snapshots: GroupId) -> Self {
        let (outgoing, history, pin) = Default::default();
        Self { outgoing, history, pin, engine, _handle: handle, log, snapshots }
    }

    pub fn watch(&self, stall_timeout: Duration, on_stall: Box<dyn FnOnce(Duration) + Send>) -> Result<()> {
        self.engine.watch(stall_timeout, on_stall)
    }

    pub fn check(&self) -> std::result::Result<(), Fault> {
        if let Some(cause) = self.engine.poison() {
            // A write may notice a deleted directory before the next round does, and a restart would not help.
            return Err(if self.engine.is_deleted() { Fault::Deleted } else { Fault::Poisoned { cause } });
        }
        if self.history.has_diverged(&self.engine, self.log) { Err(Fault::OtherHistory) } else { Ok(()) }
    }

    pub fn lost(&self) -> Vec<Lost> {
        self.engine.lost_of(self.log, self.snapshots)
    }

    fn lost_entries(&self) -> Vec<RangeInclusive<u64>> {
        Damage { lost: self.lost(), ..Damage::default() }.entries().collect()
    }

    pub fn snapshots_without_space(&self) -> usize {
        self.engine.snapshots_without_space()
    }

    pub(crate) fn summary(&self, node: u64, role: Role, members: Members) -> Result<Summary> {
        self.complete(Summary {
            node,
            role,
            members,
            is_low_on_space: self.engine.is_low_on_space(),
            ..Summary::default()
        })
    }

    /// Adds what the store knows to a summary.
    fn complete(&self, outline: Summary) -> Result<Summary> {
        let status = self.engine.group(self.log)?;
        let commit = status.commit.max(status.purged.index).max(Index(outline.commit));
        let mut recorded = self.recorded_terms().runs;
        // A catch-up may have cut the log since.
        recorded.retain(|(_, last, _)| *last <= commit.0);
        Ok(Summary {
            term: status.vote.map_or(0, |vote| vote.key.term.0),
            commit: commit.0,
            is_recovering: status.recovering,
            scope: (self.engine.identity().cluster, self.log.0),
            history: self.history.id(&self.engine, self.log),
            founded_at: History::founded_at(&self.engine, self.log).map(|index| index.0),
            purged: status.purged.index.0,
            last: status.last.index.0,
            terms: terms::join(&self.term_runs(status.purged.index.max(Index(1)), commit), &recorded),
            ..outline
        })
    }

    fn recorded_terms(&self) -> Terms {
        let record = self.engine.record(self.log, terms::KEY).ok().flatten();
        Terms::decode(self.history.id(&self.engine, self.log), &record.unwrap_or_default())
    }

    /// The newest runs of entries with one term. A concurrent compaction ends the list early.
    fn term_runs(&self, first: Index, end: Index) -> Vec<Run> {
        let term = |index| self.engine.term(self.log, Index(index)).ok();
        let run_ending_at = |last: u64| {
            let (Term(of_run), mut low, mut high) = (term(last).filter(|_| last >= first.0)?, first.0, last);
            while low < high {
                let middle = low + (high - low) / 2;
                if term(middle)?.0 == of_run { high = middle } else { low = middle + 1 }
            }
            Some((low, last, of_run))
        };
        std::iter::successors(run_ending_at(end.0), |(first, ..)| run_ending_at(first - 1))
            .take(capacity("terms of a summary", 5..=SUMMARY_TERMS))
            .collect()
    }

    pub fn admit(&self, own: &Summary, peer: &Summary) -> std::result::Result<(), Fault> {
        let offered = peer.history.filter(|_| own.may_adopt_from(peer));
        let history = self.history.adopt(&self.engine, self.log, offered);
        if (Summary { history, ..own.clone() }).conflicts_with(peer) {
            Err(Fault::OtherHistory)
        } else {
            Ok(())
        }
    }

    pub(crate) fn review(&self, own: &Summary, peers: &[Summary]) -> std::result::Result<(), Fault> {
        if self.engine.is_deleted() {
            // Whatever is written from now on is lost with the process.
            self.engine.abandon();
            return Err(Fault::Deleted);
        }
        self.check()?;
        self.engine.scrub_unless_threaded();
        self.release_idle_snapshots();
        self.count_missed_round(|node| peers.iter().any(|peer| peer.node == node));
        let wrote_first = own.commit >= FIRST_ENTRY.0
            && self.engine.term(self.log, FIRST_ENTRY).is_ok_and(|term| term.0 == own.term);
        self.history.settle(&self.engine, self.log, own.role == Role::Leader && wrote_first);
        let (same, other): (Vec<_>, Vec<_>) = peers.iter().partition(|peer| self.admit(own, peer).is_ok());
        if own.is_quorum(other.iter().map(|peer| peer.node)) {
            if other.iter().any(|peer| own.has_diverged_from(peer)) {
                self.mark_diverged();
            }
            return Err(Fault::OtherHistory);
        }
        if own.remover(&same).is_some() { Err(Fault::Removed) } else { Ok(()) }
    }

    fn count_missed_round(&self, has_answered: impl FnOnce(u64) -> bool) {
        if let Some(pin) = &mut *lock(&self.pin) {
            pin.missed_rounds = if has_answered(pin.node) { 0 } else { pin.missed_rounds.saturating_add(1) };
        }
    }

    /// Compaction would remove the evidence, and the next start would then succeed.
    fn mark_diverged(&self) {
        self.history.mark_diverged(&self.engine, self.log);
        if let Ok(status) = self.engine.group(self.log) {
            self.engine.gate.close(self.log, status.incarnation);
        }
    }

    fn is_retracted(&self) -> bool {
        History::retracted_to(&self.engine, self.log).is_some()
    }

    pub fn compaction_limit(&self, wanted: Index, own: &Summary, peers: &[Summary]) -> Index {
        let (mut pin, size) = (lock(&self.pin), self.engine.live_bytes());
        let log_bytes = pin.map_or(size, |pin| pin.log_bytes);
        let answered = peers.iter().filter(|peer| !own.conflicts_with(peer));
        let answered = answered.map(|peer| Pin {
            node: peer.node,
            commit: Index(peer.commit),
            missed_rounds: 0,
            log_bytes,
        });
        let silent = pin.filter(|pin| {
            pin.missed_rounds < MAX_MISSED_ROUNDS && peers.iter().all(|it| it.node != pin.node)
        });
        let behind =
            answered.chain(silent).filter(|pin| own.members.contains(pin.node) && pin.commit < wanted);
        let has_room = !own.is_low_on_space && size.saturating_sub(log_bytes) < MAX_PINNED_BYTES;
        *pin = behind.min_by_key(|pin| pin.commit).filter(|_| has_room);
        pin.map_or(wanted, |pin| pin.commit)
    }

    pub fn must_compact_to(&self) -> Option<Index> {
        let founded_at = History::founded_at(&self.engine, self.log)?;
        self.engine.group(self.log).is_ok_and(|status| status.purged.index < founded_at).then_some(founded_at)
    }

    pub fn repair_locally(&self) -> Result<()> {
        match self.engine.repair_locally() {
            Ok(_) | Err(Error::NoSpace { .. }) => Ok(()),
            Err(e) => Err(e),
        }
    }
}

impl std::fmt::Debug for RawReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("log", &self.log).finish_non_exhaustive()
    }
}
