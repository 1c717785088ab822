//! `seawall-bench open`: the time and memory needed to open a store, each time in a new process.
//!
//! A cleanly closed store is opened several times and the median is reported. Opening a store that was not closed
//! recovers it, so each of those measurements needs a newly filled store.

use std::path::{Path, PathBuf};

use anyhow::Context;
use seawall_bench::reopen::Cost;
use seawall_bench::results::{figures, repeated};
use seawall_bench::table::{Column, Printer, TEXT};
use serde_json::{Value, json};

use crate::child::Home;
use crate::compare::executables;
use crate::engines::{Engine, RAW, named};

/// How often a closed store is opened.
const OPENS: u32 = 5;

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

const COLUMNS: [Column<'_>; 9] = [
    ("engine", "engine", TEXT),
    ("MiB", "mib", 0),
    ("groups", "groups", 0),
    ("closed", "closed", TEXT),
    ("cache", "cache", TEXT),
    ("ms", "ms", 1),
    ("anonymous memory KiB", "anonymous_kib", 0),
    ("file-backed KiB", "file_kib", 0),
    ("peak KiB", "peak_kib", 0),
];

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
    fill(&home, engine, leave).map(|()| home)
}

/// Fills the store that the arguments of `home` describe.
pub(crate) fn fill(home: &Home<'_>, engine: &str, leave: bool) -> anyhow::Result<()> {
    let output = home.command("fill", None).args(leave.then_some("--leave")).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "filling a store of {engine}: {said}");
    Ok(())
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines = stores(&self.engines)?;
        let printer = Printer::new(self.json, &COLUMNS)?;
        for (&mib, &groups) in self.sizes.iter().flat_map(|mib| self.groups.iter().map(move |g| (mib, g))) {
            for &(Engine { name, .. }, ref executable) in &engines {
                match rows(name, executable, dir, (mib, groups)) {
                    Ok(rows) => rows.iter().try_for_each(|row| printer.row(row))?,
                    Err(e) => eprintln!("{name} was skipped: {e:#}"),
                }
            }
        }
        Ok(())
    }
}

fn rows(
    engine: &str,
    executable: &Path,
    dir: &Path,
    (mib, groups): (u64, u64),
) -> anyhow::Result<Vec<Value>> {
    let fill = |leave| filled(engine, executable, dir, (mib, groups), leave);
    let row = |home: &Home<'_>, closed, cache| {
        let mut costs = Vec::<Cost>::new();
        let series = repeated(if closed { OPENS } else { 1 }, || {
            (cache == "cold").then(drop_cache).transpose()?;
            let cost: Cost = home.serve("reopen", None)?.1;
            costs.push(cost);
            Ok(figures([("seconds", cost.seconds), ("ms", cost.seconds * 1e3)]))
        })?;
        let most = costs.iter().max_by_key(|cost| cost.anonymous_kib).expect("an open was measured");
        anyhow::Ok(series.row(json!({
            "engine": engine, "mib": mib, "groups": groups, "closed": closed, "cache": cache,
            "anonymous_kib": most.anonymous_kib, "file_kib": most.file_kib, "peak_kib": most.peak_kib,
        })))
    };
    // Only root can drop the page cache.
    let caches: &[_] = if nix::unistd::geteuid().is_root() { &["warm", "cold"] } else { &["warm"] };
    let closed = fill(false)?;
    let mut rows =
        caches.iter().map(|cache| row(&closed, true, *cache)).collect::<anyhow::Result<Vec<_>>>()?;
    drop(closed);
    for cache in caches {
        rows.push(row(&fill(true)?, false, *cache)?);
    }
    Ok(rows)
}

/// Drops the page cache (see `proc_sys_vm(5)`).
fn drop_cache() -> anyhow::Result<()> {
    nix::unistd::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "3").context("/proc/sys/vm/drop_caches")
}
