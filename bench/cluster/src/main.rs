//! `seawall-bench-cluster`: compares openraft and raft-rs clusters on seawall with the same clusters on other stores.

mod groups;
mod json;
mod measure;
mod openraft;
mod raft_rs;
mod timeline;
mod transfer;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use measure::Load;
use seawall_bench::device::Device;
use seawall_bench::results::{Case, DEVICE_BYTES, Figures, P50, P99, THROUGHPUT, paired};
use seawall_bench::saved::{self, ClusterLine};
use seawall_bench::scratch::Scratch;
use seawall_bench::table::{Column, Printer, TEXT, note};
use serde_json::json;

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
    /// Duration of one measurement, in seconds
    #[arg(long, conflicts_with = "milliseconds", value_parser = parse_seconds)]
    seconds: Option<f64>,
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
    /// Measure this store once, under the first framework and number of clients, and print its figures as JSON
    #[arg(long, value_name = "STORE", conflicts_with_all = ["timeline", "rounds", "keep"])]
    once: Option<String>,
    /// Instead, measure what supervision costs with this many groups. `--once` then takes `plain` or `supervised`
    #[arg(long, conflicts_with_all = ["timeline", "keep", "clients"], value_parser = clap::value_parser!(u64).range(1..))]
    groups: Option<u64>,
    /// With `--groups`, compare the throughput with and without supervisors
    #[arg(long, requires = "groups", conflicts_with = "once")]
    busy: bool,
    /// Measure only openraft, and print one JSON object instead of a table
    #[arg(long, conflicts_with_all = ["frameworks", "timeline", "once", "groups"])]
    json: bool,
    /// Instead, send a snapshot of this size over a simulated link. `--once` then takes `openraft-send`, `openraft-rejoin` or `raft-rs`
    #[arg(long, value_name = "MIB", requires = "once", conflicts_with = "groups", value_parser = clap::value_parser!(u16).range(1..))]
    transfer: Option<u16>,
}

fn parse_seconds(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds| (0.001..=86_400.0).contains(seconds)).ok_or("expected 0.001 to 86400")
}

type Run = fn(&Path, Load) -> Result<Figures>;

/// Frameworks and stores, by package name. The first store of a framework is compared with the others.
/// All have their default options, except that `raft-log-tuned` has a group-commit delay of 10 us instead of 1 ms.
const CLUSTERS: [(&str, &str, Run); 5] = [
    ("openraft", "seawall", openraft::on_seawall),
    ("openraft", "raft-log", |dir, load| openraft::on_raft_log(dir, load, None)),
    ("openraft", "raft-log-tuned", |dir, load| {
        openraft::on_raft_log(dir, load, Some(Duration::from_micros(10)))
    }),
    ("raft", "seawall", raft_rs::run::<seawall_raft::Group>),
    ("raft", "raft-engine", raft_rs::run::<seawall_bench_peers::raft_rs::RaftEngine>),
];

const COLUMNS: [Column<'_>; 11] = [
    ("cluster", "cluster", TEXT),
    ("store", "store", TEXT),
    ("writes/s", THROUGHPUT, 0),
    ("p50 us", P50, 0),
    ("p99 us", P99, 0),
    ("switches", "switches", 2),
    ("flushes", "flushes", 2),
    ("device bytes", DEVICE_BYTES, 2),
    ("throughput ratio", "ratios/0", 2),
    ("p50 ratio", "ratios/1", 2),
    ("p99 ratio", "ratios/2", 2),
];

fn stores(framework: &str) -> Vec<&'static str> {
    CLUSTERS.iter().filter(|(of, ..)| *of == framework).map(|(_, store, _)| *store).collect()
}

/// Measures one cluster on new stores.
fn once(framework: &str, store: &str, load: Load, dir: &Path) -> Result<Figures> {
    let found = CLUSTERS.iter().find(|(of, name, _)| (*of, *name) == (framework, store));
    let (.., run) = found.with_context(|| format!("{framework} runs on {}", stores(framework).join(", ")))?;
    // Flush the previous run's writes before timing this one.
    Device::synced(dir)?;
    run(tempfile::tempdir_in(dir)?.path(), load)
}

fn version(name: &str) -> &'static str {
    seawall_bench::version(include_str!("../Cargo.lock"), name.trim_end_matches("-tuned"))
}

/// Benchmarks each store of a framework.
fn compare(framework: &str, load: Load, rounds: u32, dir: &Path) -> Result<Case> {
    let stores = stores(framework);
    let series = paired(rounds, &stores, |at| once(framework, stores[at], load, dir))?;
    let title = format!("{framework} {}, clients: {}", version(framework), load.clients);
    let mut case = Case::new(dir, [&format!("{framework}-{}", load.clients), &title], load.seconds, series)?;
    case.versions.extend(stores.iter().map(|store| ((*store).into(), version(store).into())));
    Ok(case)
}

/// Prints one row per store.
fn print(case: &Case, printer: &Printer<'_>) -> Result<()> {
    for (at, series) in case.series.iter().enumerate() {
        let ratios =
            [THROUGHPUT, P50, P99].map(|figure| case.series[0].ratio(series, figure).filter(|_| at > 0));
        let store = format!("{} {}", series.engine, version(&series.engine));
        printer.row(&series.row(json!({ "cluster": case.title, "store": store, "ratios": ratios })))?;
    }
    Ok(())
}

/// Prints the timeline of each store of openraft.
fn timelines(load: Load, rounds: u32, dir: &Path) -> Result<()> {
    let timeline: &timeline::Timeline = Box::leak(Box::default());
    let stores = stores("openraft");
    let all = paired(rounds, &stores, |at| {
        once("openraft", stores[at], Load { timeline: Some(timeline), ..load }, dir)?;
        timeline.take().context("no write reached all nodes: raise --milliseconds")
    })?;
    let columns: Vec<_> = [("store", "store", TEXT)]
        .into_iter()
        .chain(timeline::EVENTS.map(|event| (event, event, 0)))
        .collect();
    let printer = Printer::new(false, &columns)?;
    Ok(all.iter().try_for_each(|series| printer.row(&series.row(json!({ "store": series.engine }))))?)
}

fn measure(arguments: Arguments) -> Result<()> {
    let Arguments {
        dir,
        frameworks,
        rounds,
        milliseconds,
        seconds,
        bytes,
        clients,
        keep,
        timeline,
        once: store,
        groups,
        busy,
        json,
        transfer,
    } = arguments;
    let scratch = Scratch::new(&dir.unwrap_or_else(std::env::temp_dir))?;
    let dir = scratch.path();
    let mut all = Vec::new();
    let seconds = seconds.unwrap_or(f64::from(milliseconds) / 1e3);
    let alone = Load { clients: 1, bytes, seconds, timeline: None };
    if timeline {
        return timelines(alone, rounds, dir);
    }
    if let Some(count) = groups {
        return match store.as_deref() {
            None if busy => groups::throughput::compare(&frameworks, count, rounds, bytes, dir),
            None => groups::compare(&frameworks, count, dir),
            Some(mode @ ("plain" | "supervised")) => {
                groups::once(&frameworks[0], mode == "supervised", count, dir)
            }
            Some(_) => anyhow::bail!("with --groups, --once takes plain or supervised"),
        };
    }
    if let Some(store) = store {
        let figures = match transfer {
            Some(mib) => transfer::once(&store, mib.into(), dir)?,
            None => once(&frameworks[0], &store, Load { clients: clients[0], ..alone }, dir)?,
        };
        return Ok(note(false, &serde_json::to_string(&figures)?)?);
    }
    let printer = (!json).then(|| Printer::new(false, &COLUMNS)).transpose()?;
    let mut lines = Vec::new();
    for framework in frameworks.iter().filter(|framework| !json || *framework == "openraft") {
        for &clients in &clients {
            let load = Load { clients, ..alone };
            let case = compare(framework, load, rounds, dir)?;
            match &printer {
                Some(printer) => print(&case, printer)?,
                None => lines.extend(json::lines(&case, load)?),
            }
            let framework = format!("{framework} {}", version(framework));
            all.extend(ClusterLine::of(&case, &framework, clients, bytes).context("a round lacks a figure")?);
        }
    }
    if json {
        note(false, &json!({ "openraft": version("openraft"), "lines": lines }).to_string())?;
    }
    keep.map_or(Ok(()), |path| saved::write(&path, &all))
}

fn main() -> ExitCode {
    seawall_bench::end("seawall-bench-cluster", measure(Arguments::parse()))
}
