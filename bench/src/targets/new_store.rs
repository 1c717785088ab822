//! `seawall-bench new-store`: the first writes to a new store, for chosen engines and workloads.

use std::path::Path;

use seawall_bench::table::note;
use seawall_bench::workload::Workload;

use super::rows::{self, NEW_STORE_ENGINES, NEW_STORE_WORKLOADS};
use super::setup::Programs;
use super::{Effort, measure, tables};
use crate::engines::named;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Engines to measure, separated by commas; the first is compared with the others.
    #[arg(long, value_delimiter = ',', default_values = NEW_STORE_ENGINES)]
    engines: Vec<String>,
    /// Workloads, by name or by code; see `compare --help`.
    #[arg(long, value_delimiter = ',', default_values = NEW_STORE_WORKLOADS)]
    workloads: Vec<String>,
    /// Limit writes to this many MB/s (needs root and cgroup v1).
    #[arg(long, value_name = "MB_PER_SECOND", value_parser = clap::value_parser!(u32).range(1..))]
    bandwidth: Option<u32>,
    #[command(flatten)]
    effort: Effort,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let engines: Vec<_> = named(&self.engines, |_| true)?.iter().map(|engine| engine.name).collect();
        let row = |name: &String| {
            Ok(self.effort.apply(rows::new_store(Workload::parse(name)?, self.bandwidth, &engines)))
        };
        let rows = self.workloads.iter().map(row).collect::<anyhow::Result<Vec<_>>>()?;
        let programs = Programs::new(&rows, None, None)?;
        let cases =
            rows.iter().map(|row| measure::case(row, dir, &programs)).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(note(false, &tables::by_engine(&cases))?)
    }
}
