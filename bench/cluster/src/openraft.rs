//! A three-node openraft cluster in one process. A write counts once it is committed and applied on the leader.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use machine::Machine;
use openraft_0_10::storage::RaftLogStorage;
use openraft_0_10::{self as openraft, BasicNode, Config, SnapshotPolicy};
use seawall::{CreateOptions, Options};
use seawall_bench::results::Figures;
use seawall_bench::sample::Latencies;
use seawall_bench_peers::openraft::Log;
use seawall_bench_peers::raft_log::{self, RaftLog};
use seawall_openraft::{Node, v0_10};
use wire::Wire;

use crate::measure::{Load, Measurement, PATIENCE, RETAINED_ENTRIES, SNAPSHOT_INTERVAL};
use crate::timeline::Timed;

pub(crate) mod machine;
pub(crate) mod wire;

openraft::declare_raft_types!(
    /// Commands are strings; everything else is openraft's default.
    pub(crate) Types:
        D = String,
        R = ()
);

pub(crate) type Raft = openraft::Raft<Types, Machine>;

fn config() -> Result<Arc<Config>> {
    let config = Config {
        heartbeat_interval: 200,
        // Long timeouts keep a busy disk from triggering an election.
        election_timeout_min: 3_000,
        election_timeout_max: 4_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_INTERVAL),
        max_in_snapshot_log_to_keep: RETAINED_ENTRIES,
        ..Config::default()
    };
    Ok(Arc::new(config.validate()?))
}

/// Runs a cluster on seawall, through its own adapter.
pub(crate) fn on_seawall(dir: &Path, load: Load) -> Result<Figures> {
    run(dir, load, |id, dir| {
        Node::create(dir, &CreateOptions::new(1, id))?;
        Ok(v0_10::Log::<Types>::open(&Node::open(dir, 1, id, Options::default())?.0, 1)?)
    })
}

/// Runs a cluster on raft-log, with its default group-commit delay unless `delay` is given.
pub(crate) fn on_raft_log(dir: &Path, load: Load, delay: Option<Duration>) -> Result<Figures> {
    run(dir, load, |_, dir| {
        std::fs::create_dir_all(dir)?;
        let mut config = raft_log::Config::new(dir.display());
        config.wal.flush_batch_wait = delay;
        Ok(Log::<Types>::from(RaftLog::open(config.into())?))
    })
}

/// Runs the workload on three nodes, each with a store in its own subdirectory of `dir`.
fn run<L: RaftLogStorage<Types>>(
    dir: &Path,
    load: Load,
    open: impl Fn(u64, &Path) -> Result<L>,
) -> Result<Figures> {
    let logs = (1..=3).map(|id| open(id, &dir.join(id.to_string()))).collect::<Result<_>>()?;
    // Each run has its own runtime, so that none of its tasks is still running during the next.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_time().build()?;
    runtime.block_on(cluster(dir, load, logs))
}

async fn cluster(dir: &Path, load: Load, logs: Vec<impl RaftLogStorage<Types>>) -> Result<Figures> {
    let wire = Wire::default();
    let mut nodes = Vec::new();
    for (id, log) in (1..).zip(logs) {
        let log = Timed(log, load.timeline);
        let raft = Raft::new(id, config()?, wire.clone(), log, Machine::default()).await?;
        wire.nodes.lock().expect("no panic under the lock").insert(id, raft.clone());
        nodes.push(raft);
    }
    let members: BTreeMap<u64, BasicNode> = (1..=3).map(|id| (id, BasicNode::default())).collect();
    nodes[0].initialize(members).await?;
    let leader = leader(&nodes).await?;
    let commands = load.commands();
    let measurement = Measurement::begin(dir)?;
    let sample = measurement.end(load, write(leader, load, &commands).await?);
    wire.nodes.lock().expect("no panic under the lock").clear();
    for node in &nodes {
        node.shutdown().await?;
    }
    sample
}

/// Waits until a leader accepts a write, and returns that leader.
async fn leader(nodes: &[Raft]) -> Result<&Raft> {
    let until = Instant::now() + PATIENCE;
    loop {
        let seen = nodes[0].wait(Some(PATIENCE)).metrics(|m| m.current_leader.is_some(), "a leader").await?;
        let leader = seen.current_leader.context("just seen")?;
        let leader = &nodes[usize::try_from(leader - 1)?];
        match leader.client_write(String::new()).await {
            Ok(_) => return Ok(leader),
            Err(e) => ensure!(Instant::now() < until, "no leader takes a write: {e}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Runs the clients for the duration of the workload, and returns their latencies.
async fn write(leader: &Raft, load: Load, commands: &Arc<[String]>) -> Result<Latencies> {
    let until = load.until();
    let client = |number: usize, raft: Raft, commands: Arc<[String]>| async move {
        let mut latencies = Latencies::default();
        while Instant::now() < until {
            let command =
                commands[(latencies.count() as usize * load.clients + number) % commands.len()].clone();
            let sent = Instant::now();
            let answer = raft.client_write(command).await?;
            latencies.record(sent.elapsed());
            if let Some(timeline) = load.timeline {
                timeline.answered(answer.log_id.index(), sent);
            }
        }
        anyhow::Ok(latencies)
    };
    let clients: Vec<_> =
        (0..load.clients).map(|n| tokio::spawn(client(n, leader.clone(), commands.clone()))).collect();
    let mut latencies = Latencies::default();
    for client in clients {
        latencies.add(&client.await??);
    }
    Ok(latencies)
}
