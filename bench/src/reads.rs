//! `seawall-bench reads`: sequential and random reads of a store in the page cache.
//!
//! Each store is filled, closed and reopened in its own process. The baseline copies the same bytes from memory.

use std::path::Path;

use seawall_bench::reopen::{Answer, Cost, MEMORY, Request};
use serde::Serialize;

use crate::child::Served;
use crate::engines::Engine;
use crate::environment::Environment;
use crate::open::{filled, stores};
use crate::{print, print_head};
use seawall_bench::stats::{Estimate, in_rounds, median};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Engines to measure, separated by commas.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "seawall,seawall-read,raft-engine,lmdb,redb,sqlite,fjall,raft-log,sled"
    )]
    engines: Vec<String>,
    /// Size of the store in MiB; entries are 1 KiB each.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=16 << 10))]
    mib: u64,
    /// Entries to scan per round; an eighth as many are read at random.
    #[arg(long, default_value_t = 1 << 17)]
    entries: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

/// An engine on one kind of reads.
#[derive(Serialize)]
struct Row<'a> {
    workload: &'static str,
    what: &'static str,
    engine: &'a str,
    entries_per_second: f64,
    ratio_to_memory: Estimate,
    /// The process's anonymous memory after all reads.
    anonymous_kib: f64,
}

struct Measured<'a> {
    name: &'a str,
    served: Served,
    /// Entries per second in each round: sequential, then random.
    rates: [Vec<f64>; 2],
}

const WHAT: [&str; 2] = ["scan", "random reads"];

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines = stores(&self.engines)?;
        let environment = Environment::of(dir)?;
        let own = std::env::current_exe()?;
        let mut all = vec![measured(MEMORY, &own, dir, self.mib)?];
        for &(Engine { name, .. }, ref executable) in &engines {
            match measured(name, executable, dir, self.mib) {
                Ok(one) => all.push(one),
                Err(e) => eprintln!("{name} was skipped: {e:#}"),
            }
        }
        in_rounds(self.rounds, &mut all, |one| {
            one.rates[0].push(one.served.ask(&Request::Scan(self.entries))?);
            one.rates[1].push(one.served.ask(&Request::Random((self.entries / 8).max(1)))?);
            Ok(())
        })?;
        self.print(&environment, &mut all)
    }

    fn print(&self, environment: &Environment, all: &mut [Measured<'_>]) -> anyhow::Result<()> {
        let Environment { date, kernel, processors, commit, .. } = environment;
        let Self { mib, rounds, json, .. } = self;
        print_head(
            *json,
            &format!(
                "{date}, Linux {kernel}, {processors} processors, commit {commit}, {mib} MiB, {rounds} rounds\n\n\
                 | access | engine | entries/s | ratio to memory | 95 % | anonymous memory KiB |\n\
                 |---|---|---:|---:|---|---:|"
            ),
        )?;
        let memory = all[0].rates.clone();
        for (kind, what) in WHAT.into_iter().enumerate() {
            for Measured { name: engine, served, rates } in &mut *all {
                let entries_per_second = median(&rates[kind]);
                let ratio_to_memory = Estimate::of_ratios(&rates[kind], &memory[kind]);
                let anonymous_kib = served.ask(&Request::Memory)?;
                let row =
                    Row { workload: "W6", what, engine, entries_per_second, ratio_to_memory, anonymous_kib };
                print(
                    self.json,
                    &row,
                    format_args!(
                        "| {what} | {engine} | {entries_per_second:.0} | {ratio_to_memory:.3} | {anonymous_kib:.0} |"
                    ),
                )?;
            }
        }
        Ok(())
    }
}

/// Fills and reopens a store, and warms it up with one full scan.
fn measured<'a>(name: &'a str, executable: &Path, dir: &Path, mib: u64) -> anyhow::Result<Measured<'a>> {
    let (mut served, _) = filled(name, executable, dir, (mib, 1), false)?.serve::<Cost>("reopen", None)?;
    served.ask::<Answer>(&Request::Scan(mib << 10))?;
    served.ask::<Answer>(&Request::Random(1))?;
    Ok(Measured { name, served, rates: Default::default() })
}
