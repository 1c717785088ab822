//! `seawall-bench sustained`: writes gigabytes to a new store without pausing.
//!
//! Each engine has the disk to itself for its whole run, so its background work counts. Write amplification comes from
//! the device's counters, so nothing else may write to the device meanwhile.

use std::path::{Path, PathBuf};

use seawall_bench::device::Device;
use seawall_bench::results::{Case, Figures, figures, paired};
use seawall_bench::sample::{Latencies, Sample};
use seawall_bench::table::{Column, Printer, TEXT, note};
use seawall_bench::workload::Workload;
use serde_json::json;

use crate::child::Home;
use crate::compare::{executables, report};
use crate::engines::{named, with_versions};
use crate::plots::{Course, courses};

const MIB: f64 = (1 << 20) as f64;
/// Milliseconds between two points of a plot.
const STEP: u64 = 200;
const COLUMNS: [Column<'_>; 9] = [
    ("workload", "label", TEXT),
    ("compacted after MiB", "compact", TEXT),
    ("engine", "engine", TEXT),
    ("MiB", "mib", 0),
    ("MiB/s", "mib_per_second", 1),
    ("ratio to first", "ratio", 2),
    ("p99 ms", "p99_ms", 1),
    ("max ms", "worst_ms", 1),
    ("write amplification", "write_amplification", 2),
];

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

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let workloads =
            self.workloads.iter().map(|name| Workload::parse(name)).collect::<anyhow::Result<Vec<_>>>()?;
        let engines = executables(&named(&self.engines, |_| true)?, &mut Vec::new())?;
        let names: Vec<_> = engines.iter().map(|(engine, _)| engine.name).collect();
        let (printer, mut panels, mut cases) = (Printer::new(self.json, &COLUMNS)?, Vec::new(), Vec::new());
        for (workload, compact) in workloads.iter().flat_map(|w| self.compact.iter().map(move |c| (*w, *c))) {
            let mut firsts = Vec::new();
            let all = paired(self.rounds, &names, |at| {
                let arguments =
                    ["--engine", names[at], "--workload", workload.name, "--compact", &compact.to_string()];
                let (figures, course) =
                    self.measure(&Home::new(&engines[at].1, dir, &arguments)?, workload)?;
                firsts.extend((firsts.len() < names.len()).then_some((names[at], course)));
                Ok(figures)
            })?;
            let when = if compact == 0 { "never".to_owned() } else { compact.to_string() };
            for series in &all {
                printer.row(&series.row(json!({
                    "workload": workload.name, "label": workload.label, "compact": when, "engine": series.engine,
                    "ratio": series.ratio(&all[0], "mib_per_second").map(|ratio| ratio.median), "write_amplification": null,
                })))?;
            }
            panels.push((format!("{}; compacted after MiB: {when}", workload.what), firsts));
            cases.push(with_versions(Case::new(
                dir,
                [workload.name, workload.title],
                self.seconds.into(),
                all,
            )?));
        }
        note(self.json, &format!("\n- {}", report::engines(&cases).join("\n- ")))?;
        let Some(path) = &self.plot else { return Ok(()) };
        courses(path, &panels).map_err(|e| anyhow::anyhow!("drawing {}: {e}", path.display()))
    }

    /// Runs one engine on a new store.
    fn measure(&self, home: &Home<'_>, workload: &Workload) -> anyhow::Result<(Figures, Course)> {
        let (mut served, ()) = home.serve("serve", None)?;
        let before = Device::synced(home.path())?.bytes;
        let (mut mib, mut seconds, mut latencies, mut course) =
            (0.0, 0.0, Latencies::default(), Course::new());
        while mib < self.mib.into() && seconds < self.seconds.into() {
            let step: Sample = served.ask(&STEP)?;
            let written = (step.acks * workload.batch_bytes()) as f64 / MIB;
            (mib, seconds) = (mib + written, seconds + step.seconds);
            latencies.add(&step.latencies);
            course.push((seconds, written / step.seconds));
        }
        let all = [
            ("mib", mib),
            ("mib_per_second", mib / seconds),
            ("p99_ms", latencies.quantile_us(0.99) / 1e3),
            ("worst_ms", latencies.max_us() / 1e3),
            ("write_amplification", (Device::synced(home.path())?.bytes - before) / MIB / mib),
        ];
        Ok((figures(all), course))
    }
}
