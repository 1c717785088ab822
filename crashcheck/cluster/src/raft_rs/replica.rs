//! One raft-rs group on one node: how it is opened, started and stopped, and how its state machine is applied and saved.

use std::io::Read;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType};
use raft::{RawNode, ReadState, StateRole, Storage, StorageError};
use seawall::vfs::mem::MemVfs;
use seawall::{Engine, Error, GroupId, MergePolicy, SnapshotOwner, SnapshotPointer, Store};
use seawall_raft::{
    Fetch, Fetched, Group, Supervisor, UsageError, Writer, engine_error, is_recoverable, usage_error,
};

use super::machine::{External, Machine, members_of};
use super::ready::InFlight;
use super::transport::Mailbox;
use crate::application::{Context, End, View};
use crate::config::Home;
use crate::env::lock;
use crate::report::{Event, Excuse};
use crate::state::{Nodes, State};

/// The interval varies, or candidates would split their votes for a long time.
const RAFT_TICK_MS: std::ops::Range<u64> = 180..300;
pub(super) const ELECTION_TICKS: u64 = 5;
/// The key of the record that holds the state machine.
const STATE_KEY: &str = "state";

pub(super) struct Replica {
    pub(super) context: Arc<Context>,
    pub(super) id: u64,
    pub(super) supervisor: Option<Supervisor<MemVfs>>,
    pub(super) group: Group<MemVfs>,
    /// Absent until the supervisor lets it start, and after a refused `Ready`.
    pub(super) raw: Option<RawNode<Group<MemVfs>>>,
    /// It is kept while Raft is stopped.
    pub(super) machine: Machine,
    pub(super) mailbox: Mailbox,
    pub(super) reads: Vec<ReadState>,
    pub(super) in_flight: Vec<InFlight>,
    pub(super) next_step: Duration,
    pub(super) waiting: Option<String>,
    pub(super) end: Option<End>,
    next_tick: Duration,
    pub(super) starts: u64,
    external: Arc<External>,
    fetches: mpsc::Receiver<Fetch<MemVfs>>,
    fetched: Vec<Fetched<MemVfs>>,
}

/// The index of the state machine in a group's record, or 0.
pub(crate) fn recorded_index(store: &Store<MemVfs>, group: u64) -> u64 {
    store.record(GroupId(group), STATE_KEY).ok().flatten().map_or(0, |it| Machine::decode(&it).state.applied)
}

fn bootstrap(context: &Context, group: &Group<MemVfs>, id: u64, voters: &Nodes) -> raft::Result<()> {
    let machine = Machine { state: State::BOOTSTRAPPED, conf: ConfState::from((voters.clone(), [])) };
    let is_new = group.engine().group(GroupId(id)).is_ok_and(|it| !it.recovering && it.last.index.0 <= 1);
    if context.habits().home == Home::Records && is_new && group.record(STATE_KEY)?.is_none() {
        // As after a migration, the log is compacted and no snapshot has its data.
        if group.last_index()? == 0 {
            group.start_log_after(1, 1)?;
        }
        let mut writer = Writer::new(group.engine());
        writer.put_record(group, STATE_KEY, machine.encode())?;
        writer.applied(group, 1, &machine.conf)?;
        writer.submit()?.wait()?;
    }
    group.bootstrap(&machine.conf, &machine.state.to_snapshot(id, 100)).map(drop)
}

impl Replica {
    pub(super) fn open(
        context: &Arc<Context>,
        engine: &Arc<Engine<MemVfs>>,
        id: u64,
        first_voters: &Nodes,
    ) -> anyhow::Result<Self> {
        let habits = context.habits();
        let mut group = Group::open(engine, id)?;
        if habits.sends_chunks {
            group = group.in_chunks();
        }
        let (sender, fetches) = mpsc::channel();
        if let Some(recent) = habits.fetches_beyond {
            group = group.with_async_fetch(recent, move |fetch| drop(sender.send(fetch)));
        }
        let external =
            Arc::new(External { context: context.clone(), group: id, live: None.into(), wanted: 0.into() });
        if habits.home.is_external() {
            if group.initial_state().is_err_and(|error| usage_error(&error).is_some()) {
                context.env.count(Event::InstallInterrupted);
            }
            group = group.with_external_snapshots(external.clone())?;
        }
        if !first_voters.is_empty() {
            bootstrap(context, &group, id, first_voters)?;
        }
        let seeds = context.env.members(id).all();
        Ok(Self {
            context: context.clone(),
            id,
            supervisor: context.is_supervised.then(|| {
                Supervisor::new(&group, context.node)
                    .with_seeds(seeds)
                    .with_peer_wait(Some(context.env.config.peer_wait))
            }),
            machine: group
                .record(STATE_KEY)?
                .map_or_else(|| Machine::saved(context, id), |it| Machine::decode(&it)),
            group,
            raw: None,
            mailbox: Mailbox::default(),
            reads: Vec::new(),
            in_flight: Vec::new(),
            next_step: Duration::ZERO,
            waiting: None,
            end: None,
            next_tick: Duration::ZERO,
            starts: 0,
            external,
            fetches,
            fetched: Vec::new(),
        })
    }

    pub(super) fn view(&self) -> View {
        let raft = self.raw.as_ref().map(|raw| &raw.raft);
        View {
            is_running: raft.is_some(),
            starts: self.starts,
            repairs: 0,
            leads: raft.filter(|raft| raft.state == StateRole::Leader).map(|raft| raft.term),
            applied: if self.starts > 0 { self.machine.state.applied } else { 0 },
            requested_snapshot: raft.map_or(0, |raft| raft.pending_request_snapshot),
            waiting: self.waiting.clone(),
            end: self.end.clone(),
        }
    }

    /// Fails the run for an error that no injected fault explains.
    pub(super) fn check<T>(&self, result: raft::Result<T>) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        if self.is_restored_without_state(&error) {
            self.context
                .env
                .excuse(Excuse::ReportedDamage, format_args!("node {}: {error}", self.context.node));
            return None;
        }
        // The peers have committed another entry in the place of one that they had lost, and this node has applied.
        if let Some(&UsageError::StateMachineDiverged { applied, .. }) = usage_error(&error)
            && self.context.has_peer_forgotten(self.id, applied)
        {
            self.context
                .env
                .excuse(Excuse::AboveWatermark, format_args!("node {}: {error}", self.context.node));
            self.context.env.end();
            return None;
        }
        let cause = engine_error(&error);
        self.context.check_error(self.id, cause, &error);
        let excuse = cause.and_then(|cause| self.context.excuse_for(cause));
        let is_ahead_of_log = matches!(cause, Some(Error::CommitOutOfRange { .. }));
        assert!(
            excuse.is_none_or(|it| it == Excuse::BadSector) || is_ahead_of_log || is_recoverable(&error),
            "not recoverable: {error}"
        );
        if matches!(cause, Some(Error::NoSpace { .. })) {
            // The engine's threads would do this. A full disk may have no space for the rewritten segment.
            drop(self.group.engine().merge(&MergePolicy::EAGER));
        }
        None
    }

    /// Whether a replacement was to apply its log for a corrupt peer, and is refused because the application's state is gone.
    fn is_restored_without_state(&self, error: &raft::Error) -> bool {
        matches!(usage_error(error), Some(UsageError::StateMachineBehind { applied: 0, .. }))
            && self.context.disk.saved_index(self.id) == 0
            && self.context.has_had_corrupt_peer(self.id)
            && self.group.engine().group(GroupId(self.id)).is_ok_and(|status| status.recovering)
    }

    pub(super) fn stop(&mut self) {
        self.raw = None;
        self.reads.clear();
        self.in_flight.clear();
    }

    /// Ticks with an election timeout from the seed, instead of raft's own random one.
    pub(super) fn tick(&mut self, now: Duration) {
        if let Some(raw) = self.raw.as_mut().filter(|_| now >= self.next_tick) {
            self.next_tick = now + self.context.env.millis(RAFT_TICK_MS);
            let timeout = self.context.env.random(ELECTION_TICKS..2 * ELECTION_TICKS);
            raw.raft.set_randomized_election_timeout(timeout as usize);
            raw.tick();
        }
    }

    fn pointer(&self) -> Option<SnapshotPointer> {
        self.group.engine().snapshot(GroupId(self.id)).ok().flatten()
    }

    fn snapshot_index(&self) -> u64 {
        self.pointer().map_or(0, |pointer| pointer.id.index.0)
    }

    /// Replaces the state machine with the snapshot.
    pub(super) fn load(&mut self, index: u64, conf: ConfState) -> raft::Result<()> {
        self.machine = if self.pointer().is_some_and(|pointer| pointer.owner == SnapshotOwner::External) {
            Machine::saved(&self.context, self.id)
        } else {
            let mut bytes = Vec::new();
            self.group.snapshot_reader()?.read_to_end(&mut bytes).map_err(|error| {
                let fault = error.downcast::<seawall::SnapshotFault>().expect("a reader reports its fault");
                StorageError::Other(Box::new(Error::from(fault)))
            })?;
            Machine { state: State::from_snapshot(self.id, &bytes), conf }
        };
        assert_eq!(self.machine.state.applied, index, "the application did not get the snapshot");
        self.on_new_state();
        Ok(())
    }

    pub(super) fn on_new_state(&self) {
        self.context.observe(self.id, self.machine.state, &members_of(&self.machine.conf));
        match self.context.habits().home {
            // This fails only if the process is dead.
            Home::Durable => drop(self.context.disk.save(self.id, self.machine.to_saved())),
            Home::ExternalLive => *lock(&self.external.live) = Some(self.machine.clone()),
            _ => {}
        }
    }

    pub(super) fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            self.context.check_next_index(self.id, self.machine.state, entry.index);
            // A founding turns configuration changes into empty entries, so they have the same checksum.
            let mut checksum = 0;
            if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
                self.apply_change(
                    &ConfChangeV2::parse_from_bytes(&entry.data).expect("an entry was changed"),
                );
            } else {
                checksum = crc32fast::hash(&entry.data);
            }
            self.machine.state = self.machine.state.after(entry.term, checksum);
            self.on_new_state();
        }
        let applied = self.machine.state.applied;
        for read in self.reads.extract_if(.., |read| read.index <= applied) {
            let acknowledged = read.request_ctx.first_chunk().expect("a read has its context");
            self.context.serve_read(self.id, u64::from_le_bytes(*acknowledged), applied);
        }
    }

    fn apply_change(&mut self, change: &ConfChangeV2) {
        let raw = self.raw.as_mut().expect("entries come from a running Raft");
        self.machine.conf = raw.apply_conf_change(change).expect("only valid changes are proposed");
        // raft-rs leaves this to the application, and panics if a removed leader goes on.
        if raw.raft.state == StateRole::Leader && !members_of(&self.machine.conf).votes(self.context.node) {
            let term = raw.raft.term;
            raw.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Saves the state machine, and compacts all but the last `keep` entries that it covers.
    pub(super) fn snapshot(&self, keep: u64) -> raft::Result<()> {
        let Machine { state, conf } = &self.machine;
        // The state machine has not been loaded yet, or a repair has overtaken it.
        if state.applied < self.group.applied()?.max(self.context.disk.saved_index(self.id)).max(1) {
            return Ok(());
        }
        // Its start was refused, and its snapshot would be too.
        if self.starts == 0 && state.applied > self.group.last_index()? {
            return Ok(());
        }
        let is_wanted = self.group.snapshot_wanted().is_some() || !self.group.lost().is_empty();
        if self.context.habits().home.is_external() {
            self.context.disk.save(self.id, self.machine.to_saved())?;
            let mut writer = Writer::new(self.group.engine());
            writer.applied(&self.group, state.applied, conf)?;
            writer.submit()?.wait()?;
        } else if state.applied > self.snapshot_index() || is_wanted {
            let data = state.to_snapshot(self.id, self.context.env.config.snapshot_bytes);
            self.group.save_snapshot(state.applied, conf, &data)?;
        }
        self.context.env.count(Event::SnapshotSaved);
        let wanted = state.applied.saturating_sub(keep);
        self.group.compact(self.supervisor.as_ref().map_or(wanted, |it| it.compaction_limit(wanted)))
    }

    pub(super) fn snapshot_if_due(&self) {
        let habits = self.context.habits();
        let applied = self.machine.state.applied;
        let saved = if habits.home.is_external() {
            self.context.disk.saved_index(self.id)
        } else {
            self.snapshot_index()
        };
        let is_wanted = (saved + 1..=applied).contains(&self.external.wanted.load(Relaxed));
        if self.starts > 0
            && (is_wanted || habits.snapshot_every.is_some_and(|every| applied >= saved + every))
        {
            self.check(self.snapshot(self.context.env.config.kept_entries));
        }
    }

    /// Adds the state machine to the writer, if it is kept in a record and has changed.
    pub(super) fn save_record(&self, writer: &mut Writer<MemVfs>) -> raft::Result<()> {
        if self.context.habits().home == Home::Records && self.raw.is_some() && self.machine.state.applied > 0
        {
            let record = self.machine.encode();
            if self.group.record(STATE_KEY)?.as_ref() != Some(&record) {
                writer.put_record(&self.group, STATE_KEY, record)?;
                writer.applied(&self.group, self.machine.state.applied, &self.machine.conf)?;
            }
        }
        Ok(())
    }

    /// Does the work of a worker thread: delivers what it read in an earlier turn, and runs or drops the new fetches.
    pub(super) fn serve_fetches(&mut self) {
        let env = &self.context.env;
        for fetched in self.fetched.extract_if(.., |_| env.percent(75)) {
            if let Some(raw) = &mut self.raw {
                fetched.deliver(|context| raw.on_entries_fetched(context));
                env.count(Event::FetchDelivered);
            }
        }
        self.fetched.extend(self.fetches.try_iter().filter(|_| env.percent(95)).map(Fetch::run));
    }
}
