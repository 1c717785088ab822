//! What the application reports to a step, and what it gets back.

use std::fmt;

use raft::eraftpb::ConfState;
use raft::{INVALID_ID, RawNode, StateRole, Storage};
use seawall::Lost;
use seawall::replica::supervised::{Obstacle, RaftState};
use seawall::replica::{Objection, Role};

/// The state of a `RawNode`, for [`Supervisor::step`](super::Supervisor::step). It can be sent to another thread.
#[derive(Clone, Debug)]
pub struct Running {
    pub(super) state: RaftState,
    /// The configuration as of the applied index.
    pub(super) conf: ConfState,
}

impl Running {
    /// Describes a node between two readies.
    #[must_use]
    pub fn of<S: Storage>(raw: &RawNode<S>) -> Self {
        let raft = &raw.raft;
        let log = &raft.raft_log;
        let state = RaftState {
            role: if raft.state == StateRole::Leader { Role::Leader } else { Role::Follower },
            term: raft.term,
            commit: log.committed.min(log.persisted),
            applied: log.applied,
            has_leader: raft.leader_id != INVALID_ID,
            has_unstored_entries: !log.unstable.entries.is_empty() || log.unstable.snapshot.is_some(),
            leader_tag: 0,
        };
        Self { state, conf: raft.prs().conf().to_conf_state() }
    }
}

/// What the application must do after a step. `Start` and `Wait` are returned only while it has no `RawNode`, `Snapshot` in
/// either case, and the others only while it has one. A task that fails needs no handling: it is returned again for as long as it is due.
#[derive(Debug)]
#[must_use]
pub enum Action {
    /// Create the `RawNode` with [`Group::start`](crate::Group::start).
    Start,
    /// Keep the group stopped, and keep answering peers.
    Wait(Wait),
    /// Nothing is to be done.
    Continue,
    /// Drop the `RawNode`, so that the next step can repair the group. Keep the state machine.
    Stop,
    /// Save a snapshot at the applied index, and compact the log up to the
    /// [limit](super::Supervisor::compaction_limit) for that index. It also comes after you have dropped a `RawNode` on a
    /// full or corrupt disk, so keep the state machine: it may be the last intact copy.
    Snapshot,
    /// Pass this node id to `RawNode::transfer_leader`. The disk is nearly full, and that voter's is not.
    TransferLeader(u64),
    /// Propose an entry that has these bytes in its context or data, and that the state machine ignores. A replacement
    /// rejoins once it has seen them committed.
    Propose(Vec<u8>),
}

/// Why a group cannot start yet. It displays as a message for the operator.
#[derive(Debug)]
#[non_exhaustive]
pub enum Wait {
    /// The step has repaired or fetched something, and there is more to do. The next one may follow at once.
    InProgress,
    /// Data is corrupt, and no peer has supplied it. If all members answer and this persists, no intact copy is left.
    ///
    /// A durable state machine that the store does not know of is a copy too: save a snapshot of it.
    NoIntactCopy {
        /// What is lost.
        lost: Vec<Lost>,
        /// The peers that answered.
        answered: Vec<u64>,
    },
    /// This replacement needs a quorum of the other members to commit its token, or a peer to save a snapshot. In a
    /// store with many groups, it then waits one more step for an fsync that they share.
    CatchingUp {
        /// The peers that answered.
        answered: Vec<u64>,
    },
    /// An error that has not poisoned the store, such as a full disk. The next step tries again.
    Failed(raft::Error),
    /// Other groups of the store are corrupt too, and all are repaired together. Step those before this one again.
    SharedRepair,
    /// This replacement is not a member according to the peers that answer: it was removed, or has not been added yet.
    NotAMember,
    /// A crash may have cost this node a write that it had acknowledged, so it [waits](super::Supervisor::with_peer_wait) to
    /// compare its log with these nodes'.
    CutWrite {
        /// The nodes that it has not compared its log with.
        absent: Vec<u64>,
    },
    /// The store is empty, an old copy or a clone, or the peers have not confirmed yet that it is none of those.
    Objection(Objection),
}

impl Wait {
    /// `error` is that of the step's last remedy that failed.
    pub(super) fn of(obstacle: Obstacle, error: Option<raft::Error>) -> Self {
        match (obstacle, error) {
            (Obstacle::InProgress, _) => Self::InProgress,
            (_, Some(error)) => Self::Failed(error),
            (Obstacle::SharedRepair, None) => Self::SharedRepair,
            (Obstacle::NoIntactCopy { lost, answered }, None) => Self::NoIntactCopy { lost, answered },
            (Obstacle::CatchingUp { answered }, None) => Self::CatchingUp { answered },
            (Obstacle::NotAMember, None) => Self::NotAMember,
            (Obstacle::CutWrite { absent }, None) => Self::CutWrite { absent },
            (Obstacle::Objection(objection), None) => Self::Objection(objection),
            (Obstacle::Failed, None) => Self::Failed(raft::StorageError::Unavailable.into()),
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let obstacle = match self {
            Self::InProgress => Obstacle::InProgress,
            Self::NoIntactCopy { lost, answered } => {
                Obstacle::NoIntactCopy { lost: lost.clone(), answered: answered.clone() }
            }
            Self::CatchingUp { answered } => Obstacle::CatchingUp { answered: answered.clone() },
            Self::SharedRepair => Obstacle::SharedRepair,
            Self::NotAMember => Obstacle::NotAMember,
            Self::CutWrite { absent } => Obstacle::CutWrite { absent: absent.clone() },
            Self::Objection(objection @ Objection::Stale { .. }) => {
                return write!(
                    f,
                    "{objection}. If the others have a leader, check that it follows `Action::Propose`"
                );
            }
            Self::Objection(objection) => return objection.fmt(f),
            Self::Failed(error) => return write!(f, "{}: {error}", Obstacle::Failed),
        };
        obstacle.fmt(f)
    }
}
