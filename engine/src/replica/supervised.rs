//! [`Supervised`]: connects one group to the supervisor's core. It reads the core's facts from the engine, and carries out what
//! does not depend on the Raft library.
//!
//! This is the adapters' interface to the core, and may change in any release. A method touches the disk only if it says so.
//! The group's lock is taken before the store's, and neither is held during I/O.

pub mod deferred;
mod exchange;
mod facts;
pub mod first_members;
mod histories;
mod inheritance;
mod members;
mod peer;
mod remedies;
mod stores;
mod warnings;

use std::any::Any;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use seawall_format::types::{
    Digest, Entry, GroupId, Incarnation, Index, LogId, SnapshotOwner, SnapshotPointer,
};

pub use super::configuration::Configuration;
pub use super::core::{Change, Directive, Library, Obstacle, Outcome, RaftState, Remedy, Step, Task};
use super::core::{GroupCore, Hold, StoreCore, Urgency};
pub use super::handle::raw;
use super::history::DIVERGED;
use super::pages::Pages;
pub use super::pages::{Assembled, Assembly, ENTRY_BUDGET_BYTES, Envelope, MAX_MESSAGE_BYTES};
pub use super::window::{Window, entries_per_call};
use super::{Fault, RawReplica, Role, Summary};
pub use crate::engine::RawEngine;
use crate::engine::Stopwatch;
use crate::metadata::audit_log::TailDoubt;
use crate::state::submit::{Op, WriteBatch};
use crate::sync::{Mutex, lock};
use crate::types::error::Error;
use facts::Cache;
pub use inheritance::inherit;
pub use peer::{Log, Peer, copy_chunks, copy_entries};
use remedies::SharedRepair;
use stores::Unrecorded;
pub use stores::is_stale;
use warnings::Warnings;

/// A step stops fetching after this many bytes, so that it returns to the application's loop.
pub const STEP_BYTES: usize = 16 << 20;
/// A store whose disk has not responded for this long is abandoned, unless the application chooses otherwise.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The part of the supervisor that all groups of a store share.
struct Store {
    core: Mutex<StoreCore>,
    repair: SharedRepair,
    pages: Mutex<Pages>,
    is_deleted: AtomicBool,
    is_scrub_paused: AtomicBool,
    /// A group may have become stale since the identity file was last brought up to date.
    may_be_stale: AtomicBool,
    warnings: Warnings,
    /// Set once the audit log shows that a group has stopped waiting for its peers.
    has_recorded_going_on: Mutex<bool>,
    adapter: OnceLock<Arc<dyn Any + Send + Sync>>,
}

impl Store {
    fn of(engine: &RawEngine) -> Arc<Self> {
        engine.supervision(|| {
            let doubt = match engine.tail_doubt() {
                TailDoubt::None => None,
                TailDoubt::Crash => Some(Hold::Crash),
                TailDoubt::Cut => Some(Hold::Cut),
            };
            // A node stores a term before it acknowledges anything.
            let has_term = |id: &_| engine.vitals(*id, *id).is_ok_and(|it| it.term > 0);
            let (groups, mut unvoted): (BTreeSet<_>, BTreeSet<_>) =
                doubt.iter().flat_map(|_| engine.groups()).partition(has_term);
            let has_members = |id: &_| engine.vitals(*id, *id).is_ok_and(|it| it.last.index.0 > 0);
            unvoted.retain(|id| doubt == Some(Hold::Cut) && has_members(id));
            Self {
                core: Mutex::new(StoreCore::new(stores::load_registry(engine), doubt, groups, unvoted)),
                repair: SharedRepair::default(),
                pages: Mutex::default(),
                is_deleted: false.into(),
                is_scrub_paused: false.into(),
                may_be_stale: true.into(),
                warnings: Warnings::default(),
                has_recorded_going_on: Mutex::default(),
                adapter: OnceLock::new(),
            }
        })
    }
}

/// The one value of an adapter's own that all groups of a store share.
pub fn adapter_state<T: Default + Any + Send + Sync>(engine: &RawEngine) -> Arc<T> {
    let state = Store::of(engine).adapter.get_or_init(|| Arc::new(T::default())).clone();
    state.downcast().unwrap_or_default()
}

/// Whether the store has no threads, so that an adapter should start none either.
pub fn is_driven_by_caller(engine: &RawEngine) -> bool {
    engine.is_driven_by_caller()
}

/// Whether the store has ever had to catch up.
pub fn is_replacement(engine: &RawEngine) -> bool {
    engine.is_replacement()
}

/// For a peer's repair: the entries of a range that a recovering group retains beyond its log. Touches the disk if there are any.
pub fn retained_entries(engine: &RawEngine, group: GroupId, from: u64, to: u64) -> Result<Vec<Entry>, Error> {
    let from = from.max(engine.group(group)?.last.index.next().0);
    engine.read_retained(group, from..=to, ENTRY_BUDGET_BYTES as u64)
}

/// Like [`WriteBatch::external_snapshot`], for a state that is older than the corrupt snapshot that it replaces. The log must
/// continue it.
pub fn rewind_snapshot(batch: &mut WriteBatch, group: GroupId, id: LogId, digest: Digest) {
    batch.push(group, Op::Rewind(SnapshotPointer { id, owner: SnapshotOwner::External, digest }));
}

/// Pauses the scrub of a store without threads. A simulation's small store then keeps damage unnoticed, as a large one does.
pub fn pause_scrub(engine: &RawEngine, is_paused: bool) {
    Store::of(engine).is_scrub_paused.store(is_paused, Ordering::Relaxed);
}

struct State {
    core: GroupCore,
    cache: Cache,
    /// The time since Raft was allowed to start, until the next step.
    unattended: Option<Stopwatch>,
    /// The last term in which this node has recorded its own leadership.
    recorded_term: u64,
    /// The last committed term whose predecessors it has recorded.
    recorded_commit_term: u64,
    unrecorded: Option<Unrecorded>,
    /// A hash of the members to which the sightings were last reduced.
    sighted_members: u64,
}

/// One group under the store's supervisor.
pub struct Supervised {
    state: Mutex<State>,
    /// Held while the record of the sightings is updated. Nothing waits for it.
    sightings_turn: Mutex<()>,
    store: Arc<Store>,
    replica: Arc<RawReplica>,
    incarnation: Incarnation,
    /// The last index when the supervision began.
    initial_last: u64,
    node: u64,
}

impl Supervised {
    /// `node` is the number that stands for this node in configurations.
    pub fn new(replica: Arc<RawReplica>, incarnation: Incarnation, node: u64, library: Library) -> Self {
        let mut core = GroupCore::new(replica.log, node, library);
        core.had_earlier_replica = stores::generation_of(&replica.engine, replica.log).had_earlier_replica;
        let state = State {
            core,
            cache: Cache::default(),
            unattended: None,
            recorded_term: 0,
            recorded_commit_term: 0,
            unrecorded: Unrecorded::of(&replica.engine, replica.log),
            sighted_members: 0,
        };
        replica.engine.set_supervised();
        if library == Library::Openraft {
            replica.history.never_block();
        }
        let initial_last = replica.engine.group(replica.log).map_or(0, |status| status.last.index.0);
        warnings::warn_if_founding_is_incomplete(&replica, initial_last);
        let store = Store::of(&replica.engine);
        lock(&store.core).add_group(replica.log);
        Self {
            state: Mutex::new(state),
            sightings_turn: Mutex::default(),
            store,
            initial_last,
            replica,
            incarnation,
            node,
        }
    }

    pub fn replica(&self) -> &RawReplica {
        &self.replica
    }

    fn with<T>(&self, act: impl FnOnce(&mut GroupCore, &mut StoreCore) -> T) -> T {
        let mut state = lock(&self.state);
        act(&mut state.core, &mut lock(&self.store.core))
    }

    /// Returns whether the store has taken the record. Otherwise a later step or probe tries again.
    fn submit_record(&self, key: &[u8], value: Vec<u8>) -> bool {
        let RawReplica { engine, log, history, .. } = &*self.replica;
        let mut batch = WriteBatch::new();
        batch.expect_incarnation(*log, self.incarnation).put_record(*log, key, value);
        history
            .submit(engine, batch)
            .inspect_err(|error| tracing::debug!(%error, "a record will be stored later"))
            .is_ok()
    }

    /// Whether a record that only helps to detect faults may grow. It must not take the space of a vote or a new group.
    fn may_record_more(&self) -> bool {
        let is_full = self.replica.engine.is_state_nearly_full();
        if is_full {
            self.warn_of_full_state();
        }
        !is_full
    }

    /// Sets how long the group waits for absent peers after a cut write.
    pub fn set_peer_wait(&self, limit: Option<Duration>) {
        let seconds = limit.and_then(|limit| u32::try_from(limit.as_secs()).ok());
        lock(&self.state).core.peer_wait = seconds.unwrap_or(u32::MAX);
    }

    /// Reports that the application creates its Raft instance only once.
    pub fn set_keeps_raft(&self) {
        lock(&self.state).core.keeps_raft = true;
    }

    pub fn keeps_raft(&self) -> bool {
        lock(&self.state).core.keeps_raft
    }

    /// Makes a step stop Raft as soon as its state machine is no longer needed for a repair.
    pub fn shut_down(&self) {
        lock(&self.state).core.is_shutting_down = true;
    }

    pub fn is_shutting_down(&self) -> bool {
        lock(&self.state).core.is_shutting_down
    }

    /// Whether Raft may run although the group is recovering. It only applies the log, for a peer's repair.
    pub fn is_replaying(&self) -> bool {
        lock(&self.state).core.is_replaying()
    }

    /// Whether the store may have lost its last write when it was opened.
    pub fn was_in_doubt(&self) -> bool {
        lock(&self.store.core).was_in_doubt()
    }

    /// Reports that Raft has not started, because the log may lack entries that a peer can supply later.
    pub fn compare_again(&self) {
        lock(&self.state).core.compare_again();
    }

    /// Adds nodes that may be members.
    pub fn add_seeds(&self, nodes: impl IntoIterator<Item = u64>) {
        let core = &mut lock(&self.state).core;
        nodes.into_iter().for_each(|node| core.add_seed(node));
    }

    /// Begins a step. If this returns `true`, call [`Self::begin_round`] next.
    #[must_use]
    pub fn begin(&self, raft: Option<RaftState>, is_new_second: bool) -> bool {
        if is_new_second {
            self.replica.release_idle_snapshots();
            self.replica.count_missed_round(|node| self.peers().iter().any(|peer| peer.node == node));
        }
        let mut state = lock(&self.state);
        state.unattended = None;
        state.core.begin(&mut lock(&self.store.core), raft, is_new_second)
    }

    /// Reports how late this step is, so that slow calls do not prolong the waits that are counted in seconds.
    pub fn note_delay(&self, delay: Duration) {
        lock(&self.state).core.skip_seconds(u32::try_from(delay.as_secs()).unwrap_or(0));
    }

    /// Does what the whole store needs once a second. Touches the disk.
    pub fn begin_round(&self) {
        let engine = &self.replica.engine;
        if engine.is_deleted() {
            self.store.is_deleted.store(true, Ordering::SeqCst);
            // Whatever is written from now on is lost with the process.
            return engine.abandon();
        }
        if !self.store.is_scrub_paused.load(Ordering::Relaxed) {
            engine.scrub_unless_threaded();
        }
        if let Err(error) = engine.restore_identity() {
            tracing::warn!(%error, "the identity file is corrupt, and could not be repaired");
        }
        let is_low_on_space = engine.is_low_on_space();
        lock(&self.store.core).is_low_on_space = is_low_on_space;
        lock(&self.store.pages).expire();
        self.store.save_peers(engine, Urgency::NextRound);
        self.store.update_stale_mark(engine);
        self.record_wait();
        self.confirm_crashed_tail();
    }

    /// Reports Raft's state between two steps. Only a step reports that it has started.
    pub fn observe(&self, raft: Option<RaftState>) {
        let core = &mut lock(&self.state).core;
        if core.is_running() {
            core.observe(raft);
        }
    }

    /// While Raft is stopped, reports the last index of a state that the store does not have. A step may ask to save it.
    pub fn observe_unsaved(&self, index: Option<u64>) {
        lock(&self.state).core.observe_unsaved(index);
    }

    /// Reports that the application has begun to save its state at this index.
    pub fn on_save_begun(&self, index: u64) {
        lock(&self.state).core.on_save_begun(index);
    }

    /// Reports the running Raft's configuration. Touches the disk only to record that a member has left.
    pub fn observe_configuration(&self, configuration: Configuration) {
        let members = FxBuildHasher.hash_one((&configuration.voters, &configuration.learners));
        let mut state = lock(&self.state);
        state.core.set_configuration(configuration);
        let has_changed = state.sighted_members != members;
        drop(state);
        if has_changed && self.update_sightings(None) {
            lock(&self.state).sighted_members = members;
        }
    }

    /// Whether this node was bootstrapped with other voters than a peer has.
    pub fn has_other_voters(&self, peer: &Summary) -> bool {
        lock(&self.state).core.has_other_voters(peer)
    }

    pub fn configuration(&self) -> Configuration {
        lock(&self.state).core.configuration().clone()
    }

    /// What to do next in this step. Touches the disk only to record the group's history and generation, and a wait.
    pub fn next(&self) -> Result<Step, Fault> {
        let mut state = lock(&self.state);
        let Some(mut facts) = self.facts(&mut state)? else {
            // The group has been removed from the store.
            let directive =
                if state.core.is_running() { Directive::Stop } else { Directive::Wait(Obstacle::Failed) };
            lock(&self.store.core).confirm_tail(self.replica.log);
            return Ok(Step::Done(directive));
        };
        drop(state);
        self.record_history(&mut facts);
        self.record_generation(&facts);
        self.unlist(&facts);
        let mut state = lock(&self.state);
        let mut store = lock(&self.store.core);
        if store.registry.generation() != facts.store_generation {
            drop((store, state));
            return self.next();
        }
        let was_running = state.core.is_running();
        let step = state.core.next(&mut store, &facts);
        let has_diverged = step == Err(Fault::OtherHistory) && state.core.has_diverged();
        // A witness closes the gate after it has raised the generation under this lock, or has marked the group as diverged.
        let gate = &self.replica.engine.gate;
        if !facts.is_stale() && self.replica.history.in_memory() != Some(DIVERGED) {
            gate.remove(self.replica.log);
        } else if !was_running {
            gate.close(self.replica.log, self.incarnation);
            gate.set_open(self.replica.log, matches!(step, Ok(Step::Try(_))));
        }
        drop((store, state));
        if has_diverged {
            self.replica.mark_diverged();
        }
        if matches!(step, Ok(Step::Done(Directive::Wait(Obstacle::CutWrite { .. })))) {
            self.record_wait();
        }
        if let Ok(Step::Try(copy)) = step
            && let Remedy::FetchSnapshot { peer, .. } | Remedy::Ask(peer, Task::AdoptLog { .. }) = copy
            && facts.is_empty()
            && !self.take_leaderships(peer)
        {
            self.report(copy, Outcome::Failed);
            return self.next();
        }
        step
    }

    pub fn report(&self, remedy: Remedy, outcome: Outcome) {
        self.replica.engine.gate.set_open(self.replica.log, false);
        lock(&self.state).core.on_outcome(remedy, outcome);
    }

    /// Fails if the group or the store must stop.
    pub fn check(&self) -> Result<(), Fault> {
        if self.store.is_deleted.load(Ordering::SeqCst) { Err(Fault::Deleted) } else { self.replica.check() }
    }

    /// Makes the next step hear all peers.
    pub fn inquire(&self) {
        lock(&self.state).core.inquire();
    }

    /// Lets the peers know that this group no longer answers.
    pub fn withdraw(&self) {
        self.with(GroupCore::withdraw);
    }

    /// The number of seconds for which the group has been stepped.
    pub fn seconds(&self) -> u64 {
        lock(&self.state).core.seconds().into()
    }

    /// How long the group may put off its next step while it is not writing. This is zero unless the store has many groups.
    pub fn idle_delay(&self) -> Duration {
        Duration::from_secs(self.with(|core, store| core.skippable_steps(store)).into())
    }

    /// Whether the disk was nearly full when this round began.
    pub fn is_low_on_space(&self) -> bool {
        lock(&self.store.core).is_low_on_space
    }

    /// For how many seconds no peer has called any group of the store.
    pub fn seconds_since_call(&self) -> u32 {
        lock(&self.store.core).rounds_since_call()
    }

    /// Notes a Raft message, and returns whether it may be used.
    pub fn admits(&self, from: u64, allows_unsupervised: bool) -> bool {
        self.with(|core, store| {
            // An application that has not waited for the start must not vote on a log that may be incomplete.
            let is_premature = !core.is_running() && core.must_await_voters(store);
            core.admits(store, from, allows_unsupervised) && !is_premature && !core.is_replaying()
        })
    }

    /// Whether neither store keeps Raft from talking to a peer that has just answered.
    pub fn is_accepted_by(&self, node: u64) -> bool {
        self.with(|core, store| core.is_accepted_by(store, node))
    }

    /// Whether the store is neither stale nor a second copy, as far as is known.
    pub fn is_current(&self) -> bool {
        self.with(|core, store| core.is_current(store))
    }

    /// The peers that are known to be up. Their memberships and terms are not filled in.
    pub fn peers(&self) -> Vec<Summary> {
        self.with(|core, store| core.peer_outlines(store))
    }

    /// Whether a peer leads, and can commit without this node.
    pub fn is_dispensable(&self) -> bool {
        self.with(|core, store| core.is_dispensable(store))
    }

    /// Whether the configuration has a running quorum without this member. Raft knows `running` to be up.
    pub fn can_remove(&self, member: u64, configuration: &Configuration, running: &[u64]) -> bool {
        let mut peers = self.peers();
        peers.extend(running.iter().map(|&node| Summary {
            node,
            role: Role::Follower,
            ..Summary::default()
        }));
        Summary { node: self.node, ..Summary::default() }
            .with_configuration(configuration)
            .can_remove(member, &peers)
    }

    /// Whether compaction should wait for a replacement, within the bounds of [`Replica::compaction_limit`].
    pub fn is_log_fetched(&self) -> bool {
        let mut peers = self.peers();
        if peers.iter().all(|peer| !peer.is_recovering) && lock(&self.replica.pin).is_none() {
            return false;
        }
        // Raft itself supplies the others.
        peers.iter_mut().filter(|peer| !peer.is_recovering).for_each(|peer| peer.commit = u64::MAX);
        let own = self.with(|core, store| core.outline(store));
        self.replica.compaction_limit(Index(u64::MAX), &own, &peers).0 < u64::MAX
    }

    /// As [`Replica::compaction_limit`]. Touches the disk only to record the end of a term.
    pub fn compaction_limit(&self, wanted: u64) -> u64 {
        self.record_terms_before(wanted);
        let own = self.with(|core, store| core.outline(store));
        let own = Summary { is_low_on_space: self.replica.engine.is_low_on_space(), ..own };
        self.replica.compaction_limit(Index(wanted), &own, &self.peers()).0
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        self.replica.engine.gate.set_open(self.replica.log, false);
        self.withdraw();
    }
}
