//! The faults that damage stored data, and the one that makes a snapshot large and has it sent.
//!
//! At most two nodes are damaged at a time, each in another entry or chunk, so the cluster must recover without an operator.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, bail};
use nix::sys::signal::Signal;

use super::Scene;
use crate::agent::Request;
use crate::ballast::{Ballast, VALUE_BYTES};
use crate::cluster::Cluster;
use crate::command::SNAPSHOT_ENTRIES;
use crate::counters::Counter;
use crate::damage::{Harm, Place, justifies_refusal};
use crate::history::Key;
use crate::judge::{Kind, Problem};
use crate::machines::name;

/// How long a node has to find and repair damage, before it counts as one without effect. The scrub reads 1 MiB a second.
const SCRUB_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Entry,
    Chunk,
    Manifest,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Stopped,
}

/// What is damaged on one or two nodes. The rounds go through these in order.
const PLANS: [&[(Part, State)]; 7] = [
    &[(Part::Entry, State::Stopped), (Part::Entry, State::Running)],
    &[(Part::Chunk, State::Running)],
    &[(Part::Manifest, State::Stopped), (Part::Entry, State::Running)],
    &[(Part::Entry, State::Stopped), (Part::Chunk, State::Running)],
    &[(Part::Entry, State::Running)],
    &[(Part::Entry, State::Stopped), (Part::Entry, State::Stopped)],
    &[(Part::Chunk, State::Stopped), (Part::Manifest, State::Running)],
];

/// A node that is about to be damaged, with its counters at that time.
struct Target {
    node: usize,
    /// The counter that shows a repair.
    counter: Counter,
    repairs: u64,
    replacements: u64,
    snapshot: u64,
}

impl Target {
    fn new(cluster: &Cluster<'_>, node: usize, counter: Counter) -> Self {
        let [repairs, replacements] =
            [counter, Counter::Replacements].map(|it| cluster.recorder.count(node, it));
        Self {
            node,
            counter,
            repairs,
            replacements,
            snapshot: cluster.recorder.latest(node, Counter::SnapshotIndex),
        }
    }

    /// Returns whether the node has repaired its store. Otherwise a snapshot has made the damaged data obsolete, so that the next
    /// fault does not meet it.
    fn await_repair(&self, cluster: &mut Cluster<'_>) -> Result<bool> {
        let recorder = cluster.recorder.clone();
        let is_repaired = || recorder.count(self.node, self.counter) > self.repairs;
        let is_over = |cluster: &Cluster<'_>| is_repaired() || cluster.servers[self.node].damage.is_empty();
        let has_new_snapshot = || recorder.latest(self.node, Counter::SnapshotIndex) > self.snapshot;
        cluster.wait_at_most(SCRUB_TIME, |cluster| is_over(cluster) || has_new_snapshot())?;
        // A new snapshot may end before the damage.
        if !cluster.wait_at_most(Duration::from_secs(2), |cluster| is_over(cluster))? {
            let leader = cluster.require_leader(&cluster.all())?;
            recorder.sample(leader);
            cluster.require_snapshots(&cluster.all(), recorder.latest(leader, Counter::AppliedIndex))?;
        }
        Ok(is_repaired())
    }

    /// A node that catches up like a replacement has given up its vote and its uncommitted entries, as if it had refused its
    /// store.
    fn check_store_was_kept(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        let (node, damage) = (self.node, &cluster.servers[self.node].damage);
        // Without damage, the store was refused and erased, which has been checked.
        if damage.is_empty() || cluster.recorder.count(node, Counter::Replacements) == self.replacements {
            return Ok(());
        } else if cluster.options.has_supervisor && !justifies_refusal(damage) {
            let message =
                format!("{} caught up like a replacement {}", name(node), cluster.describe_damage(node));
            bail!(Problem::new(Kind::UnjustifiedRefusal, message));
        }
        cluster.events.refused_stores += 1;
        Ok(())
    }
}

impl Scene<'_, '_> {
    /// Takes effect if the node repairs an entry with a peer's copy.
    pub(super) fn bit_flip(&mut self) -> Result<bool> {
        let target = Target::new(self.cluster, self.target, Counter::EntriesFromPeers);
        let (key, seed) = (self.committed_key()?, self.rng.u64(..));
        let (cluster, node) = (&mut *self.cluster, self.target);
        cluster.shut_down(node, Signal::SIGKILL)?;
        cluster.damage(node, &Request::FlipBits { key, seed })?;
        cluster.servers[node].is_wanted = true;
        cluster.require_service(&[node])?;
        let took_effect = target.await_repair(cluster)?;
        target.check_store_was_kept(cluster)?;
        Ok(took_effect)
    }

    pub(super) fn bad_sectors(&mut self, harm: Harm) -> Result<bool> {
        // The two faults begin with different plans, so that a short run has both.
        let plan = PLANS[(self.round + if harm == Harm::Zeroed { 0 } else { 3 }) % PLANS.len()];
        if plan.iter().any(|(part, _)| *part != Part::Entry) {
            self.cluster.require_snapshots(&self.cluster.all(), 0)?;
        }
        self.destroy_sectors(plan, harm)
    }

    /// A stopped node falls behind the others' logs, so it needs a snapshot of many chunks. Two nodes then lose a chunk each.
    /// Takes effect if the node has received that snapshot, which also shows that the leader had purged its log.
    pub(super) fn large_snapshot(&mut self) -> Result<bool> {
        let ballast = Ballast { mebibytes: if self.round % 3 == 1 { 8 } else { 2 }, seed: self.rng.u64(..) };
        let (cluster, node, others) = (&mut *self.cluster, self.target, &self.order[1..]);
        let received = cluster.recorder.count(node, Counter::ReceivedChunkBytes);
        cluster.shut_down(node, Signal::SIGKILL)?;
        cluster.require_majority(others)?;
        let leader = cluster.require_leader(others)?;
        let applied = |cluster: &Cluster<'_>| {
            cluster.recorder.sample(leader);
            cluster.recorder.latest(leader, Counter::AppliedIndex)
        };
        // A tenth of the interval stays in the log behind a snapshot.
        let purged_from = applied(cluster) + SNAPSHOT_ENTRIES / 10;
        ballast.write(cluster, leader)?;
        cluster.require_snapshots(others, applied(cluster).max(purged_from))?;
        // The purge follows the snapshot.
        cluster.sleep(Duration::from_millis(300))?;
        cluster.servers[node].is_wanted = true;
        cluster.require_service(&[node])?;
        let received = cluster.recorder.count(node, Counter::ReceivedChunkBytes) - received;
        // Each chunk is compressed to about one value.
        let took_effect = received >= ballast.mebibytes * VALUE_BYTES;
        cluster.events.transfers_after_purge += u64::from(took_effect);
        if took_effect && cluster.options.has_supervisor {
            let second = if self.round.is_multiple_of(2) { State::Stopped } else { State::Running };
            let harm = self.pick(&[Harm::Zeroed, Harm::Unreadable]);
            self.destroy_sectors(&[(Part::Chunk, State::Stopped), (Part::Chunk, second)], harm)?;
        }
        self.order[..2].iter().try_for_each(|node| ballast.verify(self.cluster, *node))?;
        Ballast::delete(self.cluster, leader)?;
        Ok(took_effect)
    }

    /// Damages the first nodes of the order, before any that is stopped starts again. Returns whether each has repaired it.
    fn destroy_sectors(&mut self, plan: &[(Part, State)], harm: Harm) -> Result<bool> {
        let nodes = &self.order[..plan.len()];
        let targets: Vec<_> =
            nodes.iter().map(|node| Target::new(self.cluster, *node, Counter::Repairs)).collect();
        let key_for = |(part, _): &(Part, State)| match part {
            Part::Entry => self.committed_key(),
            Part::Chunk | Part::Manifest => Ok(String::new()),
        };
        let keys = plan.iter().map(key_for).collect::<Result<Vec<_>>>()?;
        let (cluster, mut files, mut damaged) = (&mut *self.cluster, Vec::new(), Vec::new());
        cluster.recorder.is_read_only.store(true, Relaxed);
        for ((target, &(part, state)), key) in targets.iter().zip(plan).zip(keys) {
            if state == State::Stopped {
                cluster.shut_down(target.node, Signal::SIGKILL)?;
            }
            let place = match part {
                Part::Entry => Place::Entry(key),
                Part::Chunk => Place::Chunk(files.clone()),
                Part::Manifest => Place::Manifest,
            };
            let done = cluster
                .damage(target.node, &Request::DestroySector { place, harm, seed: self.rng.u64(..) })?;
            damaged.extend(done.first().map(|_| (target, label(part, state))));
            files.extend(done.into_iter().map(|damage| damage.file));
        }
        cluster.servers.iter_mut().for_each(|server| server.is_wanted = true);
        let mut took_effect = damaged.len() == plan.len();
        for (target, label) in damaged {
            let was_repaired = target.await_repair(cluster)?;
            let (destroyed, repaired) = cluster.events.sectors.entry(label).or_default();
            (*destroyed, *repaired) = (*destroyed + 1, *repaired + u64::from(was_repaired));
            took_effect &= was_repaired;
        }
        cluster.recorder.is_read_only.store(false, Relaxed);
        cluster.require_service(&cluster.all())?;
        targets.iter().try_for_each(|target| target.check_store_was_kept(cluster))?;
        Ok(took_effect)
    }

    /// A key whose entry is on all nodes, and is followed by later ones. Each call returns a key from another frame.
    fn committed_key(&mut self) -> Result<String> {
        let (since, mut key) = (self.cluster.now(), None);
        self.cluster.require("a new key to be written", |cluster| {
            let history = cluster.recorder.history();
            key = history
                .acknowledged_since(since)
                .map(|done| done.key)
                .find(|key| matches!(key, Key::Once(_)));
            key.is_some()
        })?;
        self.cluster.require_service(&self.cluster.all())?;
        Ok(key.map(|key| key.to_string()).unwrap_or_default())
    }
}

fn label(part: Part, state: State) -> String {
    let part = match part {
        Part::Entry => "entries",
        Part::Chunk => "chunks",
        Part::Manifest => "manifests",
    };
    format!("{part} of {} nodes", if state == State::Running { "running" } else { "stopped" })
}
