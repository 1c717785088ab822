//! Prometheus metrics. The engine reports its own to the same recorder.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use metrics::{counter, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use openraft::RaftMetrics;

use crate::{Types, lock};

/// The number of recent entries that the latency percentile covers.
const LATENCY_WINDOW: usize = 1000;
const MINUTE: Duration = Duration::from_secs(60);

pub(crate) struct Telemetry {
    exporter: PrometheusHandle,
    latencies: Mutex<VecDeque<Duration>>,
    /// The last leader that was seen, and when the leader changed during the last minute.
    leaders: Mutex<(Option<u64>, VecDeque<Instant>)>,
}

impl Telemetry {
    pub(crate) fn install() -> anyhow::Result<Self> {
        let exporter = PrometheusBuilder::new().install_recorder()?;
        // An alert on a rate needs the counter before its first event.
        counter!("snapshot_install_failures").absolute(0);
        counter!("rejected_requests_due_to_admission_control").absolute(0);
        Ok(Self { exporter, latencies: Mutex::default(), leaders: Mutex::default() })
    }

    /// Records the time from proposing an entry until a quorum has acknowledged it and it is applied.
    pub(crate) fn note_commit(&self, latency: Duration) {
        let mut latencies = lock(&self.latencies);
        latencies.truncate(LATENCY_WINDOW - 1);
        latencies.push_front(latency);
    }

    pub(crate) fn note_raft(&self, raft: &RaftMetrics<Types>) {
        let index =
            |id: Option<openraft::type_config::alias::LogIdOf<Types>>| id.map_or(0.0, |id| id.index as f64);
        gauge!("raft_term").set(raft.current_term as f64);
        gauge!("raft_commit_index").set(index(raft.local_committed));
        gauge!("raft_applied_index").set(index(raft.last_applied));
        gauge!("raft_snapshot_index").set(index(raft.snapshot));
        gauge!("raft_configuration_version").set(index(*raft.membership_config.log_id()));
        gauge!("raft_has_leader").set(f64::from(raft.current_leader.is_some()));
        gauge!("raft_is_leader").set(f64::from(raft.current_leader == Some(raft.id)));
        gauge!("raft_leader").set(raft.current_leader.unwrap_or(0) as f64);
        let (last, changes) = &mut *lock(&self.leaders);
        if let Some(leader) = raft.current_leader.filter(|leader| last.replace(*leader) != Some(*leader)) {
            tracing::info!("node {leader:x} leads in term {}", raft.current_term);
            changes.push_back(Instant::now());
        }
        changes.retain(|changed| changed.elapsed() < MINUTE);
        gauge!("leader_changes_per_minute").set(changes.len() as f64);
    }

    /// Folds the samples of histograms into summaries. They would otherwise pile up until the next scrape.
    pub(crate) fn upkeep(&self) {
        self.exporter.run_upkeep();
    }

    pub(crate) fn render(&self) -> String {
        let mut latencies = Vec::from(lock(&self.latencies).clone());
        latencies.sort_unstable();
        gauge!("quorum_acks_latency_p99")
            .set(latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default());
        self.exporter.render()
    }
}
