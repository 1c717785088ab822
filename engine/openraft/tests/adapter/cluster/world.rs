//! The cluster and its operator: starts, crashes, replacements, foundings, and the check for progress. All repairs and
//! restarts of Raft are left to the supervisors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::join_all;
use seawall::vfs::mem::MemVfs;
use seawall::{Driver, Engine, GroupId, Index, SalvageReport};
use seawall_openraft::Intent;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep};

use crate::cluster::disk::{Disk, Place};
use crate::cluster::group::{Context, GROUP, RaftCall, Source, lock};
use crate::cluster::history::{Command, History};
use crate::cluster::network::{Link, Routes};
use crate::cluster::node::Process;
use crate::cluster::settings::Settings;

/// Simulated time in which the cluster must make progress.
const DEADLINE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);

type Engines = Arc<Mutex<BTreeMap<u64, Arc<Engine<MemVfs>>>>>;

pub(crate) struct World {
    pub(crate) history: History,
    pub(crate) settings: Settings,
    /// The id of the cluster that new stores belong to.
    pub(crate) cluster: u64,
    pub(crate) disks: BTreeMap<u64, Disk>,
    /// Nodes whose Raft may be restarted, because their disk is corrupt or full.
    pub(crate) may_restart: BTreeSet<u64>,
    /// Nodes whose supervisor may end.
    pub(crate) may_end: BTreeSet<u64>,
    routes: Arc<Mutex<Routes>>,
    engines: Engines,
}

/// Does the work of the engines' background threads, after random delays in simulated time.
async fn drive(engines: Engines, history: History) {
    for tick in 0..u64::MAX {
        sleep(Duration::from_millis(history.random(2..9))).await;
        for engine in lock(&engines).values().filter(|_| !history.one_in(4)) {
            flush(engine);
            // A full disk and a lack of descriptors make this fail. Any other error poisons, and stops the node.
            if tick % 32 == 31 {
                let _ = engine.maintain();
            }
        }
    }
}

pub(crate) fn flush(engine: &Engine<MemVfs>) {
    while let Ok(Some(frame)) = engine.begin_flush() {
        frame.sync().acknowledge().unwrap();
    }
}

impl World {
    pub(crate) fn new(history: History, settings: Settings) -> Self {
        history.step(format!("{settings:?}"));
        let (disks, may_restart, may_end, routes, engines) = Default::default();
        let world = Self { history, settings, cluster: 1, disks, may_restart, may_end, routes, engines };
        tokio::spawn(drive(world.engines.clone(), world.history.clone()));
        world
    }

    /// Starts a new cluster of the nodes from 1 to `size`.
    pub(crate) async fn form(&mut self, size: u64) -> Result<()> {
        (1..=size).try_for_each(|id| self.add(id))?;
        self.until("the first start", |world| world.processes().iter().all(|it| it.is_running())).await?;
        self.process(1).group.raft(RaftCall::Initialize(self.ids())).await?;
        self.settle().await.map(drop)
    }

    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        lock(&self.routes)
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.disks.keys().copied().collect()
    }

    pub(crate) fn others(&self, id: u64) -> Vec<u64> {
        self.disks.keys().copied().filter(|other| *other != id).collect()
    }

    pub(crate) fn disk(&mut self, id: u64) -> &mut Disk {
        self.disks.get_mut(&id).unwrap()
    }

    pub(crate) fn process(&self, id: u64) -> Arc<Process> {
        self.routes().processes[&id].clone()
    }

    pub(crate) fn processes(&self) -> Vec<Arc<Process>> {
        self.routes().processes.values().cloned().collect()
    }

    pub(crate) fn link(&self, from: u64, to: u64) -> Link {
        Link { routes: self.routes.clone(), from: self.process(from).context.clone(), to }
    }

    /// The running nodes that consider themselves the leader, newest term first.
    pub(crate) fn leaders(&self) -> Vec<Arc<Process>> {
        let term = |process: &Process| process.group.view().filter(|view| view.leads).map(|view| view.term);
        let mut leaders = self.processes();
        leaders.retain(|process| term(process).is_some());
        leaders.sort_by_key(|process| std::cmp::Reverse(term(process)));
        leaders
    }

    /// Creates and starts a new member.
    pub(crate) fn add(&mut self, id: u64) -> Result<()> {
        self.disks.insert(id, Disk::holding(MemVfs::new()));
        self.open(id, Intent::NewCluster).map(|process| self.supervise(&process))
    }

    pub(crate) fn context(&self, id: u64) -> Arc<Context> {
        Context::new(id, self.settings, &self.history, &self.disks[&id].own)
    }

    /// Opens a node's store and lets it answer its peers, but does not run its supervisor.
    pub(crate) fn open(&self, id: u64, intent: Intent) -> Result<Arc<Process>> {
        self.history.step(format!("start {id}: {intent:?}"));
        let (disk, build) = (&self.disks[&id], self.settings.build());
        let builder = Engine::builder()
            .adjust_options(|options| options.driver = Driver::Caller)
            .catch_up_after_loss(disk.has_lost_sectors);
        let context = self.context(id);
        let store = (build.start)(&builder, disk.vfs.clone(), intent, self.cluster, &context)
            .with_context(|| format!("node {id} cannot open its store"))?;
        lock(&self.engines).insert(id, store.engine().clone());
        let group = (build.open)(&store, &context, self.ids())?;
        let process = Arc::new(Process { id, context, group, store, end: OnceLock::new() });
        let mut routes = self.routes();
        routes.checked.retain(|(from, to)| *from != id && *to != id);
        routes.processes.insert(id, process.clone());
        Ok(process)
    }

    pub(crate) fn supervise(&self, process: &Arc<Process>) {
        let (process, link) = (process.clone(), self.link(process.id, process.id));
        spawn_local(async move { process.end.set(process.group.run(link).await) });
    }

    pub(crate) fn start(&self, id: u64) -> Result<Arc<Process>> {
        self.open(id, Intent::Restart).inspect(|process| self.supervise(process))
    }

    /// Gives a node an empty disk, and opens a replacement store on it.
    pub(crate) fn lose_store(&mut self, id: u64) -> Result<Arc<Process>> {
        self.kill(&[id]);
        self.disks.insert(id, Disk::holding(MemVfs::new()));
        self.open(id, Intent::Replacement)
    }

    /// The disk of the first node of a new cluster, whose id is the next one. The node keeps its own snapshot.
    pub(crate) fn found(
        &self,
        source: Source<'_>,
        id: u64,
        target: MemVfs,
    ) -> seawall::Result<(Disk, SalvageReport)> {
        let report = (self.settings.build().found)(source, &target, &self.context(id), &self.ids())?;
        Ok((self.disks[&id].with_store(target), report))
    }

    /// Starts a founded node, and all other members with empty disks.
    pub(crate) fn start_founded(&mut self, id: u64, founder: Disk) -> Result<()> {
        self.cluster += 1;
        self.disks.insert(id, founder);
        let last = self.start(id)?.stored().last.index;
        self.history.forget_applied_from(last.0 - 1);
        self.others(id).into_iter().try_for_each(|id| self.add(id))
    }

    fn cut_off(&self, ids: &[u64]) -> Vec<Arc<Process>> {
        let victims: Vec<_> = ids.iter().filter_map(|id| self.routes().processes.remove(id)).collect();
        victims.iter().for_each(|victim| victim.context.has_crashed.store(true, Ordering::Relaxed));
        victims
    }

    fn end(&self, victim: Arc<Process>) {
        lock(&self.engines).remove(&victim.id);
        victim.store.engine().abandon();
        spawn_local(async move { victim.group.raft(RaftCall::Shutdown).await });
    }

    /// Kills nodes once they have written all that they have submitted.
    pub(crate) fn kill(&mut self, ids: &[u64]) {
        self.history.step(format!("kill {ids:?} after a flush"));
        for victim in self.cut_off(ids) {
            flush(victim.store.engine());
            *self.disk(victim.id) = self.disks[&victim.id].copy();
            self.end(victim);
        }
    }

    /// Fails if a supervisor has ended, or has restarted Raft, without cause.
    fn check_running(&self) -> Result<()> {
        for process in self.routes().processes.values() {
            let id = process.id;
            if let Some(end) = process.end.get().filter(|_| !self.may_end.contains(&id)) {
                bail!("the supervisor of node {id} has ended: {end:?}");
            }
            ensure!(!process.has_restarted() || self.may_restart.contains(&id), "node {id} has restarted");
        }
        Ok(())
    }

    /// Lets time pass.
    pub(crate) async fn wait(&self, since: Instant, goal: &str) -> Result<()> {
        ensure!(!self.history.has_failed(), "stopped early");
        if since.elapsed() > DEADLINE {
            let describe = |it: &Arc<Process>| {
                let (view, status, stored) =
                    (it.group.view(), (it.group.status(), it.end.get()), it.stored());
                format!("node {}: {view:?}, {status:?}, {:?} to {:?}", it.id, stored.purged, stored.last)
            };
            let states: Vec<_> = self.processes().iter().map(describe).collect();
            bail!("no progress: waited for {goal}\n{}", states.join("\n"));
        }
        sleep(POLL).await;
        self.check_running()
    }

    pub(crate) async fn until(&self, goal: &str, is_reached: impl Fn(&Self) -> bool) -> Result<()> {
        let since = Instant::now();
        while !is_reached(self) {
            self.wait(since, goal).await?;
        }
        Ok(())
    }

    pub(crate) async fn compact(&self, ids: &[u64]) {
        join_all(ids.iter().map(async |id| self.process(*id).compact().await)).await;
    }

    /// Where a running node has stored the entry with this index of the engine. Empty if it is compressed.
    pub(crate) fn places_of(&self, id: u64, index: u64) -> Result<Vec<Place>> {
        let process = self.process(id);
        flush(process.store.engine());
        let entries =
            process.store.engine().read(GroupId(GROUP), Index(index)..Index(index + 1), u64::MAX)?;
        let data = &entries[0].data;
        Ok(self.disks[&id].find(&data[data.len() / 2..]))
    }

    /// Commits a command of about `bytes` bytes, through whichever node leads. Returns the leader and the command's id.
    pub(crate) async fn commit(&self, bytes: u64) -> Result<(Arc<Process>, u64)> {
        self.commit_with(&|| self.history.text(bytes)).await
    }

    async fn commit_with(&self, command: &dyn Fn() -> Command) -> Result<(Arc<Process>, u64)> {
        let since = Instant::now();
        loop {
            for leader in self.leaders() {
                let command = command();
                let id = command.id;
                if leader.write(command).await {
                    return Ok((leader, id));
                }
            }
            self.wait(since, "a write").await?;
        }
    }

    /// Commits a command that is unlikely to be compressed, so that it can be found on the disks. Returns its index in the
    /// engine, once all nodes have applied it.
    pub(crate) async fn commit_findable(&self) -> Result<u64> {
        let (leader, id) = self.commit_with(&|| self.history.noise(1000)).await?;
        let index = leader.stored().last.index.0;
        self.await_applied(id).await.map(|()| index)
    }

    async fn await_applied(&self, id: u64) -> Result<()> {
        let has_it =
            |it: &Arc<Process>| self.may_end.contains(&it.id) || (it.has_applied(id) && it.is_running());
        self.until("all nodes to catch up", |world| world.processes().iter().all(has_it)).await
    }

    /// Reads from every node that claims to lead, until one serves the read.
    async fn read(&self) -> Result<()> {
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
    pub(crate) async fn settle(&self) -> Result<u64> {
        self.read().await?;
        let promised = self.history.promised();
        let (_, last) = self.commit(0).await?;
        self.await_applied(last).await?;
        for process in self.processes().iter().filter(|process| !self.may_end.contains(&process.id)) {
            let lost = promised.difference(&process.applied()).next().copied();
            ensure!(lost.is_none(), "node {} lost the acknowledged command {lost:?}", process.id);
        }
        self.check_running().map(|()| last)
    }
}
