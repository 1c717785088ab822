//! The faults that test the quorum: a healthy majority must serve, also next to a full disk, and a minority must not
//! acknowledge a write.

use std::time::Duration;

use anyhow::{Result, bail};

use super::Scene;
use crate::command::STALL_TIMEOUT;
use crate::conditions::Condition;
use crate::history::Action;
use crate::judge::{Kind, Problem};
use crate::machines::{Disk, names};
use crate::observer::metric;

/// How long a full disk has to affect a node, before the injection counts as one without effect.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(20);
/// Writes of this size soon use up the log's preallocated segments, before which a full disk has no effect.
const FILLER_BYTES: usize = 64 << 10;
const REFUSALS: &str = "rejected_requests_due_to_admission_control{reason=\"disk_full\"}";

impl Scene<'_, '_> {
    /// Keeps up a condition that spares a majority. In two rounds of four, it lasts until that majority serves. In the
    /// others, it may end before an election.
    pub(super) fn hold_on_minority(&mut self, condition: Condition, duration: Duration) -> Result<bool> {
        let options = self.cluster.options;
        let (minority, is_complete) = match &condition {
            Condition::Killed(node) | Condition::Paused(node) => (vec![*node], true),
            Condition::PowerOff(nodes, _) | Condition::Disk(nodes, _) => (nodes.clone(), true),
            Condition::Partition(one, other) => (one.clone(), one.len() + other.len() == options.nodes),
            Condition::OneWay(..) => (Vec::new(), false),
        };
        let active = condition.begin(self.cluster)?;
        let end = self.cluster.now() + duration;
        if self.round % 4 < 2 {
            if is_complete {
                self.cluster.require_majority(&self.cluster.others(&minority))?;
            } else if options.etcd.is_none() {
                // A leader that still reaches a majority stays, even if some node cannot forward requests to it.
                self.cluster.require_any_write()?;
            }
        }
        self.cluster.sleep(end.saturating_sub(self.cluster.now()))?;
        active.end(self.cluster)
    }

    /// seawall checks the free space before it writes, so the effect may be a refused request or a new leader instead of a
    /// failed call.
    pub(super) fn disk_full(&mut self) -> Result<bool> {
        let all = self.cluster.all();
        let nodes = if self.rng.u32(..3) == 0 { all.clone() } else { vec![self.target] };
        let refusals = || all.iter().map(|node| metric(*node, REFUSALS)).sum::<Option<f64>>();
        let (before, duration) = (refusals(), self.duration(2000..3000));
        let (cluster, leader) = (&mut *self.cluster, self.leader);
        let full = Condition::Disk(nodes.clone(), Disk::Full).begin(cluster)?;
        let (since, writers) = (cluster.now(), cluster.lengthen_log(&[leader], FILLER_BYTES));
        let mut took_effect = false;
        while !took_effect && cluster.now() < since + FULL_DISK_TIMEOUT {
            cluster.sleep(Duration::from_millis(250))?;
            let has_handed_over =
                nodes == [leader] && cluster.leader_since(&all, since).is_some_and(|it| it != leader);
            took_effect =
                has_handed_over || full.was_counted(cluster)? || (before.is_some() && refusals() > before);
        }
        drop(writers);
        cluster.sleep((since + duration).saturating_sub(cluster.now()))?;
        if nodes.len() == 1 && cluster.options.has_supervisor {
            cluster.require_majority(&self.order[1..])?;
        }
        Ok(full.end(cluster)? || took_effect)
    }

    /// Takes effect if another node takes over while the disk is full.
    pub(super) fn leader_disk_full(&mut self) -> Result<bool> {
        let (cluster, others) = (&mut *self.cluster, self.order.iter().filter(|node| **node != self.leader));
        let others: Vec<_> = others.copied().collect();
        let full = Condition::Disk(vec![self.leader], Disk::Full).begin(cluster)?;
        let (since, writers) = (cluster.now(), cluster.lengthen_log(&[self.leader], FILLER_BYTES));
        let has_handed_over = cluster
            .wait_at_most(FULL_DISK_TIMEOUT, |cluster| cluster.leader_since(&others, since).is_some())?;
        drop(writers);
        cluster.require_majority(&others)?;
        full.end(cluster)?;
        Ok(has_handed_over)
    }

    /// The disks of a bare majority hang, first without the leader's and then with it. A single node among them that
    /// acknowledges entries before they are durable would complete a quorum.
    pub(super) fn hung_majority(&mut self) -> Result<bool> {
        let mut nodes = self.order.clone();
        nodes.sort_by_key(|node| *node == self.leader);
        let (cluster, half, mut took_effect) = (&mut *self.cluster, nodes.len() / 2, true);
        for majority in [&nodes[..=half], &nodes[half..]] {
            let began = cluster.now();
            cluster.require_service(&nodes)?;
            // A busy machine needs longer for a write. A node exits at the stall timeout.
            let duration = (3 * (cluster.now() - began)).clamp(STALL_TIMEOUT / 3, STALL_TIMEOUT * 9 / 10);
            let hung = Condition::Disk(majority.to_vec(), Disk::Hang).begin(cluster)?;
            let since = cluster.now();
            cluster.sleep(duration)?;
            let history = cluster.recorder.history();
            let write =
                history.acknowledged_since(since).find(|it| matches!(it.action, Action::Put(_))).copied();
            drop(history);
            if let Some(write) = write {
                let message =
                    format!("a put succeeded while the disks of {} hung", names(majority).join(", "));
                bail!(Problem { kind: Kind::EarlyAck, message, evidence: Some((write, vec![write])) });
            }
            took_effect &= hung.end(cluster)?;
        }
        Ok(took_effect)
    }
}
