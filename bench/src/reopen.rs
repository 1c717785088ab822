//! Child processes that fill a store, reopen it and serve reads.
//!
//! Only anonymous memory counts against an engine, because the kernel can reclaim file-backed pages.

use std::hint::black_box;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::sample::per_second;
use crate::serve::{Open, answer};
use crate::subject::{Item, Subject, sum};
use crate::workload::Payloads;

/// Bytes in an entry.
pub const ENTRY_BYTES: u64 = 1024;
/// The name of the baseline for reads, which copies entries from memory.
pub const MEMORY: &str = "memory";
/// Entries in a batch while a store is filled, and in one call of a scan.
const BATCH: u64 = 1000;
/// The number of distinct payloads in a store. It exceeds the entries of an interleaved batch, which must not be compressible.
const PAYLOADS: usize = 128;

fn payloads(entry_bytes: u64) -> Payloads {
    Payloads::new(PAYLOADS, entry_bytes as usize)
}

/// Identifies a store and its contents.
#[derive(Clone, Debug, clap::Args)]
pub struct Of {
    /// The engine.
    #[arg(long)]
    pub engine: String,
    /// Its directory.
    #[arg(long)]
    pub dir: PathBuf,
    /// MiB of entries of 1 KiB.
    #[arg(long)]
    pub mib: u64,
    /// The number of groups; batches go to them round-robin.
    #[arg(long, default_value_t = 1)]
    pub groups: u64,
    /// Entries have 256 B instead, and each batch has one of every group.
    #[arg(long)]
    pub interleaved: bool,
    /// With `--interleaved`, the first group's entry has a batch of its own.
    #[arg(long, requires = "interleaved")]
    pub own_batches: bool,
}

/// Fills a store.
#[derive(clap::Args)]
pub struct Fill {
    /// The store to fill.
    #[command(flatten)]
    pub of: Of,
    /// Exit without closing the store, like a killed process.
    #[arg(long)]
    pub leave: bool,
}

/// What an open cost.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Cost {
    /// How long it took.
    pub seconds: f64,
    /// The growth of anonymous memory during the open.
    pub anonymous_kib: u64,
    /// Pages of files that were mapped by then.
    pub file_kib: u64,
    /// The peak resident memory.
    pub peak_kib: u64,
}

/// A request to an open store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Read this many entries in order, wrapping around at the end.
    Scan(u64),
    /// Read this many entries at random indexes.
    Random(u64),
    /// Like `Random`, and check the [`sum`] of each entry, so that an engine cannot skip loading its bytes.
    RandomSum(u64),
    /// Report the process's anonymous memory.
    Memory,
}

/// Entries per second, or KiB for [`Request::Memory`].
pub type Answer = f64;

impl Of {
    /// How many entries there are in each group.
    #[must_use]
    pub fn entries(&self) -> u64 {
        ((self.mib << 20) / self.entry_bytes() / self.groups).max(1)
    }

    fn entry_bytes(&self) -> u64 {
        if self.interleaved { 256 } else { ENTRY_BYTES }
    }

    fn open(&self, open: Open) -> anyhow::Result<Arc<dyn Subject>> {
        if self.engine == MEMORY {
            return Ok(Arc::new(InMemory(vec![0x5a; usize::try_from(self.mib << 20)?])));
        }
        open(&self.engine, &self.dir, self.groups)
    }

    /// Opens the store, reports the cost and serves reads.
    pub(crate) fn serve(&self, open: Open) -> anyhow::Result<()> {
        let before = memory("RssAnon")?;
        let begun = Instant::now();
        let subject = self.open(open)?;
        let seconds = begun.elapsed().as_secs_f64();
        let cost = Cost {
            seconds,
            anonymous_kib: memory("RssAnon")?.saturating_sub(before),
            file_kib: memory("RssFile")?,
            peak_kib: memory("VmHWM")?,
        };
        let (entries, random) = (self.entries(), fastrand::Rng::with_seed(2));
        let mut reader = Reader { subject, entries, entry_bytes: self.entry_bytes(), next: 1, random };
        answer(&cost, |request| reader.answer(request))
    }
}

impl Fill {
    pub(crate) fn run(&self, open: Open) -> anyhow::Result<()> {
        let subject = self.of.open(open)?;
        let data = payloads(self.of.entry_bytes());
        let entries = self.of.entries();
        let run = if self.of.interleaved { 1 } else { BATCH };
        for first in (1..=entries).step_by(usize::try_from(run)?) {
            let indexes = first..(first + run).min(entries + 1);
            let mut items = Vec::new();
            for group in 0..self.of.groups {
                let item = |index| Item { group, index, data: data.get(group + index) };
                items.extend(indexes.clone().map(item));
                let is_alone = self.of.own_batches && group == 0;
                if is_alone || items.len() as u64 >= BATCH || group + 1 == self.of.groups {
                    subject.append(&items)?;
                    items.clear();
                }
            }
        }
        if self.leave {
            std::process::exit(0);
        }
        Ok(())
    }
}

struct Reader {
    subject: Arc<dyn Subject>,
    entries: u64,
    entry_bytes: u64,
    next: u64,
    random: fastrand::Rng,
}

impl Reader {
    fn answer(&mut self, request: Request) -> anyhow::Result<Answer> {
        match request {
            Request::Scan(count) => {
                let mut left = count;
                per_second(count, || {
                    while left > 0 {
                        let many = BATCH.min(left).min(self.entries + 1 - self.next);
                        self.read(self.next, many)?;
                        left -= many;
                        self.next = if self.next + many > self.entries { 1 } else { self.next + many };
                    }
                    Ok(())
                })
            }
            Request::Random(count) => per_second(count, || {
                (0..count).try_for_each(|_| {
                    let index = self.random.u64(1..=self.entries);
                    self.read(index, 1)
                })
            }),
            Request::RandomSum(count) => {
                let payloads = payloads(self.entry_bytes);
                let sums: [u64; PAYLOADS] = std::array::from_fn(|n| sum(&payloads.get(n as u64)));
                per_second(count, || {
                    (0..count).try_for_each(|_| {
                        let index = self.random.u64(1..=self.entries);
                        let is_right = self.subject.sum(0, index)? == sums[index as usize % PAYLOADS];
                        anyhow::ensure!(is_right, "entry {index} has the wrong bytes");
                        Ok(())
                    })
                })
            }
            Request::Memory => Ok(memory("RssAnon")? as f64),
        }
    }

    fn read(&self, first: u64, count: u64) -> anyhow::Result<()> {
        let bytes = black_box(self.subject.read(0, first, count)?);
        anyhow::ensure!(bytes == count * self.entry_bytes, "{bytes} bytes of {count} entries");
        Ok(())
    }
}

fn memory(name: &str) -> anyhow::Result<u64> {
    memory_of(std::process::id(), name)
}

/// A line of a process's status (proc_pid_status(5)), in KiB.
pub fn memory_of(process: u32, name: &str) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))
        .context("memory is read from Linux's /proc")?;
    let found = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let found = found.with_context(|| format!("a line {name}"))?;
    found.trim().trim_end_matches(" kB").parse().context("a number of KiB")
}

/// The entries, one after the other.
struct InMemory(Vec<u8>);

impl Subject for InMemory {
    fn append(&self, _items: &[Item]) -> anyhow::Result<()> {
        Ok(())
    }

    fn read(&self, _group: u64, first: u64, count: u64) -> anyhow::Result<u64> {
        let at = |index: u64| usize::try_from((index - 1) * ENTRY_BYTES).expect("it is in memory");
        let copy = black_box(self.0[at(first)..at(first + count)].to_vec());
        Ok(copy.len() as u64)
    }
}
