//! `seawall-bench compare`: measures durable appends of several engines in rounds, relative to the raw baseline.

pub(crate) mod file;
pub(crate) mod report;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use seawall_bench::results::{Case, paired};
use seawall_bench::sample::{Latencies, Sample};
use seawall_bench::table::note;
use seawall_bench::workload::{APPENDS, Workload};
use serde_json::Value;

use crate::child::{self, Home, Served};
use crate::engines::{ENGINES, Engine, HEAVY, RAW, named, with_versions};
use crate::neighbour::Neighbour;
use file::{Conditions, LeftOut, Setting};

/// The engines of `--quick`.
const QUICK: [&str; 6] = ["raw-8", "seawall", "seawall-512", "seawall-batched", "raft-engine", "okaywal"];
/// For how many milliseconds the syncs of an engine are counted.
const COUNTED: u64 = 50;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run a short comparison: seawall, raft-engine and okaywal, without the bulk workloads. Takes under five minutes instead of twenty.
    #[arg(long)]
    quick: bool,
    /// Engines to measure, separated by commas; the raw baseline is always included [default: all but rocksdb].
    #[arg(long, value_delimiter = ',')]
    engines: Vec<String>,
    /// Include rocksdb, which is slow to build and needs libclang.
    #[arg(long)]
    heavy: bool,
    /// Workloads, by name or by code: 1-writer (W1-256), 1-writer-4k (W1-4096), 64-writers (W2), pipelined (W2a),
    /// batch (W3), bulk-4k (W4-4096), bulk-64k (W4-65536), 1000-groups (W10), json-batch [default: all].
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Number of rounds [default: 40].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Duration of one measurement, in milliseconds [default: 200, or 100 with --quick].
    #[arg(long)]
    milliseconds: Option<u64>,
    /// Warm-up time for each engine. After a short one, a new store may still be preallocating files.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 50)]
    warm_up: u64,
    /// Add this delay to every sync, to simulate a slow disk (needs strace).
    #[arg(long, value_name = "MICROSECONDS")]
    slow: Option<u32>,
    /// Add disk load: a thread that writes and syncs a new 16 MiB file four times a second.
    #[arg(long)]
    neighbour: bool,
    /// Add CPU load: one spinning thread per CPU.
    #[arg(long)]
    busy: bool,
    /// Save the results to this file, for `table` and `plots`.
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args)]
pub(crate) struct TableArgs {
    /// A file written by `compare --keep`.
    results: PathBuf,
}

impl TableArgs {
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        Ok(note(false, &report::page(&file::read(&self.results)?)?)?)
    }
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let (engines, workloads, mut left_out) = (self.engines()?, self.workloads()?, Vec::new());
        let executables = executables(&engines, &mut left_out)?;
        let (neighbour, busy) = (self.neighbour.then(|| Neighbour::start(dir)), self.busy.then(busy));
        let cases =
            workloads.into_iter().map(|workload| self.measure(workload, &executables, dir, &mut left_out));
        let mut cases = cases.collect::<anyhow::Result<Vec<_>>>()?;
        drop(busy);
        neighbour.map(Neighbour::stop).transpose().context("the neighbour failed")?;
        let (rounds, milliseconds) = self.effort();
        let conditions = Conditions {
            slow_us: self.slow,
            neighbour: self.neighbour,
            busy: self.busy,
            warm_up_ms: Some(self.warm_up),
        };
        let setting =
            Setting { environment: cases[0].environment.clone(), rounds, milliseconds, conditions, left_out };
        cases.iter_mut().for_each(|case| case.notes = setting.notes());
        let mut report = serde_json::to_value(&setting)?;
        if let Some(path) = &self.keep {
            file::write(path, setting, &cases)?;
        }
        if !self.json {
            return Ok(note(false, &report::page(&cases)?)?);
        }
        report["rows"] = report::rows(&cases)?.into();
        Ok(note(false, &report.to_string())?)
    }

    fn measure(
        &self,
        workload: &Workload,
        engines: &[(Engine, PathBuf)],
        dir: &Path,
        left_out: &mut Vec<LeftOut>,
    ) -> anyhow::Result<Case> {
        let ((rounds, milliseconds), mut names, mut open) = (self.effort(), Vec::new(), Vec::new());
        for (engine, executable) in engines.iter().filter(|(engine, _)| engine.takes(workload)) {
            match warmed_up(engine.name, workload, executable, dir, self.slow, self.warm_up) {
                Ok(served) => {
                    names.push(engine.name);
                    open.push((served, Latencies::default()));
                }
                Err(e) => leave_out(engine.name, Some(workload.name), &e, left_out),
            }
        }
        eprintln!("{}: {}", workload.label, workload.what);
        let mut all = paired(rounds, &names, |at| {
            let sample: Sample = open[at].0.ask(&milliseconds)?;
            open[at].1.add(&sample.latencies);
            Ok(sample.figures(workload.batch_entries()))
        })?;
        for (series, (served, latencies)) in all.iter_mut().zip(open) {
            series.latencies = Some(latencies);
            // A process can have only one tracer, and `--slow` uses strace.
            series.details = if self.slow.is_some() { Value::Null } else { count(&series.engine, served) };
        }
        Ok(with_versions(Case::new(dir, [workload.name, workload.title], milliseconds as f64 / 1e3, all)?))
    }

    fn engines(&self) -> anyhow::Result<Vec<Engine>> {
        let mut wanted = named(&self.engines, |_| true)?;
        if wanted.is_empty() {
            let is_usual = |e: &&Engine| {
                if self.quick { QUICK.contains(&e.name) } else { self.heavy || e.name != HEAVY }
            };
            wanted.extend(ENGINES.iter().filter(is_usual));
        }
        let is_wanted = |e: &&Engine| e.name == RAW || wanted.iter().any(|wanted| wanted.name == e.name);
        Ok(ENGINES.iter().filter(is_wanted).copied().collect())
    }

    fn workloads(&self) -> anyhow::Result<Vec<&'static Workload>> {
        if self.workloads.is_empty() {
            return Ok(APPENDS.iter().filter(|w| w.quick || !self.quick).collect());
        }
        self.workloads.iter().map(|name| Workload::parse(name)).collect()
    }

    fn effort(&self) -> (u32, u64) {
        let (rounds, milliseconds) = if self.quick { (40, 100) } else { (40, 200) };
        (self.rounds.unwrap_or(rounds), self.milliseconds.unwrap_or(milliseconds))
    }
}

/// Finds or builds the executable of each engine. An engine that fails to build is skipped.
pub(crate) fn executables(
    engines: &[Engine],
    left_out: &mut Vec<LeftOut>,
) -> anyhow::Result<Vec<(Engine, PathBuf)>> {
    let own = std::env::current_exe()?;
    let (mut peers, here): (Vec<Engine>, Vec<Engine>) =
        engines.iter().copied().partition(|e| e.peer.is_some());
    let mut found: Vec<_> = here.into_iter().map(|engine| (engine, own.clone())).collect();
    // Build all peers together. On failure, drop the most demanding feature and retry.
    while let Some(last) = peers.iter().filter_map(|e| e.peer).max() {
        let features: Vec<&str> = peers.iter().filter_map(|e| e.peer).collect();
        match child::build("peers", &features) {
            Ok(built) => {
                found.extend(peers.into_iter().map(|engine| (engine, built.clone())));
                break;
            }
            Err(e) => {
                for engine in peers.extract_if(.., |engine| engine.peer == Some(last)) {
                    leave_out(engine.name, None, &e, left_out);
                }
            }
        }
    }
    Ok(found)
}

fn leave_out(engine: &str, workload: Option<&str>, why: &anyhow::Error, left_out: &mut Vec<LeftOut>) {
    let workload = workload.map(str::to_owned);
    let left = LeftOut { engine: engine.to_owned(), workload, why: format!("{why:#}") };
    eprintln!("{}", left.sentence());
    left_out.push(left);
}

/// Keeps every CPU busy until the returned guard is dropped.
fn busy() -> Arc<()> {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let wanted = Arc::new(());
    for still in std::iter::repeat_n(Arc::downgrade(&wanted), processors) {
        std::thread::spawn(move || while still.strong_count() > 0 {});
    }
    wanted
}

/// Opens a store for the steady state, and writes to it for `milliseconds`.
fn warmed_up(
    engine: &str,
    workload: &Workload,
    executable: &Path,
    dir: &Path,
    slow: Option<u32>,
    milliseconds: u64,
) -> anyhow::Result<Served> {
    let home = Home::new(executable, dir, &["--engine", engine, "--workload", workload.name])?;
    let (mut served, ()) =
        home.serve("serve", slow).with_context(|| format!("{engine} on {}", workload.name))?;
    served.ask::<Sample>(&milliseconds)?;
    Ok(served)
}

/// Counts an engine's sync calls in an extra run. Returns null if ptrace is not permitted.
fn count(engine: &str, served: Served) -> Value {
    let counted = served
        .count_syncs::<Sample>(&COUNTED)
        .inspect_err(|e| eprintln!("{engine}: syncs are not counted: {e:#}"));
    let Ok((sample, syncs)) = counted else { return Value::Null };
    file::details(sample.acks, &syncs)
}
