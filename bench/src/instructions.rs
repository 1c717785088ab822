//! `seawall-bench instructions`: counts the hot paths' instructions with valgrind and compares them with `instructions.json`.
//!
//! Each path runs twice, the second time with twice the work. The difference excludes opening and closing the store.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::Context;
use seawall::{CreateOptions, Engine, Entry, GroupId, Index, Options, Outcome, Store, WriteBatch};
use seawall_bench::store::{at_full_size, create, durably};
use seawall_bench::table::{Column, TEXT, note, render};
use serde_json::json;

const GROUP: GroupId = GroupId(1);
const BYTES: usize = 256;
const COLUMNS: [Column<'_>; 5] =
    [("path", "0", TEXT), ("now", "1", 0), ("baseline", "2", 0), ("change, %", "3", 1), ("per", "4", TEXT)];

/// A path that is counted: its name, how much of it is run, and what one unit is.
struct Counted {
    name: &'static str,
    units: u64,
    what: &'static str,
}

const PATHS: &[Counted] = &[
    Counted { name: "append-64", units: 12_800, what: "entry of 256 B, in batches of 64" },
    Counted { name: "append-1", units: 2_000, what: "entry of 256 B, a batch each" },
    Counted { name: "groups-1000", units: 20_000, what: "entry of 256 B, in batches over 1,000 groups" },
    Counted { name: "callback", units: 8_192, what: "entry of 256 B, acknowledged by a callback" },
    Counted { name: "scan", units: 16_384, what: "entry of 256 B, read in order, checked" },
    Counted { name: "random", units: 8_192, what: "entry of 256 B, read alone, checked" },
    Counted { name: "decode", units: 16_384, what: "entry of 256 B, verified as frames" },
];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Save the counts as the new baseline.
    #[arg(long)]
    write: bool,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args)]
pub(crate) struct One {
    path: String,
    units: u64,
}

fn baseline() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("instructions.json")
}

impl Args {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let before: BTreeMap<String, u64> = match std::fs::read_to_string(baseline()) {
            Ok(text) => serde_json::from_str(&text).context("the baseline")?,
            Err(_) => BTreeMap::new(),
        };
        let (mut now, mut rows) = (BTreeMap::new(), Vec::new());
        for Counted { name, units, what } in PATHS {
            let cost = (count(dir, name, 2 * units)? - count(dir, name, *units)?) / units;
            now.insert(name, cost);
            let change = before.get(*name).map(|before| (cost as f64 / *before as f64 - 1.0) * 100.0);
            rows.push(json!([name, cost, before.get(*name), change, what]));
        }
        let object = json!({ "instructions": now, "baseline": before });
        note(false, &if self.json { object.to_string() } else { render(&COLUMNS, rows) })?;
        if self.write {
            std::fs::write(baseline(), serde_json::to_string_pretty(&now)? + "\n")?;
        }
        Ok(())
    }
}

/// The instructions of a process that runs the path.
fn count(dir: &Path, name: &str, units: u64) -> anyhow::Result<u64> {
    let temporary = tempfile::tempdir_in(dir)?;
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(std::env::current_exe()?)
        .args(["instructions-one", name, &units.to_string(), "--dir"])
        .arg(temporary.path())
        .output()
        .context("cannot run valgrind; install the package of that name")?;
    let said = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{name} failed: {said}");
    let collected = said.lines().find_map(|line| line.split_once("Collected : "));
    let (_, number) = collected.with_context(|| format!("a count in {said}"))?;
    Ok(number.trim().parse()?)
}

impl One {
    pub(crate) fn run(&self, dir: &Path) -> anyhow::Result<()> {
        let store = dir.join("store");
        let engine = create(&store, &at_full_size())?;
        match self.path.as_str() {
            "append-64" => append(&engine, self.units, 64),
            "append-1" => append(&engine, self.units, 1),
            "groups-1000" => groups(&engine, self.units),
            "callback" => callbacks(&engine, self.units),
            "scan" => read(&store, engine, self.units, 1024),
            "random" => read(&store, engine, self.units, 1),
            "decode" => decode(dir, self.units),
            other => anyhow::bail!("no path {other:?}"),
        }
    }
}

fn data() -> Arc<[u8]> {
    vec![0x5a; BYTES].into()
}

fn append(engine: &Engine, units: u64, each: u64) -> anyhow::Result<()> {
    engine.create_group(GROUP)?;
    let data = data();
    for first in (1..=units).step_by(usize::try_from(each)?) {
        let mut batch = WriteBatch::with_capacity(usize::try_from(each)?);
        for index in first..first + each {
            batch.append(GROUP, Entry::command(index, 1, data.clone()));
        }
        durably(engine, batch)?;
    }
    Ok(())
}

fn groups(engine: &Engine, units: u64) -> anyhow::Result<()> {
    const GROUPS: u64 = 1000;
    let mut batch = WriteBatch::new();
    for group in 0..GROUPS {
        batch.create_group(GroupId(group));
    }
    durably(engine, batch)?;
    let data = data();
    for index in 1..=units / GROUPS {
        let mut batch = WriteBatch::with_capacity(usize::try_from(GROUPS)?);
        for group in 0..GROUPS {
            batch.append(GroupId(group), Entry::command(index, 1, data.clone()));
        }
        durably(engine, batch)?;
    }
    Ok(())
}

fn callbacks(engine: &Engine, units: u64) -> anyhow::Result<()> {
    engine.create_group(GROUP)?;
    let data = data();
    let (sender, receiver) = std::sync::mpsc::channel();
    for index in 1..=units {
        let mut batch = WriteBatch::new();
        batch.append(GROUP, Entry::command(index, 1, data.clone()));
        let sender = sender.clone();
        engine.write_then(batch, move |outcome| sender.send(outcome).expect("the receiver is alive"))?;
    }
    drop(sender);
    let durable = receiver.iter().filter(|outcome| *outcome == Outcome::Durable).count();
    anyhow::ensure!(durable as u64 == units, "{durable} of {units} are durable");
    Ok(())
}

/// Appends, then reads what a sealed segment holds, as many at once as `each` says.
fn read(store: &Path, engine: Engine, units: u64, each: u64) -> anyhow::Result<()> {
    append(&engine, PATHS[4].units * 2, 64)?;
    engine.close()?;
    let (engine, _) = Engine::open(store, Options::default())?;
    let all = PATHS[4].units * 2;
    for n in 0..units / each {
        let first = if each == 1 { n * 7919 % all + 1 } else { n * each + 1 };
        let entries = engine.read(GROUP, Index(first)..Index(first + each), u64::MAX)?;
        anyhow::ensure!(black_box(entries).len() as u64 == each, "all that were asked for");
    }
    Ok(())
}

/// Verifies a store repeatedly, until `units` entries have been checked.
fn decode(dir: &Path, units: u64) -> anyhow::Result<()> {
    let each = PATHS[6].units;
    let store = dir.join("small-segments");
    let engine = create(&store, &CreateOptions { segment_bytes: 1 << 20, ..at_full_size() })?;
    append(&engine, each, 64)?;
    engine.close()?;
    let (store, _) = Store::open_read_only(store)?;
    for _ in 0..units / each {
        anyhow::ensure!(black_box(store.verify()?).damage.is_empty(), "the store is whole");
    }
    Ok(())
}
