//! Prometheus metrics. The engine's are forwarded to the same recorder.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use metrics::{counter, gauge};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use openraft::RaftMetrics;
use seawall_monitor::{Kind, METRICS, Monitor, Reading, Recorder};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::{Node, Types, lock};

/// The number of recent entries that the latency percentile covers.
const LATENCY_WINDOW: usize = 1000;
const MINUTE: Duration = Duration::from_secs(60);
const RAFT_INTERVAL: Duration = Duration::from_millis(100);
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// The alert rules need the buckets of this histogram. The others are exported as summaries.
const SYNC_SECONDS: &str = "seawall_sync_seconds";

/// Keeps the metrics of Raft and of the supervisor current, also while Raft is stopped.
pub(crate) async fn sample_raft(node: &Node) {
    loop {
        let is_running = |raft: &RaftMetrics<Types>| raft.running_state.is_ok();
        if node
            .observe(|raft| is_running(raft).then(|| node.telemetry.note_raft(raft, node.live_leader(raft))))
            .flatten()
            .is_none()
        {
            ["raft_has_leader", "raft_is_leader", "raft_leader"]
                .into_iter()
                .for_each(|name| gauge!(name).set(0));
        }
        let status = node.supervisor.status();
        gauge!("raft_is_running").set(f64::from(node.observe(is_running) == Some(true)));
        gauge!("unprotected_peers").set(status.unprotected_peers.len() as f64);
        let counts = [
            ("raft_starts", status.starts),
            ("completed_repairs", status.repairs),
            ("completed_replacements", status.catch_ups),
        ];
        counts
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .for_each(|(name, count)| counter!(name).absolute(count));
        sleep(RAFT_INTERVAL).await;
    }
}

/// Serves `seawall top`, and exports the metrics of the store's status.
pub(crate) async fn sample_store(node: Arc<Node>) {
    let engine = node.store.engine();
    let _monitor = Monitor::start(engine.clone(), &node.settings.dir).inspect_err(|e| {
        tracing::warn!("`seawall top` will not work, because its socket cannot be created: {e}")
    });
    loop {
        let engine = engine.clone();
        let Ok(reading) = spawn_blocking(move || Reading::of(&engine, 0.0)).await else { return };
        for (metric, value) in
            METRICS.iter().filter_map(|metric| Some((metric, *reading.values.get(metric.name)?)))
        {
            match metric.kind {
                Kind::Counter => counter!(metric.name).absolute(value as u64),
                _ => gauge!(metric.name).set(value),
            }
        }
        // The samples of histograms would otherwise pile up until the next scrape.
        node.telemetry.exporter.run_upkeep();
        sleep(STORE_INTERVAL).await;
    }
}

pub(crate) struct Telemetry {
    exporter: PrometheusHandle,
    latencies: Mutex<VecDeque<Duration>>,
    /// The last leader that was seen, and when the leader changed during the last minute.
    leaders: Mutex<(Option<u64>, VecDeque<Instant>)>,
}

impl Telemetry {
    pub(crate) fn install() -> anyhow::Result<Self> {
        let mut builder = PrometheusBuilder::new();
        if let Some(Kind::Histogram(bounds)) =
            METRICS.iter().find(|it| it.name == SYNC_SECONDS).map(|it| it.kind)
        {
            builder = builder.set_buckets_for_metric(Matcher::Full(SYNC_SECONDS.into()), bounds)?;
        }
        let prometheus = builder.build_recorder();
        let exporter = prometheus.handle();
        metrics::set_global_recorder(prometheus).map_err(|e| anyhow::anyhow!("{e}"))?;
        anyhow::ensure!(
            Recorder::install_with_metrics_0_25(),
            "the engine's metrics already have a recorder"
        );
        // An alert on a rate needs the counter before its first event.
        counter!("seawall_misreads").absolute(0);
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

    fn note_raft(&self, raft: &RaftMetrics<Types>, leader: Option<u64>) {
        let index =
            |id: Option<openraft::type_config::alias::LogIdOf<Types>>| id.map_or(0.0, |id| id.index as f64);
        gauge!("raft_term").set(raft.current_term as f64);
        gauge!("raft_commit_index").set(index(raft.local_committed));
        gauge!("raft_applied_index").set(index(raft.last_applied));
        gauge!("raft_snapshot_index").set(index(raft.snapshot));
        gauge!("raft_configuration_version").set(index(*raft.membership_config.log_id()));
        gauge!("raft_has_leader").set(f64::from(leader.is_some()));
        gauge!("raft_is_leader").set(f64::from(leader == Some(raft.id)));
        gauge!("raft_leader").set(leader.unwrap_or(0) as f64);
        let (last, changes) = &mut *lock(&self.leaders);
        if let Some(leader) = raft.current_leader.filter(|leader| last.replace(*leader) != Some(*leader)) {
            tracing::info!("node {leader:x} leads in term {}", raft.current_term);
            changes.push_back(Instant::now());
        }
        changes.retain(|changed| changed.elapsed() < MINUTE);
        gauge!("leader_changes_per_minute").set(changes.len() as f64);
    }

    pub(crate) fn render(&self) -> String {
        let mut latencies = Vec::from(lock(&self.latencies).clone());
        latencies.sort_unstable();
        gauge!("quorum_acks_latency_p99")
            .set(latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default());
        self.exporter.render()
    }
}
