//! [`Supervisor`]: one group's handle of the store's supervisor. The decisions are made in `seawall::replica`, and this
//! module translates them for raft-rs.
//!
//! `serve` answers peers, `session` calls them, and `remedies` and `download` use their answers.
//! No lock that `serve` needs is held during a call to a peer, so two nodes can call each other at the same time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use seawall::GroupStatus;
use seawall::replica::supervised::{
    Directive, Library, Outcome, STALL_TIMEOUT, Step, Supervised, deferred, raw,
};
use seawall::replica::{Fault, RawReplica, Role};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;

use crate::error::failed;
use crate::group::{Group, members};

mod action;
mod download;
mod overlap;
mod owner;
mod remedies;
mod remote;
mod serve;
mod session;
mod wire;

pub use action::{Action, Running, Wait};
use download::Download;
use owner::Owner;
use serve::Outgoing;
use session::{Rpc, Session};

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// For how many steps groups that can start wait for those that cannot.
const PREPARE_STEPS: u32 = 10;

/// Keeps one group of one node healthy: repairs it, lets a replacement catch up, and watches the disk and the peers.
///
/// **The supervisor is experimental.** Tests still find faults under which it silently loses acknowledged writes. Its API
/// and stored data stay compatible.
///
/// The application provides one RPC, answers it with [`serve`](Self::serve), and calls [`step`](Self::step) about once a
/// second. The supervisors of one store share their work and their calls. All methods may be called from any thread. The peers are trusted, as they are in Raft.
///
/// ```
/// # use raft::{Config, RawNode};
/// use seawall_raft::{Action, Group, Running, StateMachine, Supervisor};
/// # fn example(group: Group, config: Config, mut machine: impl StateMachine, logger: slog::Logger) -> anyhow::Result<()> {
/// # let call = |_: u64, _: &[u8]| None;
/// # let mut raw: Option<RawNode<Group>> = None;
/// let supervisor = Supervisor::new(&group, 1);
/// // About once a second:
/// match supervisor.step(raw.as_ref().map(Running::of), call)? {
///     Action::Start => raw = Some(group.start(&config, &mut machine, &logger)?),
///     Action::Continue => {}
///     Action::Stop => raw = None,
///     Action::Wait(reason) => eprintln!("{reason}"),
///     Action::Snapshot => { /* save a snapshot, and compact up to `supervisor.compaction_limit(applied)` */ }
///     Action::TransferLeader(to) => raw.iter_mut().for_each(|raw| raw.transfer_leader(to)),
///     Action::Propose(token) => raw.iter_mut().for_each(|raw| drop(raw.propose(token.clone(), Vec::new()))),
/// }
/// # Ok(()) }
/// ```
pub struct Supervisor<V: Vfs = OsVfs> {
    /// Held for a whole step. It is locked before `requests`.
    progress: Mutex<Progress>,
    requests: Mutex<Requests>,
    core: Arc<Supervised>,
    group: Group<V>,
    node: u64,
    seeds: Vec<u64>,
    owner: OnceLock<Owner>,
}

/// What peers have asked for.
#[derive(Default)]
struct Requests {
    /// The token that each replacement has asked this leader to propose.
    tokens: BTreeMap<u64, Vec<u8>>,
    outgoing: Vec<Outgoing>,
}

/// What one step leaves for the next.
#[derive(Default)]
struct Progress {
    /// The applied index as of which the core has Raft's configuration.
    applied: Option<u64>,
    download: Option<Box<Download>>,
    /// The term of the peer whose snapshot was installed.
    snapshot_term: u64,
    /// The last step has started Raft or left it running.
    was_running: bool,
    /// The last step has allowed the next one to follow at once.
    is_hurried: bool,
    has_verified_snapshot: bool,
    /// A catch-up has ended since Raft was last about to start.
    has_caught_up: bool,
    /// Only the fsync of that catch-up has kept Raft from starting.
    is_awaiting_fsync: bool,
    /// A step has seen a `RawNode`.
    has_run: bool,
}

impl<V: Vfs> Supervisor<V> {
    /// Supervises a group, which must already have its [external snapshots](Group::with_external_snapshots) if it uses
    /// them. `node` is this node's Raft id. If the store's node id is that of another member, steps fail with
    /// [`Fault::WrongNode`].
    #[must_use]
    pub fn new(group: &Group<V>, node: u64) -> Self {
        let replica = Arc::new(RawReplica::of(&group.engine, group.id, group.id));
        let core = Arc::new(Supervised::new(replica, group.incarnation, node, Library::RaftRs));
        group.set_supervisor(&core);
        core.observe_unsaved(
            group.resumed.as_ref().map(|(applied, _)| *applied).filter(|applied| *applied > 0),
        );
        let supervisor = Self {
            progress: Mutex::default(),
            requests: Mutex::default(),
            core,
            group: group.clone(),
            node,
            seeds: Vec::new(),
            owner: OnceLock::new(),
        };
        // After an error, each step asks again.
        drop(supervisor.read_owner());
        supervisor
    }

    /// Adds nodes to call besides the stored members. Without them, an empty replacement waits until a member calls it.
    #[must_use]
    pub fn with_seeds(mut self, seeds: impl IntoIterator<Item = u64>) -> Self {
        self.seeds.extend(seeds.into_iter().filter(|node| *node != raft::INVALID_ID));
        self
    }

    /// Sets how long the group waits for absent voters after recovery has cut a damaged write, instead of 30 s. A step counts
    /// as a second. If it then starts, it may lose an acknowledged entry that only they have, which the audit log records.
    /// `None` waits without limit, and after any crash, because damage may leave no trace of the last write. No limit applies
    /// once a peer has reported a commit that a quorum lacks.
    #[must_use]
    pub fn with_peer_wait(self, limit: Option<Duration>) -> Self {
        self.core.set_peer_wait(limit);
        self
    }

    /// Starts the scrub and the stall watchdog, as [`Replica::watch`](seawall::replica::Replica::watch) does. The first step does this with a timeout of
    /// 30 s, so call it earlier for another timeout, or to be notified while the loop is stuck in the disk.
    ///
    /// # Errors
    /// If a thread cannot be started.
    pub fn watch(
        &self,
        stall_timeout: Duration,
        on_stall: impl FnOnce(Duration) + Send + 'static,
    ) -> seawall::Result<()> {
        self.core.replica().watch(stall_timeout, Box::new(on_stall))
    }

    /// For an application that creates each `RawNode` only once: repairs these groups and lets them catch up. It blocks until
    /// they can start, and logs what it waits for. Answer peers meanwhile.
    ///
    /// One group must not keep the others down. So if some can start, and the rest make no progress for ten seconds, it returns
    /// the ids of the rest. Create their `RawNode`s only when a step returns [`Action::Start`].
    ///
    /// `call` is that of [`step`](Self::step), with the group's id as its first argument. Keep stepping afterwards. A step
    /// then fails with [`Fault::MustRestart`] where it would ask for a second `RawNode`.
    ///
    /// # Errors
    /// A fault that affects the store, or one of them if each group has one.
    pub fn prepare<'a>(
        supervisors: impl IntoIterator<Item = &'a Self>,
        mut call: impl FnMut(u64, u64, &[u8]) -> Option<Vec<u8>>,
    ) -> Result<Vec<u64>, Fault> {
        let mut pending: Vec<_> = supervisors.into_iter().map(|it| (it, String::new())).collect();
        let total = pending.len();
        let mut failed = Vec::new();
        let mut fruitless_steps = 0;
        loop {
            for (supervisor, logged) in std::mem::take(&mut pending) {
                let group = supervisor.group.id.0;
                match supervisor.try_prepare(&mut |node, request| call(group, node, request)) {
                    Ok(None) => fruitless_steps = 0,
                    Ok(Some(wait)) => {
                        let reason = wait.to_string();
                        if reason != logged {
                            tracing::warn!(group, "Raft cannot start yet: {reason}");
                        }
                        // These waits have their own limits.
                        let is_awaiting_fsync = std::mem::take(&mut supervisor.progress().is_awaiting_fsync);
                        if is_awaiting_fsync || matches!(wait, Wait::CutWrite { .. }) {
                            fruitless_steps = 0;
                        }
                        pending.push((supervisor, reason));
                    }
                    Err(fault) if fault.affects_store() || failed.len() + 1 == total => return Err(fault),
                    Err(fault) => {
                        tracing::warn!(group, "Raft cannot start: {fault}");
                        failed.push(group);
                    }
                }
            }
            let can_some_start = pending.len() + failed.len() < total;
            if pending.is_empty() || (can_some_start && fruitless_steps >= PREPARE_STEPS) {
                return Ok(pending.iter().map(|(it, _)| it.group.id.0).chain(failed).collect());
            }
            std::thread::sleep(STEP_INTERVAL);
            fruitless_steps += 1;
        }
    }

    /// Returns what the group is waiting for, if anything.
    fn try_prepare(&self, call: Rpc<'_>) -> Result<Option<Wait>, Fault> {
        self.core.set_keeps_raft();
        self.progress().has_run = false;
        loop {
            match self.step(None, &mut *call)? {
                Action::Wait(Wait::InProgress) => {}
                Action::Wait(reason) => return Ok(Some(reason)),
                Action::Start => return Ok(None),
                _ => {}
            }
        }
    }

    /// Does one round of work, and returns what the application must do next. Call it before creating the first `RawNode`,
    /// and then about once a second.
    ///
    /// `raft` is `None` if the group has no `RawNode`. Do not create one until this returns [`Action::Start`].
    /// `call` sends a request to the [`serve`](Self::serve) of the same group on another node, and returns the reply, or
    /// `None` after a failure or a timeout. Peers are called in turn, so if that can take long, step on a thread of its own.
    ///
    /// # Errors
    /// The group must stop, and so must the others if the fault [affects the store](Fault::affects_store). Temporary errors are returned as [`Wait::Failed`].
    pub fn step(
        &self,
        raft: Option<Running>,
        mut call: impl FnMut(u64, &[u8]) -> Option<Vec<u8>>,
    ) -> Result<Action, Fault> {
        self.step_in(raft, Session::new(self, &mut call))
    }

    /// Like [`step`](Self::step), for a `call` that several threads can use at once. A catch-up then has up to 16 calls in
    /// flight, where `step` waits a round trip for each, and a step fetches for about two seconds.
    ///
    /// # Errors
    /// Like `step`.
    pub fn step_concurrently(
        &self,
        raft: Option<Running>,
        call: impl Fn(u64, &[u8]) -> Option<Vec<u8>> + Sync,
    ) -> Result<Action, Fault> {
        self.step_in(raft, Session::new(self, &mut &call).with_shared_call(&call))
    }

    fn step_in(&self, raft: Option<Running>, session: Session<'_, V>) -> Result<Action, Fault> {
        match self.owner() {
            Ok(Owner::NoOtherMember | Owner::Unknown) => {}
            Ok(Owner::OtherMember(fault)) => return Err(fault),
            Err(error) => return self.core.check().map(|()| Action::Wait(Wait::Failed(error))),
        }
        let progress = &mut *self.progress();
        progress.has_run |= raft.is_some();
        self.begin_step(raft.as_ref(), progress);
        let action = match &raft {
            // On a full disk, a `RawNode` may never last until the next step.
            None if progress.was_running && self.would_snapshot_free_space(None) => {
                self.core.check().map(|()| Action::Snapshot)?
            }
            raft => self.follow_core(raft.as_ref(), progress, session)?,
        };
        progress.is_hurried = matches!(action, Action::Wait(Wait::InProgress));
        progress.was_running =
            if raft.is_some() { !matches!(action, Action::Stop) } else { matches!(action, Action::Start) };

        match action {
            Action::Stop | Action::Start if progress.has_run && self.core.keeps_raft() => {
                Err(Fault::MustRestart { lost: self.group.lost() })
            }
            action => Ok(action),
        }
    }

    /// Whether Raft messages from this node may be passed to `RawNode::step`. Drop them otherwise: the node belongs to
    /// another cluster or history, or has not been checked yet, or one of the two must not vote yet. Call it for each message.
    /// It does not touch the disk.
    ///
    /// A node that sends messages but answers no call is taken to have no supervisor yet, and is admitted after three steps.
    #[must_use]
    pub fn admits(&self, from: u64) -> bool {
        !matches!(self.owner.get(), Some(Owner::OtherMember(_)))
            && self.core.admits(from, self.group.founded_at == 0)
    }

    /// The peers that run an earlier release, or have no supervisor. They are admitted without a proof of their history, so
    /// an old copy of one may go unnoticed.
    #[must_use]
    pub fn unprotected_peers(&self) -> Vec<u64> {
        self.core.unprotected_peers()
    }

    /// Whether the group can still commit without this member, judging by the newest configuration in the log and the peers
    /// that answered in the last step. Check this before proposing to remove or demote it. It may read the log.
    #[must_use]
    pub fn can_remove(&self, member: u64) -> bool {
        let known = self.core.configuration();
        // The changes since the last step may already be compacted.
        let all = if self.group.status().is_ok_and(|status| status.purged.index.0 > known.index) {
            members::stored(&self.group)
        } else {
            members::with_later(&self.group, known)
        };
        all.is_ok_and(|all| all.last().is_some_and(|newest| self.core.can_remove(member, newest, &[])))
    }

    /// The index to pass to [`Group::compact`] if a snapshot covers the log up to `wanted`. It is lower while a member is
    /// catching up, within the bounds of [`Replica::compaction_limit`](seawall::replica::Replica::compaction_limit).
    #[must_use]
    pub fn compaction_limit(&self, wanted: u64) -> u64 {
        self.core.compaction_limit(wanted).max(self.must_compact_to().unwrap_or(0)).min(wanted)
    }

    fn must_compact_to(&self) -> Option<u64> {
        (self.group.founded_at > 0).then(|| self.core.replica().must_compact_to())?.map(|index| index.0)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn requests(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_step(&self, raft: Option<&Running>, progress: &mut Progress) {
        if let Some(Running { state, conf }) = raft {
            progress.download = None;
            if progress.applied.replace(state.applied) != Some(state.applied) {
                self.core.observe_configuration(members::of(state.applied, conf));
            }
        }
        if raft.is_none_or(|raft| raft.conf.voters.is_empty()) {
            self.core.add_seeds(self.seeds.iter().copied());
        }
        if self.core.begin(raft.map(|raft| raft.state), !progress.is_hurried) {
            let on_stall =
                |stalled| tracing::error!(?stalled, "the disk has stalled, and the store is abandoned");
            if let Err(error) = self.watch(STALL_TIMEOUT, on_stall) {
                tracing::warn!(%error, "the scrub or the stall watchdog did not start");
            }
            self.core.warn_if_outgrown(&self.seeds);
            if raft.is_some_and(|raft| raft.conf.voters.is_empty()) {
                self.core.warn_if_without_members();
            }
            self.core.begin_round();
        }
        let mut requests = self.requests();
        requests.outgoing.retain(|snapshot| !snapshot.is_idle(self.core.seconds()));
        if raft.is_none_or(|raft| raft.state.role != Role::Leader) {
            requests.tokens.clear();
        }
    }

    fn follow_core(
        &self,
        raft: Option<&Running>,
        progress: &mut Progress,
        mut session: Session<'_, V>,
    ) -> Result<Action, Fault> {
        if raft.is_none()
            && let Err(error) = self.group.status()
        {
            return self.core.check().map(|()| Action::Wait(Wait::Failed(error)));
        }
        let mut error = None;
        let directive = loop {
            match self.core.next()? {
                Step::Probe { nodes, .. } => nodes.into_iter().for_each(|node| session.probe(node)),
                Step::Try(remedy) => {
                    let outcome = session.apply(remedy, progress).map_err(|e| error = Some(e));
                    self.core.report(remedy, outcome.unwrap_or(Outcome::Failed));
                }
                Step::Done(directive) => break directive,
            }
        };
        if raft.is_none() {
            self.group.allow_replay(self.core.is_replaying());
        }
        Ok(match directive {
            Directive::Start if self.leaves_fsync_to_store(progress) => Action::Wait(Wait::CatchingUp {
                answered: self.core.peers().iter().map(|it| it.node).collect(),
            }),
            Directive::Start => match self.before_start(progress) {
                Ok(()) => Action::Start,
                Err(error) => self.core.check().map(|()| Action::Wait(Wait::Failed(error)))?,
            },
            Directive::Wait(obstacle) => Action::Wait(Wait::of(obstacle, error)),
            Directive::Run { successor } => {
                self.next_task(raft.map_or(0, |raft| raft.state.applied), successor)
            }
            Directive::Save => Action::Snapshot,
            Directive::Stop => Action::Stop,
        })
    }

    /// Whether to start in the next step, by which the store will have synced the catch-up together with those of other groups.
    /// They are stepped one after the other, so a start now would cost an fsync for each.
    fn leaves_fsync_to_store(&self, progress: &mut Progress) -> bool {
        progress.is_awaiting_fsync = std::mem::take(&mut progress.has_caught_up)
            && deferred::has_many_groups(raw(&self.group.engine))
            && !self.core.is_log_durable();
        progress.is_awaiting_fsync
    }

    fn before_start(&self, progress: &Progress) -> raft::Result<()> {
        match self.owner()? {
            Owner::NoOtherMember => {}
            Owner::OtherMember(fault) => return Err(std::io::Error::other(fault).into()),
            Owner::Unknown => {
                return Err(std::io::Error::other("the log is corrupt; the next steps repair it").into());
            }
        }
        let may_have_lost_end = !progress.has_run && self.core.was_in_doubt();
        self.group.check_external_state(may_have_lost_end).inspect_err(|_| self.core.compare_again())?;
        // A snapshot that has repaired the group may be newer than its term. Raft would then acknowledge the snapshot's index
        // to a deposed leader, which would commit its own entries up to there.
        let term = progress.snapshot_term.max(self.group.status()?.last.term.0);
        // A group that was only bootstrapped has an entry of term 1 and no vote.
        if term > 1 && !self.core.is_replaying() {
            self.store_term(term)?;
        }
        self.core.record_start().map_err(failed)
    }

    /// Without the applied index, this goes by the stored commit index.
    fn would_snapshot_free_space(&self, applied: Option<u64>) -> bool {
        let is_useful = |it: GroupStatus| it.lost.is_empty() && it.first.0 <= applied.unwrap_or(it.commit.0);
        let is_low =
            if applied.is_some() { self.core.is_low_on_space() } else { self.group.engine.is_low_on_space() };
        is_low && self.group.status().is_ok_and(is_useful)
    }

    /// The tasks that are due take turns, so that one which keeps failing does not hold up the others.
    fn next_task(&self, applied: u64, successor: Option<u64>) -> Action {
        if self.group.founded_at > 0
            && let Err(error) = self.group.forget_founding()
        {
            tracing::debug!(%error, "the founding's record will be deleted later");
        }
        let wanted = [self.group.snapshot_wanted(), self.must_compact_to()];
        let frees_space = self.would_snapshot_free_space(Some(applied));
        let needs_snapshot = frees_space || wanted.into_iter().flatten().any(|index| index <= applied);
        let mut requests = self.requests();
        let tasks = (needs_snapshot.then_some(Action::Snapshot).into_iter())
            .chain(successor.map(Action::TransferLeader))
            .chain(requests.tokens.values().cloned().map(Action::Propose));
        let mut tasks: Vec<_> = tasks.collect();
        if tasks.is_empty() {
            return Action::Continue;
        }
        let task = tasks.swap_remove(self.core.seconds() as usize % tasks.len());
        requests.tokens.retain(|_, token| !matches!(&task, Action::Propose(chosen) if chosen == token));
        task
    }
}

impl<V: Vfs> std::fmt::Debug for Supervisor<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("group", &self.group.id).field("node", &self.node).finish()
    }
}
