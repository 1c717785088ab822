//! `seawall-bench sustained`: writes gigabytes to a new store without pausing.
//!
//! Each engine has the disk to itself for its whole run, so its background work counts. Write amplification comes from
//! the device's counters, so nothing else may write to the device meanwhile.

use std::path::{Path, PathBuf};

use seawall_bench::device::Device;
use seawall_bench::sample::{Latencies, Sample};
use seawall_bench::workload::Workload;
use serde_json::json;

use crate::child::Home;
use crate::compare::executables;
use crate::engines::named;
use crate::plots::{Course, courses};
use crate::{print, print_head};
use seawall_bench::stats::{Estimate, in_rounds, median};

const MIB: f64 = (1 << 20) as f64;
/// Milliseconds between two points of a plot.
const STEP: u64 = 200;
const HEAD: &str = "| workload | compacted after MiB | engine | MiB | MiB/s | ratio to first | p99 ms | max ms | write amplification |\n\
                    |---|---:|---|---:|---:|---:|---:|---:|---:|";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Engines to measure, separated by commas; ratios are relative to the first.
    #[arg(long, value_delimiter = ',', default_value = "raw-growing,seawall,raft-engine,okaywal,wal-db")]
    engines: Vec<String>,
    /// Workloads, by name or by code; see `compare --help`.
    #[arg(long, value_delimiter = ',', default_value = "1-writer,batch,bulk-64k,1000-groups")]
    workloads: Vec<String>,
    /// Compact the whole log after this many MiB; 0 never compacts.
    #[arg(long, value_delimiter = ',', default_value = "0,576", value_name = "MIB")]
    compact: Vec<u32>,
    /// End a run after this many MiB of entries.
    #[arg(long, default_value_t = 10_240, value_parser = clap::value_parser!(u32).range(1..))]
    mib: u32,
    /// End a run after this many seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Number of rounds; each figure is the median over them.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Plot the first round's throughput over time to this SVG file.
    #[arg(long)]
    plot: Option<PathBuf>,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

/// One run of one engine on a new store.
#[derive(Default)]
struct Run {
    mib: f64,
    seconds: f64,
    latencies: Latencies,
    /// MiB written to the device; NaN if it has no counters.
    written: f64,
    course: Course,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let workloads =
            self.workloads.iter().map(|name| Workload::parse(name)).collect::<anyhow::Result<Vec<_>>>()?;
        let engines = executables(&named(&self.engines, |_| true)?, &mut Vec::new())?;
        print_head(self.json, HEAD)?;
        let mut panels = Vec::new();
        for (workload, compact) in workloads.iter().flat_map(|w| self.compact.iter().map(move |c| (*w, *c))) {
            let mut all: Vec<_> =
                engines.iter().map(|(engine, path)| (engine.name, path, Vec::new())).collect();
            in_rounds(self.rounds, &mut all, |(engine, executable, runs)| {
                let arguments =
                    ["--engine", engine, "--workload", workload.name, "--compact", &compact.to_string()];
                runs.push(self.measure(&Home::new(executable, dir, &arguments)?, workload)?);
                Ok(())
            })?;
            let when = if compact == 0 { "never".to_owned() } else { compact.to_string() };
            for (engine, _, runs) in &all {
                self.print_row(workload, [&when, engine], runs, &all[0].2)?;
            }
            let firsts = all.into_iter().map(|(engine, _, mut runs)| (engine, runs.swap_remove(0).course));
            panels.push((format!("{}; compacted after MiB: {when}", workload.what), firsts.collect()));
        }
        let described: Vec<_> =
            engines.iter().map(|(engine, _)| format!("\n- {}", engine.described())).collect();
        print_head(self.json, &described.concat())?;
        let Some(path) = &self.plot else { return Ok(()) };
        courses(path, &panels).map_err(|e| anyhow::anyhow!("drawing {}: {e}", path.display()))
    }

    fn measure(&self, home: &Home<'_>, workload: &Workload) -> anyhow::Result<Run> {
        let (mut served, ()) = home.serve("serve", None)?;
        let (before, mut run) = (Device::synced(home.path())?, Run::default());
        while run.mib < self.mib.into() && run.seconds < self.seconds.into() {
            let Sample { acks, seconds, latencies } = served.ask(&STEP)?;
            let mib = (acks * workload.batch_entries() * workload.bytes as u64) as f64 / MIB;
            (run.mib, run.seconds) = (run.mib + mib, run.seconds + seconds);
            run.latencies.add(&latencies);
            run.course.push((run.seconds, mib / seconds));
        }
        Ok(Run { written: (Device::synced(home.path())?.bytes - before.bytes) / MIB, ..run })
    }

    fn print_row(
        &self,
        workload: &Workload,
        [compact, engine]: [&str; 2],
        runs: &[Run],
        first: &[Run],
    ) -> anyhow::Result<()> {
        let speeds = |runs: &[Run]| runs.iter().map(|run| run.mib / run.seconds).collect::<Vec<_>>();
        let of = |figure: fn(&Run) -> f64| median(&runs.iter().map(figure).collect::<Vec<_>>());
        let (speed, ratio) =
            (median(&speeds(runs)), Estimate::of_ratios(&speeds(runs), &speeds(first)).median);
        let (p99, worst) =
            (of(|run| run.latencies.quantile_us(0.99) / 1e3), of(|run| run.latencies.max_us() / 1e3));
        let (mib, amplification) = (of(|run| run.mib), of(|run| run.written / run.mib));
        let row = json!({
            "workload": workload.name, "compact": compact, "engine": engine, "mib": mib, "mib_per_second": speed,
            "ratio": ratio, "p99_ms": p99, "worst_ms": worst, "write_amplification": amplification,
        });
        let text = format_args!(
            "| {} | {compact} | {engine} | {mib:.0} | {speed:.1} | {ratio:.2} | {p99:.1} | {worst:.1} | {amplification:.2} |",
            workload.label
        );
        print(self.json, &row, text)
    }
}
