//! A small key-value cluster that uses the supervisor as the guide describes, for tests that script their faults.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};
use std::sync::{Arc, Mutex};

use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType};
use raft::eraftpb::{Message, MessageType, Snapshot, SnapshotMetadata};
use raft::{Config, RawNode, SnapshotStatus, StateRole, StorageError};
use seawall::replica::Fault;
use seawall::vfs::mem::MemVfs;
use seawall::{CreateOptions, Driver, Engine, GroupId, GroupStatus, Options, WriteBatch};
use seawall_raft::engine_error;
use seawall_raft::{Action, ExternalSnapshots, Group, Running, StateMachine, Supervisor, Wait, Writer};
use seawall_testkit::fixtures::{durably, new_store};

mod copies;
mod ctrl;
mod forks;
mod founding;
mod lost_commits;
mod many_groups;
mod many_replacements;
mod peers;
mod repair;
mod stores;

const GROUP: GroupId = GroupId(1);
const SECTOR: usize = 4096;
const MAX_ROUNDS: usize = 300;
/// A running group is stepped in one of this many rounds.
const ROUNDS_PER_STEP: usize = 5;

/// Where the state machine survives a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    StoredSnapshots,
    /// It is durable, and the store has its applied index and its snapshots.
    AppliedIndex,
    ExternalSnapshots,
}

const MODES: [Mode; 3] = [Mode::StoredSnapshots, Mode::AppliedIndex, Mode::ExternalSnapshots];

/// The state machine: all commands, one after the other.
#[derive(Clone, Default)]
struct State {
    applied: u64,
    term: Option<u64>,
    conf: ConfState,
    data: Vec<u8>,
}

impl State {
    fn of(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        Self {
            applied: metadata.index,
            term: Some(metadata.term),
            conf: metadata.get_conf_state().clone(),
            data: snapshot.data.to_vec(),
        }
    }
}

impl StateMachine for State {
    fn applied(&self) -> (u64, ConfState) {
        (self.applied, self.conf.clone())
    }

    fn applied_term(&self) -> Option<u64> {
        self.term
    }

    fn load(&mut self, metadata: &SnapshotMetadata, reader: &mut dyn BufRead) -> io::Result<()> {
        let mut data = Vec::new();
        reader.read_to_end(&mut data)?;
        let conf = metadata.get_conf_state().clone();
        *self = Self { applied: metadata.index, term: Some(metadata.term), conf, data };
        Ok(())
    }
}

#[derive(Default)]
struct Durable(Mutex<State>);

impl Durable {
    fn get(&self) -> State {
        self.0.lock().unwrap().clone()
    }
}

impl ExternalSnapshots for Durable {
    fn snapshot(&self, min_index: u64, _: u64) -> raft::Result<Snapshot> {
        let state = Some(self.get()).filter(|state| state.applied >= min_index);
        let State { applied, conf, data, .. } = state.ok_or(StorageError::SnapshotTemporarilyUnavailable)?;
        let mut snapshot = Snapshot { data: data.into(), ..Snapshot::default() };
        snapshot.mut_metadata().index = applied;
        snapshot.mut_metadata().set_conf_state(conf);
        Ok(snapshot)
    }

    fn install(&self, snapshot: &Snapshot) -> raft::Result<()> {
        *self.0.lock().unwrap() = State::of(snapshot);
        Ok(())
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(self.get().applied)
    }
}

/// What a node leaves behind when it is killed.
struct Remains {
    vfs: MemVfs,
    state: State,
}

impl Remains {
    fn empty(cluster: u64, node: u64, replacement: bool) -> Self {
        let options =
            CreateOptions { segment_bytes: 256 << 10, replacement, ..CreateOptions::new(cluster, node) };
        Self { vfs: new_store(&options), state: State::default() }
    }

    fn copy(&self) -> Self {
        Self { vfs: self.vfs.copy(), state: self.state.clone() }
    }

    /// The sectors that hold a part of a [`command`].
    fn sectors_of(&self, nth: u8, suffix: &str) -> Vec<(String, u64)> {
        let (image, command, mut sectors) = (self.vfs.image(), command(nth), Vec::new());
        let parts: BTreeSet<_> = command.windows(16).collect();
        for path in image.files.keys().filter(|path| path.ends_with(suffix)) {
            let bytes = image.read(path).unwrap();
            let has_part = |sector: &[u8]| sector.chunks(16).any(|part| parts.contains(part));
            let found = bytes.chunks(SECTOR).enumerate().filter(|(_, sector)| has_part(sector));
            sectors.extend(found.map(|(nth, _)| (path.clone(), (nth * SECTOR) as u64)));
        }
        assert!(!sectors.is_empty(), "command {nth} is in no {suffix} file");
        sectors
    }

    fn zero(&self, sectors: &[(String, u64)]) {
        for (path, offset) in sectors {
            let file = self.vfs.open(path).unwrap();
            let len = SECTOR.min((file.len().unwrap() - offset) as usize);
            file.write_at(&vec![0; len], *offset).unwrap();
            file.sync_data().unwrap();
        }
    }
}

fn command(nth: u8) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(nth.into());
    (0..1000).map(|_| rng.u8(..)).collect()
}

fn commands(all: impl IntoIterator<Item = u8>) -> Vec<u8> {
    all.into_iter().flat_map(command).collect()
}

struct Member {
    raw: Option<RawNode<Group<MemVfs>>>,
    supervisor: Supervisor<MemVfs>,
    group: Group<MemVfs>,
    vfs: MemVfs,
    mode: Mode,
    state: State,
    durable: Arc<Durable>,
    has_started: bool,
    wait: Option<Wait>,
    fault: Option<Fault>,
}

impl Member {
    fn open(id: u64, remains: Remains, mode: Mode) -> Self {
        Self::open_with(id, remains, mode, None)
    }

    /// With a cluster id, it uses the automatic intent.
    fn open_with(id: u64, Remains { vfs, state }: Remains, mode: Mode, cluster: Option<u64>) -> Self {
        let options =
            Options { driver: Driver::Caller, zstd_level: None, chunk_bytes: 1024, ..Options::default() };
        let builder = Engine::builder().options(options);
        let opened = if let Some(cluster) = cluster {
            let create = CreateOptions { segment_bytes: 256 << 10, ..CreateOptions::new(cluster, id) };
            builder.open_auto_in(vfs.clone(), &create)
        } else {
            builder.open_in(vfs.clone())
        };
        let engine = Arc::new(opened.unwrap().0);
        let (mut group, durable) = (Group::open(&engine, GROUP.0).unwrap(), Arc::new(Durable(state.into())));
        if mode == Mode::ExternalSnapshots {
            group = group.with_external_snapshots(durable.clone()).unwrap();
        }
        let (supervisor, (raw, state, has_started, wait, fault)) =
            (Supervisor::new(&group, id), Default::default());
        Self { raw, supervisor, group, vfs, mode, state, durable, has_started, wait, fault }
    }

    fn status(&self) -> GroupStatus {
        self.group.engine().group(GROUP).unwrap()
    }

    fn flush(&self) {
        durably(self.group.engine(), &WriteBatch::new());
    }

    fn start(&mut self, id: u64) -> raft::Result<()> {
        if self.durable.get().applied > self.state.applied {
            self.state = self.durable.get();
        }
        let config = Config {
            election_tick: 4,
            heartbeat_tick: 1,
            max_election_tick: 99,
            pre_vote: true,
            ..Config::new(id)
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        self.raw = Some(self.group.start(&config, &mut self.state, &logger)?);
        self.has_started = true;
        Ok(())
    }

    fn snapshot(&self, keep: u64) {
        let State { applied, conf, data, .. } = &self.state;
        if self.mode != Mode::ExternalSnapshots {
            self.group.save_snapshot(*applied, conf, data).unwrap();
        }
        self.group.compact(self.supervisor.compaction_limit(applied.saturating_sub(keep))).unwrap();
    }

    fn act(&mut self, id: u64, action: Result<Action, Fault>) {
        self.wait = None;
        match action {
            Ok(Action::Start) => {
                self.start(id).unwrap_or_else(|e| assert!(!self.group.lost().is_empty(), "{e}"))
            }
            Ok(Action::Wait(Wait::Failed(error))) => panic!("node {id}: {error}"),
            Ok(Action::Wait(reason)) => self.wait = Some(reason),
            Ok(Action::Continue) => {}
            Ok(Action::Stop) => self.raw = None,
            Ok(Action::Snapshot) => self.snapshot(0),
            Ok(Action::TransferLeader(to)) => self.raw.as_mut().unwrap().transfer_leader(to),
            Ok(Action::Propose(token)) => self.raw.as_mut().unwrap().propose(token, Vec::new()).unwrap(),
            Err(fault) => (self.raw, self.fault) = (None, Some(fault)),
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            assert_eq!(entry.index, self.state.applied + 1);
            self.state.applied = entry.index;
            self.state.term = Some(entry.term);
            if entry.get_entry_type() == EntryType::EntryNormal {
                self.state.data.extend(&entry.data[..]);
            } else {
                let mut change = ConfChangeV2::default();
                change.merge_from_bytes(&entry.data).unwrap();
                self.state.conf = self.raw.as_mut().unwrap().apply_conf_change(&change).unwrap();
            }
        }
    }

    fn handle_ready(&mut self) -> Option<Vec<Message>> {
        let mut ready = self.raw.as_mut().filter(|raw| raw.has_ready())?.ready();
        let mut writer = Writer::new(self.group.engine());
        if let Err(error) = writer.ready(&self.group, &ready).and_then(|()| writer.submit()?.wait()) {
            let is_held = matches!(engine_error(&error), Some(seawall::Error::Recovering { .. }));
            assert!(is_held || !self.group.lost().is_empty(), "{error}");
            self.raw = None;
            return None;
        }
        if !ready.snapshot().is_empty() {
            self.state = State::of(ready.snapshot());
        }
        self.apply(ready.take_committed_entries());
        let mut out = [ready.take_messages(), ready.take_persisted_messages()].concat();
        let (mut light, mut writer) = (self.raw.as_mut()?.advance(ready), Writer::new(self.group.engine()));
        out.extend(light.take_messages());
        self.apply(light.take_committed_entries());
        self.raw.as_mut()?.advance_apply();
        light.commit_index().inspect(|commit| writer.commit(&self.group, *commit).unwrap());
        if self.mode != Mode::StoredSnapshots {
            self.durable.0.lock().unwrap().clone_from(&self.state);
            writer.applied(&self.group, self.state.applied, &self.state.conf).unwrap();
        }
        writer.submit().unwrap().wait().unwrap();
        if self.mode != Mode::StoredSnapshots {
            // No peer can supply a record, so it must not share a sector with an entry that a test destroys.
            self.flush();
        }
        Some(out)
    }
}

struct Sim {
    mode: Mode,
    members: BTreeMap<u64, Member>,
    rounds: usize,
    /// The nodes that neither send nor receive Raft messages.
    muted: BTreeSet<u64>,
    /// Every nth call between supervisors fails, unless this is 0.
    fails_every: usize,
    /// The nodes that answer no call, as if they had no supervisor.
    unsupervised: BTreeSet<u64>,
    calls: usize,
    reply_bytes: usize,
}

impl Sim {
    fn of(mode: Mode, stores: impl IntoIterator<Item = (u64, Remains)>) -> Self {
        let members = stores.into_iter().map(|(id, remains)| (id, Member::open(id, remains, mode))).collect();
        Self {
            mode,
            members,
            rounds: 0,
            muted: BTreeSet::new(),
            fails_every: 0,
            unsupervised: BTreeSet::new(),
            calls: 0,
            reply_bytes: 0,
        }
    }

    /// A new cluster 1 of the nodes 1 to `size`.
    fn new(mode: Mode, size: u64) -> Self {
        let sim = Self::of(mode, (1..=size).map(|id| (id, Remains::empty(1, id, false))));
        for member in sim.members.values() {
            member.group.bootstrap(&ConfState::from((1..=size, [])), b"").unwrap();
        }
        sim
    }

    fn boot(&mut self, id: u64, remains: Remains) {
        self.members.insert(id, Member::open(id, remains, self.mode));
    }

    /// Kills a node that has been idle for long enough that the engine has stored its durable watermark.
    fn kill(&mut self, id: u64) -> Remains {
        let member = self.members.remove(&id).unwrap();
        member.flush();
        member.group.engine().maintain().unwrap();
        Remains { vfs: member.vfs.copy(), state: member.durable.get() }
    }

    fn step(&mut self, id: u64) {
        let member = &self.members[&id];
        let action = member.supervisor.step(member.raw.as_ref().map(Running::of), |to, request| {
            self.calls += 1;
            let has_rpc = !self.unsupervised.contains(&id) && !self.unsupervised.contains(&to);
            let peer = self.members.get(&to).filter(|peer| has_rpc && peer.fault.is_none());
            let reply =
                peer.filter(|_| !self.calls.is_multiple_of(self.fails_every))?.supervisor.serve(request);
            assert!(request.len().max(reply.len()) <= 1 << 20);
            self.reply_bytes += reply.len();
            Some(reply)
        });
        self.members.get_mut(&id).unwrap().act(id, action);
    }

    fn round(&mut self) {
        self.rounds += 1;
        let is_due = |it: &Member| it.raw.is_none() || self.rounds.is_multiple_of(ROUNDS_PER_STEP);
        let due = self.members.iter().filter(|(_, member)| member.fault.is_none() && is_due(member));
        due.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.step(id));
        for raw in self.members.values_mut().filter_map(|member| member.raw.as_mut()) {
            raw.raft.set_randomized_election_timeout(4 + 2 * raw.raft.id as usize);
            raw.tick();
        }
        (0..4).for_each(|_| self.exchange());
    }

    fn exchange(&mut self) {
        let mail: Vec<_> = self.members.values_mut().filter_map(Member::handle_ready).flatten().collect();
        mail.into_iter().for_each(|message| self.deliver(message));
    }

    fn deliver(&mut self, message: Message) {
        let (from, to, kind) = (message.from, message.to, message.get_msg_type());
        let is_muted = self.muted.contains(&from) || self.muted.contains(&to);
        let receiver = self.members.get_mut(&to).filter(|it| !is_muted && it.supervisor.admits(from));
        let is_delivered =
            receiver.and_then(|it| it.raw.as_mut()).is_some_and(|raw| raw.step(message).is_ok());
        if kind == MessageType::MsgSnapshot {
            let status = if is_delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            self.raw(from).report_snapshot(to, status);
        }
    }

    #[track_caller]
    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..MAX_ROUNDS {
            if is_done(self) {
                return;
            }
            self.round();
        }
        for (id, member) in &self.members {
            eprintln!("node {id}: {:?}, {:?}, {:?}", member.wait, member.fault, member.status());
        }
        panic!("waited in vain for {what}");
    }

    fn run(&mut self, rounds: usize) {
        (0..rounds).for_each(|_| self.round());
    }

    fn raw(&mut self, id: u64) -> &mut RawNode<Group<MemVfs>> {
        self.members.get_mut(&id).unwrap().raw.as_mut().unwrap()
    }

    fn leader(&self) -> Option<u64> {
        let mut rafts = self.members.values().filter_map(|member| Some(&member.raw.as_ref()?.raft));
        rafts
            .find(|raft| raft.state == StateRole::Leader && !self.muted.contains(&raft.id))
            .map(|raft| raft.id)
    }

    fn elect(&mut self) -> u64 {
        self.run_until("a leader", |sim| sim.leader().is_some());
        self.leader().unwrap()
    }

    /// Waits until every node that is up and not muted has applied each command.
    fn write(&mut self, all: impl IntoIterator<Item = u8>) {
        for command in all.into_iter().map(command) {
            let leader = self.elect();
            self.raw(leader).propose(Vec::new(), command.clone()).unwrap();
            self.run_until("a write", |sim| {
                sim.members.iter().all(|(id, it)| sim.muted.contains(id) || it.state.data.ends_with(&command))
            });
        }
    }

    fn change(&mut self, kind: ConfChangeType, node: u64) {
        let (mut change, leader) = (ConfChangeV2::default(), self.elect());
        let mut single = ConfChangeSingle { node_id: node, ..ConfChangeSingle::default() };
        single.set_change_type(kind);
        change.changes.push(single);
        self.raw(leader).propose_conf_change(Vec::new(), change).unwrap();
        let is_voter = kind == ConfChangeType::AddNode;
        self.run_until("a change", |sim| sim.members[&leader].state.conf.voters.contains(&node) == is_voter);
    }

    /// Waits until all nodes run, writes one more command, and compares every state machine with the commands.
    #[track_caller]
    fn check_service(&mut self, expected: impl IntoIterator<Item = u8>) {
        self.run_until("all to start", |sim| sim.members.values().all(|member| member.raw.is_some()));
        self.write([u8::MAX]);
        let expected = commands(expected.into_iter().chain([u8::MAX]));
        for (id, member) in &self.members {
            assert!(member.state.data == expected, "node {id} has other data in {:?}", self.mode);
            assert_eq!(member.group.lost(), []);
        }
    }
}
