//! `seawall-bench pinned`: disk use and throughput when a few groups never compact.
//!
//! Each batch has one entry per group. The workload runs with segment rewriting off, on, and off again as a control
//! for noise. It is then repeated with every group compacting.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use seawall::{
    CreateOptions, Digest, Engine, Entry, GroupId, Index, LogId, MergePolicy, Options, WriteBatch,
};
use seawall_bench::device::disk_kib;
use seawall_bench::results::{Figures, THROUGHPUT, figures, paired};
use seawall_bench::store::durably;
use seawall_bench::table::{Column, Printer, TEXT};
use serde_json::json;

const BYTES: u64 = 256;
const MIB: f64 = (1 << 20) as f64;
const COLUMNS: [Column<'_>; 11] = [
    ("lagging groups", "slow", 0),
    ("rewrite", "merging", TEXT),
    ("live MiB", "live_mib", 0),
    ("bound MiB", "bound_mib", 0),
    ("peak MiB", "most_mib", 0),
    ("final MiB", "end_mib", 0),
    ("moved MiB", "moved_mib", 0),
    ("entries/s", "entries_per_second", 0),
    ("ratio", "ratio", 2),
    ("p99 ms", "p99_ms", 1),
    ("max ms", "worst_ms", 1),
];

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

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let (printer, rewrites) = (Printer::new(self.json, &COLUMNS)?, ["off", "on", "off"]);
        for slow in BTreeSet::from([self.slow, 0]).into_iter().rev() {
            let all = paired(self.rounds, &rewrites, |at| {
                self.measure(tempfile::tempdir_in(dir)?.path(), slow, rewrites[at] == "on")
            })?;
            for series in &all {
                let ratio = series.ratio(&all[0], THROUGHPUT);
                printer.row(
                    &series.row(json!({ "slow": slow, "merging": series.engine == "on", "ratio": ratio })),
                )?;
            }
        }
        Ok(())
    }

    fn measure(&self, store: &Path, slow: u64, merging: bool) -> anyhow::Result<Figures> {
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
            most = most.max(if index.is_multiple_of(16) { disk_kib(store)? << 10 } else { 0 });
        }
        let (end, status) = (disk_kib(store)? << 10, engine.status());
        let live: u64 = status.groups.values().map(|group| group.last.index.0 - group.purged.index.0).sum();
        let scrubbed = engine.scrub(u64::MAX)?;
        ensure!(scrubbed.bytes == live * BYTES && scrubbed.lost.is_empty(), "entries are missing");
        engine.close()?;
        let rate = (batches * self.groups) as f64 / waits.iter().sum::<Duration>().as_secs_f64();
        waits.sort_unstable();
        let [p99, worst] = [waits.len() * 99 / 100, waits.len() - 1].map(|n| waits[n].as_secs_f64() * 1e3);
        let sizes = [
            ("live_mib", live * BYTES),
            ("bound_mib", 2 * live * BYTES + 3 * create.segment_bytes),
            ("most_mib", most.max(end)),
            ("end_mib", end),
            ("moved_mib", status.merge.moved_bytes),
        ];
        let sizes = sizes.map(|(name, bytes)| (name, bytes as f64 / MIB));
        Ok(figures(sizes.into_iter().chain([(THROUGHPUT, rate), ("p99_ms", p99), ("worst_ms", worst)])))
    }
}
