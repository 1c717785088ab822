//! `seawall-bench pinned`: disk use and throughput when a few groups never compact.
//!
//! Each batch has one entry per group. The workload runs with segment rewriting off, on, and off again as a control
//! for noise. It is then repeated with every group compacting.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use seawall::{
    CreateOptions, Digest, Engine, Entry, GroupId, Index, LogId, MergePolicy, Options, WriteBatch,
};
use seawall_bench::store::durably;
use serde::Serialize;

use crate::{print, print_head};
use seawall_bench::stats::{Estimate, in_rounds, median};

const BYTES: u64 = 256;
/// The index of the throughput in the array that `measure` returns.
const RATE: usize = 5;
const MIB: f64 = (1 << 20) as f64;
const HEAD: &str = "| lagging groups | rewrite | live MiB | bound MiB | peak MiB | final MiB | moved MiB | entries/s | ratio | 95 % | p99 ms | max ms |\n\
                    |---:|---|---:|---:|---:|---:|---:|---:|---:|---|---:|---:|";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of groups.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    groups: u64,
    /// Number of groups that never compact.
    #[arg(long, default_value_t = 10)]
    slow: u64,
    /// Total number of 256-byte entries.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    entries: u64,
    /// The other groups each compact after this many of their own entries.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// Number of rounds; each figure is the median over them.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Row {
    slow: u64,
    merging: bool,
    live_mib: f64,
    /// Twice the live bytes, and three segments.
    bound_mib: f64,
    most_mib: f64,
    end_mib: f64,
    moved_mib: f64,
    entries_per_second: f64,
    /// Throughput relative to the first run without rewriting.
    ratio: Estimate,
    p99_ms: f64,
    worst_ms: f64,
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        print_head(self.json, HEAD)?;
        for slow in BTreeSet::from([self.slow, 0]).into_iter().rev() {
            let mut all = [false, true, false].map(|merging| (merging, Vec::new()));
            in_rounds(self.rounds, &mut all, |(merging, runs)| {
                runs.push(self.measure(tempfile::tempdir_in(dir)?.path(), slow, *merging)?);
                Ok(())
            })?;
            let column = |runs: &[[f64; 8]], n: usize| runs.iter().map(|run| run[n]).collect::<Vec<_>>();
            for &(merging, ref runs) in &all {
                let ratio = Estimate::of_ratios(&column(runs, RATE), &column(&all[0].1, RATE));
                let [live_mib, bound_mib, most_mib, end_mib, moved_mib, entries_per_second, p99_ms, worst_ms] =
                    std::array::from_fn(|n| median(&column(runs, n)));
                let row = Row {
                    slow,
                    merging,
                    live_mib,
                    bound_mib,
                    most_mib,
                    end_mib,
                    moved_mib,
                    entries_per_second,
                    ratio,
                    p99_ms,
                    worst_ms,
                };
                let text = format_args!(
                    "| {slow} | {merging} | {live_mib:.0} | {bound_mib:.0} | {most_mib:.0} | {end_mib:.0} | {moved_mib:.0} | \
                     {entries_per_second:.0} | {ratio} | {p99_ms:.1} | {worst_ms:.1} |"
                );
                print(self.json, &row, text)?;
            }
        }
        Ok(())
    }

    /// The figures of a [`Row`], in its order.
    fn measure(&self, store: &Path, slow: u64, merging: bool) -> anyhow::Result<[f64; 8]> {
        // Flush the previous round's writes before timing this one.
        nix::unistd::syncfs(std::fs::File::open(store)?)?;
        let create = CreateOptions::new(1, 1);
        Engine::create(store, &create)?;
        let (engine, _) =
            Engine::open(store, Options { merge: merging.then(MergePolicy::default), ..Options::default() })?;
        let data: Arc<[u8]> = vec![7; BYTES as usize].into();
        let (batches, mut waits, mut most) = (self.entries.div_ceil(self.groups), Vec::new(), 0);
        for index in 1..=batches {
            let mut batch = WriteBatch::new();
            for id in (0..self.groups).map(GroupId) {
                if index == 1 {
                    batch.create_group(id);
                }
                batch.append(id, Entry::command(index, 1, data.clone()));
            }
            let begun = Instant::now();
            durably(&engine, batch)?;
            waits.push(begun.elapsed());
            // Use a separate batch: a frame with a snapshot pointer is written twice, entries included.
            let mut batch = WriteBatch::new();
            for id in (slow..self.groups).filter(|id| (id + index).is_multiple_of(self.every)).map(GroupId) {
                batch
                    .external_snapshot(id, LogId::new(index, 1), Digest([0; 32]))
                    .compact_prefix(id, Index(index));
            }
            durably(&engine, batch)?;
            most = most.max(if index.is_multiple_of(16) { used(store)? } else { 0 });
        }
        let (end, status) = (used(store)?, engine.status());
        let live: u64 = status.groups.values().map(|group| group.last.index.0 - group.purged.index.0).sum();
        let scrubbed = engine.scrub(u64::MAX)?;
        ensure!(scrubbed.bytes == live * BYTES && scrubbed.lost.is_empty(), "entries are missing");
        engine.close()?;
        let rate = (batches * self.groups) as f64 / waits.iter().sum::<Duration>().as_secs_f64();
        waits.sort_unstable();
        let [p99, worst] = [waits.len() * 99 / 100, waits.len() - 1].map(|n| waits[n].as_secs_f64() * 1e3);
        let bytes = [
            live * BYTES,
            2 * live * BYTES + 3 * create.segment_bytes,
            most.max(end),
            end,
            status.merge.moved_bytes,
        ];
        let [live, bound, most, end, moved] = bytes.map(|bytes| bytes as f64 / MIB);
        Ok([live, bound, most, end, moved, rate, p99, worst])
    }
}

/// Bytes allocated to the files of an open store.
fn used(store: &Path) -> std::io::Result<u64> {
    Ok(std::fs::read_dir(store)?.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.blocks() * 512)).sum())
}
