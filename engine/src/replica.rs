//! The parts of a self-repairing node that do not depend on its Raft library.
//!
//! Applications use the `Supervisor` of an adapter, which is built on this module. A [`Replica`] is one node's copy of one
//! Raft group. Its supervisor exchanges a [`Summary`] with each peer about once a second, and passes the replies to
//! [`Replica::review`]. Nothing here sends a message or starts Raft. Methods that return a `Result` may block on the disk.

mod chunks;
pub(crate) mod history;
mod summary;

use std::sync::Arc;
use std::time::Duration;

use seawall_format::types::{GroupId, Index, Term};

use crate::engine::Engine;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::types::report::Lost;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;
use history::History;
pub use summary::{Members, Role, Summary};

/// How much the log may grow while compaction waits for a peer.
const MAX_PINNED_BYTES: u64 = 1 << 30;
/// For how many rounds it goes on waiting for a peer that does not answer. A transfer can make a node slow to respond.
const MAX_MISSED_ROUNDS: u32 = 15;
/// How many of the newest terms of the committed log a summary describes.
const SUMMARY_TERMS: usize = 16;

/// Why a node must stop. Starting it again does not help until an operator has acted.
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
        "this node was removed from the cluster; to use its machine again, add a new member with an empty directory"
    )]
    Removed,
    /// The node's log and its peers' do not continue the same history.
    #[error(
        "the two nodes have different histories: they come from different foundings, or were restored with their votes. \
         Find out which has the right data before you change either. If a majority has it, move the other's store aside and \
         start it as a replacement. Otherwise stop the majority, which may have started as a cluster of its own after a \
         founding, and let its nodes join with empty directories"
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

/// One node's copy of a Raft group.
pub struct Replica<V: Vfs = OsVfs> {
    /// Declared before the engine so that it is dropped first: releasing a snapshot's files needs the engine.
    outgoing: chunks::Outgoing<V>,
    history: History,
    pin: Mutex<Option<Pin>>,
    engine: Arc<Engine<V>>,
    log: GroupId,
    snapshots: GroupId,
}

impl<V: Vfs> Replica<V> {
    /// The replica whose log and snapshot are in these groups of the engine, which may be the same.
    #[must_use]
    pub fn new(engine: &Arc<Engine<V>>, log: GroupId, snapshots: GroupId) -> Self {
        let (outgoing, history, pin) = Default::default();
        Self { outgoing, history, pin, engine: engine.clone(), log, snapshots }
    }

    /// Scrubs the store, at 1 MiB/s unless it has a [rate](crate::Builder::scrub_rate), and
    /// [abandons it on a stall](Engine::abandon_on_stall). Only the first call for a store has an effect. With
    /// [`Driver::Caller`](crate::Driver::Caller), [`Replica::review`] scrubs instead, and stalls are not detected.
    pub fn watch(
        &self,
        stall_timeout: Duration,
        on_stall: impl FnOnce(Duration) + Send + 'static,
    ) -> Result<()> {
        self.engine.watch(stall_timeout, on_stall)
    }

    /// Fails if the store is poisoned, or was found to have another history. This does not touch the disk.
    pub fn check(&self) -> std::result::Result<(), Fault> {
        if let Some(cause) = self.engine.poison() {
            return Err(Fault::Poisoned { cause });
        }
        if self.history.has_diverged(&self.engine, self.log) { Err(Fault::OtherHistory) } else { Ok(()) }
    }

    /// The known corruption in the log and the snapshot.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        let is_own =
            |lost: &Lost| lost.group().is_some_and(|group| group == self.log || group == self.snapshots);
        self.engine.lost().into_iter().filter(is_own).collect()
    }

    /// How many snapshots of the store have failed for lack of space since it was opened. The log may still have enough.
    #[must_use]
    pub fn snapshots_without_space(&self) -> usize {
        self.engine.snapshots_without_space()
    }

    /// Describes this replica to its peers. `node` is the number that stands for it in `members`.
    pub fn summary(&self, node: u64, role: Role, members: Members) -> Result<Summary> {
        let status = self.engine.group(self.log)?;
        let commit = status.commit.max(status.purged.index);
        Ok(Summary {
            node,
            role,
            members,
            term: status.vote.map_or(0, |vote| vote.key.term.0),
            commit: commit.0,
            is_recovering: status.recovering,
            is_low_on_space: self.engine.is_low_on_space(),
            scope: (self.engine.identity().cluster, self.log.0),
            history: self.history.id(&self.engine, self.log),
            founded_at: History::founded_at(&self.engine, self.log).map(|index| index.0),
            purged: status.purged.index.0,
            last: status.last.index.0,
            terms: self.committed_terms(status.purged.index.max(Index(1)), commit),
        })
    }

    /// The first index, the last index and the term of the newest runs of entries with one term. A concurrent compaction
    /// ends the list early.
    fn committed_terms(&self, first: Index, commit: Index) -> Vec<(u64, u64, u64)> {
        let term = |index| self.engine.term(self.log, Index(index)).ok();
        let run_ending_at = |last: u64| {
            let (Term(of_run), mut low, mut high) = (term(last).filter(|_| last >= first.0)?, first.0, last);
            while low < high {
                let middle = low + (high - low) / 2;
                if term(middle)?.0 == of_run { high = middle } else { low = middle + 1 }
            }
            Some((low, last, of_run))
        };
        std::iter::successors(run_ending_at(commit.0), |(first, ..)| run_ending_at(first - 1))
            .take(SUMMARY_TERMS)
            .collect()
    }

    /// Checks a peer before any of its messages is used. A replica that has no history id yet takes the peer's.
    pub fn admit(&self, own: &Summary, peer: &Summary) -> std::result::Result<(), Fault> {
        let offered = peer.history.filter(|_| own.may_adopt_from(peer));
        let history = self.history.adopt(&self.engine, self.log, offered);
        if (Summary { history, ..own.clone() }).conflicts_with(peer) {
            Err(Fault::OtherHistory)
        } else {
            Ok(())
        }
    }

    /// The work of one round: decides whether the node may go on, and releases what outgoing transfers no longer need.
    /// `peers` are the summaries of the peers that answered. Call it about once a second, also while Raft is stopped.
    pub fn review(&self, own: &Summary, peers: &[Summary]) -> std::result::Result<(), Fault> {
        if self.engine.is_deleted() {
            // Whatever is written from now on is lost with the process.
            self.engine.abandon();
            return Err(Fault::Deleted);
        }
        self.check()?;
        self.engine.scrub_unless_threaded();
        self.release_idle_snapshots();
        if let Some(pin) = &mut *lock(&self.pin) {
            let has_answered = peers.iter().any(|peer| peer.node == pin.node);
            pin.missed_rounds = if has_answered { 0 } else { pin.missed_rounds.saturating_add(1) };
        }
        if own.role == Role::Leader {
            self.history.begin(&self.engine, self.log, own);
        }
        let (same, other): (Vec<_>, Vec<_>) = peers.iter().partition(|peer| self.admit(own, peer).is_ok());
        if own.members.is_quorum(other.iter().map(|peer| peer.node)) {
            // Compaction would remove the evidence, and the next start would then succeed.
            if other.iter().any(|peer| own.has_diverged_from(peer)) {
                self.history.mark_diverged(&self.engine, self.log);
            }
            return Err(Fault::OtherHistory);
        }
        if same.iter().any(|peer| peer.has_removed(own)) { Err(Fault::Removed) } else { Ok(()) }
    }

    /// How far the log may be compacted now, if a snapshot covers it up to `wanted`.
    ///
    /// A member that is catching up needs the entries after its snapshot, or it would have to start again with a newer one.
    /// They are kept until it has missed 15 rounds, the log has grown by 1 GiB or the disk is low on space.
    #[must_use]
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

    /// In a store that was [founded](crate::Founding), the index up to which the log must be compacted before Raft may talk
    /// to a peer. Members that had received only earlier entries would follow the old membership, and could elect a
    /// leader that lacks the rest.
    #[must_use]
    pub fn must_compact_to(&self) -> Option<Index> {
        let founded_at = History::founded_at(&self.engine, self.log)?;
        self.engine.group(self.log).is_ok_and(|status| status.purged.index < founded_at).then_some(founded_at)
    }

    /// Repairs what needs no peer, as [`Engine::repair_locally`] does. On a full disk it leaves that for later.
    pub fn repair_locally(&self) -> Result<()> {
        match self.engine.repair_locally() {
            Ok(_) | Err(Error::NoSpace { .. }) => Ok(()),
            Err(e) => Err(e),
        }
    }
}

impl<V: Vfs> std::fmt::Debug for Replica<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("log", &self.log).finish_non_exhaustive()
    }
}
