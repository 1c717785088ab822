//! What a process does that a measurement starts: of this package, or of that of the peers.
//!
//! I own the command line of such a process, and the engines of this package. I do not know who starts it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use seawall::CreateOptions;

use crate::drive::Run;
use crate::fresh::Fresh;
use crate::raw::Raw;
use crate::reopen::{Fill, Of};
use crate::serve::{Open, answer};
use crate::store::{Batched, Owning, Store, at_full_size};
use crate::subject::Subject;
use crate::workload::Workload;

/// What it does.
#[derive(clap::Subcommand)]
pub enum Role {
    /// Serves measurements of one engine on one workload.
    #[command(hide = true)]
    Serve(Serve),
    /// Makes a store, appends a little, and says what that cost.
    #[command(hide = true)]
    Fresh(Fresh),
    /// Fills a store.
    #[command(hide = true)]
    Fill(Fill),
    /// Opens a store that was filled, says what that cost, and serves reads of it.
    #[command(hide = true)]
    Reopen(Of),
}

/// Opens an engine and measures it as often as is asked.
#[derive(clap::Args)]
pub struct Serve {
    #[arg(long)]
    engine: String,
    #[arg(long)]
    workload: String,
    /// MiB that are appended before all older entries are given up; 0 is never.
    #[arg(long, default_value_t = 64)]
    compact: u32,
    #[arg(long)]
    dir: PathBuf,
}

impl Role {
    /// Does it, with the engines that `open` knows.
    pub fn run(&self, open: Open) -> anyhow::Result<()> {
        match self {
            Self::Serve(Serve { engine, workload, compact, dir }) => {
                let workload = Workload::named(workload).context("an unknown workload")?;
                let run =
                    Run::new(open(engine, dir, workload.all_groups())?, *workload, u64::from(*compact) << 20);
                answer(&(), |milliseconds| run.go(Duration::from_millis(milliseconds)))
            }
            Self::Fresh(fresh) => fresh.run(open),
            Self::Fill(fill) => fill.run(open),
            Self::Reopen(of) => of.serve(open),
        }
    }
}

/// The engines of this package: the raw limit with one and with eight syncs, and seawall with both
/// alignment units, a host that batches, or segments that have their full size from the start.
pub fn open(engine: &str, dir: &Path, groups: u64) -> anyhow::Result<Arc<dyn Subject>> {
    let store =
        |unit| Store::open(&dir.join("store"), groups, &CreateOptions { unit, ..CreateOptions::new(1, 1) });
    Ok(match engine {
        "raw" => Arc::new(Raw::new(dir, 1)?),
        "raw-8" => Arc::new(Raw::new(dir, 8)?),
        "raw-crc" => Arc::new(Raw::new(dir, 1)?.with_checksums()),
        "raw-growing" => Arc::new(Raw::growing(dir)?),
        "seawall" => Arc::new(store(4096)?),
        "seawall-batched" => Arc::new(Batched::new(store(4096)?)),
        "seawall-read" => Arc::new(Owning(store(4096)?)),
        "seawall-512" => Arc::new(store(512)?),
        "seawall-full-size" => Arc::new(Store::open(&dir.join("store"), groups, &at_full_size())?),
        _ => anyhow::bail!("no engine {engine:?}"),
    })
}
