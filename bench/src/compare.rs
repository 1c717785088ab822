//! `seawall-bench compare`: engines side by side, as ratios to the raw limit of the same round.
//!
//! I own which engines are measured on which workloads, in rounds (see `stats`), and under which conditions.

use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use seawall_bench::sample::Sample;
use seawall_bench::workload::{APPENDS, Workload};
use serde_json::json;

use crate::child::{self, Home, Served};
use crate::engines::{ENGINES, Engine, GROWING, HEAVY, RAW, named};
use crate::environment::Environment;
use crate::results::{Conditions, LeftOut, Record, Results, Table};
use crate::syncs::Syncs;
use seawall_bench::stats::in_rounds;

/// For how many milliseconds the syncs of an engine are counted.
const COUNTED: u64 = 50;

/// Compare engines on durable appends.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Under five minutes: raw, seawall, raft-engine and okaywal, 40 rounds of 0.1 s. Without it there are 40 of 0.2 s, which
    /// take twenty minutes.
    #[arg(long)]
    quick: bool,
    /// Engines; the raw limit is always measured [default: all but rocksdb].
    #[arg(long, value_delimiter = ',')]
    engines: Vec<String>,
    /// With rocksdb, which takes ten minutes to build and needs libclang.
    #[arg(long)]
    heavy: bool,
    /// Workloads.
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Rounds.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Milliseconds of one measurement.
    #[arg(long)]
    milliseconds: Option<u64>,
    /// Milliseconds for which each engine writes before it is measured. With few, a new store still prepares its files meanwhile.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 50)]
    warm_up: u64,
    /// Every sync takes so many microseconds longer, as on a slow disk; needs strace.
    #[arg(long, value_name = "MICROSECONDS")]
    slow: Option<u32>,
    /// A neighbour writes and syncs a MiB over and over on the same disk.
    #[arg(long)]
    neighbour: bool,
    /// A thread for each processor computes all the time, as on a busy machine.
    #[arg(long)]
    busy: bool,
    /// Keeps what was measured in this file, for `table` and `plots`.
    #[arg(long)]
    keep: Option<PathBuf>,
    /// One JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

/// Show what a comparison kept as a table.
#[derive(clap::Args)]
pub(crate) struct TableArgs {
    /// What `compare --keep` wrote.
    results: PathBuf,
}

impl TableArgs {
    /// Prints the table.
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let results = Results::read(&self.results)?;
        Ok(write!(io::stdout(), "{}", Table(&results, &results.rows()?))?)
    }
}

impl Args {
    /// Measures, then prints a row for each engine and workload.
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
            eprintln!("{}: {}", workload.name, workload.what);
            in_rounds(rounds, &mut all, |(_, served, samples)| {
                samples.push(served.ask::<Sample>(&milliseconds)?);
                Ok(())
            })?;
            for (engine, served, samples) in all {
                // Under strace nobody else may trace.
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
            let is_quick = |e: &Engine| {
                e.peer.unwrap_or_default().is_empty()
                    && !["seawall-full-size", "raw-crc", GROWING].contains(&e.name)
            };
            let is_usual = |e: &&Engine| if self.quick { is_quick(e) } else { self.heavy || e.name != HEAVY };
            wanted.extend(ENGINES.iter().filter(is_usual));
        }
        let is_wanted = |e: &&Engine| e.name == RAW || wanted.iter().any(|wanted| wanted.name == e.name);
        Ok(ENGINES.iter().filter(is_wanted).copied().collect())
    }

    fn workloads(&self) -> anyhow::Result<Vec<&'static Workload>> {
        if self.workloads.is_empty() {
            return Ok(APPENDS.iter().filter(|w| w.quick || !self.quick).collect());
        }
        let named = |name: &String| Workload::named(name).with_context(|| format!("no workload {name:?}"));
        self.workloads.iter().map(named).collect()
    }

    fn effort(&self) -> (u32, u64) {
        let (rounds, milliseconds) = if self.quick { (40, 100) } else { (40, 200) };
        (self.rounds.unwrap_or(rounds), self.milliseconds.unwrap_or(milliseconds))
    }
}

/// The executable of each engine; one that does not build is left out.
pub(crate) fn executables(
    engines: &[Engine],
    left_out: &mut Vec<LeftOut>,
) -> anyhow::Result<Vec<(Engine, PathBuf)>> {
    let own = std::env::current_exe()?;
    let (mut peers, here): (Vec<Engine>, Vec<Engine>) =
        engines.iter().copied().partition(|e| e.peer.is_some());
    let mut found: Vec<_> = here.into_iter().map(|engine| (engine, own.clone())).collect();
    // All at once; if that fails, without those that take the most.
    while let Some(last) = peers.iter().filter_map(|e| e.peer).max() {
        let features: Vec<&str> = peers.iter().filter_map(|e| e.peer).collect();
        match child::build_peers(&features) {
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

/// Says that an engine is not measured, and why.
fn leave_out(engine: &str, workload: Option<&str>, why: &anyhow::Error, left_out: &mut Vec<LeftOut>) {
    let workload = workload.map(str::to_owned);
    let left = LeftOut { engine: engine.to_owned(), workload, why: format!("{why:#}") };
    eprintln!("{left}");
    left_out.push(left);
}

/// Another process's load on the disk: a MiB is written and synced over and over, until what is returned is dropped.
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
                eprintln!("the neighbour did not write to the end: {e}");
                break;
            }
        }
    });
    Ok(wanted)
}

/// Another process's load on the processors, until what is returned is dropped.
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

/// Counts an engine's syncs, after it was measured. `None` where that is not allowed.
fn count(engine: &str, served: Served) -> Option<(u64, Syncs)> {
    let counted = served.count_syncs::<Sample>(&COUNTED);
    let counted = counted.inspect_err(|e| eprintln!("{engine}: syncs are not counted: {e:#}")).ok();
    counted.map(|(sample, syncs)| (sample.acks, syncs))
}
