//! Runs the cluster benchmark in `bench/cluster` and imports its rounds.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use seawall_bench::cluster::Line;

use super::data::{Figure, Measured};
use super::setup::Setup;

pub(super) const CLIENTS: [usize; 2] = [1, 64];
const ENTRY_BYTES: u32 = 256;

/// The name of a workload. `framework` is the name of a package.
pub(crate) fn title(framework: &str, clients: usize) -> String {
    let framework = if framework == "raft" { "raft-rs" } else { framework };
    format!("{framework}, {clients} client{}", if clients == 1 { "" } else { "s" })
}

pub(super) fn measure(setup: &Setup<'_>, executable: &Path, measured: &mut Measured) -> anyhow::Result<()> {
    eprintln!("clusters");
    let results = tempfile::NamedTempFile::new()?;
    let status = Command::new(executable)
        .args(["--rounds", &setup.rounds(7).to_string()])
        .args(["--milliseconds", &setup.scaled(1000).as_millis().to_string()])
        .args(["--clients", &CLIENTS.map(|clients| clients.to_string()).join(",")])
        .args(["--bytes", &ENTRY_BYTES.to_string()])
        .arg("--dir")
        .arg(setup.dir)
        .arg("--keep")
        .arg(results.path())
        .stdout(Stdio::null())
        .status()
        .context("starting the cluster benchmark")?;
    ensure!(status.success(), "the cluster benchmark failed: {status}");
    for line in serde_json::from_slice::<Vec<Line>>(&std::fs::read(results.path())?)? {
        let (framework, version) = line.framework.split_once(' ').context("a framework has no version")?;
        for round in &line.rounds {
            let figures = [
                (Figure::EntriesPerSecond, round.writes_per_second),
                (Figure::P50Micros, round.p50_micros),
                (Figure::P99Micros, round.p99_micros),
                (Figure::DeviceBytes, round.bytes / f64::from(ENTRY_BYTES)),
            ];
            measured.record(&title(framework, line.clients), &line.store, &figures);
        }
        measured.versions.insert(framework.to_owned(), version.to_owned());
        if line.store != "seawall" {
            measured.versions.insert(line.store.trim_end_matches("-tuned").to_owned(), line.version);
        }
    }
    Ok(())
}
