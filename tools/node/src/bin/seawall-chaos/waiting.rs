//! Waits for what a working cluster does. The servers are supervised meanwhile.

use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::cluster::Cluster;
use crate::history::Action;
use crate::judge::{Kind, Problem};
use crate::machines::name;
use crate::observer;

/// How long the cluster may take for anything that it must do.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Cluster<'_> {
    pub fn sleep(&mut self, duration: Duration) -> anyhow::Result<()> {
        self.wait_at_most(duration, |_| false).map(drop)
    }

    /// Returns whether the condition became true.
    pub fn wait_at_most(
        &mut self,
        limit: Duration,
        mut is_done: impl FnMut(&Self) -> bool,
    ) -> anyhow::Result<bool> {
        let deadline = self.now() + limit;
        loop {
            self.supervise()?;
            if is_done(self) {
                return Ok(true);
            } else if self.now() >= deadline {
                return Ok(false);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits for something that a working cluster does, and fails the run if it does not happen.
    pub fn require(&mut self, what: &str, is_done: impl FnMut(&Self) -> bool) -> anyhow::Result<()> {
        if !self.wait_at_most(RECOVERY_TIMEOUT, is_done)? {
            bail!(Problem::new(Kind::NoRecovery, format!("waited {RECOVERY_TIMEOUT:?} for {what}")));
        }
        Ok(())
    }

    /// Waits until a node is a voter, and has acknowledged a new read and a new write.
    pub fn require_service(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        let since = self.now();
        for &node in nodes {
            self.require(&format!("{} to serve reads and writes as a voter", name(node)), |cluster| {
                let history = cluster.recorder.history();
                let has = |is_read| {
                    history
                        .acknowledged_since(since)
                        .any(|done| done.node == node && (done.action == Action::Get) == is_read)
                };
                has(true)
                    && has(false)
                    && history.status_since(node, since).is_some_and(|status| status.is_voter)
            })?;
        }
        Ok(())
    }

    /// Requires service from the nodes that a fault in progress has spared.
    pub fn require_majority(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        let since = self.now();
        self.require_service(nodes)?;
        self.events.majority_waits.push(self.now() - since);
        Ok(())
    }

    /// Requires that some node acknowledges a new write, during a fault that leaves a majority connected.
    pub fn require_any_write(&mut self) -> anyhow::Result<()> {
        let since = self.now();
        self.require("any node to serve a write", |cluster| {
            cluster.recorder.history().acknowledged_since(since).any(|done| done.action != Action::Get)
        })?;
        self.events.majority_waits.push(self.now() - since);
        Ok(())
    }

    /// Waits until a node answers Status, which needs no quorum.
    pub fn require_status(&mut self, node: usize) -> anyhow::Result<()> {
        let since = self.now();
        self.require(&format!("{} to start", name(node)), |cluster| cluster.has_answered(node, since))
    }

    pub fn require_open_store(&mut self, node: usize) -> anyhow::Result<()> {
        self.require(&format!("{} to open its store", name(node)), |_| {
            observer::metric(node, "raft_term").is_some()
        })
    }

    pub fn has_answered(&self, node: usize, since: Duration) -> bool {
        self.recorder.history().status_since(node, since).is_some()
    }

    /// The node among `nodes` that has claimed the highest term as its own since a time.
    pub fn leader_since(&self, nodes: &[usize], since: Duration) -> Option<usize> {
        let history = self.recorder.history();
        let statuses = nodes.iter().filter_map(|&node| Some((node, history.status_since(node, since)?)));
        statuses
            .filter(|(_, status)| status.leader == status.id)
            .max_by_key(|(_, status)| status.term)
            .map(|(node, _)| node)
    }

    pub fn require_leader(&mut self, nodes: &[usize]) -> anyhow::Result<usize> {
        let (since, mut leader) = (self.now(), None);
        self.require("a leader", |cluster| {
            leader = cluster.leader_since(nodes, since);
            leader.is_some()
        })?;
        leader.context("there is no leader")
    }
}
