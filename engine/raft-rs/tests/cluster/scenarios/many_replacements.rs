//! A replacement whose many groups share the fsyncs of their catch-up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use raft::eraftpb::{ConfState, Snapshot};
use raft::{Config, RawNode, StorageError};
use seawall::vfs::mem::{CallKind, MemVfs};
use seawall::{CreateOptions, Driver, Engine, GroupId, Options, Store};
use seawall_raft::{Action, ExternalSnapshots, Group, Running, Supervisor, Wait, Writer};
use seawall_testkit::faults::Inject;
use seawall_testkit::fixtures::new_store;

const GROUPS: u64 = 100;
const MAX_ROUNDS: usize = 20;

/// Node 1 commits alone, so no message of Raft's has to be delivered.
fn members() -> ConfState {
    ([1], [2]).into()
}

/// A durable state machine that holds only its index.
#[derive(Default)]
struct Machine(AtomicU64);

impl ExternalSnapshots for Machine {
    fn snapshot(&self, min_index: u64, _: u64) -> raft::Result<Snapshot> {
        let index = Some(self.0.load(SeqCst)).filter(|index| *index >= min_index);
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = index.ok_or(StorageError::SnapshotTemporarilyUnavailable)?;
        snapshot.mut_metadata().set_conf_state(members());
        Ok(snapshot)
    }

    fn install(&self, snapshot: &Snapshot) -> raft::Result<()> {
        self.0.store(snapshot.get_metadata().index, SeqCst);
        Ok(())
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(self.0.load(SeqCst))
    }
}

struct Replica {
    raw: Option<RawNode<Group<MemVfs>>>,
    supervisor: Supervisor<MemVfs>,
    group: Group<MemVfs>,
    machine: Arc<Machine>,
}

impl Replica {
    fn start(&mut self, id: u64) -> &mut RawNode<Group<MemVfs>> {
        let config = Config { id, applied: self.group.applied().unwrap(), ..Config::default() };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        self.raw.insert(RawNode::new(&config, self.group.clone(), &logger).unwrap())
    }

    fn step(&self, peer: Option<&Self>) -> Action {
        loop {
            let call = |_, request: &[u8]| Some(peer?.supervisor.serve(request));
            match self.supervisor.step(self.raw.as_ref().map(Running::of), call).unwrap() {
                Action::Wait(Wait::InProgress) => {}
                action => return action,
            }
        }
    }

    /// Does a second's work as the leader.
    fn lead(&mut self, learner: Option<&Self>) {
        match self.step(learner) {
            Action::Start => self.start(1).campaign().unwrap(),
            Action::Propose(token) => self.raw.as_mut().unwrap().propose(token, Vec::new()).unwrap(),
            _ => {}
        }
        while let Some(raw) = self.raw.as_mut().filter(|raw| raw.has_ready()) {
            let ready = raw.ready();
            let mut writer = Writer::new(self.group.engine());
            writer.ready(&self.group, &ready).unwrap();
            writer.submit().unwrap().wait().unwrap();
            raw.advance(ready);
            raw.advance_apply();
            self.machine.0.store(raw.raft.raft_log.applied, SeqCst);
        }
    }
}

fn store_of(node: u64) -> MemVfs {
    let create =
        CreateOptions { replacement: node == 2, segment_bytes: 16 << 20, ..CreateOptions::new(1, node) };
    new_store(&CreateOptions { first_segment_bytes: 1 << 20, ..create })
}

/// Without threads, nothing is synced unless a call does it.
fn open(vfs: &MemVfs, node: u64, machines: &[Arc<Machine>]) -> Vec<Replica> {
    let options = Options { driver: Driver::Caller, ..Options::default() };
    let engine = Arc::new(Engine::open_in(vfs.clone(), options).unwrap().0);
    let replica = |(id, machine): (u64, &Arc<Machine>)| {
        let group = Group::open(&engine, id).unwrap().with_external_snapshots(machine.clone()).unwrap();
        if node == 1 {
            group.bootstrap(&members(), b"").unwrap();
        }
        let supervisor = Supervisor::new(&group, node).with_seeds([1, 2]);
        Replica { raw: None, supervisor, group, machine: machine.clone() }
    };
    (1..).zip(machines).map(replica).collect()
}

fn machines() -> Vec<Arc<Machine>> {
    (0..GROUPS).map(|_| Arc::default()).collect()
}

fn leaders() -> Vec<Replica> {
    let mut leaders = open(&store_of(1), 1, &machines());
    (0..3).for_each(|_| leaders.iter_mut().for_each(|leader| leader.lead(None)));
    leaders
}

/// Steps each group of both nodes once. A group of the replacement must start from a log that survives a power loss.
fn round(leaders: &mut [Replica], learners: &mut [Replica], disk: &MemVfs) {
    for (id, (learner, leader)) in (1..).map(GroupId).zip(learners.iter_mut().zip(&*leaders)) {
        if let Action::Start = learner.step(Some(leader)) {
            let (durable, _) = Store::open_read_only_in(MemVfs::from_image(disk.durable_image())).unwrap();
            let kept = durable.group(id).unwrap();
            assert!(kept.vote.is_some() && kept.last == learner.group.engine().group(id).unwrap().last);
            learner.start(2);
        }
    }
    leaders.iter_mut().zip(&*learners).for_each(|(leader, learner)| leader.lead(Some(learner)));
}

fn catch_up(leaders: &mut [Replica], learners: &mut [Replica], disk: &MemVfs) {
    let has_started = (0..MAX_ROUNDS).any(|_| {
        round(leaders, learners, disk);
        learners.iter().all(|learner| learner.raw.is_some())
    });
    assert!(has_started);
}

#[test]
fn the_groups_share_their_fsyncs_and_none_starts_before_its_log_is_durable() {
    let disk = store_of(2);
    disk.track();
    let mut learners = open(&disk, 2, &machines());
    let syncs = disk.calls(|call| call.kind == CallKind::SyncData && call.path.ends_with(".seg"));
    catch_up(&mut leaders(), &mut learners, &disk);
    let syncs = syncs.try_iter().count() as u64;
    // Without threads, each group syncs three records of its supervisor and that of its install. The switch and the entries add none.
    assert!(syncs < 4 * GROUPS + GROUPS / 2, "{syncs} fsyncs");
}

#[test]
fn the_first_snapshot_survives_a_power_loss() {
    let disk = store_of(2);
    disk.track();
    let machines = machines();
    let mut leaders = leaders();
    let mut learners = open(&disk, 2, &machines);
    let last = machines.last().unwrap();
    assert!((0..MAX_ROUNDS).any(|_| {
        round(&mut leaders, &mut learners, &disk);
        last.0.load(SeqCst) > 0
    }));
    let disk = MemVfs::from_image(disk.durable_image());
    disk.track();
    let mut learners = open(&disk, 2, &machines);
    assert_eq!(learners.last().unwrap().group.applied(), Ok(last.0.load(SeqCst)));

    catch_up(&mut leaders, &mut learners, &disk);
    assert!(learners.iter().all(|it| it.group.applied() == Ok(it.machine.0.load(SeqCst))));
}

#[test]
fn a_raw_node_that_is_created_before_its_supervisor_asks_for_it_has_a_durable_log() {
    let disk = store_of(2);
    disk.track();
    let mut leaders = leaders();
    let mut learners = open(&disk, 2, &machines());
    let engine = learners[0].group.engine().clone();
    let status = || engine.group(GroupId(GROUPS)).unwrap();
    assert!((0..MAX_ROUNDS).any(|_| {
        round(&mut leaders, &mut learners, &disk);
        !status().recovering
    }));
    assert!(status().durable_last < status().last.index, "the fsync is deferred");
    learners.last_mut().unwrap().start(2);
    assert_eq!(status().durable_last, status().last.index);
}

#[test]
fn the_applications_own_catch_up_and_bootstrap_are_durable_on_return() {
    let disk = store_of(2);
    disk.track();
    let learners = open(&disk, 2, &machines());
    let durable_index = |id| {
        let (durable, _) = Store::open_read_only_in(MemVfs::from_image(disk.durable_image())).unwrap();
        durable.group(GroupId(id)).unwrap().last.index.0
    };
    let mut snapshot = Snapshot::default();
    snapshot.mut_metadata().index = 5;
    snapshot.mut_metadata().term = 1;
    snapshot.mut_metadata().set_conf_state(members());
    learners[0].group.catch_up(Some(&snapshot), &[]).unwrap();
    assert_eq!(durable_index(1), 5);
    assert!(learners[1].group.bootstrap(&members(), b"").unwrap());
    assert_eq!(durable_index(2), 1);
}
