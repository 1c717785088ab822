//! A seeded cluster of four raft-rs nodes on simulated disks, with faults.
//!
//! Each seed picks a `Ready` loop, a place for the state machine, compression and a way to read entries for each node, and
//! may start one as a replacement. It mixes writes, linearizable reads and membership changes with partitions, crashes,
//! flipped bits, zeroed sectors, lost stores, a lack of file descriptors and full disks. Only the supervisors repair.
//! Then the faults stop, and the cluster must make progress. A seed fails on a panic, a stale read, a lost
//! write, a useless snapshot, an error that no fault explains, or a node that cannot restart.
//!
//! `SEAWALL_SEEDS=N` sets the number of seeds and `SEAWALL_FIRST_SEED` the first, and `SEAWALL_SEED=S` replays one.
//!
//! The tests in `contract`, `released` and `scenarios` share this binary, so that raft and the engine are instantiated once.

mod contract;
mod disk;
mod external;
mod judge;
mod node;
mod released;
mod scenarios;

use std::collections::BTreeSet;
use std::panic::catch_unwind;

use fastrand::Rng;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Message, MessageType};
use raft::{ProgressState, SnapshotStatus, StateRole};
use seawall::vfs::mem::MemVfs;
use seawall::{Error, GroupId, Lost};
use seawall_raft::{Group, engine_error};

use judge::{Counts, EVENTS, Event, Judge};
use node::{Node, SHARED};

const NODES: u64 = 4;
const DEFAULT_SEEDS: u64 = 60;
const ROUNDS_WITH_FAULTS: usize = 100;
const ROUNDS_TO_RECOVER: usize = 400;
/// The only node whose data gets corrupted or lost, so that a majority always has intact copies.
const UNLUCKY: u64 = 1;
/// The byte that fills the shared group's commands, by which a bit flip finds them on disk.
const FILLER: u8 = 0xA5;

struct Cluster {
    rng: Rng,
    judge: Judge,
    nodes: Vec<Node>,
    /// Messages on their way.
    network: Vec<Message>,
    isolated: Option<u64>,
    has_faults: bool,
    /// Whether the application acts on the low-space signal.
    heeds_low_space: bool,
}

fn slot(node: u64) -> usize {
    usize::try_from(node - 1).unwrap()
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let (mut rng, mut judge) = (Rng::with_seed(seed), Judge::default());
        let mut nodes: Vec<_> = (1..=NODES).map(|id| Node::new(id, &mut rng)).collect();
        let replaced = rng.bool().then(|| rng.u64(1..=3));
        replaced.inspect(|id| nodes[slot(*id)].replace_store(&mut judge));
        nodes.iter_mut().for_each(|node| node.boot(&mut judge));
        let (heeds_low_space, network) = (rng.bool(), Vec::new());
        let mut cluster =
            Self { rng, judge, nodes, network, isolated: None, has_faults: false, heeds_low_space };
        if let Some(id) = replaced {
            let has_rejoined = |_: &usize| {
                cluster.round();
                cluster.nodes[slot(id)].raw(SHARED).is_some()
            };
            (0..ROUNDS_TO_RECOVER).find(has_rejoined).expect("the replacement must rejoin");
        }
        Self { has_faults: true, ..cluster }
    }

    fn one_in(&mut self, n: u32) -> bool {
        self.rng.u32(..n) == 0
    }

    fn leader(&self) -> Option<u64> {
        let rafts = self.nodes.iter().filter_map(|node| Some(&node.shared()?.raw.as_ref()?.raft));
        rafts.filter(|raft| raft.state == StateRole::Leader).max_by_key(|raft| raft.term).map(|raft| raft.id)
    }

    /// Every node ticks, takes a turn and receives its messages. Dead nodes restart sooner or later.
    fn round(&mut self) {
        self.supervise();
        let Self { rng, judge, nodes, network, has_faults, .. } = self;
        for node in nodes {
            if node.disk.is_dead() {
                node.crash(rng, judge);
            } else if node.process.is_none() && rng.u8(..3) == 0 {
                if *has_faults && rng.u8(..4) == 0 {
                    node.disk.die_at(rng.u64(1..20));
                }
                node.boot(judge);
            }
            node.tick(rng);
            network.extend(node.turn(rng, judge));
        }
        for message in std::mem::take(&mut self.network) {
            let is_cut = self.isolated.is_some_and(|node| node == message.from || node == message.to);
            let is_admitted =
                self.nodes[slot(message.to)].shared().is_some_and(|it| it.supervisor.admits(message.from));
            let is_lost = is_cut || !is_admitted || (self.has_faults && self.one_in(50));
            if message.get_msg_type() == MessageType::MsgSnapshot {
                self.deliver_snapshot(message, is_lost);
            } else if self.has_faults && self.one_in(30) {
                self.network.push(message);
            } else if let Some(raw) = self.nodes[slot(message.to)].raw(SHARED).filter(|_| !is_lost) {
                // Raft refuses responses from nodes that it has removed.
                drop(raw.step(message));
            }
        }
    }

    fn deliver_snapshot(&mut self, message: Message, is_lost: bool) {
        let (from, to, metadata) = (message.from, message.to, message.get_snapshot().get_metadata());
        let conf = metadata.get_conf_state();
        let is_member =
            [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|ids| ids.contains(&to));
        assert!(is_member, "useless snapshot: node {to} is not in {conf:?}");
        let mut status = SnapshotStatus::Failure;
        if !is_lost
            && self.transfer_chunks(&message).is_some()
            && let Some(raw) = self.nodes[slot(to)].raw(SHARED)
        {
            let requested = raw.raft.pending_request_snapshot;
            assert!(metadata.index >= requested, "useless snapshot: node {to} asked for index {requested}");
            raw.step(message).unwrap();
            status = SnapshotStatus::Finish;
        }
        if let Some(raw) = self.nodes[slot(from)].raw(SHARED) {
            raw.report_snapshot(to, status);
        }
    }

    /// Sends the chunks of a snapshot whose message has only a manifest. `None` if a fault interrupts it.
    fn transfer_chunks(&mut self, message: &Message) -> Option<()> {
        let snapshot = message.get_snapshot();
        if seawall::is_manifest(&snapshot.data) {
            let sender = self.nodes[slot(message.from)].shared()?.group.sender(message.to)?;
            let receiver = &self.nodes[slot(message.to)].shared()?.group;
            for hash in receiver.offer(snapshot).ok()? {
                receiver.put(&sender.chunk(hash).ok()?).ok()?;
            }
            receiver.finish(snapshot).ok()?;
            self.judge.count(Event::SnapshotSentInChunks);
        }
        Some(())
    }

    fn propose(&mut self, node: u64, group: u64, len: usize) {
        let mut data = vec![if group == SHARED { FILLER } else { 0 }; len];
        data[0] = self.rng.u8(..);
        let Some(raw) = self.nodes[slot(node)].raw(group) else { return };
        match raw.store().check_proposal(&[], &data).as_ref().map_err(engine_error) {
            Err(Some(Error::TooLarge { .. })) => self.judge.count(Event::OversizedProposalRefused),
            Err(Some(Error::NoSpace { .. })) if self.heeds_low_space => {
                self.judge.count(Event::LowSpaceProposalRefused);
            }
            Err(Some(Error::Blocked { .. })) => {}
            // Raft drops a proposal while there is no leader.
            _ => drop(raw.propose(Vec::new(), data)),
        }
    }

    fn read(&mut self, node: u64) -> usize {
        let read = self.judge.begin_read(SHARED);
        if let Some(raw) = self.nodes[slot(node)].raw(SHARED) {
            raw.read_index(read.to_le_bytes().to_vec());
        }
        read
    }

    fn run_clients(&mut self) {
        let node = self.rng.u64(1..=NODES);
        self.read(node);
        if self.one_in(2) {
            self.propose(node, node, 40);
        }
        let Some(leader) = self.leader() else { return };
        let largest = usize::try_from(self.group(leader).engine().max_entry_bytes()).unwrap() - 1;
        for _ in 0..self.rng.choice([0, 1, 1, 1, 2, 4]).unwrap() {
            let len = self.rng.choice([1, 30, 30, 300, 300, 900, 900, largest, largest + 1]).unwrap();
            self.propose(leader, SHARED, len);
        }
        if self.one_in(10) {
            self.change_membership(leader);
        }
    }

    /// The shared group of a node that is up.
    fn group(&self, node: u64) -> Group<MemVfs> {
        self.nodes[slot(node)].shared().unwrap().group.clone()
    }

    /// Keeps three voters or more. Only learners are removed, because raft-rs panics if a leader removes itself.
    fn change_membership(&mut self, leader: u64) {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let conf = self.nodes[slot(leader)].shared().unwrap().machine.conf.clone();
        let voter = self.rng.choice(conf.voters.clone()).unwrap();
        let changes = match (1..=NODES).find(|node| !conf.voters.contains(node)) {
            None => vec![(AddLearnerNode, voter)],
            Some(other) => match self.rng.u8(..4) {
                0 => vec![(AddNode, other), (AddLearnerNode, voter)],
                1 if !conf.learners.contains(&other) => vec![(AddLearnerNode, other)],
                1 if other != leader => vec![(RemoveNode, other)],
                _ => vec![(AddNode, other)],
            },
        };
        let supervisor = &self.nodes[slot(leader)].shared().unwrap().supervisor;
        if changes.iter().any(|(kind, node)| *kind != AddNode && !supervisor.can_remove(*node)) {
            return self.judge.count(Event::RemovalRefused);
        }
        let mut change = ConfChangeV2::default();
        for (kind, node) in changes {
            let mut single = ConfChangeSingle { node_id: node, ..ConfChangeSingle::default() };
            single.set_change_type(kind);
            change.changes.push(single);
        }
        drop(self.nodes[slot(leader)].raw(SHARED).unwrap().propose_conf_change(Vec::new(), change));
    }

    fn inject_faults(&mut self) {
        let id = self.leader().filter(|_| self.rng.u8(..3) == 0).unwrap_or_else(|| self.rng.u64(1..=NODES));
        let node = &mut self.nodes[slot(id)];
        let is_up = node.shared().is_some();
        match self.rng.u8(..100) {
            0..6 if is_up => node.disk.die_at(self.rng.u64(..12)),
            6..10 => self.isolated = Some(id),
            10..20 => self.isolated = None,
            20..25 if is_up => node.disk.set_no_descriptors(true),
            25..40 => self.nodes.iter().for_each(|node| node.disk.set_no_descriptors(false)),
            40..43 if is_up => node.disk.fill(self.rng.u64(..12_000)),
            43..50 => node.disk.unlimit(),
            50..56 => self.corrupt(),
            56..60 => self.request_snapshot(),
            60..64 => {
                let after = self.rng.bool();
                self.nodes.iter().for_each(|node| node.die_in_next_install(Some(after)));
            }
            64 => {
                self.nodes[slot(UNLUCKY)].replace_store(&mut self.judge);
                self.judge.count(Event::StoreLost);
            }
            _ => {}
        }
    }

    /// Flips bits in the shared group's entries or snapshot, or zeroes a sector with a part of an entry, and often restarts the node so that it reads them.
    fn corrupt(&mut self) {
        let node = &self.nodes[slot(UNLUCKY)];
        let (Some(replica), Some(process)) = (node.shared(), &node.process) else { return };
        node.disk.revive();
        // Recovery cannot distinguish corruption above the durable watermark from a torn write, so raise the watermark.
        process.flush();
        let snapshot = match (process.engine.maintain(), replica.group.snapshot_reader()) {
            (Ok(()), Ok(snapshot)) => Some(snapshot),
            (Ok(()), Err(error)) if matches!(engine_error(&error), Some(Error::NoSnapshot { .. })) => None,
            _ => return,
        };
        let mut segments = node.disk.vfs.list("").unwrap();
        segments.retain(|path| path.ends_with(".seg"));
        if let Some(snapshot) = snapshot.filter(|_| self.rng.u8(..3) == 0) {
            let manifest = process.engine.snapshot(GroupId(SHARED)).unwrap().unwrap().digest;
            let names = [format!("{manifest}.manifest"), format!("{}.chunk", snapshot.chunks()[0].hash)];
            let name = self.rng.choice(names).unwrap();
            node.disk.flip(&mut self.rng, &format!("snapshots/{name}"), |_| true);
        } else if self.rng.u8(..3) == 0 {
            let has_filler = |sector: &[u8]| sector.as_chunks().0.contains(&[FILLER; 8]);
            self.rng.shuffle(&mut segments);
            if segments.iter().any(|path| node.disk.zero_sector(&mut self.rng, path, has_filler)) {
                self.nodes[slot(UNLUCKY)].has_zeroed_sector = true;
                self.judge.count(Event::SectorZeroed);
            }
        } else {
            segments
                .iter()
                .for_each(|path| node.disk.flip(&mut self.rng, path, |bytes| bytes == [FILLER; 8]));
        }
        if self.rng.bool() {
            self.nodes[slot(UNLUCKY)].disk.die_at(0);
        }
    }

    /// Lets a follower ask for a snapshot. It must be up to date: raft-rs would also accept an older snapshot that is
    /// already on its way, and discard entries that it has acknowledged.
    fn request_snapshot(&mut self) {
        let Some(leader) = self.leader().and_then(|leader| self.nodes[slot(leader)].raw(SHARED)) else {
            return;
        };
        let first = leader.raft.raft_log.first_index();
        let progress = leader.raft.prs().get(UNLUCKY);
        let is_current = progress.is_some_and(|p| p.state == ProgressState::Replicate && p.matched >= first);
        if is_current
            && self.nodes[slot(UNLUCKY)].raw(SHARED).is_some_and(|raw| raw.request_snapshot().is_ok())
        {
            self.judge.count(Event::SnapshotRequested);
        }
    }

    /// Steps the supervisors: in most rounds for a stopped group, and in some for a running one.
    fn supervise(&mut self) {
        for id in 1..=NODES {
            let Some(replica) = self.nodes[slot(id)].shared() else { continue };
            let (is_running, lost) = (replica.raw.is_some(), replica.group.lost());
            if self.rng.u8(..6) < if is_running { 1 } else { 5 } {
                if let Some(lost) = lost.first() {
                    let is_entry = matches!(lost, Lost::Entries { .. });
                    self.judge.count(if is_entry {
                        Event::CorruptEntryFound
                    } else {
                        Event::CorruptSnapshotFound
                    });
                    self.check_local_group(id);
                }
                self.step(id, SHARED);
            }
            self.step(id, id);
        }
    }

    /// A node's local group must take a write while its shared group is blocked, unless the node has another fault.
    fn check_local_group(&mut self, id: u64) {
        let disk = &self.nodes[slot(id)].disk;
        if disk.is_limited() || disk.has_no_descriptors() {
            return;
        }
        let before = self.judge.acknowledged(id);
        for _ in 0..100 {
            self.step(id, id);
            self.propose(id, id, 40);
            self.network.extend(self.nodes[slot(id)].turn(&mut self.rng, &mut self.judge));
            if self.nodes[slot(id)].shared().is_none() {
                return;
            } else if self.judge.acknowledged(id) > before {
                return self.judge.count(Event::OtherGroupWroteWhileBlocked);
            }
        }
        panic!("the local group of node {id} is stuck while the shared group is blocked");
    }

    /// Stops the faults. Every member must then apply a new write, and the leader must serve a new read.
    fn recover(&mut self) {
        (self.has_faults, self.isolated) = (false, None);
        for node in &mut self.nodes {
            if node.disk.is_dead() {
                node.crash(&mut self.rng, &mut self.judge);
            }
            node.disk.revive();
            node.disk.unlimit();
            node.die_in_next_install(None);
        }
        let before = |group| self.judge.acknowledged(group);
        let (shared, local): (_, Vec<_>) = (before(SHARED), (1..=NODES).map(before).collect());
        let first_read = self.judge.begin_read(SHARED);
        for _ in 0..ROUNDS_TO_RECOVER {
            self.round();
            let stuck: Vec<_> =
                (1..=NODES).filter(|id| self.judge.acknowledged(*id) <= local[slot(*id)]).collect();
            stuck.iter().for_each(|id| self.propose(*id, *id, 40));
            let Some(leader) = self.leader() else { continue };
            self.propose(leader, SHARED, 30);
            self.read(leader);
            let conf = &self.nodes[slot(leader)].shared().unwrap().machine.conf;
            let members: BTreeSet<_> = conf.voters.iter().chain(&conf.learners).collect();
            let is_current = |id: &u64| {
                let replica = self.nodes[slot(*id)].shared();
                replica.is_some_and(|replica| {
                    replica.machine.applied > shared && replica.group.lost().is_empty()
                })
            };
            if stuck.is_empty()
                && members.into_iter().all(is_current)
                && self.judge.last_served > Some(first_read)
            {
                return;
            }
        }
        for replica in self.nodes.iter().filter_map(Node::shared) {
            let raft = replica.raw.as_ref().map(|raw| &raw.raft);
            let state = raft.map(|raft| (raft.id, raft.state, raft.term, raft.raft_log.to_string()));
            let status = replica.group.engine().group(GroupId(SHARED));
            eprintln!("{state:?}, {:?}, {status:?}", replica.machine.conf);
        }
        panic!("no progress past index {shared} after the faults stopped");
    }
}

fn run(seed: u64) -> Counts {
    let mut cluster = Cluster::new(seed);
    for _ in 0..ROUNDS_WITH_FAULTS {
        cluster.inject_faults();
        cluster.run_clients();
        cluster.round();
    }
    cluster.recover();
    cluster.judge.counts
}

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

#[test]
fn a_cluster_with_faults_stays_safe_and_recovers() {
    let first = setting("SEAWALL_FIRST_SEED").unwrap_or(0);
    let all = first..first + setting("SEAWALL_SEEDS").unwrap_or(DEFAULT_SEEDS);
    let seeds = setting("SEAWALL_SEED").map_or(all, |seed| seed..seed + 1);
    let (mut total, mut failed) = (Counts::new(), Vec::new());
    for seed in seeds.clone() {
        match catch_unwind(|| run(seed)) {
            Ok(counts) => {
                counts.into_iter().for_each(|(event, count)| *total.entry(event).or_default() += count)
            }
            Err(_) => {
                eprintln!(
                    "replay with: SEAWALL_SEED={seed} cargo test -p seawall-raft --test cluster a_cluster"
                );
                failed.push(seed);
            }
        }
    }
    println!("seeds {seeds:?}: {total:#?}");
    assert!(failed.is_empty(), "{} seeds failed: {failed:?}", failed.len());
    let missing: Vec<_> = EVENTS.iter().filter(|event| !total.contains_key(event)).collect();
    assert!(seeds.end - seeds.start < DEFAULT_SEEDS || missing.is_empty(), "never happened: {missing:?}");
}
