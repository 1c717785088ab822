//! Compares the throughput of a supervised cluster with that of a plain one. The two take turns, with one client for each group.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use seawall_bench::results::{Figures, THROUGHPUT, figures, paired};
use seawall_bench::table::{Column, Printer, TEXT};
use serde_json::json;

use super::{Cluster, NODES, Start, cluster};

/// Each turn has one round of the supervisors.
const TURN: Duration = Duration::from_secs(1);
const MODES: [&str; 2] = ["supervised", "plain"];
const COLUMNS: [Column<'_>; 4] = [
    ("framework", "framework", TEXT),
    ("supervised writes/s", "supervised", 0),
    ("plain writes/s", "plain", 0),
    ("ratio", "ratio", 3),
];

fn turn(cluster: &mut dyn Cluster, groups: u64, text: &str) -> Result<Figures> {
    let began = Instant::now();
    let mut writes = 0;
    cluster.supervise()?;
    while began.elapsed() < TURN {
        cluster.write(text)?;
        writes += groups;
    }
    Ok(figures([(THROUGHPUT, writes as f64 / began.elapsed().as_secs_f64())]))
}

/// Measures a new cluster, so that no supervisor's task runs during the turn of a plain one.
fn once(mut cluster: Box<dyn Cluster>, groups: u64, text: &str) -> Result<Figures> {
    for node in NODES {
        cluster.start(node, Start::New)?;
    }
    cluster.await_start()?;
    cluster.elect()?;
    // The first two rounds record the history, the leadership and the replicas.
    cluster.supervise()?;
    turn(&mut *cluster, groups, text)?;
    let figures = turn(&mut *cluster, groups, text)?;
    NODES.into_iter().try_for_each(|node| cluster.stop(node))?;
    Ok(figures)
}

pub(crate) fn compare(
    frameworks: &[String],
    groups: u64,
    rounds: u32,
    bytes: usize,
    dir: &Path,
) -> Result<()> {
    let printer = Printer::new(false, &COLUMNS)?;
    for framework in frameworks {
        let series = paired(rounds, &MODES, |at| {
            let dir = tempfile::tempdir_in(dir)?;
            once(cluster(framework, at == 0, groups, dir.path())?, groups, &"x".repeat(bytes))
        })?;
        printer.row(&json!({
            "framework": framework,
            "supervised": series[0].median(THROUGHPUT),
            "plain": series[1].median(THROUGHPUT),
            "ratio": series[0].ratio(&series[1], THROUGHPUT),
        }))?;
    }
    Ok(())
}
