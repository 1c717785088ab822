//! `seawall-bench crowd`: open time, segment rotation and memory use by number of groups.
//!
//! Each group has a vote, a snapshot pointer and one entry.

use std::path::Path;

use anyhow::{Context, ensure};
use seawall::{
    CreateOptions, Digest, Engine, Entry, GroupId, Index, LogId, Options, Outcome, Vote, WriteBatch,
};
use seawall_bench::device::disk_kib;
use seawall_bench::reopen::Cost;
use seawall_bench::results::{Figures, figures, repeated};
use seawall_bench::store::{create, durably};
use seawall_bench::table::{Column, Printer};
use seawall_bench::workload::Payloads;
use serde_json::{Value, json};

use crate::child::Home;
use crate::small::milliseconds;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Numbers of groups to measure.
    #[arg(long, value_delimiter = ',', default_value = "1000,10000,100000", value_parser = clap::value_parser!(u64).range(1..))]
    groups: Vec<u64>,
    /// Number of rotations and of clean opens; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Print one JSON object per line instead of a table.
    #[arg(long)]
    json: bool,
}

const COLUMNS: [Column<'_>; 7] = [
    ("groups", "groups", 0),
    ("open, ms", "closed_ms", 1),
    ("open if not closed, ms", "unclosed_ms", 1),
    ("rotation, ms", "rotation_ms", 1),
    ("rotation writes, KiB", "rotation_kib", 0),
    ("memory per group, B", "bytes_a_group", 0),
    ("disk, MiB", "disk_mib", 0),
];

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let printer = Printer::new(self.json, &COLUMNS)?;
        self.groups.iter().try_for_each(|groups| Ok(printer.row(&self.measure(dir, *groups)?)?))
    }

    fn measure(&self, dir: &Path, groups: u64) -> anyhow::Result<Value> {
        let executable = std::env::current_exe()?;
        let home = Home::new(&executable, dir, &["--engine", "seawall", "--mib", "0"])?;
        let store = home.path().join("store");
        fill(&create(&store, &CreateOptions::new(1, 1))?, groups)?;
        let disk_mib = disk_kib(&store)? >> 10;
        // The first open recovers a store that was not closed. Every open ends with a clean close.
        let open = || anyhow::Ok(home.serve::<Cost>("reopen", None)?.1);
        let (unclosed_ms, mut bytes_a_group) = (open()?.seconds * 1e3, 0);
        let opens = repeated(self.rounds, || {
            let cost = open()?;
            bytes_a_group = (cost.anonymous_kib << 10) / groups;
            Ok(figures([("closed_ms", cost.seconds * 1e3)]))
        })?;
        let (engine, _) = Engine::open(&store, Options::default())?;
        let rotations = repeated(self.rounds, || rotate(&engine, &store))?;
        drop(engine);
        let (engine, report) = Engine::open(&store, Options::default())?;
        ensure!(!report.is_alarm(), "{report}");
        for id in (0..groups).map(GroupId) {
            let entries = engine.read(id, Index(1)..Index(2), u64::MAX)?;
            ensure!(
                engine.group(id)?.vote == Some(vote(id)) && entries == [entry(id)],
                "group {id} is not as it was"
            );
        }
        let row = json!({ "groups": groups, "unclosed_ms": unclosed_ms, "bytes_a_group": bytes_a_group, "disk_mib": disk_mib });
        Ok(rotations.row(opens.row(row)))
    }
}

fn vote(id: GroupId) -> Vote {
    Vote::new(1, 0, id.0.to_le_bytes())
}

fn entry(id: GroupId) -> Entry {
    Entry::command(1, 1, id.0.to_le_bytes().repeat(8))
}

fn fill(engine: &Engine, groups: u64) -> anyhow::Result<()> {
    for first in (0..groups).step_by(250) {
        let mut batch = WriteBatch::new();
        for id in (first..groups.min(first + 250)).map(GroupId) {
            batch.create_group(id).vote(id, vote(id)).append(id, entry(id));
            batch.external_snapshot(id, LogId::new(1, 1), Digest([1; 32]));
        }
        durably(engine, batch)?;
    }
    Ok(())
}

/// Appends until a new segment starts. Returns the wait in milliseconds and the KiB written for that append.
fn rotate(engine: &Engine, store: &Path) -> anyhow::Result<Figures> {
    let newest = || -> anyhow::Result<_> {
        let paths = std::fs::read_dir(store)?.flatten().map(|entry| entry.path());
        Ok(paths.filter(|path| path.extension().is_some_and(|end| end == "seg")).max())
    };
    let (group, before, data) = (GroupId(0), newest()?, Payloads::new(1, 64 << 10));
    loop {
        let mut batch = WriteBatch::new();
        batch.append(group, Entry::command(engine.group(group)?.last.index.0 + 1, 1, data.get(0)));
        let (ticket, written) = (engine.write(batch)?, written_kib()?);
        let ms = milliseconds(|| {
            ensure!(ticket.wait() == Outcome::Durable, "the store failed");
            Ok(())
        })?;
        if newest()? != before {
            return Ok(figures([("rotation_ms", ms), ("rotation_kib", written_kib()? - written)]));
        }
    }
}

/// KiB that this thread has passed to write calls (see `proc_pid_io(5)`).
fn written_kib() -> anyhow::Result<f64> {
    let counts = std::fs::read_to_string("/proc/thread-self/io")?;
    let bytes = counts.lines().find_map(|line| line.strip_prefix("wchar: ")).context("a count of bytes")?;
    Ok(bytes.parse::<f64>()? / 1024.0)
}
