//! The state that the supervisor's loops and handles share.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall::replica::supervised::{Library, RaftState, Supervised};
use seawall::replica::{Fault, Role};
use seawall::vfs::Vfs;
use tokio::sync::{Notify, RwLock, oneshot};
use tokio::time::{Instant, sleep};

use super::handle::{Handle, RosterOf, View};
use crate::blocking::{self, Lane};
use crate::door::keeper::Keeper;
use crate::door::storage::Storage;
use crate::entries::Types;
use crate::group::{Group, Id};
use crate::node_number;
use crate::store_state::StoreState;

/// How often a group that is not idle reads Raft's metrics and the store's state.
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
    /// The last log index of a snapshot that could not be stored, and is kept in memory. It may be the last copy of corrupt data,
    /// so free some space instead of restarting the node.
    pub unsaved_snapshot: Option<u64>,
    /// The [numbers](crate::node_number) of the peers that run an earlier release, or have no supervisor. They are admitted
    /// without a proof of their history, so an old copy of one may go unnoticed.
    pub unprotected_peers: Vec<u64>,
}

/// A peer that has answered a probe while this group was in trouble.
pub(super) struct Peer<R: Handle> {
    pub(super) id: R::NodeId,
    /// The address at which it has answered.
    pub(super) node: R::Node,
    /// The last index that its snapshot covers.
    pub(super) snapshot: u64,
}

pub(super) struct State<R: Handle, V: Vfs> {
    pub(super) raft: Option<R>,
    /// Set if the state machine is wrapped. The keeper is that of the Raft which is being started.
    pub(super) storage: Option<Arc<Storage<V>>>,
    pub(super) keeper: Option<Keeper>,
    /// Whether the application may use that Raft yet.
    pub(super) is_ready: bool,
    /// The application has last asked for Raft when there was none.
    was_missed: bool,
    pub(super) has_ended: bool,
    /// The application may create its Raft.
    pub(super) is_prepared: bool,
    /// This node's membership, the entry that Raft has taken it from, and a newer one that a peer has reported.
    pub(super) roster: RosterOf<R>,
    pub(super) membership: Option<Id>,
    pub(super) reported: RosterOf<R>,
    pub(super) seeds: Vec<(R::NodeId, R::Node)>,
    pub(super) peers: Vec<Peer<R>>,
    /// Each is dropped after the next step, which hears all peers.
    pub(super) inquiries: Vec<oneshot::Sender<()>>,
    pub(super) next_second: Option<Instant>,
    /// The last index that a durable snapshot is known to cover.
    pub(super) snapshot: u64,
    pub(super) is_corrupt: bool,
    /// The snapshot and the log were read since Raft started, and the last attempt has succeeded.
    pub(super) has_read_log: bool,
    /// For how many seconds the cluster has had another address for this node than the application.
    pub(super) seconds_moved: u32,
    pub(super) status: SupervisorStatus,
}

pub(super) struct Shared<R: Handle, V: Vfs> {
    pub(super) core: Arc<Supervised>,
    pub(super) group: Arc<Group<V>>,
    pub(super) id: R::NodeId,
    leader_tag: u64,
    pub(super) command: fn(String) -> R::Command,
    state: Mutex<State<R, V>>,
    /// Notified when a Raft becomes ready, at a shutdown, and when the supervisor ends.
    pub(super) changed: Notify,
    /// `run`, `prepare` and `watch` hold a read lock, so that a shutdown can wait for them.
    pub(super) activity: RwLock<()>,
    /// Held by a call of `start`.
    pub(super) starting: tokio::sync::Mutex<()>,
}

/// Hides corruption from Raft until it is dropped.
pub(super) struct Shield<'a, V: Vfs> {
    core: &'a Supervised,
    group: &'a Group<V>,
}

impl<V: Vfs> Drop for Shield<'_, V> {
    fn drop(&mut self) {
        self.group.watch.set_shield(false);
        self.core.tolerate_damage(false);
    }
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    pub(super) fn new(group: Arc<Group<V>>, id: R::NodeId, command: fn(String) -> R::Command) -> Self {
        let state = State {
            raft: None,
            storage: None,
            keeper: None,
            is_ready: false,
            was_missed: false,
            has_ended: false,
            is_prepared: false,
            roster: RosterOf::<R>::default(),
            membership: None,
            reported: RosterOf::<R>::default(),
            seeds: Vec::new(),
            peers: Vec::new(),
            inquiries: Vec::new(),
            next_second: None,
            snapshot: 0,
            is_corrupt: false,
            has_read_log: false,
            seconds_moved: 0,
            status: SupervisorStatus::default(),
        };
        group.watch.raft_id.get_or_init(|| node_number(&id));
        let core =
            Supervised::new(group.replica.clone(), group.incarnation, node_number(&id), Library::Openraft);
        let core = Arc::new(core);
        group.leader_recorder.attach(&core);
        Self {
            core,
            leader_tag: if R::Types::has_one_leader_per_term() { 0 } else { node_number(&id) },
            group,
            id,
            command,
            state: state.into(),
            changed: Notify::new(),
            activity: RwLock::new(()),
            starting: tokio::sync::Mutex::new(()),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<R, V>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn raft(&self) -> Option<R> {
        let state = self.state();
        state.raft.as_ref().filter(|_| state.is_ready).cloned()
    }

    pub(super) fn hand_out_raft(&self) -> Option<R> {
        let mut state = self.state();
        state.was_missed = !state.is_ready;
        state.raft.clone().filter(|_| state.is_ready)
    }

    /// Whether the application is closing the store, and has had no Raft to shut down.
    pub(super) fn is_abandoned(&self) -> bool {
        let state = self.state();
        (state.was_missed || !state.is_ready) && StoreState::of(&self.group.engine).is_closing()
    }

    /// Whether the supervisor of a stopped Raft should end instead of waiting.
    pub(super) fn should_end(&self) -> bool {
        self.is_abandoned() || (self.core.is_shutting_down() && self.group.unsaved_last().is_none())
    }

    /// Whether a Raft that starts now may campaign at once.
    pub(super) fn may_elect(&self) -> bool {
        self.group.replica.must_compact_to().is_none() && !self.core.is_replaying()
    }

    pub(super) fn take_raft(&self) -> Option<R> {
        let mut state = self.state();
        state.is_ready = false;
        state.membership = None;
        self.core.observe(None);
        state.raft.take()
    }

    /// Translates Raft's metrics for the core, and reports its membership if that has changed.
    pub(super) fn translate(&self, raft: &R, view: &View) -> RaftState {
        let mut state = self.state();
        if state.membership != view.membership {
            state.membership = view.membership;
            state.roster = raft.roster();
            self.core.observe_configuration(state.roster.configuration());
        }
        let role = match view.leads {
            _ if !state.is_ready || view.stop.is_some() => Role::Stopped,
            true => Role::Leader,
            false => Role::Follower,
        };
        RaftState {
            role,
            term: view.term,
            applied: view.applied.max(self.group.watch.delivered.load(Ordering::Relaxed)),
            has_leader: view.has_leader,
            leader_tag: self.leader_tag,
            ..RaftState::default()
        }
    }

    pub(super) fn shield(&self) -> Shield<'_, V> {
        self.core.tolerate_damage(true);
        self.group.watch.set_shield(true);
        Shield { core: &self.core, group: &self.group }
    }

    pub(super) fn check(&self) -> io::Result<()> {
        self.core.check().map_err(io::Error::other)
    }

    /// Waits for something that may be stuck on the disk, unless the store is abandoned or the group diverges first.
    pub(super) fn unless_failed<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = io::Result<T>> {
        self.unless_faulty(work, |_| true)
    }

    /// The same for work that a group must finish even if it has diverged.
    pub(super) fn unless_unwritable<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = io::Result<T>> {
        self.unless_faulty(work, Fault::affects_store)
    }

    /// The future is boxed, which keeps the task of an idle group small.
    fn unless_faulty<T>(
        &self,
        work: impl Future<Output = T>,
        ends_wait: fn(&Fault) -> bool,
    ) -> impl Future<Output = io::Result<T>> {
        Box::pin(async move {
            let failed = async {
                loop {
                    sleep(POLL_INTERVAL).await;
                    if let Some(fault) = self.core.check().err().filter(ends_wait) {
                        return Err(io::Error::other(fault));
                    }
                }
            };
            tokio::select! {
                biased;
                done = work => Ok(done),
                failed = failed => failed,
            }
        })
    }

    /// Runs a method of the core that touches the disk.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Supervised) -> T + Send + 'static,
    ) -> io::Result<T> {
        let core = self.core.clone();
        blocking::run(&self.group.engine, Lane::Maintenance, move || work(&core)).await
    }

    /// Records why Raft is not running, and logs the reason unless it is the same as before.
    pub(super) fn report(&self, why: String) {
        if self.state().status.waiting.replace(why.clone()).as_ref() != Some(&why) {
            tracing::warn!(group = self.group.id.0, "Raft is not running: {why}");
        }
    }
}
