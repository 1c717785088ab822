//! The faults that a seed injects, one after the other. Compiled once for each version of openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use seawall::{Entry, GroupId};
use tokio::time::{Instant, sleep, timeout};

use super::metrics;
use super::node::Process;
use super::openraft::{BasicNode, LogIdOptionExt, RaftLogReader};
use super::world::{World, flush};
use crate::cluster::disk::SEGMENT_BYTES;
use crate::cluster::history::{Event, History};

const KINDS: u64 = 10;
const FAULTS_PER_SEED: usize = 3;

/// The seed picks the first fault in turn, so that a few seeds cover every kind.
pub(crate) async fn run(seed: u64, history: History) -> Result<()> {
    // Drawn first, because later draws depend on the order in which tasks run. The first kinds get a larger share.
    let mut plan =
        [(); FAULTS_PER_SEED].map(|()| (history.random(0..KINDS + 4) % KINDS, history.random(0..12)));
    plan[0].0 = seed % KINDS;
    let mut world = World::new(history.clone(), if seed % 7 == 6 { 100 } else { 0 });
    for id in 1..=3 {
        world.add(id).await?;
    }
    world.process(1).raft.initialize(BTreeMap::from([1, 2, 3].map(|id| (id, BasicNode::default())))).await?;
    world.settle().await?;
    for (kind, choice) in plan {
        world.traffic().await;
        let victim = 1 + choice % world.ids().len() as u64;
        history.step(format!("fault {kind} on node {victim}"));
        match kind {
            0 => world.crash_and_restart(vec![victim]).await?,
            1 => world.crash_and_restart(world.ids()).await?,
            2 => world.change_membership(victim).await?,
            3 => world.lag(victim, false).await?,
            4 => world.lag(victim, true).await?,
            5 => world.propose_largest().await?,
            6 => world.corrupt_entry(victim).await?,
            7 => world.corrupt_snapshot(victim).await?,
            8 => world.fill_disks(vec![victim], seed / KINDS % 3).await?,
            _ => world.fill_disks(world.ids(), seed / KINDS % 3).await?,
        }
        world.settle().await?;
    }
    Ok(())
}

impl World {
    /// A few concurrent writes and a read on each node that claims to lead.
    async fn traffic(&self) {
        for leader in self.leaders() {
            let commands = (0..self.history.random(1..5)).map(|_| self.history.any_command());
            let writes = commands.filter(|c| leader.store.check_command(c).is_ok()).map(|c| leader.write(c));
            tokio::join!(join_all(writes), leader.read());
            leader.read().await;
        }
    }

    async fn compact(&self, ids: &[u64]) {
        join_all(ids.iter().map(async |id| self.process(*id).compact().await)).await;
    }

    /// Crashes nodes right after an acknowledgement, or with writes in flight. The old leader restarts first.
    async fn crash_and_restart(&mut self, mut ids: Vec<u64>) -> Result<()> {
        let (leader, _) = self.commit(10).await?;
        if self.history.one_in(2) {
            for delay in [0, 3, 6].map(Duration::from_millis) {
                let (leader, command) = (leader.clone(), self.history.any_command());
                tokio::spawn(async move { (sleep(delay).await, leader.write(command).await) });
            }
            sleep(Duration::from_millis(self.history.random(1..16))).await;
        }
        self.crash(&ids, !self.history.one_in(3)).await?;
        if ids.len() > 1 {
            self.history.count(Event::ClusterCrash);
        }
        ids.sort_by_key(|id| *id != leader.id);
        for id in ids {
            self.start(id).await?;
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
            self.add(4).await?;
            while self.commit(0).await?.0.raft.add_learner(4, BasicNode::default(), false).await.is_err() {
                self.wait(since, "a new learner").await?;
            }
        }
        let voters: BTreeSet<u64> = (1..=4).filter(|id| *id != demoted).collect();
        let (leader, _) = self.commit(0).await?;
        let crashes = self.history.one_in(3);
        let patience = Duration::from_millis(if crashes { self.history.random(1..30) } else { 5000 });
        if matches!(timeout(patience, leader.raft.change_membership(voters, true)).await, Ok(Ok(_))) {
            self.history.count(Event::MembershipChange);
        }
        if crashes {
            self.crash(&self.ids(), true).await?;
            for id in self.ids() {
                self.start(id).await?;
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
            self.start(victim).await?;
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
            let Err(e) = leader.store.check_command(&command) else {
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

    /// Flips a bit in a committed entry. Sometimes the peers have purged it.
    async fn corrupt_entry(&mut self, victim: u64) -> Result<()> {
        self.settle().await?;
        let marker = format!("<command {}>", self.settle().await?);
        for _ in 0..self.history.pick(&[0, 8]) {
            self.commit(SEGMENT_BYTES / 8).await?;
        }
        self.settle().await?;
        if self.history.one_in(4) {
            self.compact(&self.ids().into_iter().filter(|id| *id != victim).collect::<Vec<_>>()).await;
        }
        let mut process = self.process(victim);
        flush(process.store.engine());
        let find = |bytes: &[u8]| bytes.windows(marker.len()).position(|window| window == marker.as_bytes());
        self.disks[&victim].flip_bit(".seg", find, &self.history);
        let restarts = self.history.one_in(2);
        if restarts {
            self.crash(&[victim], false).await?;
            process = self.start(victim).await?;
        }
        let found = process.log.try_get_log_entries(..).await.is_err();
        // A restart may have found and repaired it already.
        if found || !restarts {
            self.repair_in_place(process).await?;
        }
        Ok(())
    }

    async fn corrupt_snapshot(&mut self, victim: u64) -> Result<()> {
        self.settle().await?;
        self.compact(&[victim]).await;
        self.settle().await?;
        let process = self.process(victim);
        process.store.engine().maintain()?;
        let extension = self.history.pick(&[".chunk", ".chunk", ".manifest"]);
        let anywhere = |bytes: &[u8]| Some(bytes.len() / 2);
        self.disks[&victim].flip_bit(extension, anywhere, &self.history);
        if self.history.one_in(2) {
            self.crash(&[victim], false).await?;
            return self.start(victim).await.map(drop);
        }
        ensure!(process.machine.snapshots.load().is_err(), "a corrupt snapshot was loaded");
        self.repair_in_place(process).await
    }

    /// After a read found corruption: requires that it is reported and that another group can still write. Then repairs
    /// and restarts the group without closing the store.
    async fn repair_in_place(&mut self, process: Process) -> Result<()> {
        let Process { id, raft, store, log, machine, .. } = process;
        ensure!(!log.lost().is_empty(), "node {id} does not report the corruption that a read found");
        self.traffic().await;
        let (engine, other) = (store.engine(), GroupId(2));
        engine.create_group(other)?;
        engine.append(other, &[Entry::command(1, 1, *b"another group")])?;
        engine.remove_group(other)?;
        self.routes().processes.remove(&id);
        drop(raft.shutdown().await);
        if self.history.one_in(2) {
            // If it was the leader, it now gets the data of a successor.
            self.settle().await?;
        }
        self.start_group(id, store, log, machine.snapshots).await.map(drop)
    }

    /// Writes until disks are full, and requires that the cluster recovers without getting more space.
    ///
    /// In variant 0 the application heeds the low-space signal, and no node may stop. In the others it ignores the
    /// signal. In variant 2 it takes a snapshot, but does not purge.
    async fn fill_disks(&mut self, ids: Vec<u64>, variant: u64) -> Result<()> {
        self.settle().await?;
        self.compact(&self.ids()).await;
        for id in &ids {
            self.disks.get_mut(id).unwrap().limit(Some(self.history.random(5..7) * SEGMENT_BYTES));
        }
        let victims: Vec<_> = ids.iter().map(|id| self.process(*id)).collect();
        let since = Instant::now();
        while !victims.iter().any(|victim| victim.store.is_low_on_space()) {
            ensure!(self.write_through(&victims).await?, "an append was refused before the low-space signal");
        }
        self.history.count(Event::LowSpace);
        if variant > 0 {
            self.may_stop.extend(&ids);
            if variant == 2 {
                join_all(victims.iter().map(Process::snapshot)).await;
            }
            while self.write_through(&victims).await? && !victims.iter().any(purged_by_adapter) {}
            if victims.iter().any(purged_by_adapter) {
                self.history.count(Event::PurgedByAdapter);
            }
            self.wait(since, "a restart").await?;
        }
        self.compact(&ids).await;
        self.commit(SEGMENT_BYTES / 8).await?;
        self.settle().await?;
        self.compact(&ids).await;
        self.may_stop.clear();
        self.disks.values_mut().for_each(|disk| disk.limit(None));
        Ok(())
    }

    /// Writes a large command and waits until `nodes` have applied it. Returns `false` if one of them stops instead.
    async fn write_through(&self, nodes: &[Process]) -> Result<bool> {
        let since = Instant::now();
        let mut written = None;
        while !written.is_some_and(|id| nodes.iter().all(|node| node.has_applied(id))) {
            if nodes.iter().any(|node| node.failure().is_some()) {
                return Ok(false);
            }
            ensure!(since.elapsed() < Duration::from_secs(60), "a node neither writes nor stops");
            if let Some(leader) = self.leaders().first().filter(|_| written.is_none()) {
                let command = self.history.text(SEGMENT_BYTES / 6);
                let id = command.id;
                written = leader.write(command).await.then_some(id);
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(true)
    }
}

/// Whether the store has purged more than openraft asked for.
fn purged_by_adapter(process: &Process) -> bool {
    let stored = process.store.engine().group(GroupId(1)).unwrap().purged.index.0;
    stored > metrics(&process.raft, |m| m.purged.next_index())
}
