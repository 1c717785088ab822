//! The cluster and its operator: starts, crashes, repairs, and the check for progress. Compiled once for each version
//! of openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use seawall::vfs::mem::MemVfs;
use seawall::{Driver, Engine, Feature, Options};
use seawall_openraft::Node;
use tokio::time::{Instant, sleep};

use super::node::{Link, Machine, Process, Routes};
use super::openraft::storage::RaftLogStorage;
use super::openraft::{Config, RaftLogReader, ServerState};
use super::{Log, Raft, Snapshots, metrics, snapshot_of};
use crate::cluster::disk::Disk;
use crate::cluster::history::{Event, History};

/// Simulated time in which the cluster must make progress.
const DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);
const GROUP: u64 = 1;

type Engines = Arc<Mutex<BTreeMap<u64, Arc<Engine<MemVfs>>>>>;

pub(super) struct World {
    pub(super) history: History,
    pub(super) disks: BTreeMap<u64, Disk>,
    /// Nodes that may stop, because their disk has filled up.
    pub(super) may_stop: BTreeSet<u64>,
    routes: Arc<Mutex<Routes>>,
    engines: Engines,
    /// Added to a Raft id to get the store's node id. Most applications use the same id for both.
    store_id_offset: u64,
}

/// Does the work of the engines' background threads, after random delays in simulated time.
async fn drive(engines: Engines, history: History) {
    for tick in 0u64.. {
        sleep(Duration::from_millis(history.random(2..9))).await;
        for engine in engines.lock().unwrap().values().filter(|_| !history.one_in(4)) {
            flush(engine);
            // A full disk and a lack of descriptors make this fail. Any other error poisons, and stops the node.
            if tick % 32 == 0 {
                let _ = engine.maintain();
            }
        }
    }
}

pub(super) fn flush(engine: &Engine<MemVfs>) {
    while let Ok(Some(frame)) = engine.begin_flush() {
        frame.sync().acknowledge().unwrap();
    }
}

impl World {
    pub(super) fn new(history: History, store_id_offset: u64) -> Self {
        let (disks, may_stop, routes, engines) = Default::default();
        let world = Self { history, disks, may_stop, routes, engines, store_id_offset };
        tokio::spawn(drive(world.engines.clone(), world.history.clone()));
        world
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.disks.keys().copied().collect()
    }

    pub(super) fn process(&self, id: u64) -> Process {
        self.routes().processes[&id].clone()
    }

    pub(super) fn processes(&self) -> Vec<Process> {
        self.routes().processes.values().cloned().collect()
    }

    /// The running nodes that consider themselves the leader, newest term first.
    pub(super) fn leaders(&self) -> Vec<Process> {
        let mut leaders = self.processes();
        leaders.retain(|p| metrics(&p.raft, |m| m.state == ServerState::Leader));
        leaders.sort_by_key(|p| std::cmp::Reverse(metrics(&p.raft, |m| m.current_term)));
        leaders
    }

    /// Creates and starts a node. Half of the stores start in the old payload encoding.
    pub(super) async fn add(&mut self, id: u64) -> Result<()> {
        self.disks.insert(id, Disk::create(id + self.store_id_offset)?);
        let store = self.start(id).await?.store;
        if self.history.one_in(2) {
            store.engine().enable_feature(Feature::ExactPayloads)?;
        }
        Ok(())
    }

    pub(super) async fn start(&self, id: u64) -> Result<Process> {
        self.history.step(format!("start {id}"));
        let options = Options { driver: Driver::Caller, ..Options::default() };
        let opened = Node::open_in(self.disks[&id].vfs.clone(), 1, id + self.store_id_offset, options);
        let (store, _) = opened.with_context(|| format!("node {id} cannot open its store"))?;
        self.engines.lock().unwrap().insert(id, store.engine().clone());
        let (log, snapshots) = (Log::open(&store, GROUP)?, Snapshots::open(&store, GROUP)?);
        self.start_group(id, store, log, snapshots).await
    }

    /// Starts Raft on an open store, and repairs the corruption that is known or that the start finds.
    pub(super) async fn start_group(
        &self,
        id: u64,
        store: Node<MemVfs>,
        mut log: Log,
        snapshots: Snapshots,
    ) -> Result<Process> {
        // A range of one value, because openraft's own random numbers cannot be seeded.
        let election_timeout_min = self.history.random(250..500);
        let election_timeout_max = election_timeout_min + 1;
        let config = Config {
            heartbeat_interval: 100,
            election_timeout_min,
            election_timeout_max,
            ..Config::default()
        };
        let (config, alive) = (Arc::new(config.validate()?), Arc::new(AtomicBool::new(true)));
        let (routes, history) = (self.routes.clone(), self.history.clone());
        let link = Link { routes, history, alive: alive.clone(), from: id, to: id };
        loop {
            self.repair(id, &mut log, &snapshots)
                .await
                .with_context(|| format!("node {id} cannot be repaired"))?;
            let started = async {
                let machine = Machine::restore(&snapshots, &self.history, &alive)?;
                let raft = Raft::new(id, config.clone(), link.clone(), log.clone(), machine.clone()).await?;
                anyhow::Ok((machine, raft))
            };
            match started.await {
                Ok((machine, raft)) => {
                    let process = Process { id, raft, store, log, machine, alive };
                    self.routes().processes.insert(id, process.clone());
                    return Ok(process);
                }
                Err(e) => ensure!(!log.lost().is_empty(), "node {id} cannot restart: {e:#}"),
            }
        }
    }

    /// Repairs entries from a peer's log, and whatever remains from a peer's snapshot.
    async fn repair(&self, id: u64, log: &mut Log, snapshots: &Snapshots) -> Result<()> {
        if log.lost().is_empty() {
            return Ok(());
        }
        self.history.step(format!("repair {id}: {:?}", log.lost()));
        let peers = self.processes().into_iter().filter(|peer| peer.id != id);
        let mut peer = peers.max_by_key(|peer| peer.machine.state().applied).context("no peer is running")?;
        // Only `repair_from` keeps a deposed leader with another id than its store from resuming its term.
        if self.store_id_offset != 0 || id == 2 {
            peer.snapshot().await;
            self.history.count(Event::RepairedByAdapter);
            return Ok(log
                .repair_from(|request| peer.log.serve(request, |_| async { Err("no token") }))
                .await?);
        }
        for range in log.lost_entries() {
            for entry in peer.log.try_get_log_entries(range).await? {
                ensure!(log.repair(&entry)?, "{} was reported as corrupt, but is intact", entry.log_id);
                self.history.count(Event::EntryRepaired);
            }
        }
        if !log.lost().is_empty() {
            let (meta, content) = snapshot_of(&peer.machine);
            ensure!(snapshots.save(&meta, &content)?, "the peer's snapshot is too old");
            log.purge(meta.last_log_id.context("the peer has applied nothing")?).await?;
            self.history.count(Event::SnapshotRepaired);
        }
        ensure!(log.lost().is_empty(), "still corrupt: {:?}", log.lost());
        Ok(())
    }

    /// Cuts nodes off at the same moment and lets them run on briefly. Each then crashes at some point of that time.
    pub(super) async fn crash(&mut self, ids: &[u64], power_loss: bool) -> Result<()> {
        self.history.step(format!("{} {ids:?}", if power_loss { "power loss" } else { "kill" }));
        self.check_running()?;
        let victims: Vec<_> = ids.iter().filter_map(|id| self.routes().processes.remove(id)).collect();
        for victim in &victims {
            victim.alive.store(false, Ordering::Relaxed);
            self.disks[&victim.id].mark_isolated();
            if self.history.one_in(3) {
                let victim = victim.clone();
                tokio::spawn(async move { victim.compact().await });
            }
        }
        sleep(Duration::from_millis(self.history.random(0..10))).await;
        for Process { id, raft, store, .. } in victims {
            flush(store.engine());
            self.engines.lock().unwrap().remove(&id);
            self.disks.get_mut(&id).unwrap().crash(power_loss, &self.history);
            store.engine().abandon();
            tokio::spawn(async move { drop(raft.shutdown().await) });
        }
        Ok(())
    }

    /// Fails if a node has stopped without cause. Returns the nodes that a full disk has stopped.
    fn check_running(&self) -> Result<Vec<u64>> {
        let mut stopped = Vec::new();
        for (id, failure) in self.processes().iter().filter_map(|p| Some((p.id, p.failure()?))) {
            let is_full = failure.contains("no space") || failure.contains("disk was full");
            let is_corrupt = !self.process(id).log.lost().is_empty();
            ensure!(is_corrupt || (is_full && self.may_stop.contains(&id)), "node {id} stopped: {failure}");
            stopped.extend(is_full.then_some(id));
        }
        Ok(stopped)
    }

    /// Lets time pass. Restarts the nodes that a full disk has stopped, and takes a snapshot there at once.
    pub(super) async fn wait(&mut self, since: Instant, goal: &str) -> Result<()> {
        ensure!(!self.history.has_failed(), "stopped early");
        if since.elapsed() > DEADLINE {
            let states: Vec<_> =
                self.processes().iter().map(|p| metrics(&p.raft, ToString::to_string)).collect();
            bail!("no progress: waited for {goal}\n{}", states.join("\n"));
        }
        sleep(POLL).await;
        for id in self.check_running()? {
            self.history.count(Event::StoppedOnFullDisk);
            self.crash(&[id], false).await?;
            self.start(id).await?.compact().await;
        }
        Ok(())
    }

    /// Commits a command of about `bytes` bytes, through whichever node leads. Returns the leader and the command's id.
    pub(super) async fn commit(&mut self, bytes: u64) -> Result<(Process, u64)> {
        let since = Instant::now();
        loop {
            for leader in self.leaders() {
                let command = self.history.text(bytes);
                let id = command.id;
                if leader.write(command).await {
                    return Ok((leader, id));
                }
            }
            self.wait(since, "a write").await?;
        }
    }

    /// Reads from every node that claims to lead, until one serves the read.
    pub(super) async fn read(&mut self) -> Result<()> {
        let since = Instant::now();
        loop {
            for leader in self.leaders() {
                if leader.read().await {
                    return Ok(());
                }
            }
            self.wait(since, "a read").await?;
        }
    }

    /// Requires a read, a write, and that every node then has all acknowledged commands. Returns the write's id.
    pub(super) async fn settle(&mut self) -> Result<u64> {
        self.read().await?;
        let (promised, since) = (self.history.promised(), Instant::now());
        let (_, last) = self.commit(0).await?;
        while !self.processes().iter().all(|process| process.has_applied(last)) {
            self.wait(since, "all nodes to catch up").await?;
        }
        for process in self.processes() {
            let lost = promised.difference(&process.machine.state().ids).next().copied();
            ensure!(lost.is_none(), "node {} lost the acknowledged command {lost:?}", process.id);
        }
        self.check_running().map(|_| last)
    }
}
