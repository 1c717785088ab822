//! The state that the supervisor's loops and handles share.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall::replica::{Role, Summary};
use seawall::vfs::Vfs;
use tokio::sync::{Notify, watch};

use super::handle::{Handle, Policy, RosterOf};
use crate::group::Group;
use crate::node_number;

/// How often Raft's metrics and the store's state are read.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of [`Supervisor::status`](super::Supervisor::status).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SupervisorStatus {
    /// How often Raft was started.
    pub starts: u64,
    /// How often corruption was repaired.
    pub repairs: u64,
    /// How often the group has caught up as a replacement.
    pub catch_ups: u64,
    /// Why Raft is not running, for the operator. It names the lost entries if no peer has them.
    pub waiting: Option<String>,
    /// Some peer has committed entries, so the cluster exists: do not call `Raft::initialize`.
    pub has_found_cluster: bool,
}

/// A peer that has answered, and has the same history.
pub(super) struct Peer<R: Handle> {
    pub(super) id: R::NodeId,
    pub(super) node: R::Node,
    /// `None` if it has no supervisor, as in release ea81978.
    pub(super) summary: Option<Summary>,
    /// The last index that its snapshot covers.
    pub(super) snapshot: u64,
}

impl<R: Handle> Peer<R> {
    /// A peer without a supervisor is taken to be running.
    pub(super) fn assumed_summary(&self) -> Summary {
        self.summary.clone().unwrap_or_else(|| {
            let mut assumed = Summary::default();
            (assumed.node, assumed.role) = (node_number(&self.id), Role::Follower);
            assumed
        })
    }

    pub(super) fn leads(&self) -> bool {
        self.summary.as_ref().is_some_and(|summary| summary.role == Role::Leader)
    }
}

/// One exchange with all peers.
pub(super) struct Round<R: Handle> {
    pub(super) number: u64,
    pub(super) own: Summary,
    /// The leader comes first.
    pub(super) peers: Vec<Peer<R>>,
}

impl<R: Handle> Round<R> {
    /// Whether a majority of the voters has answered and has a store, or this node knows no voters.
    pub(super) fn has_quorum(&self) -> bool {
        let all = self.peers.iter().map(Peer::assumed_summary).chain([self.own.clone()]);
        let members = &self.own.members;
        members.voters.is_empty() || members.is_quorum(all.filter(|it| !it.is_recovering).map(|it| it.node))
    }
}

pub(super) struct State<R: Handle> {
    /// The running Raft, and whether the application may use it yet.
    pub(super) raft: Option<(R, bool)>,
    pub(super) policy: Policy,
    /// This node's membership, and the newest one that a peer has reported.
    pub(super) roster: RosterOf<R>,
    pub(super) reported: RosterOf<R>,
    pub(super) seeds: Vec<(R::NodeId, R::Node)>,
    pub(super) rounds_begun: u64,
    /// Rounds since a peer's supervisor last reached this node.
    pub(super) rounds_unreached: u32,
    /// Rounds in a row in which this node should have handed over its leadership.
    pub(super) rounds_leading_full: u32,
    /// The log is so large that the next purge keeps nothing behind the snapshot.
    pub(super) is_log_large: bool,
    pub(super) status: SupervisorStatus,
}

pub(super) struct Shared<R: Handle, V: Vfs> {
    pub(super) group: Arc<Group<V>>,
    pub(super) id: R::NodeId,
    pub(super) command: fn(String) -> R::Command,
    state: Mutex<State<R>>,
    pub(super) last_round: watch::Sender<Option<Arc<Round<R>>>>,
    /// Starts the next round early.
    pub(super) hurry: Notify,
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    pub(super) fn new(group: Arc<Group<V>>, id: R::NodeId, command: fn(String) -> R::Command) -> Self {
        let state = State {
            raft: None,
            policy: Policy::default(),
            roster: RosterOf::<R>::default(),
            reported: RosterOf::<R>::default(),
            seeds: Vec::new(),
            rounds_begun: 0,
            rounds_unreached: 0,
            rounds_leading_full: 0,
            is_log_large: false,
            status: SupervisorStatus::default(),
        };
        Self {
            group,
            id,
            command,
            state: state.into(),
            last_round: watch::Sender::new(None),
            hurry: Notify::new(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<R>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn raft(&self) -> Option<R> {
        self.state().raft.as_ref().filter(|(_, is_ready)| *is_ready).map(|(raft, _)| raft.clone())
    }

    pub(super) fn take_raft(&self) -> Option<R> {
        self.state().raft.take().map(|(raft, _)| raft)
    }

    pub(super) fn check(&self) -> io::Result<()> {
        self.group.replica.check().map_err(io::Error::other)
    }

    /// Records why Raft is not running, and logs the reason unless it is the same as before.
    pub(super) fn report(&self, why: String) {
        if self.state().status.waiting.replace(why.clone()).as_ref() != Some(&why) {
            tracing::warn!(group = self.group.id.0, "Raft is not running: {why}");
        }
    }

    /// Waits for a round that begins after this call.
    pub(super) async fn next_round(&self) -> Arc<Round<R>> {
        let (begun, mut rounds) = (self.state().rounds_begun, self.last_round.subscribe());
        self.hurry.notify_one();
        loop {
            let last = rounds.borrow_and_update().clone();
            if let Some(round) = last.filter(|round| round.number > begun) {
                return round;
            }
            rounds.changed().await.expect("the sender is borrowed");
        }
    }
}
