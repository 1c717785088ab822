//! `seawall-bench facets`: compaction, truncation and snapshot I/O, each paired with a baseline in every round.

use std::fs::File;
use std::hint::black_box;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use seawall::{Digest, Engine, Entry, GroupId, Index, LogId, Options, WriteBatch};
use seawall_bench::results::{Series, figures, paired};
use seawall_bench::sample::per_second;
use seawall_bench::store::{at_full_size, create, durably};
use seawall_bench::table::{Column, Printer, TEXT};
use seawall_bench::workload::Payloads;
use serde_json::{Value, json};

const GROUP: GroupId = GroupId(1);
const KIB: usize = 1024;
/// Entries of a batch that is truncated and appended again.
const TRUNCATED: u64 = 1000;
/// Entries between two compactions, in batches of 64.
const COMPACTED: u64 = 64 * 64;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Size of the snapshot in MiB.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=16 << 10))]
    mib: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

const COLUMNS: [Column<'_>; 6] = [
    ("measurement", "what", TEXT),
    ("unit", "unit", TEXT),
    ("result", "value", 0),
    ("baseline", "bound", TEXT),
    ("its result", "bound_value", 0),
    ("ratio", "ratio", 2),
];

/// A row that compares the first series with the second, its baseline.
fn facet(workload: &str, what: &str, unit: &str, pair: &[Series], figure: &str) -> Value {
    json!({
        "workload": workload, "what": what, "unit": unit, "value": pair[0].median(figure),
        "bound": pair[1].engine, "bound_value": pair[1].median(figure), "ratio": pair[0].ratio(&pair[1], figure),
    })
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let temporary = tempfile::tempdir_in(dir)?;
        let (printer, dir) = (Printer::new(self.json, &COLUMNS)?, temporary.path());
        for measure in [Self::compaction, Self::truncation, Self::snapshots] {
            measure(self, dir)?.iter().try_for_each(|row| printer.row(row))?;
        }
        Ok(())
    }

    /// Appends batches of 64 x 256 B, with and without a compaction every 4,096 entries.
    fn compaction(&self, dir: &Path) -> anyhow::Result<Vec<Value>> {
        let data = Payloads::new(1024, 256);
        let (stores, mut next) =
            ([new_store(&dir.join("compacted"))?, new_store(&dir.join("kept"))?], [1; 2]);
        let pair = paired(self.rounds, &["compacted", "never compacted"], |at| {
            let range = next[at]..next[at] + 16 * COMPACTED;
            next[at] = range.end;
            let (rate, worst) = appends(&stores[at], range, &data, at == 0)?;
            Ok(figures([("rate", rate), ("worst", worst)]))
        })?;
        Ok(vec![
            facet("W7", "64 x 256 B a batch, compacted", "entries/s", &pair, "rate"),
            facet("W7", "the worst of those appends", "us", &pair, "worst"),
        ])
    }

    /// Compares a batch that truncates and rewrites 1,000 entries with one that only appends them.
    fn truncation(&self, dir: &Path) -> anyhow::Result<Vec<Value>> {
        let (engine, data) = (new_store(&dir.join("truncation"))?, Payloads::new(1024, 256));
        append(&engine, 1..1 + 2 * TRUNCATED, &data)?;
        let (mut last, mut term) = (2 * TRUNCATED, 1);
        let pair = paired(self.rounds, &["truncate", "append alone"], |at| {
            let mut best = Duration::MAX;
            for _ in 0..20 {
                let mut batch = WriteBatch::new();
                if at == 0 {
                    (last, term) = (last - TRUNCATED, term + 1);
                    batch.truncate_suffix(GROUP, Index(last + 1));
                }
                for index in last + 1..=last + TRUNCATED {
                    batch.append(GROUP, Entry::command(index, term, data.get(index)));
                }
                last += TRUNCATED;
                let begun = Instant::now();
                durably(&engine, batch)?;
                best = best.min(begun.elapsed());
            }
            Ok(figures([("best", micros(best))]))
        })?;
        Ok(vec![facet(
            "W8",
            "truncate 1,000 x 256 B and append them again (the best of 20)",
            "us",
            &pair,
            "best",
        )])
    }

    /// Compares writing and reading a snapshot with zstd on a plain file.
    fn snapshots(&self, dir: &Path) -> anyhow::Result<Vec<Value>> {
        let engine = new_store(&dir.join("snapshots"))?;
        append(&engine, 1..2, &Payloads::new(1024, KIB))?;
        let (level, chunk) = (Options::default().zstd_level, Options::default().chunk_bytes as usize);
        let level = level.context("chunks are compressed by default")?;
        let count = usize::try_from(self.mib << 20)? / chunk;
        let mib = (count * chunk) as u64 >> 20;
        let plain = dir.join("plain");
        let mut random = fastrand::Rng::with_seed(2);
        let mut chunks: Vec<Vec<u8>> = (0..count).map(|_| half_random(&mut random, chunk)).collect();
        let mut pair = paired(self.rounds, &["seawall", "zstd and a file"], |at| {
            // Change every chunk, so that deduplication cannot skip any.
            let parts = chunks.iter_mut().flat_map(|chunk| chunk.chunks_mut(64 << 10));
            parts.for_each(|part| random.fill(&mut part[..16]));
            let written = per_second(mib, || {
                if at == 0 {
                    let mut writer = engine.snapshot_writer(GROUP, LogId::new(1, 1), b"")?;
                    chunks.iter().try_for_each(|chunk| writer.write_all(chunk))?;
                    return Ok(writer.publish().map(drop)?);
                }
                let mut file = File::create(&plain)?;
                chunks.iter().try_for_each(|chunk| file.write_all(&zstd::bulk::compress(chunk, level)?))?;
                Ok(file.sync_all()?)
            })?;
            let read = per_second(mib, || match at {
                0 => drain(engine.snapshot_reader(GROUP)?),
                _ => drain(BufReader::with_capacity(chunk, zstd::Decoder::new(File::open(&plain)?)?)),
            })?;
            Ok(figures([("out", written), ("in", read)]))
        })?;
        let out = facet("W9", "snapshot out", "MiB/s", &pair, "out");
        pair[1].engine = "a file and zstd".into();
        Ok(vec![out, facet("W9", "snapshot in", "MiB/s", &pair, "in")])
    }
}

fn drain(mut reader: impl BufRead) -> anyhow::Result<()> {
    while let piece @ [_, ..] = black_box(reader.fill_buf()?) {
        let len = piece.len();
        reader.consume(len);
    }
    Ok(())
}

fn new_store(store: &Path) -> anyhow::Result<Engine> {
    let engine = create(store, &at_full_size())?;
    engine.create_group(GROUP)?;
    engine.maintain()?;
    Ok(engine)
}

/// Partly compressible bytes, like a state machine's.
fn half_random(random: &mut fastrand::Rng, bytes: usize) -> Vec<u8> {
    let mut all = vec![0; bytes];
    random.fill(&mut all);
    all.chunks_mut(64).for_each(|part| part.iter_mut().skip(32).for_each(|byte| *byte = 0));
    all
}

fn append(engine: &Engine, indexes: std::ops::Range<u64>, data: &Payloads) -> anyhow::Result<()> {
    let mut batch = WriteBatch::new();
    for index in indexes {
        batch.append(GROUP, Entry::command(index, 1, data.get(index)));
    }
    durably(engine, batch)
}

/// Returns entries per second and the longest batch latency in microseconds.
fn appends(
    engine: &Engine,
    indexes: std::ops::Range<u64>,
    data: &Payloads,
    compacts: bool,
) -> anyhow::Result<(f64, f64)> {
    let mut worst = Duration::ZERO;
    let entries = indexes.end - indexes.start;
    let rate = per_second(entries, || {
        for first in indexes.step_by(64) {
            let begun = Instant::now();
            append(engine, first..first + 64, data)?;
            worst = worst.max(begun.elapsed());
            if compacts && first % COMPACTED == 1 && first > 1 {
                let upto = Index(first - 1);
                let mut batch = WriteBatch::new();
                batch
                    .external_snapshot(GROUP, LogId::new(upto.0, 1), Digest([1; 32]))
                    .compact_prefix(GROUP, upto);
                drop(engine.write(batch)?);
            }
        }
        Ok(())
    })?;
    Ok((rate, micros(worst)))
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}
