//! The hidden subcommands that run in a benchmark's child processes, and the engines built into this package.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use seawall::{Builder, Compression, CreateOptions, Engine};

use crate::drive::{Compaction, Limit, Run};
use crate::fresh::Fresh;
use crate::life::Life;
use crate::raw::Raw;
use crate::reopen::{Fill, Of};
use crate::serve::{Open, answer};
use crate::store::{Batched, Owning, Store, at_full_size};
use crate::subject::Subject;
use crate::workload::Workload;

/// The job of a child process.
#[derive(clap::Subcommand)]
pub enum Role {
    /// Serves measurements of one engine on one workload.
    #[command(hide = true)]
    Serve(Serve),
    /// Measures a node's life on a new store.
    #[command(hide = true)]
    Life(Life),
    /// Creates a store, appends a few entries and reports the cost.
    #[command(hide = true)]
    Fresh(Fresh),
    /// Fills a store.
    #[command(hide = true)]
    Fill(Fill),
    /// Opens a filled store, reports the cost, and then serves reads.
    #[command(hide = true)]
    Reopen(Of),
}

/// Opens an engine and runs a measurement for each request.
#[derive(clap::Args)]
pub struct Serve {
    #[arg(long)]
    engine: String,
    #[arg(long)]
    workload: String,
    /// Compact the whole log after this many MiB; 0 never compacts.
    #[arg(long, default_value_t = 64)]
    compact: u32,
    #[arg(long)]
    dir: PathBuf,
}

impl Role {
    /// Runs the job, using `open` to open the engine.
    pub fn run(&self, open: Open) -> anyhow::Result<()> {
        match self {
            Self::Serve(Serve { engine, workload, compact, dir }) => {
                let workload = Workload::parse(workload)?;
                let payloads = workload.payloads();
                let subject = open(engine, dir, workload.all_groups())?;
                let compaction = if *compact == 0 {
                    Compaction::Never
                } else {
                    Compaction::AllAfter(u64::from(*compact) << 20)
                };
                let run = Run::new(subject, *workload, payloads, compaction);
                answer(&(), |milliseconds| run.go(Limit::Time(Duration::from_millis(milliseconds))))
            }
            Self::Life(life) => life.run(open),
            Self::Fresh(fresh) => fresh.run(open),
            Self::Fill(fill) => fill.run(open),
            Self::Reopen(of) => of.serve(open),
        }
    }
}

/// Opens one of the raw baselines or seawall configurations by name.
pub fn open(engine: &str, dir: &Path, groups: u64) -> anyhow::Result<Arc<dyn Subject>> {
    let store =
        |unit| Store::open(&dir.join("store"), groups, &CreateOptions { unit, ..CreateOptions::new(1, 1) });
    let built =
        |builder: Builder| Store::open_with(&builder, &dir.join("store"), groups, &CreateOptions::new(1, 1));
    Ok(match engine {
        "raw" => Arc::new(Raw::new(dir, 1)?),
        "raw-8" => Arc::new(Raw::new(dir, 8)?),
        "raw-crc" => Arc::new(Raw::new(dir, 1)?.with_checksums()),
        "raw-growing" => Arc::new(Raw::growing(dir)?),
        "seawall" => Arc::new(store(4096)?),
        "seawall-zstd" => Arc::new(built(Engine::builder().compression(Compression::Zstd))?),
        "seawall-mapped" => Arc::new(built(Engine::builder().mapped_reads(true))?),
        "seawall-batched" => Arc::new(Batched::new(store(4096)?)),
        "seawall-read" => Arc::new(Owning(store(4096)?)),
        "seawall-512" => Arc::new(store(512)?),
        "seawall-full-size" => Arc::new(Store::open(&dir.join("store"), groups, &at_full_size())?),
        _ => anyhow::bail!("no engine {engine:?}"),
    })
}
