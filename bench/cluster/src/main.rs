//! `seawall-bench-cluster`: compares openraft and raft-rs clusters on seawall with the same clusters on other stores.

mod measure;
mod openraft;
mod raft_rs;
mod timeline;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use measure::Load;
use seawall_bench::cluster::{HEAD, Line, Sample};
use seawall_bench::device::Device;
use seawall_bench::stats::in_rounds;

/// Benchmark three-node Raft clusters on several stores.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// Directory for temporary stores, on the disk to measure [default: the system's temporary directory].
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Raft frameworks to measure
    #[arg(long, value_delimiter = ',', default_value = "openraft,raft", value_parser = ["openraft", "raft"])]
    frameworks: Vec<String>,
    /// Number of rounds
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Duration of one measurement, in milliseconds
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    milliseconds: u32,
    /// Size of an entry in bytes
    #[arg(long, default_value_t = 256)]
    bytes: usize,
    /// Numbers of concurrent clients
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64])]
    clients: Vec<usize>,
    /// Save the results to this JSON file, for `seawall-bench plots --clusters`
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Instead, show when a single client's write reaches each openraft node, in microseconds
    #[arg(long, conflicts_with_all = ["frameworks", "clients", "keep"])]
    timeline: bool,
}

type Run = fn(&Path, Load) -> Result<Sample>;

/// Frameworks and stores, by package name. The first store of a framework is compared with the others.
/// All have their default options, except that `raft-log-tuned` has a group-commit delay of 10 us instead of 1 ms.
const CLUSTERS: [(&str, &str, Run); 5] = [
    ("openraft", "seawall", openraft::on_seawall),
    ("openraft", "raft-log", |dir, load| openraft::on_raft_log(dir, load, None)),
    ("openraft", "raft-log-tuned", |dir, load| {
        openraft::on_raft_log(dir, load, Some(Duration::from_micros(10)))
    }),
    ("raft", "seawall", raft_rs::run::<seawall_raft::Group>),
    ("raft", "raft-engine", raft_rs::run::<raft_rs::stores::RaftEngine>),
];

/// Benchmarks each store of a framework, and returns one result row per store.
fn compare(framework: &str, load: Load, rounds: u32, dir: &Path) -> Result<Vec<Line>> {
    let stores = CLUSTERS.iter().filter(|(of, ..)| *of == framework);
    let mut stores: Vec<_> = stores.map(|(_, store, run)| (*store, run, Vec::new())).collect();
    in_rounds(rounds, &mut stores, |(_, run, samples)| {
        // Flush the previous run's writes before timing this one.
        Device::synced(dir)?;
        samples.push(run(tempfile::tempdir_in(dir)?.path(), load)?);
        Ok(())
    })?;
    let version = |package: &str| seawall_bench::version(include_str!("../Cargo.lock"), package);
    let line = |(store, _, samples): &(&str, _, Vec<Sample>)| Line {
        framework: format!("{framework} {}", version(framework)),
        clients: load.clients,
        store: (*store).to_owned(),
        version: version(store.trim_end_matches("-tuned")).to_owned(),
        medians: Sample::medians(samples),
        ratios: Sample::ratios(&stores[0].2, samples),
        rounds: samples.clone(),
    };
    Ok(stores.iter().map(line).collect())
}

/// Prints the timeline of each store of openraft.
fn timelines(load: Load, rounds: u32, dir: &Path) -> Result<()> {
    let timeline: &timeline::Timeline = Box::leak(Box::default());
    let stores = CLUSTERS.iter().filter(|(of, ..)| *of == "openraft");
    let mut stores: Vec<_> = stores.map(|(_, store, run)| (*store, run, Vec::new())).collect();
    in_rounds(rounds, &mut stores, |(_, run, rows)| {
        Device::synced(dir)?;
        run(tempfile::tempdir_in(dir)?.path(), Load { timeline: Some(timeline), ..load })?;
        rows.push(timeline.take().context("no write reached all nodes: raise --milliseconds")?);
        Ok(())
    })?;
    println!("{}", timeline::HEAD);
    for (store, _, rows) in stores {
        let cells = timeline::medians(&rows).into_iter().flatten().map(|micros| format!(" {micros:.0} |"));
        println!("| {store} |{}", cells.collect::<String>());
    }
    Ok(())
}

fn measure(arguments: Arguments) -> Result<()> {
    let Arguments { dir, frameworks, rounds, milliseconds, bytes, clients, keep, timeline } = arguments;
    let (dir, mut all) = (dir.unwrap_or_else(std::env::temp_dir), Vec::new());
    let alone = Load { clients: 1, bytes, seconds: f64::from(milliseconds) / 1e3, timeline: None };
    if timeline {
        return timelines(alone, rounds, &dir);
    }
    println!("{HEAD}");
    for framework in &frameworks {
        for &clients in &clients {
            let load = Load { clients, ..alone };
            all.extend(
                compare(framework, load, rounds, &dir)?.into_iter().inspect(|line| println!("{line}")),
            );
        }
    }
    let Some(path) = keep else { return Ok(()) };
    std::fs::write(&path, serde_json::to_string(&all)?).with_context(|| format!("writing {}", path.display()))
}

fn main() -> ExitCode {
    seawall_bench::end("seawall-bench-cluster", measure(Arguments::parse()))
}
