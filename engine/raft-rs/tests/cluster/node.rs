//! One node: an application that drives two Raft groups on one store, and handles errors as the crate documents.

use std::collections::VecDeque;
use std::io::Read;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use fastrand::Rng;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType, Message};
use raft::{Config, RawNode, ReadState, Ready, StateRole, Storage, StorageError};
use seawall::vfs::mem::MemVfs;
use seawall::{Compression, Engine, Error, GroupId, MergePolicy, SnapshotOwner, WriteBatch};
use seawall_raft::{Fetch, Fetched, Group, Supervisor, Writer, engine_error, is_recoverable, usage_error};

use crate::disk::Disk;
use crate::external::OwnStore;
use crate::judge::{Event, Judge, Machine};

mod boot;
mod supervision;

/// The id of the group that all nodes replicate. Each node also has a local group, of which it is the only voter.
pub(crate) const SHARED: u64 = 100;
const MAX_BATCH_BYTES: u32 = 4096;
/// How long to wait for a callback before the test fails.
const HANG: Duration = Duration::from_secs(60);
const ELECTION_TICKS: usize = 5;
/// The key of the record that holds the state machine.
const STATE: &str = "state";

/// Where a state machine survives a crash.
#[derive(Clone)]
enum Home {
    /// Only in the store's snapshot.
    Snapshot,
    /// Each applied entry is durable at once. This holds the state of the last process.
    Durable(Machine),
    /// In an application record, which is written with the applied index and the next `Ready`.
    Records,
    /// In the application's own store, with external snapshots.
    External(Arc<OwnStore>),
}

/// The ways to handle a `Ready` that raft-rs allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// Persists, applies, advances, and saves the commit index of the light ready.
    SavesCommit,
    /// Does not save the commit index of the light ready.
    SkipsCommit,
    /// Applies the committed entries, and may snapshot them, before it persists the rest of the `Ready`.
    AppliesFirst,
    /// Uses `advance_append_async`, and `on_persist_ready` some turns later.
    Async,
}

/// A ready that was submitted and is not known to be durable.
struct InFlight {
    number: u64,
    messages: Vec<Message>,
}

/// One group on one node.
pub(crate) struct Replica {
    pub(crate) id: u64,
    pub(crate) supervisor: Supervisor<MemVfs>,
    pub(crate) group: Group<MemVfs>,
    /// Absent until the supervisor lets it start, and after a refused `Ready`.
    pub(crate) raw: Option<RawNode<Group<MemVfs>>>,
    pub(crate) machine: Machine,
    home: Home,
    reads: Vec<ReadState>,
    in_flight: VecDeque<InFlight>,
    fetches: mpsc::Receiver<Fetch<MemVfs>>,
    fetched: Vec<Fetched<MemVfs>>,
}

/// The in-memory state of a node, which a crash destroys.
pub(crate) struct Process {
    /// The shared group, then the local one.
    pub(crate) replicas: [Replica; 2],
    pub(crate) engine: Arc<Engine<MemVfs>>,
    /// One for each asynchronous write.
    callbacks: Vec<mpsc::Receiver<raft::Result<()>>>,
    out_of_space: bool,
}

pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) disk: Disk,
    pub(crate) process: Option<Process>,
    style: Style,
    compression: Compression,
    is_replacement: bool,
    /// Whether it also bootstraps the shared group in a replacement store, which otherwise starts empty.
    always_bootstraps: bool,
    /// Such damage can hit any record, and so the local group too.
    pub(crate) has_zeroed_sector: bool,
    in_chunks: bool,
    /// Entries that are this far from the end of the log are fetched asynchronously.
    fetches_beyond: Option<u64>,
    homes: [Home; 2],
    /// A snapshot is saved when this many entries were applied since the last one.
    snapshot_every: u64,
}

/// The context for one iteration of a node's event loop.
struct Turn<'a> {
    disk: &'a Disk,
    judge: &'a mut Judge,
    out: Vec<Message>,
    out_of_space: bool,
}

impl Turn<'_> {
    fn send(&mut self, messages: Vec<Message>) {
        if !self.disk.is_dead() {
            self.out.extend(messages);
        }
    }

    /// Fails the test for an error that no injected fault explains.
    fn check<T>(&mut self, replica: &Replica, result: raft::Result<T>) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(_) if self.disk.is_dead() => return None,
            Err(error) => error,
        };
        let is_corrupt = !replica.group.lost().is_empty();
        match engine_error(&error) {
            Some(Error::NoSpace { .. }) if self.disk.is_limited() => self.out_of_space = true,
            Some(Error::OutOfDescriptors { .. }) if self.disk.has_no_descriptors() => {}
            Some(Error::Blocked { .. } | Error::Damaged { .. } | Error::Snapshot { .. }) if is_corrupt => {}
            _ => panic!("group {} must stop: {error}", replica.id),
        }
        assert!(is_recoverable(&error), "{error}");
        None
    }

    /// Gives up a `Ready` and its `RawNode`. A later turn starts a new one.
    fn refuse(&mut self, replica: &mut Replica, error: raft::Error) {
        match engine_error(&error) {
            Some(Error::NoSpace { .. }) => self.judge.count(Event::WriteRefusedOnFullDisk),
            Some(Error::OutOfDescriptors { .. }) => self.judge.count(Event::WriteWithoutDescriptor),
            _ => {}
        }
        self.check::<()>(replica, Err(error));
        replica.stop();
    }
}

impl Replica {
    pub(crate) fn stop(&mut self) {
        self.raw = None;
        self.reads.clear();
        self.in_flight.clear();
    }

    fn start(&mut self, node: u64, judge: &mut Judge) -> raft::Result<()> {
        let is_first = self.machine.applied == 0;
        let mut machine = self.machine.clone();
        if let Home::External(store) = &self.home
            && store.state().durable.applied > machine.applied
        {
            machine = store.state().durable.clone();
        }
        // If so, nothing but the store tells raft where to start.
        let is_stored = is_first && machine.applied == self.group.applied()?;
        let group = match machine.applied {
            applied if applied == 0 || is_stored => self.group.clone(),
            applied => self.group.clone().resume_at(applied, &machine.conf)?,
        };
        let conf = group.initial_state()?.conf_state;
        judge.observe_configuration(self.id, group.applied()?, conf.clone());
        if is_first && let Some(record) = group.record(STATE)? {
            machine = Machine::from_record(conf.clone(), &record);
        }
        if group.must_load_snapshot()? {
            self.load(group.applied()?, conf, judge)?;
        } else {
            assert_eq!(machine.applied, group.applied()?, "raft would not start where the state machine is");
            match self.home {
                Home::Records if is_first => judge.count(Event::RestartFromRecords),
                Home::External(_) if is_stored && machine.applied > 1 => {
                    judge.count(Event::RestartFromStoredAppliedIndex)
                }
                _ => {}
            }
            judge.observe(self.id, &machine);
            self.machine = machine;
        }
        if group.engine().group(GroupId(self.id)).unwrap().commit.0 < self.machine.applied {
            judge.count(Event::RestartWithCommitBehindApplied);
        }
        let config = Config {
            id: node,
            applied: group.applied()?,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: 1,
            max_size_per_msg: 3000,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        self.raw = Some(RawNode::new(&config, group, &slog::Logger::root(slog::Discard, slog::o!()))?);
        Ok(())
    }

    /// Replaces the state machine with the stored snapshot.
    fn load(&mut self, index: u64, conf: ConfState, judge: &mut Judge) -> raft::Result<()> {
        if let Home::External(store) = &self.home
            && self.group.engine().snapshot(GroupId(self.id)).unwrap().unwrap().owner
                == SnapshotOwner::External
        {
            self.machine = store.state().durable.clone();
            assert_eq!(self.machine.applied, index, "the application did not get the snapshot");
            judge.count(Event::ExternalSnapshotInstalled);
            judge.observe(self.id, &self.machine);
            return Ok(());
        }
        let mut bytes = Vec::new();
        self.group.snapshot_reader()?.read_to_end(&mut bytes).map_err(|e| {
            let fault = e.downcast::<seawall::SnapshotFault>().unwrap();
            StorageError::Other(Box::new(Error::from(fault)))
        })?;
        self.machine = Machine::from_bytes(self.id, index, conf, &bytes);
        judge.observe(self.id, &self.machine);
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>, judge: &mut Judge) {
        for entry in entries {
            let is_new = entry.index > judge.acknowledged(self.id);
            self.machine.apply(&entry);
            if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
                let mut change = ConfChangeV2::default();
                change.merge_from_bytes(&entry.data).unwrap();
                self.machine.conf = self.raw.as_mut().unwrap().apply_conf_change(&change).unwrap();
                let is_joint = !self.machine.conf.voters_outgoing.is_empty();
                judge.count(if is_joint { Event::JointConsensus } else { Event::MembershipChanged });
            } else if entry.data.len() as u64 + 1 == self.group.engine().max_entry_bytes() {
                judge.count(Event::LargestEntryApplied);
            } else if is_new && !entry.data.is_empty() {
                judge.count(Event::WriteAcknowledged);
            }
            judge.observe(self.id, &self.machine);
        }
        for read in self.reads.extract_if(.., |read| read.index <= self.machine.applied) {
            judge.serve_read(usize::from_le_bytes(read.request_ctx.try_into().unwrap()), &self.machine);
        }
    }

    /// Snapshots the state machine, and compacts all but the last `keep` entries that the snapshot covers.
    pub(crate) fn snapshot(&self, keep: u64) -> raft::Result<()> {
        let Machine { applied, conf, .. } = &self.machine;
        // The state machine has not been loaded yet, or a repair has overtaken it.
        if *applied < self.group.applied()?.max(1) {
            return Ok(());
        }
        if let Home::External(store) = &self.home {
            if *applied < store.state().durable.applied {
                return Ok(());
            }
            store.save(self.machine.clone())?;
            let mut writer = Writer::new(self.group.engine());
            writer.applied(&self.group, *applied, conf)?;
            writer.submit()?.wait()?;
            return self.group.compact(self.supervisor.compaction_limit(applied.saturating_sub(keep)));
        }
        let is_wanted = self.group.snapshot_wanted().is_some() || !self.group.lost().is_empty();
        if *applied > self.snapshot_index() || is_wanted {
            self.group.save_snapshot(*applied, conf, &self.machine.to_bytes(self.id))?;
        }
        self.group.compact(self.supervisor.compaction_limit(self.snapshot_index().saturating_sub(keep)))
    }

    fn snapshot_index(&self) -> u64 {
        self.group.engine().snapshot(GroupId(self.id)).unwrap().map_or(0, |pointer| pointer.id.index.0)
    }

    /// Adds the state machine to the writer, if it is kept in records and has changed.
    fn save_records(&self, writer: &mut Writer<MemVfs>) {
        let record = self.machine.to_record();
        if matches!(self.home, Home::Records)
            && self.raw.is_some()
            && self.group.record(STATE).unwrap().as_ref() != Some(&record)
        {
            writer.put_record(&self.group, STATE, record).unwrap();
            writer.applied(&self.group, self.machine.applied, &self.machine.conf).unwrap();
        }
    }

    /// Plays the worker thread: delivers what it read in an earlier turn, and runs the new fetches.
    fn serve_fetches(&mut self, rng: &mut Rng, judge: &mut Judge) {
        for fetched in self.fetched.extract_if(.., |_| rng.u8(..4) > 0) {
            if let Some(raw) = &mut self.raw {
                let before = raw.raft.msgs.len();
                fetched.deliver(|context| raw.on_entries_fetched(context));
                if raw.raft.msgs[before..].iter().any(|message| !message.entries.is_empty()) {
                    judge.count(Event::FetchDelivered);
                }
            }
        }
        for fetch in self.fetches.try_iter() {
            match rng.u8(..20) {
                0 => judge.count(Event::FetchDropped),
                _ => self.fetched.push(fetch.run()),
            }
        }
    }

    fn snapshot_if_due(&self, every: u64, turn: &mut Turn<'_>) {
        let mut wanted = None;
        if let Home::External(store) = &self.home {
            let mut state = store.state();
            state.live.iter_mut().for_each(|live| live.clone_from(&self.machine));
            wanted =
                Some(state.wanted).filter(|index| state.live.is_none() && *index > state.durable.applied);
            (0..std::mem::take(&mut state.served))
                .for_each(|_| turn.judge.count(Event::ExternalSnapshotServed));
        }
        let is_wanted = wanted.is_some_and(|index| index <= self.machine.applied);
        if is_wanted || self.machine.applied >= self.snapshot_index() + every {
            let saved = self.snapshot(self.machine.applied % 3);
            if turn.check(self, saved).is_some() {
                turn.judge.count(if is_wanted { Event::SnapshotWanted } else { Event::Compacted });
            }
        }
    }

    /// Takes a `Ready` and gives it to the writer.
    fn begin(&mut self, writer: &mut Writer<MemVfs>, turn: &mut Turn<'_>) -> Option<Ready> {
        let raw = self.raw.as_mut().filter(|raw| raw.has_ready())?;
        let mut ready = raw.ready();
        turn.send(ready.take_messages());
        self.reads.extend(ready.take_read_states());
        if ready.entries().iter().map(|entry| entry.data.len()).sum::<usize>() > MAX_BATCH_BYTES as usize {
            turn.judge.count(Event::ReadyLargerThanBatch);
        }
        let mut added = writer.ready(&self.group, &ready);
        if added.is_ok() && !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            added = self.load(metadata.index, metadata.get_conf_state().clone(), turn.judge);
            turn.judge.count(Event::SnapshotInstalled);
        }
        added.map(|()| ready).map_err(|error| turn.refuse(self, error)).ok()
    }

    /// Finishes a `Ready` that is durable, and returns the commit index of the light ready.
    fn advance(&mut self, mut ready: Ready, turn: &mut Turn<'_>) -> Option<u64> {
        self.apply(ready.take_committed_entries(), turn.judge);
        turn.send(ready.take_persisted_messages());
        let mut light = self.raw.as_mut()?.advance(ready);
        turn.send(light.take_messages());
        self.apply(light.take_committed_entries(), turn.judge);
        self.raw.as_mut()?.advance_apply();
        light.commit_index()
    }

    fn advance_async(&mut self, mut ready: Ready, turn: &mut Turn<'_>) -> Option<()> {
        self.apply(ready.take_committed_entries(), turn.judge);
        self.in_flight
            .push_back(InFlight { number: ready.number(), messages: ready.take_persisted_messages() });
        let (raw, has_snapshot) = (self.raw.as_mut()?, !ready.snapshot().is_empty());
        raw.advance_append_async(ready);
        if !has_snapshot {
            raw.advance_apply();
        }
        Some(())
    }

    fn on_persisted(&mut self, turn: &mut Turn<'_>) {
        let Some(raw) = &mut self.raw else { return };
        for InFlight { number, messages } in self.in_flight.drain(..) {
            raw.on_persist_ready(number);
            turn.send(messages);
        }
        raw.advance_apply();
    }
}

impl Process {
    /// Handles one `Ready` of each group, with one writer. `None` if the process died.
    fn handle_readies(&mut self, node: (Style, u64), rng: &mut Rng, turn: &mut Turn<'_>) -> Option<()> {
        let (style, snapshot_every) = node;
        let mut writer = Writer::new(&self.engine);
        let mut readies = self.replicas.each_mut().map(|replica| replica.begin(&mut writer, turn));
        if style == Style::AppliesFirst {
            for (replica, ready) in self.replicas.iter_mut().zip(&mut readies) {
                replica
                    .apply(ready.as_mut().map(Ready::take_committed_entries).unwrap_or_default(), turn.judge);
                replica.snapshot_if_due(snapshot_every, turn);
            }
        }
        self.replicas.iter().for_each(|replica| replica.save_records(&mut writer));
        let (written, refused) = turn.check(&self.replicas[1], writer.submit_partial())?;
        for refused in refused {
            let slot = usize::from(refused.group != SHARED);
            readies[slot] = None;
            turn.refuse(&mut self.replicas[slot], refused.error);
        }
        if style == Style::Async {
            // Raft must not be ticked between a snapshot and its `on_persist_ready`.
            let has_snapshot = readies.iter().flatten().any(|ready| !ready.snapshot().is_empty());
            let (sender, receiver) = mpsc::channel();
            written.on_durable(move |result| drop(sender.send(result)));
            self.callbacks.push(receiver);
            for (replica, ready) in self.replicas.iter_mut().zip(readies) {
                ready.and_then(|ready| replica.advance_async(ready, turn));
            }
            return if has_snapshot || rng.bool() { self.complete_writes(turn) } else { Some(()) };
        }
        turn.check(&self.replicas[1], written.wait())?;
        let mut writer = Writer::new(&self.engine);
        for (replica, ready) in self.replicas.iter_mut().zip(readies) {
            let commit = ready.and_then(|ready| replica.advance(ready, turn));
            if let Some(commit) = commit.filter(|_| style == Style::SavesCommit) {
                writer.commit(&replica.group, commit).unwrap();
            }
        }
        turn.check(&self.replicas[1], writer.submit().and_then(|written| written.wait()))
    }

    /// Does the work of the engine's commit thread, and tells raft what the callbacks report.
    fn complete_writes(&mut self, turn: &mut Turn<'_>) -> Option<()> {
        self.flush();
        for callback in std::mem::take(&mut self.callbacks) {
            turn.check(&self.replicas[1], callback.recv_timeout(HANG).unwrap())?;
        }
        self.replicas.iter_mut().for_each(|replica| replica.on_persisted(turn));
        Some(())
    }

    /// Errors are left to the next write, which fails too.
    pub(crate) fn flush(&self) {
        let _ = self.engine.write_timeout(WriteBatch::new(), HANG).map(|ticket| ticket.wait());
    }
}

impl Node {
    pub(crate) fn shared(&self) -> Option<&Replica> {
        Some(&self.process.as_ref().filter(|_| !self.disk.is_dead())?.replicas[0])
    }

    pub(crate) fn raw(&mut self, group: u64) -> Option<&mut RawNode<Group<MemVfs>>> {
        let process = self.process.as_mut().filter(|_| !self.disk.is_dead())?;
        process.replicas[usize::from(group != SHARED)].raw.as_mut()
    }

    /// Ticks the shared group, with an election timeout from the seed instead of raft's own random one.
    pub(crate) fn tick(&mut self, rng: &mut Rng) {
        if let Some(raw) = self.raw(SHARED) {
            raw.raft.set_randomized_election_timeout(rng.usize(ELECTION_TICKS..2 * ELECTION_TICKS));
            raw.tick();
        }
    }

    /// Runs the application's loop once, and returns the messages that it sends.
    pub(crate) fn turn(&mut self, rng: &mut Rng, judge: &mut Judge) -> Vec<Message> {
        let Some(process) = self.process.as_mut().filter(|_| !self.disk.is_dead()) else { return Vec::new() };
        let mut turn = Turn { disk: &self.disk, judge, out: Vec::new(), out_of_space: false };
        // The local group is not ticked. Raft skips a campaign while it cannot read its unapplied entries, so try again.
        if let Some(raw) =
            process.replicas[1].raw.as_mut().filter(|raw| raw.raft.state == StateRole::Follower)
        {
            raw.campaign().unwrap();
        }
        process.replicas[0].serve_fetches(rng, turn.judge);
        let last = process.replicas[0].group.last_index().unwrap();
        if process.handle_readies((self.style, self.snapshot_every), rng, &mut turn).is_none() {
            return turn.out;
        }
        for replica in &process.replicas {
            replica.snapshot_if_due(self.snapshot_every, &mut turn);
            let error = replica.group.take_read_error();
            assert_eq!(error.as_ref().and_then(usage_error), None);
            match error.as_ref().and_then(engine_error) {
                Some(Error::NoSnapshot { .. }) => panic!("a snapshot was needed, and not requested"),
                Some(Error::OutOfDescriptors { .. }) => turn.judge.count(Event::ReadWithoutDescriptor),
                Some(Error::Damaged { .. } | Error::Snapshot { .. }) if !self.disk.is_dead() => {
                    turn.judge.count(Event::CorruptionHiddenFromRaft);
                }
                _ => {}
            }
        }
        if turn.out_of_space {
            process.out_of_space = true;
            // The engine's threads would do this. A full disk may have no room for the rewritten segment.
            let _ = process.engine.merge(&MergePolicy::EAGER);
        } else if process.replicas[0].group.last_index().unwrap() > last + 1
            && std::mem::take(&mut process.out_of_space)
            && self.disk.is_limited()
        {
            turn.judge.count(Event::WriteAfterFreeingSpace);
        }
        turn.out
    }
}
