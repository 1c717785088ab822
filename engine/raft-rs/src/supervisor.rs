//! [`Supervisor`]: decides whether a group's Raft instance may run, and repairs the group while it may not.
//!
//! `serve` answers peers, `session` calls them, `repair` and `download` use their answers, and `members` finds them.
//! The log and the snapshot are changed only in a step for which the application has reported that Raft is stopped.
//! No lock that `serve` needs is held during a call to a peer, so two nodes can call each other at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall::replica::{Fault, Members, Replica, Role, Summary};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{GroupStatus, Index, Lost, Vote, WriteBatch};

use crate::error::failed;
use crate::group::Group;
use crate::writer::check_durable;

mod action;
mod download;
mod members;
mod repair;
mod serve;
mod session;
mod wire;

pub use action::{Action, Running, Wait};
use download::Download;
use serve::Outgoing;
use session::{Rpc, Session};

const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// A peer's messages are used for this many steps after its history was last checked.
const ADMISSION_STEPS: u64 = 10;
/// A corrupt entry may be the one that added the other members, so they get this many steps to call.
const STEPS_BEFORE_UNREPAIRABLE: u64 = 10;

/// Keeps one group of one node healthy: repairs it, lets a replacement catch up, and watches the disk and the peers.
///
/// The application provides one RPC, answers it with [`serve`](Self::serve), and calls [`step`](Self::step) about once a
/// second. All methods may be called from any thread. The peers are trusted, as they are in Raft.
///
/// ```
/// # use std::sync::Arc;
/// # use raft::{Config, RawNode, eraftpb::ConfState};
/// # use seawall::{CreateOptions, Engine, Options};
/// use seawall_raft::{Action, Group, Running, Supervisor};
/// # fn main() -> anyhow::Result<()> {
/// # let dir = tempfile::tempdir()?;
/// # let logger = slog::Logger::root(slog::Discard, slog::o!());
/// # let call = |_: u64, _: &[u8]| None;
/// # Engine::create(&dir, &CreateOptions { segment_bytes: 1 << 20, ..CreateOptions::new(1, 1) })?;
/// # let group = Group::open(&Arc::new(Engine::open(&dir, Options::default())?.0), 1)?;
/// # group.bootstrap(&ConfState::from(([1], [])), b"")?;
/// # let mut raw: Option<RawNode<Group>> = None;
/// let supervisor = Supervisor::new(&group, 1);
/// // About once a second:
/// match supervisor.step(raw.as_ref().map(Running::of), call)? {
///     Action::Start => {
///         let config = Config { id: 1, applied: group.applied()?, ..Config::default() };
///         raw = Some(RawNode::new(&config, group.clone(), &logger)?);
///     }
///     Action::Continue => {}
///     Action::Stop => raw = None,
///     Action::Wait(reason) => eprintln!("{reason}"),
///     Action::Snapshot => { /* save a snapshot, and compact up to `supervisor.compaction_limit(applied)` */ }
///     Action::TransferLeader(to) => raw.iter_mut().for_each(|raw| raw.transfer_leader(to)),
///     Action::Propose(token) => raw.iter_mut().for_each(|raw| drop(raw.propose(token.clone(), Vec::new()))),
/// }
/// # assert!(raw.is_some());
/// # Ok(()) }
/// ```
pub struct Supervisor<V: Vfs = OsVfs> {
    /// Held for a whole step. It is locked before `view`.
    progress: Mutex<Progress>,
    view: Mutex<View>,
    replica: Replica<V>,
    group: Group<V>,
    node: u64,
    seeds: BTreeSet<u64>,
}

/// What the steps and the answers to peers share.
#[derive(Default)]
struct View {
    /// The number of steps so far, which serves as the clock.
    steps: u64,
    role: Role,
    /// The term in which the role was observed.
    term: u64,
    members: Members,
    /// The highest stored index that Raft has reported as committed. Storing the commit index is optional.
    commit: u64,
    /// The step in which each peer was last found to have the same history.
    admitted: BTreeMap<u64, u64>,
    /// The admitted peers that answered in the last step.
    peers: Vec<Summary>,
    /// The token that each replacement has asked this leader to propose.
    tokens: BTreeMap<u64, Vec<u8>>,
    outgoing: Vec<Outgoing>,
}

/// What one step leaves for the next.
#[derive(Default)]
struct Progress {
    /// The nodes that the stored log mentions. It is read once each time that Raft stops, and again after a repair.
    stored_peers: Option<BTreeSet<u64>>,
    /// What was left after the last local repair. It is not tried again until that changes.
    left_by_local_repair: Vec<Lost>,
    /// The number of consecutive steps that have repaired nothing.
    fruitless_steps: u64,
    download: Option<Download>,
    /// The term of the peer whose snapshot was installed.
    snapshot_term: u64,
    /// The leader that has reported this node's removal, and its step count at that time.
    removed_by: Option<(u64, u64)>,
    /// The last member of the group has been asked to replace its corrupt data with a snapshot.
    has_asked_for_snapshot: bool,
    /// The last step has started Raft or left it running.
    was_running: bool,
}

impl<V: Vfs> Supervisor<V> {
    /// Supervises a group, which must already have its [external snapshots](Group::with_external_snapshots) if it uses
    /// them. `node` is this node's Raft id.
    #[must_use]
    pub fn new(group: &Group<V>, node: u64) -> Self {
        let (progress, view, seeds) = Default::default();
        let replica = Replica::new(&group.engine, group.id, group.id);
        Self { progress, view, replica, group: group.clone(), node, seeds }
    }

    /// Adds nodes to call besides the stored members. Without them, an empty replacement waits until a member calls it.
    #[must_use]
    pub fn with_seeds(mut self, seeds: impl IntoIterator<Item = u64>) -> Self {
        self.seeds.extend(seeds);
        self
    }

    /// Starts the scrub and the stall watchdog, as [`Replica::watch`] does. The first step does this with a timeout of one
    /// minute, so call it earlier for another timeout, or to be notified while the loop is stuck in the disk.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn watch(
        &self,
        stall_timeout: Duration,
        on_stall: impl FnOnce(Duration) + Send + 'static,
    ) -> seawall::Result<()> {
        self.replica.watch(stall_timeout, on_stall)
    }

    /// Does one round of work, and returns what the application must do next. Call it before creating the first `RawNode`,
    /// and then about once a second.
    ///
    /// `raft` is `None` if the group has no `RawNode`. Do not create one until this returns [`Action::Start`].
    /// `call` sends a request to the [`serve`](Self::serve) of the same group on another node, and returns the reply, or
    /// `None` after a failure or a timeout. Peers are called in turn, so if that can take long, step on a thread of its own.
    ///
    /// # Errors
    /// The node must stop, and needs an operator. Temporary errors are returned as [`Wait::Failed`].
    pub fn step(
        &self,
        raft: Option<Running>,
        mut call: impl FnMut(u64, &[u8]) -> Option<Vec<u8>>,
    ) -> Result<Action, Fault> {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        self.replica.check()?;
        self.begin_step(raft.as_ref());
        let action = match &raft {
            Some(raft) => self.step_running(raft, &mut progress, &mut call)?,
            // On a full disk, a `RawNode` may never last until the next step.
            None if progress.was_running && self.would_snapshot_free_space(None) => Action::Snapshot,
            None => self.step_stopped(&mut progress, &mut call)?,
        };
        progress.was_running =
            if raft.is_some() { !matches!(action, Action::Stop) } else { matches!(action, Action::Start) };
        if matches!(action, Action::Stop) {
            self.view().role = Role::Stopped;
        }
        self.replica.check().map(|()| action)
    }

    /// Whether Raft messages from this node may be passed to `RawNode::step`. Drop them otherwise: the node belongs to
    /// another cluster or history, or has not been checked yet. This does not touch the disk.
    #[must_use]
    pub fn admits(&self, from: u64) -> bool {
        self.view().admitted.contains_key(&from)
    }

    /// Whether the group can still commit without this member, judging by the peers that answered in the last step.
    /// Check this before proposing to remove or demote it.
    #[must_use]
    pub fn can_remove(&self, member: u64) -> bool {
        self.summary().is_ok_and(|own| own.can_remove(member, &self.view().peers))
    }

    /// The index to pass to [`Group::compact`] if a snapshot covers the log up to `wanted`. It is lower while a member is
    /// catching up, within the bounds of [`Replica::compaction_limit`].
    #[must_use]
    pub fn compaction_limit(&self, wanted: u64) -> u64 {
        let Ok(own) = self.summary() else { return wanted };
        let peers = self.view().peers.clone();
        let limit = self.replica.compaction_limit(Index(wanted), &own, &peers);
        limit.max(self.replica.must_compact_to().unwrap_or_default()).0.min(wanted)
    }

    fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn summary(&self) -> raft::Result<Summary> {
        let (role, term, members, commit) = {
            let view = self.view();
            (view.role, view.term, view.members.clone(), view.commit)
        };
        self.group.status()?;
        let mut summary = self.replica.summary(self.node, role, members).map_err(failed)?;
        summary.commit = summary.commit.max(commit);
        if role == Role::Leader && summary.term != term {
            summary.role = Role::Follower;
        }
        Ok(summary)
    }

    /// Checks a peer's history, and remembers the result for [`Supervisor::admits`].
    fn admit(&self, own: &Summary, peer: &Summary) -> bool {
        let is_admitted = self.replica.admit(own, peer).is_ok();
        let mut view = self.view();
        let steps = view.steps;
        if is_admitted {
            view.admitted.insert(peer.node, steps);
        } else if view.admitted.remove(&peer.node).is_some() || steps % 60 == 1 {
            tracing::warn!(peer = peer.node, "refusing a node of another cluster, group or history");
        }
        is_admitted
    }

    fn begin_step(&self, raft: Option<&Running>) {
        let on_stall =
            |stalled| tracing::error!(?stalled, "the disk has stalled, and the store is abandoned");
        if let Err(error) = self.watch(STALL_TIMEOUT, on_stall) {
            tracing::warn!(%error, "the scrub or the stall watchdog did not start");
        }
        let mut view = self.view();
        view.steps += 1;
        let steps = view.steps;
        view.admitted.retain(|_, checked| steps - *checked <= ADMISSION_STEPS);
        view.outgoing.retain(|snapshot| !snapshot.is_idle(steps));
        view.role = raft.map_or(Role::Stopped, |raft| raft.role);
        if let Some(raft) = raft {
            (view.term, view.members) = (raft.term, raft.members.clone());
            view.commit = view.commit.max(raft.commit);
        }
        if view.role != Role::Leader {
            view.tokens.clear();
        }
    }

    fn step_running(&self, raft: &Running, progress: &mut Progress, call: Rpc<'_>) -> Result<Action, Fault> {
        (progress.stored_peers, progress.download, progress.fruitless_steps) = (None, None, 0);
        progress.left_by_local_repair.clear();
        let Ok(own) = self.summary() else { return Ok(Action::Stop) };
        let session = Session::open(self, own, progress, call)?;
        if self.replica.lost().is_empty() {
            progress.has_asked_for_snapshot = false;
        } else if session.is_alone() && !std::mem::replace(&mut progress.has_asked_for_snapshot, true) {
            // The running state machine may be the last copy of the corrupt data.
            return Ok(Action::Snapshot);
        } else {
            return Ok(Action::Stop);
        }
        if let Err(error) = self.group.forget_founding() {
            tracing::debug!(%error, "the founding's record will be deleted later");
        }
        Ok(self.next_task(raft, &session.own, &session.peers))
    }

    /// Without the applied index, this goes by the stored commit index.
    fn would_snapshot_free_space(&self, applied: Option<u64>) -> bool {
        let is_useful = |it: GroupStatus| it.lost.is_empty() && it.first.0 <= applied.unwrap_or(it.commit.0);
        self.group.engine.is_low_on_space() && self.group.status().is_ok_and(is_useful)
    }

    /// The tasks that are due take turns, so that one which keeps failing does not hold up the others.
    fn next_task(&self, raft: &Running, own: &Summary, peers: &[Summary]) -> Action {
        let applied = raft.members.index;
        let wanted = [self.group.snapshot_wanted(), self.replica.must_compact_to().map(|index| index.0)];
        let frees_space = self.would_snapshot_free_space(Some(applied));
        let needs_snapshot = frees_space || wanted.into_iter().flatten().any(|index| index <= applied);
        let mut view = self.view();
        let tasks = (needs_snapshot.then_some(Action::Snapshot).into_iter())
            .chain(own.successor(peers).map(Action::TransferLeader))
            .chain(view.tokens.values().cloned().map(Action::Propose));
        let mut tasks: Vec<_> = tasks.collect();
        let Some(turn) = (view.steps as usize).checked_rem(tasks.len()) else { return Action::Continue };
        let task = tasks.swap_remove(turn);
        view.tokens.retain(|_, token| !matches!(&task, Action::Propose(chosen) if chosen == token));
        task
    }

    fn step_stopped(&self, progress: &mut Progress, call: Rpc<'_>) -> Result<Action, Fault> {
        let wait_for = |error: raft::Error| Action::Wait(Wait::Failed(error));
        // A node that cannot read or write now still reports to its peers, and may get what it needs from them.
        let local = self.read_members(progress).and(self.repair_locally(progress));
        let mut session = match self.summary() {
            Ok(own) => Session::open(self, own, progress, call)?,
            Err(error) => return Ok(wait_for(error)),
        };
        let has_advanced = match session.repair_or_catch_up(progress) {
            Ok(has_advanced) => has_advanced,
            Err(error) => return Ok(wait_for(error)),
        };
        progress.fruitless_steps = if has_advanced { 0 } else { progress.fruitless_steps + 1 };
        let (lost, answered) = (self.replica.lost(), session.peers.iter().map(|peer| peer.node).collect());
        let is_recovering = self.group.status().is_ok_and(|status| status.recovering);
        Ok(match local {
            _ if lost.is_empty() && !is_recovering => {
                self.raise_term(progress.snapshot_term).map_or_else(wait_for, |()| Action::Start)
            }
            _ if has_advanced => Action::Wait(Wait::InProgress),
            Err(error) => wait_for(error),
            Ok(()) if lost.is_empty() => Action::Wait(Wait::CatchingUp { answered }),
            Ok(()) => {
                let is_final = progress.fruitless_steps > STEPS_BEFORE_UNREPAIRABLE;
                if is_final && session.is_alone() && !session.own.is_low_on_space {
                    return Err(Fault::Unrepairable { lost });
                }
                Action::Wait(Wait::NoIntactCopy { lost, answered })
            }
        })
    }

    fn read_members(&self, progress: &mut Progress) -> raft::Result<()> {
        if progress.stored_peers.is_none() {
            let (members, peers) = members::stored(&self.group)?;
            let mut view = self.view();
            if members.index >= view.members.index && !members.voters.is_empty() {
                view.members = members;
            }
            progress.stored_peers = Some(peers);
        }
        Ok(())
    }

    /// A blocked group cannot store a vote, so a snapshot that repairs it may be newer than its term. Raft would then
    /// acknowledge the snapshot's index to a deposed leader, which would commit its own entries up to there.
    fn raise_term(&self, snapshot_term: u64) -> raft::Result<()> {
        let status = self.group.status()?;
        let term = snapshot_term.max(status.last.term.0);
        // A group that was only bootstrapped has an entry of term 1 and no vote.
        if term <= status.vote.map_or(0, |vote| vote.key.term.0).max(1) {
            return Ok(());
        }
        self.write(|batch| batch.vote(self.group.id, Vote::new(term, 0, [])))
    }

    /// Durable on return.
    fn write(&self, fill: impl FnOnce(&mut WriteBatch) -> &mut WriteBatch) -> raft::Result<()> {
        let mut batch = self.group.batch();
        fill(&mut batch);
        check_durable(self.group.submit(batch)?.wait())
    }
}

impl<V: Vfs> std::fmt::Debug for Supervisor<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("group", &self.group.id).field("node", &self.node).finish()
    }
}
