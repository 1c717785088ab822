//! `seawall-bench open`: what an open costs, by the size of the store, beside other engines.
//!
//! I own the stores that are opened; each open is a process of its own (see `seawall_bench::reopen`). A
//! store is measured as it was closed and as it was left without a close, with its files in the page cache
//! ("warm") and, as root, after that was dropped ("cold"). What an open does to a store that was left is
//! undone by filling another one, so that each is measured once; a closed one is opened again, and the
//! median counts.

use std::path::{Path, PathBuf};

use anyhow::Context;
use seawall_bench::reopen::Cost;
use serde::Serialize;

use crate::child::Home;
use crate::compare::executables;
use crate::engines::{Engine, RAW, named};
use crate::{print, print_head};
use seawall_bench::stats::median;

/// How often a closed store is opened.
const OPENS: usize = 5;

/// Measure an open by the size of the store.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Sizes in MiB of 1 KiB entries.
    #[arg(long, value_delimiter = ',', default_value = "64,256,1024")]
    sizes: Vec<u64>,
    /// Groups that have the entries.
    #[arg(long, value_delimiter = ',', default_value = "1")]
    groups: Vec<u64>,
    /// Engines.
    #[arg(long, value_delimiter = ',', default_value = "seawall")]
    engines: Vec<String>,
    /// A JSON object a line instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Row {
    engine: &'static str,
    mib: u64,
    groups: u64,
    closed: bool,
    cache: &'static str,
    #[serde(flatten)]
    cost: Cost,
}

/// The engines of these names, each with its executable; the raw limit keeps no store.
pub(crate) fn stores(names: &[String]) -> anyhow::Result<Vec<(Engine, PathBuf)>> {
    executables(&named(names, |engine| !engine.name.starts_with(RAW))?, &mut Vec::new())
}

/// A store that is filled, of so many MiB and groups.
pub(crate) fn filled<'a>(
    engine: &str,
    executable: &'a Path,
    dir: &Path,
    (mib, groups): (u64, u64),
    leave: bool,
) -> anyhow::Result<Home<'a>> {
    let (mib, groups) = (mib.to_string(), groups.to_string());
    let home = Home::new(executable, dir, &["--engine", engine, "--mib", &mib, "--groups", &groups])?;
    let output = home.command("fill", None).args(leave.then_some("--leave")).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "filling a store of {engine}: {said}");
    Ok(home)
}

impl Args {
    /// Measures and prints each store.
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines = stores(&self.engines)?;
        print_head(
            self.json,
            "| engine | MiB | groups | closed | cache | ms | own memory KiB | file-backed KiB | peak KiB |\n\
             |---|---:|---:|---|---|---:|---:|---:|---:|",
        )?;
        for (&mib, &groups) in self.sizes.iter().flat_map(|mib| self.groups.iter().map(move |g| (mib, g))) {
            for &(Engine { name, .. }, ref executable) in &engines {
                match rows(name, executable, dir, (mib, groups)) {
                    Ok(rows) => rows.iter().try_for_each(|row| row.print(self.json))?,
                    Err(e) => eprintln!("{name} is left out: {e:#}"),
                }
            }
        }
        Ok(())
    }
}

impl Row {
    fn print(&self, json: bool) -> anyhow::Result<()> {
        let Self { engine, mib, groups, closed, cache, cost } = self;
        let (closed, ms) = (if *closed { "yes" } else { "no" }, cost.seconds * 1e3);
        let Cost { anonymous_kib, file_kib, peak_kib, .. } = cost;
        print(
            json,
            self,
            format_args!(
                "| {engine} | {mib} | {groups} | {closed} | {cache} | {ms:.1} | {anonymous_kib} | {file_kib} | {peak_kib} |"
            ),
        )
    }
}

fn rows(
    engine: &'static str,
    executable: &Path,
    dir: &Path,
    (mib, groups): (u64, u64),
) -> anyhow::Result<Vec<Row>> {
    let fill = |leave| filled(engine, executable, dir, (mib, groups), leave);
    let mut rows = Vec::new();
    let mut push = |closed, cache, costs: &[Cost]| {
        let column = |of: fn(&Cost) -> f64| median(&costs.iter().map(of).collect::<Vec<_>>());
        let seconds = column(|cost| cost.seconds);
        let most = costs.iter().max_by_key(|cost| cost.anonymous_kib).expect("it was opened");
        rows.push(Row { engine, mib, groups, closed, cache, cost: Cost { seconds, ..*most } });
    };
    let open = |home: &Home<'_>, cache| -> anyhow::Result<Cost> {
        if cache == "cold" {
            drop_cache()?;
        }
        Ok(home.serve("reopen", None)?.1)
    };
    // Who is not root cannot drop the cache.
    let caches: &[_] = if nix::unistd::geteuid().is_root() { &["warm", "cold"] } else { &["warm"] };
    let closed = fill(false)?;
    for &cache in caches {
        let costs = (0..OPENS).map(|_| open(&closed, cache));
        push(true, cache, &costs.collect::<anyhow::Result<Vec<Cost>>>()?);
    }
    drop(closed);
    for &cache in caches {
        push(false, cache, &[open(&fill(true)?, cache)?]);
    }
    Ok(rows)
}

/// Drops what the kernel holds of files (proc_sys_vm(5), drop_caches).
fn drop_cache() -> anyhow::Result<()> {
    nix::unistd::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "3").context("/proc/sys/vm/drop_caches")
}
