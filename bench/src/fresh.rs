//! Measures the creation time and disk use of a new store, in a child process.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::device::disk_kib;
use crate::serve::{Open, answer};
use crate::subject::Item;
use crate::workload::Payloads;

/// Bytes in an entry.
pub const ENTRY_BYTES: usize = 100;
/// Time for an engine's background preallocation to finish.
const REST: Duration = Duration::from_millis(300);

/// Makes a store and appends to it.
#[derive(clap::Args)]
pub struct Fresh {
    #[arg(long)]
    engine: String,
    #[arg(long)]
    dir: PathBuf,
    #[arg(long)]
    entries: u64,
    #[arg(long)]
    batch: usize,
}

/// The cost of a new store.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Cost {
    /// Time to create and open the store and add a group.
    pub ready_ms: f64,
    /// Disk use of the empty store.
    pub new_kib: u64,
    /// Disk use after the appends.
    pub filled_kib: u64,
}

impl Fresh {
    pub(crate) fn run(&self, open: Open) -> anyhow::Result<()> {
        let rested = || {
            std::thread::sleep(REST);
            disk_kib(&self.dir)
        };
        let begun = Instant::now();
        let subject = open(&self.engine, &self.dir, 1)?;
        let ready_ms = begun.elapsed().as_secs_f64() * 1e3;
        let new_kib = rested()?;
        let data = Payloads::new(1024, ENTRY_BYTES);
        let items: Vec<_> =
            (1..=self.entries).map(|index| Item { group: 0, index, data: data.get(index) }).collect();
        items.chunks(self.batch).try_for_each(|batch| subject.append(batch))?;
        answer(&Cost { ready_ms, new_kib, filled_kib: rested()? }, |()| Ok(()))
    }
}
