//! `seawall-bench small`: the cost of new and small stores, and of the ways to create a zero-filled file.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use anyhow::ensure;
use nix::fcntl::{FallocateFlags, fallocate};
use seawall::{CreateOptions, Engine};
use seawall_bench::fresh::{Cost, ENTRY_BYTES};
use seawall_bench::results::{figures, repeated};
use seawall_bench::stats::median;
use seawall_bench::table::{Column, Printer, TEXT, note};
use serde_json::json;

use crate::child::Home;
use crate::open::stores;

/// The command fails if a new store with default options is larger than this.
const NEW_KIB: u64 = 2048;
/// A flag of fallocate(2), available since Linux 6.17.
const WRITE_ZEROES: FallocateFlags = FallocateFlags::from_bits_retain(0x80);
const ZEROS: u32 = 4 << 20;
/// A way that the file system does not support has no figures.
const ZEROS_COLUMNS: [Column<'_>; 3] = [
    ("4 MiB of zeros", "zeros", TEXT),
    ("made, ms", "made_ms", 2),
    ("a first write and its sync, ms", "sync_ms", 3),
];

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
        let filled = format!("with {entries} x {ENTRY_BYTES} B, KiB");
        let columns = [
            ("engine", "engine", TEXT),
            ("create and open, ms", "cost/ready_ms", 1),
            ("new, KiB", "cost/new_kib", 0),
            ("batch", "batch", 0),
            (&filled, "cost/filled_kib", 0),
        ];
        let printer = Printer::new(self.json, &columns)?;
        for (engine, executable) in stores(&self.engines)? {
            for batch in &self.batches {
                let name = engine.name;
                let arguments = ["--engine", name, "--entries", &entries, "--batch", &batch.to_string()];
                let (mut new_kib, mut filled_kib) = (0, 0);
                let series = repeated(self.rounds, || {
                    let cost: Cost = Home::new(&executable, dir, &arguments)?.serve("fresh", None)?.1;
                    (new_kib, filled_kib) = (cost.new_kib.max(new_kib), cost.filled_kib.max(filled_kib));
                    Ok(figures([("ready_ms", cost.ready_ms)]))
                })?;
                let cost = series.row(json!({ "new_kib": new_kib, "filled_kib": filled_kib }));
                printer.row(&json!({ "engine": name, "batch": batch, "cost": cost }))?;
                ensure!(name != "seawall" || new_kib <= NEW_KIB, "a new store takes over {NEW_KIB} KiB");
            }
        }
        let creations = repeated(self.rounds, || {
            let home = tempfile::tempdir_in(dir)?;
            let ms = milliseconds(|| Ok(Engine::create(home.path(), &CreateOptions::new(1, 1)).map(drop)?))?;
            Ok(figures([("create_ms", ms)]))
        })?;
        note(self.json, "")?;
        Printer::new(self.json, &[("`Engine::create` alone, ms", "create_ms", 1)])?
            .row(&creations.row(json!({})))?;
        note(self.json, "")?;
        self.zeros(dir)
    }

    /// Times the creation of a zero-filled file, and the first write and sync of each page.
    fn zeros(&self, dir: &Path) -> anyhow::Result<()> {
        let printer = Printer::new(self.json, &ZEROS_COLUMNS)?;
        let allocated = Some(FallocateFlags::empty());
        for (way, flags) in
            [("written", None), ("fallocate", allocated), ("FALLOC_FL_WRITE_ZEROES", Some(WRITE_ZEROES))]
        {
            printer.row(&match first_writes(&tempfile::tempfile_in(dir)?, flags) {
                Ok((made, sync)) => json!({ "zeros": way, "made_ms": made, "sync_ms": sync }),
                Err(e) if e.downcast_ref() == Some(&nix::Error::EOPNOTSUPP) => json!({ "zeros": way }),
                Err(e) => return Err(e),
            })?;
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
