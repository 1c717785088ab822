//! `seawall-bench reads`: sequential and random reads of a store in the page cache.
//!
//! Each store is filled, closed and reopened in its own process. The baseline copies the same bytes from memory.

use std::path::Path;

use seawall_bench::environment::Environment;
use seawall_bench::reopen::{Answer, Cost, MEMORY, Request};
use seawall_bench::results::{figures, paired};
use seawall_bench::table::{Column, Printer, TEXT, note};
use serde_json::json;

use crate::child::Served;
use crate::engines::Engine;
use crate::open::{filled, stores};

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

const COLUMNS: [Column<'_>; 5] = [
    ("access", "what", TEXT),
    ("engine", "engine", TEXT),
    ("entries/s", "entries_per_second", 0),
    ("ratio to memory", "ratio_to_memory", 3),
    ("anonymous memory KiB", "anonymous_kib", 0),
];
const WHAT: [&str; 2] = ["scan", "random reads"];

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines = stores(&self.engines)?;
        let (mut names, mut open) =
            (vec![MEMORY], vec![warmed_up(MEMORY, &std::env::current_exe()?, dir, self.mib)?]);
        for &(Engine { name, .. }, ref executable) in &engines {
            match warmed_up(name, executable, dir, self.mib) {
                Ok(served) => {
                    names.push(name);
                    open.push(served);
                }
                Err(e) => eprintln!("{name} was skipped: {e:#}"),
            }
        }
        let all = paired(self.rounds, &names, |at| {
            let scan = open[at].ask(&Request::Scan(self.entries))?;
            let random = open[at].ask(&Request::Random((self.entries / 8).max(1)))?;
            Ok(figures(WHAT.into_iter().zip([scan, random])))
        })?;
        note(self.json, &format!("{}, {} MiB, {} rounds\n", Environment::of(dir)?, self.mib, self.rounds))?;
        let printer = Printer::new(self.json, &COLUMNS)?;
        for what in WHAT {
            for (series, served) in all.iter().zip(&mut open) {
                printer.row(&json!({
                    "workload": "W6", "what": what, "engine": series.engine, "entries_per_second": series.median(what),
                    "ratio_to_memory": series.ratio(&all[0], what), "anonymous_kib": served.ask::<f64>(&Request::Memory)?,
                }))?;
            }
        }
        Ok(())
    }
}

/// Fills and reopens a store, and warms it up with one full scan.
fn warmed_up(name: &str, executable: &Path, dir: &Path, mib: u64) -> anyhow::Result<Served> {
    let (mut served, _) = filled(name, executable, dir, (mib, 1), false)?.serve::<Cost>("reopen", None)?;
    served.ask::<Answer>(&Request::Scan(mib << 10))?;
    served.ask::<Answer>(&Request::Random(1))?;
    Ok(served)
}
