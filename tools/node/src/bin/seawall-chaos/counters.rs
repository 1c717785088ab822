//! What each process of a node has reported in its metrics, and how many restarts of Raft the faults explain.
//!
//! Metrics start from zero in every process, so they are kept by process. They are sampled twice a second and after each
//! fault, so the last events before a kill or a power loss may be missed.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::history::{History, Recorder};
use crate::judge::{Kind, Problem};
use crate::machines::name;
use crate::observer::{scrape, sum};

const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub enum Counter {
    RaftStarts,
    Repairs,
    Replacements,
    EntriesFromPeers,
    ReceivedChunkBytes,
    AppliedIndex,
    SnapshotIndex,
}

/// The metric of each [`Counter`], in order.
const METRICS: [&str; 7] = [
    "raft_starts",
    "completed_repairs",
    "completed_replacements",
    "seawall_entries_repaired",
    "seawall_transfer_received_bytes",
    "raft_applied_index",
    "raft_snapshot_index",
];

/// One process of a node.
#[derive(Default)]
pub struct ProcessCounters {
    pub started: Duration,
    /// The highest value that was seen of each counter.
    values: [u64; METRICS.len()],
    /// How many restarts of Raft are explained by the faults that this process was exposed to.
    pub allowed_restarts: u64,
    /// The places that were damaged before it started and may not have been found yet. Each explains a restart with a repair.
    pub earlier_damage: u64,
}

impl ProcessCounters {
    pub fn new(started: Duration, allowed_restarts: u64, earlier_damage: u64) -> Self {
        Self { started, allowed_restarts, earlier_damage, ..Self::default() }
    }

    pub fn get(&self, counter: Counter) -> u64 {
        self.values[counter as usize]
    }

    pub fn restarts(&self) -> u64 {
        self.get(Counter::RaftStarts).saturating_sub(1)
    }

    fn explained_restarts(&self) -> u64 {
        self.allowed_restarts + self.earlier_damage.min(self.get(Counter::Repairs))
    }
}

impl History {
    pub fn processes(&self) -> impl Iterator<Item = &ProcessCounters> {
        self.nodes.iter().flat_map(|node| &node.processes)
    }

    /// The sum over all processes of all nodes.
    pub fn total(&self, counter: Counter) -> u64 {
        self.processes().map(|process| process.get(counter)).sum()
    }
}

impl Recorder {
    /// Reads a node's metrics now, if it answers.
    pub fn sample(&self, node: usize) {
        let started = self.history().nodes[node].processes.len();
        let Some(text) = scrape(node) else { return };
        let processes = &mut self.history().nodes[node].processes;
        // Otherwise it is not known which process has answered.
        if processes.len() == started
            && let Some(process) = processes.last_mut()
        {
            for (value, metric) in process.values.iter_mut().zip(METRICS) {
                *value = (*value).max(sum(&text, metric) as u64);
            }
        }
    }

    /// The last sample of a node's newest process.
    pub fn latest(&self, node: usize, counter: Counter) -> u64 {
        self.history().nodes[node].processes.last().map_or(0, |process| process.get(counter))
    }

    /// Samples a node, and returns the sum over all of its processes.
    pub fn count(&self, node: usize, counter: Counter) -> u64 {
        self.sample(node);
        self.history().nodes[node].processes.iter().map(|process| process.get(counter)).sum()
    }
}

/// Samples a node until the runtime ends.
pub async fn keep_sampling(recorder: Arc<Recorder>, node: usize) {
    loop {
        let recorder = recorder.clone();
        drop(spawn_blocking(move || recorder.sample(node)).await);
        sleep(INTERVAL).await;
    }
}

/// Reports the first process that has restarted Raft more often than its faults explain.
pub fn check_restarts(history: &History) -> Option<Problem> {
    history.nodes.iter().enumerate().find_map(|(node, history)| {
        let process = history.processes.iter().find(|it| it.restarts() > it.explained_restarts())?;
        let message = format!(
            "the process of {} that started at {:.1} s restarted Raft {} times, of which its faults explain {}",
            name(node),
            process.started.as_secs_f64(),
            process.restarts(),
            process.explained_restarts()
        );
        Some(Problem::new(Kind::UnexplainedRestart, message))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::NodeHistory;

    #[test]
    fn a_restart_needs_a_fault() {
        for (starts, repairs, allowed, damage, passes) in [
            (0, 0, 0, 0, true),
            (1, 0, 0, 0, true),
            (2, 0, 0, 0, false),
            (3, 0, 2, 0, true),
            (2, 1, 0, 0, false),
            (2, 0, 0, 1, false),
            (2, 1, 0, 1, true),
            (3, 2, 0, 1, false),
        ] {
            let mut process = ProcessCounters::new(Duration::ZERO, allowed, damage);
            process.values[Counter::RaftStarts as usize] = starts;
            process.values[Counter::Repairs as usize] = repairs;
            let node = NodeHistory { processes: vec![process], ..NodeHistory::default() };
            let problem = check_restarts(&History { requests: Vec::new(), nodes: vec![node] });
            assert_eq!(problem.is_none(), passes, "{:?}", (starts, repairs, allowed, damage));
        }
    }
}
