//! Faults that last for a while. Each one measures whether it took effect.

use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cluster::Cluster;
use crate::machines::{Disk, Lose, names};

/// Stopping all threads of a process may take this long.
const STOP_DELAY: Duration = Duration::from_millis(100);

pub enum Condition {
    PowerOff(Vec<usize>, Lose),
    Killed(usize),
    Paused(usize),
    /// The two sets of nodes cannot reach each other.
    Partition(Vec<usize>, Vec<usize>),
    /// The first set of nodes cannot call the second, but can answer its calls.
    OneWay(Vec<usize>, Vec<usize>),
    Disk(Vec<usize>, Disk),
}

/// A condition that has begun. At most one may concern the network, a given disk or a given process.
#[must_use]
pub struct Active {
    condition: Condition,
    began: Duration,
    /// The condition's counter of effects before it began.
    count: u64,
    /// Whether there was a process to affect, if the condition needs one.
    had_target: bool,
}

impl Condition {
    pub fn isolate(cluster: &Cluster<'_>, nodes: &[usize]) -> Self {
        Self::Partition(nodes.to_vec(), cluster.others(nodes))
    }

    pub fn begin(self, cluster: &mut Cluster<'_>) -> anyhow::Result<Active> {
        let (count, mut had_target) = (self.count(cluster)?, true);
        match &self {
            Self::PowerOff(nodes, lose) => {
                had_target = nodes.iter().any(|node| cluster.servers[*node].is_running);
                cluster.power_off(nodes, *lose)?;
            }
            Self::Killed(node) => had_target = cluster.stop(*node, Signal::SIGKILL)?,
            Self::Paused(node) => had_target = cluster.pause(*node)?,
            Self::Partition(one, other) => {
                cluster.note(&format!("separate {} from", names(one).join(", ")), other);
                cluster.network.block(one, other)?;
                cluster.network.block(other, one)?;
            }
            Self::OneWay(callers, callees) => {
                cluster.note(&format!("block calls from {} to", names(callers).join(", ")), callees);
                cluster.network.block(callers, callees)?;
            }
            Self::Disk(nodes, disk) => cluster.set_disk(nodes, *disk)?,
        }
        Ok(Active { condition: self, began: cluster.now(), count, had_target })
    }

    /// Keeps the condition up for a time. Returns whether it took effect.
    pub fn hold(self, cluster: &mut Cluster<'_>, duration: Duration) -> anyhow::Result<bool> {
        let active = self.begin(cluster)?;
        cluster.sleep(duration)?;
        active.end(cluster)
    }

    fn count(&self, cluster: &mut Cluster<'_>) -> anyhow::Result<u64> {
        match self {
            Self::PowerOff(nodes, _) => cluster.machines.count(nodes, |counts| counts.losses),
            Self::Killed(_) | Self::Paused(_) => Ok(0),
            Self::Partition(..) | Self::OneWay(..) => cluster.network.dropped(),
            Self::Disk(nodes, _) => cluster.machines.count(nodes, |counts| counts.faulted_calls),
        }
    }
}

impl Active {
    /// Whether the condition's counter of effects has risen so far.
    pub fn was_counted(&self, cluster: &mut Cluster<'_>) -> anyhow::Result<bool> {
        Ok(self.condition.count(cluster)? > self.count)
    }

    /// Returns whether the condition took effect: packets were dropped, disk calls failed or blocked, or a running
    /// server stopped answering.
    pub fn end(self, cluster: &mut Cluster<'_>) -> anyhow::Result<bool> {
        let was_counted = self.was_counted(cluster)?;
        let is_silent =
            |node: &usize| self.had_target && !cluster.has_answered(*node, self.began + STOP_DELAY);
        let took_effect = match &self.condition {
            Condition::PowerOff(nodes, _) => was_counted && nodes.iter().all(is_silent),
            Condition::Killed(node) | Condition::Paused(node) => is_silent(node),
            Condition::Partition(..) | Condition::OneWay(..) | Condition::Disk(..) => was_counted,
        };
        match self.condition {
            Condition::PowerOff(nodes, _) => cluster.power_on(&nodes)?,
            Condition::Killed(node) => cluster.servers[node].is_wanted = true,
            Condition::Paused(node) => cluster.resume(node)?,
            Condition::Partition(nodes, _) | Condition::OneWay(nodes, _) => {
                cluster.note("reconnect", &nodes);
                cluster.network.heal()?;
            }
            Condition::Disk(nodes, _) => cluster.set_disk(&nodes, Disk::Healthy)?,
        }
        Ok(took_effect)
    }
}
