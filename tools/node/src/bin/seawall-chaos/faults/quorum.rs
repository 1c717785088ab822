//! The faults that test the quorum: a healthy majority must serve, and a minority must not acknowledge a write.

use std::time::Duration;

use anyhow::{Result, bail};

use super::Scene;
use crate::conditions::Condition;
use crate::history::Action;
use crate::judge::{Kind, Problem};
use crate::machines::{Disk, names};

/// How long a leader on a full disk has to hand over, before the injection counts as one without effect.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);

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

    /// Takes effect if another node takes over while the disk is full.
    pub(super) fn leader_disk_full(&mut self) -> Result<bool> {
        let (cluster, others) = (&mut *self.cluster, self.order.iter().filter(|node| **node != self.leader));
        let others: Vec<_> = others.copied().collect();
        let full = Condition::Disk(vec![self.leader], Disk::Full).begin(cluster)?;
        // The log must first use up its preallocated segments.
        let (since, writers) = (cluster.now(), cluster.lengthen_log(&[self.leader], 32 << 10));
        let has_handed_over = cluster
            .wait_at_most(HANDOVER_TIMEOUT, |cluster| cluster.leader_since(&others, since).is_some())?;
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
            cluster.require_service(&nodes)?;
            let hung = Condition::Disk(majority.to_vec(), Disk::Hang).begin(cluster)?;
            let since = cluster.now();
            cluster.sleep(Duration::from_millis(600))?;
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
