//! `seawall-bench reads`: scans and random reads of a store in the page cache, beside other engines.
//!
//! I own W6. Every engine is filled, closed and opened again in a process of its own, which serves reads;
//! in a round each is measured once, and the first of a round is another in each. What bounds them is
//! memory of the same size, from which as many bytes are copied.

use std::path::Path;

use seawall_bench::reopen::{Answer, Cost, MEMORY, Request};
use serde::Serialize;

use crate::child::Served;
use crate::engines::Engine;
use crate::environment::Environment;
use crate::open::{filled, stores};
use crate::{print, print_head};
use seawall_bench::stats::{Estimate, in_rounds, median};

/// Measure scans and random reads.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Engines.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "seawall,seawall-read,raft-engine,lmdb,redb,sqlite,fjall,raft-log,sled"
    )]
    engines: Vec<String>,
    /// MiB of entries of 1 KiB.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=16 << 10))]
    mib: u64,
    /// Entries that are scanned in a round; an eighth of them is read at random.
    #[arg(long, default_value_t = 1 << 17)]
    entries: u64,
    /// Rounds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// A JSON object a line instead of a table.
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
    /// The process's own memory after all reads.
    anonymous_kib: f64,
}

/// An engine that is measured.
struct Measured<'a> {
    name: &'a str,
    served: Served,
    /// Entries a second of each round, scanned and at random.
    rates: [Vec<f64>; 2],
}

const WHAT: [&str; 2] = ["scan", "random reads"];

impl Args {
    /// Measures, then prints a row for each engine and kind.
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines = stores(&self.engines)?;
        let environment = Environment::of(dir)?;
        let own = std::env::current_exe()?;
        let mut all = vec![measured(MEMORY, &own, dir, self.mib)?];
        for &(Engine { name, .. }, ref executable) in &engines {
            match measured(name, executable, dir, self.mib) {
                Ok(one) => all.push(one),
                Err(e) => eprintln!("{name} is left out: {e:#}"),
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
                 | workload | what | engine | entries/s | ratio to memory | 95 % | own memory KiB |\n\
                 |---|---|---|---:|---:|---|---:|"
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
                        "| W6 | {what} | {engine} | {entries_per_second:.0} | {ratio_to_memory:.3} | {anonymous_kib:.0} |"
                    ),
                )?;
            }
        }
        Ok(())
    }
}

/// A store that is filled, opened again and warm; it has answered once.
fn measured<'a>(name: &'a str, executable: &Path, dir: &Path, mib: u64) -> anyhow::Result<Measured<'a>> {
    let (mut served, _) = filled(name, executable, dir, (mib, 1), false)?.serve::<Cost>("reopen", None)?;
    served.ask::<Answer>(&Request::Scan(mib << 10))?;
    served.ask::<Answer>(&Request::Random(1))?;
    Ok(Measured { name, served, rates: Default::default() })
}
