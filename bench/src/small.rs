//! `seawall-bench small`: the cost of new and small stores, and of the ways to create a zero-filled file.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use nix::fcntl::{FallocateFlags, fallocate};
use seawall::{CreateOptions, Engine};
use seawall_bench::fresh::{Cost, ENTRY_BYTES};
use serde_json::json;

use crate::child::Home;
use crate::open::stores;
use crate::{print, print_head};
use seawall_bench::stats::median;

/// The command fails if a new store with default options is larger than this.
const NEW_KIB: u64 = 2048;
/// A flag of fallocate(2), available since Linux 6.17.
const WRITE_ZEROES: FallocateFlags = FallocateFlags::from_bits_retain(0x80);
const ZEROS: u32 = 4 << 20;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of 100-byte entries.
    #[arg(long, default_value_t = 10_000)]
    entries: u64,
    /// Batch sizes to measure, in entries per sync.
    #[arg(long, value_delimiter = ',', default_value = "100,1", value_parser = clap::value_parser!(u32).range(1..))]
    batches: Vec<u32>,
    /// Engines to measure, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "seawall,seawall-full-size,raft-engine,raft-log")]
    engines: Vec<String>,
    /// Number of rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let entries = self.entries.to_string();
        let head = format!(
            "| engine | create and open, ms | new, KiB | batch | with {entries} x {ENTRY_BYTES} B, KiB |"
        );
        print_head(self.json, &format!("{head}\n|---|---:|---:|---:|---:|"))?;
        for (engine, executable) in stores(&self.engines)? {
            for batch in &self.batches {
                let name = engine.name;
                let arguments = ["--engine", name, "--entries", &entries, "--batch", &batch.to_string()];
                let one = |_| Ok(Home::new(&executable, dir, &arguments)?.serve("fresh", None)?.1);
                let mut costs = (0..self.rounds).map(one).collect::<anyhow::Result<Vec<Cost>>>()?;
                costs.sort_by(|a, b| a.ready_ms.total_cmp(&b.ready_ms));
                let cost @ Cost { ready_ms, new_kib, filled_kib } = costs[costs.len() / 2];
                let row = json!({ "engine": name, "batch": batch, "cost": cost });
                print(
                    self.json,
                    &row,
                    format_args!("| {name} | {ready_ms:.1} | {new_kib} | {batch} | {filled_kib} |"),
                )?;
                ensure!(name != "seawall" || new_kib <= NEW_KIB, "a new store takes over {NEW_KIB} KiB");
            }
        }
        let create = |_| {
            let home = tempfile::tempdir_in(dir)?;
            milliseconds(|| Ok(Engine::create(home.path(), &CreateOptions::new(1, 1)).map(drop)?))
        };
        let ms = median(&(0..self.rounds).map(create).collect::<anyhow::Result<Vec<_>>>()?);
        print(
            self.json,
            &json!({ "create_ms": ms }),
            format_args!("\n`Engine::create` alone: {ms:.1} ms\n"),
        )?;
        self.zeros(dir)
    }

    /// Times the creation of a zero-filled file, and the first write and sync of each page.
    fn zeros(&self, dir: &Path) -> anyhow::Result<()> {
        print_head(
            self.json,
            "| 4 MiB of zeros | made, ms | a first write and its sync, ms |\n|---|---:|---:|",
        )?;
        let allocated = Some(FallocateFlags::empty());
        for (way, flags) in
            [("written", None), ("fallocate", allocated), ("FALLOC_FL_WRITE_ZEROES", Some(WRITE_ZEROES))]
        {
            match first_writes(&tempfile::tempfile_in(dir)?, flags) {
                Ok((made, sync)) => {
                    let row = json!({ "zeros": way, "made_ms": made, "sync_ms": sync });
                    print(self.json, &row, format_args!("| {way} | {made:.2} | {sync:.3} |"))?;
                }
                Err(e) if e.downcast_ref() == Some(&nix::Error::EOPNOTSUPP) => {
                    print(
                        self.json,
                        &json!({ "zeros": way }),
                        format_args!("| {way} | not supported here | |"),
                    )?;
                }
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }
}

fn first_writes(file: &File, flags: Option<FallocateFlags>) -> anyhow::Result<(f64, f64)> {
    let made = milliseconds(|| {
        match flags {
            Some(flags) => fallocate(file, flags, 0, ZEROS.into())?,
            None => file.write_all_at(&vec![0; ZEROS as usize], 0)?,
        }
        Ok(file.sync_all()?)
    })?;
    let write =
        |at| milliseconds(|| Ok(file.write_all_at(&[7; 4096], at).and_then(|()| file.sync_data())?));
    let syncs = (0..u64::from(ZEROS)).step_by(4096).map(write).collect::<anyhow::Result<Vec<_>>>()?;
    Ok((made, median(&syncs)))
}

/// Times `work`.
pub(crate) fn milliseconds(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed().as_secs_f64() * 1e3)
}
