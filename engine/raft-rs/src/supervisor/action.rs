//! What the application reports to a step, and what it gets back.

use std::fmt;

use raft::{RawNode, StateRole, Storage};
use seawall::Lost;
use seawall::replica::{Members, Role};

use super::members;

/// The state of a `RawNode`, for [`Supervisor::step`](super::Supervisor::step). It can be sent to another thread.
#[derive(Clone, Debug)]
pub struct Running {
    pub(super) role: Role,
    pub(super) term: u64,
    /// The last index that is both committed and stored.
    pub(super) commit: u64,
    /// The membership as of the applied index.
    pub(super) members: Members,
}

impl Running {
    /// Describes a node between two readies.
    #[must_use]
    pub fn of<S: Storage>(raw: &RawNode<S>) -> Self {
        let (raft, log) = (&raw.raft, &raw.raft.raft_log);
        Self {
            role: if raft.state == StateRole::Leader { Role::Leader } else { Role::Follower },
            term: raft.term,
            commit: log.committed.min(log.persisted),
            members: members::of(log.applied, &raft.prs().conf().to_conf_state()),
        }
    }
}

/// What the application must do after a step. `Start` and `Wait` are returned only while it has no `RawNode`, `Snapshot` in
/// either case, and the others only while it has one. A task that fails needs no handling: it is returned again for as long as it is due.
#[derive(Debug)]
#[must_use]
pub enum Action {
    /// Create the `RawNode`. A repair may have installed a snapshot, so check
    /// [`must_load_snapshot`](crate::Group::must_load_snapshot) first.
    Start,
    /// Keep the group stopped, and keep answering peers.
    Wait(Wait),
    /// Nothing is to be done.
    Continue,
    /// Drop the `RawNode`, so that the next step can repair the group. Keep the state machine.
    Stop,
    /// Save a snapshot at the applied index, and compact the log up to the
    /// [limit](super::Supervisor::compaction_limit) for that index. After you have dropped a `RawNode` on a full disk, this
    /// comes once before `Start`, so keep the state machine.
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
    NoIntactCopy {
        /// What is lost.
        lost: Vec<Lost>,
        /// The peers that answered.
        answered: Vec<u64>,
    },
    /// This replacement needs a quorum of the other members to commit its token, or a peer to save a snapshot.
    CatchingUp {
        /// The peers that answered.
        answered: Vec<u64>,
    },
    /// An error that has not poisoned the store, such as a full disk. The next step tries again.
    Failed(raft::Error),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InProgress => write!(f, "fetching data from peers"),
            Self::NoIntactCopy { lost, answered } => write!(
                f,
                "waiting for an intact copy of {}; nodes {answered:?} answered. Start the other members or, if \
                 none is left, found a new cluster",
                lost.iter().map(Lost::to_string).collect::<Vec<_>>().join(", ")
            ),
            Self::CatchingUp { answered } => {
                write!(
                    f,
                    "catching up, which needs a quorum of the other members; nodes {answered:?} answered"
                )
            }
            Self::Failed(error) => write!(f, "will try again after an error: {error}"),
        }
    }
}
