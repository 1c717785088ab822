//! `seawall-bench mixed`: append latency during compaction, segment rewrites, snapshots and scrubbing.
//!
//! A raw writer appends the same batches concurrently, so it sees the same disk contention. It then runs alone.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use seawall::{CreateOptions, GroupId};
use seawall_bench::raw::Raw;
use seawall_bench::sample::Latencies;
use seawall_bench::store::Store;
use seawall_bench::subject::{Item, Subject};
use seawall_bench::table::{Column, Printer, TEXT, note};
use seawall_bench::workload::Payloads;
use serde_json::{Value, json};

const GROUPS: u64 = 100;
/// This many groups never compact. The next group takes the snapshots.
const SLOW: u64 = 2;
const SNAPSHOT_BYTES: usize = 64 << 20;
const COLUMNS: [Column<'_>; 7] = [
    ("writer", "of", TEXT),
    ("seconds", "seconds", 0),
    ("batches", "batches", 0),
    ("p50 ms", "p50_ms", 2),
    ("p99 ms", "p99_ms", 2),
    ("p99.9 ms", "p999_ms", 2),
    ("worst ms", "worst_ms", 1),
];

/// A background task; the argument counts its calls.
type Chore = fn(&Store, u64) -> Result<()>;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Duration of the mixed load, in seconds.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// How long the raw writer then runs alone, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    alone: u64,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> Result<()> {
        let printer = Printer::new(self.json, &COLUMNS)?;
        let dir = tempfile::tempdir_in(dir)?;
        let store = Store::open(&dir.path().join("store"), GROUPS, &CreateOptions::new(1, 1))?;
        let (raw, engine) = (Raw::new(dir.path(), 1)?, store.engine());
        let end = Instant::now() + Duration::from_secs(self.seconds);
        let (ours, beside, [compactions, snapshots, scrubs]) = std::thread::scope(|scope| {
            let chores: [(u64, Chore); 3] = [(100, compact), (5_000, snapshot), (100, scrub)];
            let store = &store;
            let chores =
                chores.map(|(pause, chore)| scope.spawn(move || repeat(pause, end, |n| chore(store, n))));
            let (beside, ours) = (scope.spawn(|| append(&raw, end)), append(store, end));
            (ours, beside.join().expect("no panic"), chores.map(|chore| chore.join().expect("no panic")))
        });
        printer.row(&row("seawall", self.seconds, &ours?))?;
        printer.row(&row("raw, at the same time", self.seconds, &beside?))?;
        let status = engine.status();
        let (compactions, snapshots, scrubs, moved) =
            (compactions?, snapshots?, scrubs?, status.merge.moved_bytes >> 20);
        drop(store);
        let alone = append(&raw, Instant::now() + Duration::from_secs(self.alone))?;
        printer.row(&row("raw, alone", self.alone, &alone))?;
        let done = format!(
            "\n{} records, {compactions} compactions, {snapshots} snapshots of 64 MiB, {scrubs} scrubs of 4 MiB, {moved} MiB merged",
            status.durable.0
        );
        Ok(note(self.json, &done)?)
    }
}

fn row(of: &str, seconds: u64, all: &Latencies) -> Value {
    let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|share| all.quantile_us(share) / 1e3);
    json!({
        "of": of, "seconds": seconds, "batches": all.count(),
        "p50_ms": p50, "p99_ms": p99, "p999_ms": p999, "worst_ms": all.max_us() / 1e3,
    })
}

/// Calls `call` after every `pause` milliseconds until `end`, and returns the number of calls.
fn repeat(pause: u64, end: Instant, mut call: impl FnMut(u64) -> Result<()>) -> Result<u64> {
    let (pause, mut calls) = (Duration::from_millis(pause), 0);
    while Instant::now() + pause < end {
        std::thread::sleep(pause);
        call(calls)?;
        calls += 1;
    }
    Ok(calls)
}

/// Batches of 1 to 64 entries, of 256 bytes or 4 KiB; one in 500 has entries of 64 KiB.
fn append(subject: &dyn Subject, end: Instant) -> Result<Latencies> {
    let payloads = [256, 4 << 10, 64 << 10].map(|bytes| Payloads::new(64, bytes));
    let (mut random, mut last, mut latencies) =
        (fastrand::Rng::with_seed(1), [0; GROUPS as usize], Latencies::default());
    repeat(1, end, |n| {
        let data = &payloads[if n % 500 == 499 { 2 } else { usize::from(n % 4 == 3) }];
        let (count, group) = (random.u64(1..=64), random.u64(..GROUPS));
        let last = &mut last[group as usize];
        let items: Vec<_> =
            (*last + 1..=*last + count).map(|index| Item { group, index, data: data.get(index) }).collect();
        *last += count;
        let begun = Instant::now();
        subject.append(&items).map(|()| latencies.record(begun.elapsed()))
    })?;
    Ok(latencies)
}

/// Compacts one group's whole log, round-robin.
fn compact(store: &Store, turn: u64) -> Result<()> {
    let group = SLOW + 1 + turn % (GROUPS - SLOW - 1);
    let last = store.engine().group(GroupId(group))?.last.index.0;
    if last == 0 { Ok(()) } else { store.forget(&[(group, last)]) }
}

/// Writes a snapshot that shares no chunks with earlier ones.
fn snapshot(store: &Store, seed: u64) -> Result<()> {
    let (engine, group) = (store.engine(), GroupId(SLOW));
    let last = engine.group(group)?.last;
    let (mut writer, mut random) =
        (engine.snapshot_writer(group, last, b"")?, fastrand::Rng::with_seed(seed));
    // Half of it compresses.
    let mut noise = [0; 32 << 10];
    for _ in 0..SNAPSHOT_BYTES / 2 / noise.len() {
        random.fill(&mut noise);
        writer.write_all(&noise)?;
        writer.write_all(&[0; 32 << 10])?;
    }
    writer.publish()?;
    Ok(engine.compact_prefix(group, last.index)?)
}

fn scrub(store: &Store, _: u64) -> Result<()> {
    ensure!(store.engine().scrub(4 << 20)?.lost.is_empty(), "a scrub found damage");
    Ok(())
}
