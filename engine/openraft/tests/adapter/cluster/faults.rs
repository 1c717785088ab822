//! The faults that a seed injects, one after the other.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;
use seawall::Founding;
use seawall::vfs::mem::MemVfs;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::disk::{Damage, SEGMENT_BYTES};
use crate::cluster::group::{RaftCall, Source};
use crate::cluster::history::{Command, Event, History};
use crate::cluster::node::Process;
use crate::cluster::settings::{Encoding, Origin, Settings, Storage, Version};
use crate::cluster::world::World;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Crash,
    ClusterCrash,
    MembershipChange,
    Lag,
    NoDescriptors,
    LargestCommand,
    CorruptEntry(Damage),
    CorruptSnapshot,
    CorruptChunkWithNodeDown,
    FullDisk,
    FullDisks,
    FullLeader,
    LostStore,
    Founding,
}

const FAULTS: [Fault; 16] = [
    Fault::Crash,
    Fault::ClusterCrash,
    Fault::MembershipChange,
    Fault::Lag,
    Fault::NoDescriptors,
    Fault::LargestCommand,
    Fault::CorruptEntry(Damage::Bit),
    Fault::CorruptEntry(Damage::Zeroed),
    Fault::CorruptEntry(Damage::Unreadable),
    Fault::CorruptSnapshot,
    Fault::CorruptChunkWithNodeDown,
    Fault::FullDisk,
    Fault::FullDisks,
    Fault::FullLeader,
    Fault::LostStore,
    Fault::Founding,
];
const FAULTS_PER_SEED: usize = 3;
/// A store trains its dictionary on this much, and compresses only what follows.
const TRAINING_BYTES: u64 = 64 << 10;
/// How often a leader on a full disk may start Raft again before the cluster has another leader.
const MAX_RESTARTS_ON_FULL_DISK: u64 = 2;

/// The seed picks the first fault in turn, so that a few seeds cover every kind.
pub(crate) async fn run(version: Version, seed: u64, history: History) -> Result<()> {
    // Drawn first, because later draws depend on the order in which tasks run. The first kinds get a larger share.
    let kinds = FAULTS.len() as u64;
    let mut plan =
        [(); FAULTS_PER_SEED].map(|()| (history.random(0..kinds + 4) % kinds, history.random(0..12)));
    plan[0].0 = seed % kinds;
    let mut world = World::new(history.clone(), Settings::draw(version, &history));
    world.form(3).await?;
    for _ in (0..=TRAINING_BYTES).step_by(2 << 10).filter(|_| world.settings.compresses) {
        world.commit(2 << 10).await?;
    }
    if world.settings.origin == Origin::Replaced {
        world.replace(1 + seed % 3).await?;
    }
    for (kind, choice) in plan {
        world.traffic().await;
        if world.settings.has_records {
            world.write_records().await;
        }
        let victim = 1 + choice % world.ids().len() as u64;
        world.inject(FAULTS[kind as usize], victim, (seed + seed / kinds) % 3).await?;
        world.settle().await?;
        world.forbid_restarts();
    }
    Ok(())
}

impl World {
    async fn inject(&mut self, fault: Fault, victim: u64, variant: u64) -> Result<()> {
        self.history.step(format!("{fault:?} on node {victim}"));
        match fault {
            Fault::Crash => self.crash_and_restart(vec![victim]).await,
            Fault::ClusterCrash => self.crash_and_restart(self.ids()).await,
            Fault::MembershipChange => self.change_membership(victim).await,
            Fault::Lag => self.lag(victim, false).await,
            Fault::NoDescriptors => self.lag(victim, true).await,
            Fault::LargestCommand => self.propose_largest().await,
            Fault::CorruptEntry(damage) => self.corrupt_entry(victim, damage).await,
            // The application's own snapshots are not the store's to repair.
            Fault::CorruptSnapshot | Fault::CorruptChunkWithNodeDown
                if self.settings.storage == Storage::Own =>
            {
                self.corrupt_entry(victim, Damage::Bit).await
            }
            Fault::CorruptSnapshot => self.corrupt_snapshot(victim, None).await,
            Fault::CorruptChunkWithNodeDown => {
                self.corrupt_snapshot(victim, Some(self.history.pick(&self.others(victim)))).await
            }
            Fault::FullDisk => self.fill_disks(vec![victim], variant).await,
            Fault::FullDisks => self.fill_disks(self.ids(), variant).await,
            Fault::FullLeader => self.fill_leader().await,
            Fault::LostStore => self.replace(victim).await,
            Fault::Founding => self.found_from(victim).await,
        }
    }

    fn any_command(&self) -> Command {
        self.history.any_command(self.settings.encoding == Encoding::Default)
    }

    /// A few concurrent writes and a read on each node that claims to lead.
    pub(crate) async fn traffic(&self) {
        for leader in self.leaders() {
            let commands = (0..self.history.random(1..5)).map(|_| self.any_command());
            let writes = commands.filter(|c| leader.group.check_command(c).is_ok()).map(|c| leader.write(c));
            tokio::join!(join_all(writes), leader.read());
            leader.read().await;
        }
    }

    /// A node loses its store, perhaps after its peers have purged their logs. It may crash while it catches up.
    async fn replace(&mut self, victim: u64) -> Result<()> {
        self.settle().await?;
        if self.history.one_in(2) {
            self.compact(&self.ids()).await;
        }
        let replacement = self.lose_store(victim)?;
        self.supervise(&replacement);
        self.traffic().await;
        if self.history.one_in(3) {
            sleep(Duration::from_millis(self.history.random(0..40))).await;
            self.crash(&[victim], true).await?;
            self.start(victim)?;
        }
        self.settle().await?;
        self.history.count(Event::StoreReplaced);
        Ok(())
    }

    /// All nodes but one are lost for good, and a new cluster is founded from that one.
    async fn found_from(&mut self, survivor: u64) -> Result<()> {
        self.settle().await?;
        self.kill(&self.ids());
        let founding = Founding::of_vfs(self.disks[&survivor].vfs.clone(), self.cluster + 1)?;
        let (founder, _) = self.found(Source::Disk(&founding), survivor, MemVfs::new())?;
        self.start_founded(survivor, founder)?;
        if self.history.one_in(3) {
            sleep(Duration::from_millis(self.history.random(0..700))).await;
            self.crash(&[survivor], true).await?;
            self.start(survivor)?;
        }
        self.history.count(Event::Founding);
        Ok(())
    }

    /// Crashes nodes right after an acknowledgement, or with writes in flight. The old leader restarts first.
    async fn crash_and_restart(&mut self, mut ids: Vec<u64>) -> Result<()> {
        let (leader, _) = self.commit(10).await?;
        if self.history.one_in(2) {
            for delay in [0, 3, 6].map(Duration::from_millis) {
                let (leader, command) = (leader.clone(), self.any_command());
                spawn_local(async move { (sleep(delay).await, leader.write(command).await) });
            }
            sleep(Duration::from_millis(self.history.random(1..16))).await;
        }
        self.crash(&ids, !self.history.one_in(3)).await?;
        if ids.len() > 1 {
            self.history.count(Event::ClusterCrash);
        }
        ids.sort_by_key(|id| *id != leader.id);
        for id in ids {
            self.start(id)?;
            if self.history.one_in(4) {
                self.traffic().await;
            } else if id == leader.id {
                sleep(Duration::from_millis(self.history.random(0..60))).await;
            }
        }
        Ok(())
    }

    /// Adds a fourth node after a purge, and makes `demoted` a learner. Sometimes all nodes crash during the change.
    async fn change_membership(&mut self, demoted: u64) -> Result<()> {
        let since = Instant::now();
        if !self.disks.contains_key(&4) {
            self.compact(&self.ids()).await;
            self.add(4)?;
            while self.commit(0).await?.0.group.raft(RaftCall::AddLearner(4)).await.is_err() {
                self.wait(since, "a new learner").await?;
            }
        }
        let change = RaftCall::ChangeVoters(self.others(demoted), true);
        let (leader, _) = self.commit(0).await?;
        let crashes = self.history.one_in(3);
        let patience = Duration::from_millis(if crashes { self.history.random(1..30) } else { 5000 });
        if matches!(timeout(patience, leader.group.raft(change)).await, Ok(Ok(_))) {
            self.history.count(Event::MembershipChange);
        }
        if crashes {
            self.crash(&self.ids(), true).await?;
            for id in self.ids() {
                self.start(id)?;
            }
        }
        Ok(())
    }

    /// Partitions a node while the others write and perhaps purge. It may crash while it catches up. With
    /// `deny_descriptors`, every node runs out of file descriptors before each step.
    async fn lag(&mut self, victim: u64, deny_descriptors: bool) -> Result<()> {
        let deny = |world: &Self| {
            for disk in world.disks.values().filter(|_| deny_descriptors) {
                disk.deny_descriptors(world.history.random(1..3), &world.history);
            }
        };
        self.routes().partitioned = Some(victim);
        for _ in 0..self.history.random(2..8) {
            deny(self);
            self.commit(SEGMENT_BYTES / 8).await?;
        }
        self.traffic().await;
        if !self.history.one_in(3) {
            deny(self);
            self.compact(&self.ids()).await;
        }
        deny(self);
        self.routes().partitioned = None;
        if !deny_descriptors && self.history.one_in(2) {
            let (process, since) = (self.process(victim), Instant::now());
            let position = || process.store.engine().status().submitted;
            let before = position();
            while position() == before && since.elapsed() < Duration::from_millis(600) {
                sleep(Duration::from_millis(3)).await;
            }
            self.crash(&[victim], true).await?;
            self.start(victim)?;
        }
        self.settle().await?;
        self.disks.values().for_each(|disk| disk.vfs.set_faults(None));
        Ok(())
    }

    /// Proposes the largest command that `check_command` accepts.
    async fn propose_largest(&mut self) -> Result<()> {
        let (leader, _) = self.commit(0).await?;
        let mut bytes = leader.store.engine().max_entry_bytes();
        loop {
            let command = self.history.text(bytes);
            let Err(e) = leader.group.check_command(&command) else {
                if leader.write(command).await {
                    self.history.count(Event::LargestCommand);
                }
                return Ok(());
            };
            ensure!(e.kind() == ErrorKind::InvalidInput, "{e}");
            self.history.count(Event::OversizedRefused);
            bytes -= 1;
        }
    }

    /// Writes until disks are full, and requires that the cluster recovers without getting more space.
    ///
    /// In variant 0 the clients pause at the low-space signal, and no Raft may stop. In the others they write on, faster than
    /// the supervisor reacts. In variant 2 there is a snapshot by then, but no purge.
    async fn fill_disks(&mut self, ids: Vec<u64>, variant: u64) -> Result<()> {
        self.settle().await?;
        self.compact(&self.ids()).await;
        for id in &ids {
            let free_bytes = self.history.random(5..7) * SEGMENT_BYTES;
            self.disk(*id).limit(Some(free_bytes));
        }
        let victims: Vec<_> = ids.iter().map(|id| self.process(*id)).collect();
        let is_low = || victims.iter().any(|victim| victim.store.is_low_on_space());
        while !is_low() {
            self.write_through(&victims, &is_low).await?;
        }
        self.history.count(Event::LowSpace);
        if variant > 0 {
            self.may_restart.extend(&ids);
            if variant == 2 {
                join_all(victims.iter().map(|victim| victim.snapshot())).await;
            }
            self.flood(&victims).await;
        }
        self.until("free space", |_| !is_low()).await?;
        self.commit(SEGMENT_BYTES / 8).await?;
        self.settle().await?;
        self.until("openraft to learn of the purge", |_| !victims.iter().any(|it| is_purged_by_adapter(it)))
            .await?;
        if victims.iter().any(|victim| victim.has_restarted()) {
            self.history.count(Event::StoppedOnFullDisk);
        }
        self.disks.values_mut().for_each(|disk| disk.limit(None));
        Ok(())
    }

    /// Writes a large command and waits until `nodes` have applied it, or until `is_done`.
    async fn write_through(&self, nodes: &[Arc<Process>], is_done: &dyn Fn() -> bool) -> Result<()> {
        let since = Instant::now();
        let mut written = None;
        while !written.is_some_and(|id| nodes.iter().all(|node| node.has_applied(id))) && !is_done() {
            if let Some(node) = nodes.iter().find(|node| !node.is_running()) {
                sleep(Duration::from_millis(150)).await;
                bail!(
                    "node {} stopped before the low-space signal: {:?}",
                    node.id,
                    (node.group.status(), &node.end)
                );
            }
            ensure!(since.elapsed() < Duration::from_secs(60), "a node neither writes nor stops");
            if let Some(leader) = self.leaders().first().filter(|_| written.is_none()) {
                let command = self.history.text(SEGMENT_BYTES / 6);
                let id = command.id;
                written = leader.write(command).await.then_some(id);
            }
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Proposes more than fits on a disk that is low on space, without `check_command`.
    async fn flood(&self, victims: &[Arc<Process>]) {
        let Some(leader) = self.leaders().into_iter().next() else { return };
        let writes = join_all((0..10).map(|_| leader.write(self.history.text(SEGMENT_BYTES / 6))));
        let watch = async {
            while !victims.iter().any(|victim| is_purged_by_adapter(victim)) {
                sleep(Duration::from_millis(2)).await;
            }
            self.history.count(Event::PurgedByAdapter);
        };
        let _ = tokio::join!(writes, timeout(Duration::from_millis(200), watch));
    }

    /// Another program fills the leader's disk, so that not even a snapshot helps. The leader must hand over.
    async fn fill_leader(&mut self) -> Result<()> {
        self.settle().await?;
        self.compact(&self.ids()).await;
        let (full, since) = (self.commit(0).await?.0, Instant::now());
        let starts = full.starts();
        self.may_restart.insert(full.id);
        while self.leaders().first().is_none_or(|leader| leader.id == full.id) {
            self.disk(full.id).limit(Some(0));
            let command = self.history.text(SEGMENT_BYTES / 6 * u64::from(!full.store.is_low_on_space()));
            if full.group.check_command(&command).is_ok() {
                full.write(command).await;
            }
            self.wait(since, "another leader").await?;
        }
        while self.commit(SEGMENT_BYTES / 8).await?.0.id == full.id {
            self.wait(since, "a write through another leader").await?;
        }
        let restarts = full.starts() - starts;
        ensure!(restarts <= MAX_RESTARTS_ON_FULL_DISK, "the leader has restarted {restarts} times");
        self.history.count(Event::Handover);
        self.disk(full.id).limit(None);
        Ok(())
    }
}

/// Whether the store has purged more than openraft asked for.
fn is_purged_by_adapter(process: &Process) -> bool {
    process.group.view().is_some_and(|view| process.stored().purged.index.0 > view.purged)
}
