//! `seawall-bench open`: the time and memory needed to open a store, each time in a new process.
//!
//! A cleanly closed store is opened several times and the median is reported. Opening a store that was not closed
//! recovers it, so each of those measurements needs a newly filled store.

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

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Store sizes in MiB; entries are 1 KiB each.
    #[arg(long, value_delimiter = ',', default_value = "64,256,1024")]
    sizes: Vec<u64>,
    /// Numbers of groups to spread the entries over.
    #[arg(long, value_delimiter = ',', default_value = "1")]
    groups: Vec<u64>,
    /// Engines to measure, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "seawall")]
    engines: Vec<String>,
    /// Print one JSON object per line instead of a table.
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

/// Looks up engines and their executables. The raw baselines have no store to open.
pub(crate) fn stores(names: &[String]) -> anyhow::Result<Vec<(Engine, PathBuf)>> {
    executables(&named(names, |engine| !engine.name.starts_with(RAW))?, &mut Vec::new())
}

/// Creates and fills a store. With `leave`, it is not closed.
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
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines = stores(&self.engines)?;
        print_head(
            self.json,
            "| engine | MiB | groups | closed | cache | ms | anonymous memory KiB | file-backed KiB | peak KiB |\n\
             |---|---:|---:|---|---|---:|---:|---:|---:|",
        )?;
        for (&mib, &groups) in self.sizes.iter().flat_map(|mib| self.groups.iter().map(move |g| (mib, g))) {
            for &(Engine { name, .. }, ref executable) in &engines {
                match rows(name, executable, dir, (mib, groups)) {
                    Ok(rows) => rows.iter().try_for_each(|row| row.print(self.json))?,
                    Err(e) => eprintln!("{name} was skipped: {e:#}"),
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
        let most = costs.iter().max_by_key(|cost| cost.anonymous_kib).expect("an open was measured");
        rows.push(Row { engine, mib, groups, closed, cache, cost: Cost { seconds, ..*most } });
    };
    let open = |home: &Home<'_>, cache| -> anyhow::Result<Cost> {
        if cache == "cold" {
            drop_cache()?;
        }
        Ok(home.serve("reopen", None)?.1)
    };
    // Only root can drop the page cache.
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

/// Drops the page cache (see `proc_sys_vm(5)`).
fn drop_cache() -> anyhow::Result<()> {
    nix::unistd::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "3").context("/proc/sys/vm/drop_caches")
}
