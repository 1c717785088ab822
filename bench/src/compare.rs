//! `seawall-bench compare`: measures durable appends of several engines in rounds, relative to the raw baseline.

use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use seawall_bench::sample::Sample;
use seawall_bench::workload::{APPENDS, Workload};
use serde_json::json;

use crate::child::{self, Home, Served};
use crate::engines::{ENGINES, Engine, HEAVY, RAW, named};
use crate::environment::Environment;
use crate::results::{Conditions, LeftOut, Record, Results, Table};
use crate::syncs::Syncs;
use seawall_bench::stats::in_rounds;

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
    /// Add disk load: a thread that continuously writes and syncs 1 MiB blocks.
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
        let results = Results::read(&self.results)?;
        Ok(write!(io::stdout(), "{}", Table(&results, &results.rows()?))?)
    }
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let (engines, workloads) = (self.engines()?, self.workloads()?);
        let (rounds, milliseconds) = self.effort();
        let environment = Environment::of(dir)?;
        let conditions = Conditions {
            slow_us: self.slow,
            neighbour: self.neighbour,
            busy: self.busy,
            warm_up_ms: Some(self.warm_up),
        };
        let mut left_out = Vec::new();
        let executables = executables(&engines, &mut left_out)?;
        let neighbour = self.neighbour.then(|| neighbour(dir)).transpose()?;
        let busy = self.busy.then(|| busy(environment.processors));
        let mut records = Vec::new();
        for workload in workloads {
            let mut all = Vec::new();
            for (engine, executable) in executables.iter().filter(|(engine, _)| engine.takes(workload)) {
                match start(engine.name, workload, executable, dir, self) {
                    Ok(served) => all.push((engine.name, served, Vec::new())),
                    Err(e) => leave_out(engine.name, Some(workload.name), &e, &mut left_out),
                }
            }
            eprintln!("{}: {}", workload.label, workload.what);
            in_rounds(rounds, &mut all, |(_, served, samples)| {
                samples.push(served.ask::<Sample>(&milliseconds)?);
                Ok(())
            })?;
            for (engine, served, samples) in all {
                // A process can have only one tracer, and `--slow` uses strace.
                let counted = if self.slow.is_some() { None } else { count(engine, served) };
                records.push(Record::new(workload, engine, &samples, counted));
            }
        }
        drop((neighbour, busy));
        let engines = executables.iter().map(|(engine, _)| engine.described()).collect();
        let results = Results { environment, rounds, milliseconds, conditions, left_out, engines, records };
        if let Some(path) = &self.keep {
            results.write(path)?;
        }
        let rows = results.rows()?;
        let mut out = io::stdout().lock();
        if self.json {
            let Results { environment, conditions, left_out, .. } = &results;
            let report = json!({
                "environment": environment, "rounds": rounds, "milliseconds": milliseconds, "conditions": conditions,
                "left_out": left_out, "rows": rows,
            });
            writeln!(out, "{report}")?;
        } else {
            write!(out, "{}", Table(&results, &rows))?;
        }
        Ok(())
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
    eprintln!("{left}");
    left_out.push(left);
}

/// Writes and syncs 1 MiB blocks on a thread until the returned guard is dropped.
fn neighbour(dir: &Path) -> anyhow::Result<Arc<()>> {
    let file = tempfile::tempfile_in(dir)?;
    let wanted = Arc::new(());
    let still = Arc::downgrade(&wanted);
    std::thread::spawn(move || {
        let bytes = vec![7; 1 << 20];
        for offset in (0..64).map(|mib| mib << 20).cycle() {
            if still.strong_count() == 0 {
                break;
            }
            if let Err(e) = file.write_all_at(&bytes, offset).and_then(|()| file.sync_data()) {
                eprintln!("the background disk load stopped early: {e}");
                break;
            }
        }
    });
    Ok(wanted)
}

/// Keeps every CPU busy until the returned guard is dropped.
fn busy(processors: usize) -> Arc<()> {
    let wanted = Arc::new(());
    for still in std::iter::repeat_n(Arc::downgrade(&wanted), processors) {
        std::thread::spawn(move || while still.strong_count() > 0 {});
    }
    wanted
}

fn start(
    engine: &str,
    workload: &Workload,
    executable: &Path,
    dir: &Path,
    args: &Args,
) -> anyhow::Result<Served> {
    let home = Home::new(executable, dir, &["--engine", engine, "--workload", workload.name])?;
    let opened = home.serve("serve", args.slow);
    let (mut served, ()) = opened.with_context(|| format!("{engine} on {}", workload.name))?;
    served.ask::<Sample>(&args.warm_up)?;
    Ok(served)
}

/// Counts an engine's sync calls in an extra run. Returns `None` if ptrace is not permitted.
fn count(engine: &str, served: Served) -> Option<(u64, Syncs)> {
    let counted = served.count_syncs::<Sample>(&COUNTED);
    let counted = counted.inspect_err(|e| eprintln!("{engine}: syncs are not counted: {e:#}")).ok();
    counted.map(|(sample, syncs)| (sample.acks, syncs))
}
