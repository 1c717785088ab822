//! Measures what supervision costs a three-node cluster with many groups. Each cluster runs in a process of its own.

mod costs;
mod openraft;
mod raft_rs;
pub(crate) mod throughput;

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use seawall_bench::table::{Column, Printer, TEXT};
use serde_json::Value;

use costs::Costs;

const NODES: [u64; 3] = [1, 2, 3];
/// The node that has the faults. Node 1 leads every group.
const VICTIM: u64 = 3;
const IDLE: Duration = Duration::from_secs(10);
const SECTOR: usize = 4096;
const TIMEOUT: Duration = Duration::from_secs(600);

const COLUMNS: [Column<'_>; 10] = [
    ("framework and mode   ", "cluster", TEXT),
    ("phase                      ", "phase", TEXT),
    ("CPU ms", "cpu_ms", 0),
    ("fsyncs", "fsyncs", 0),
    ("calls", "calls", 0),
    ("timeouts", "timeouts", 0),
    ("MiB read", "read_mib", 1),
    ("MiB written", "written_mib", 1),
    ("threads", "threads", 0),
    ("MiB resident", "resident_mib", 0),
];

#[derive(Clone, Copy, PartialEq)]
enum Start {
    New,
    Restart,
    Replacement,
}

/// What the benchmark needs of a framework. A heartbeat is sent once a second.
trait Cluster {
    /// Opens a node's store and all its groups. Returns how many have corrupt data, which a restart first looks for.
    fn start(&mut self, node: u64, start: Start) -> Result<usize>;
    fn stop(&mut self, node: u64) -> Result<()>;
    fn run_for(&mut self, time: Duration) -> Result<()>;
    /// Whether Raft runs in every group of every node that is up.
    fn is_running(&self) -> bool;
    fn elect(&mut self) -> Result<()>;
    /// Commits the text in every group.
    fn write(&mut self, text: &str) -> Result<()>;
    /// Does a second's work of the supervisors, unless they have tasks of their own.
    fn supervise(&mut self) -> Result<()> {
        Ok(())
    }

    fn await_start(&mut self) -> Result<()> {
        let began = Instant::now();
        while !self.is_running() {
            ensure!(began.elapsed() < TIMEOUT, "some groups have not started");
            self.run_for(Duration::from_millis(200))?;
        }
        Ok(())
    }
}

fn corrupt_groups(engine: &seawall::Engine) -> Result<usize> {
    while !engine.scrub(u64::MAX)?.wrapped {}
    Ok(engine.status().groups.values().filter(|group| !group.lost.is_empty()).count())
}

/// Zeroes the sector of a store that holds the text most often.
fn destroy_sector(dir: &Path, text: &str) -> Result<()> {
    let mut sectors = Vec::new();
    for file in std::fs::read_dir(dir)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            for (nth, sector) in std::fs::read(&path)?.chunks(SECTOR).enumerate() {
                let count = sector.windows(text.len()).filter(|bytes| *bytes == text.as_bytes()).count();
                sectors.push((count, path.clone(), nth * SECTOR));
            }
        }
    }
    let (_, path, offset) = sectors.into_iter().max().context("the store has no segment")?;
    Ok(std::fs::File::options().write(true).open(path)?.write_all_at(&[0; SECTOR], offset as u64)?)
}

fn phases(cluster: &mut dyn Cluster, is_supervised: bool, dir: &Path) -> Result<()> {
    let costs = Costs::now()?;
    for node in NODES {
        cluster.start(node, Start::New)?;
    }
    cluster.await_start()?;
    costs.print("start of all groups")?;
    let costs = Costs::now()?;
    cluster.elect()?;
    costs.print("first elections")?;
    // The supervisors' records of the elections must not share a frame with these entries.
    cluster.run_for(IDLE / 2)?;
    let shared = "an entry that shares its sector with many";
    cluster.write(shared)?;
    cluster.write("a later entry")?;
    cluster.run_for(IDLE / 2)?;
    let costs = Costs::now()?;
    cluster.run_for(IDLE)?;
    costs.print("idle for 10 s")?;
    if !is_supervised {
        return Ok(());
    }

    let store = dir.join(VICTIM.to_string());
    cluster.stop(VICTIM)?;
    destroy_sector(&store, shared)?;
    let costs = Costs::now()?;
    let corrupt = cluster.start(VICTIM, Start::Restart)?;
    cluster.await_start()?;
    costs.print(&format!("a bad sector in {corrupt} groups"))?;

    cluster.stop(VICTIM)?;
    std::fs::remove_dir_all(&store)?;
    let costs = Costs::now()?;
    cluster.start(VICTIM, Start::Replacement)?;
    cluster.await_start()?;
    costs.print("replacement of a node")?;

    cluster.stop(VICTIM)?;
    cluster.stop(2)?;
    let costs = Costs::now()?;
    cluster.start(VICTIM, Start::Restart)?;
    cluster.await_start()?;
    costs.print("start with a silent peer")
}

/// Measures one cluster in this process, and prints a line of JSON for each phase.
pub(crate) fn once(framework: &str, is_supervised: bool, groups: u64, dir: &Path) -> Result<()> {
    let dir = tempfile::tempdir_in(dir)?;
    phases(&mut *cluster(framework, is_supervised, groups, dir.path())?, is_supervised, dir.path())?;
    if framework != "raft" || !is_supervised {
        return Ok(());
    }
    let costs = Costs::now()?;
    raft_rs::bootstrap(&dir.path().join("bootstrapped"), groups)?;
    costs.print("bootstrap with snapshots")
}

fn cluster(framework: &str, is_supervised: bool, groups: u64, dir: &Path) -> Result<Box<dyn Cluster>> {
    Ok(match framework {
        "raft" => Box::new(raft_rs::RaftRs::new(dir, groups, is_supervised)),
        _ => Box::new(openraft::Openraft::new(dir, groups, is_supervised)?),
    })
}

/// Measures each framework without and with supervisors.
pub(crate) fn compare(frameworks: &[String], groups: u64, dir: &Path) -> Result<()> {
    let printer = Printer::new(false, &COLUMNS)?;
    for framework in frameworks {
        for mode in ["plain", "supervised"] {
            let mut child = Command::new(std::env::current_exe()?);
            child.args(["--groups", &groups.to_string(), "--frameworks", framework, "--once", mode]);
            let output = child.arg("--dir").arg(dir).output()?;
            for row in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
                let mut row = row?;
                row["cluster"] = format!("{framework}, {mode}").into();
                printer.row(&row)?;
            }
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
    Ok(())
}
