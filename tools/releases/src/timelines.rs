//! The timelines and log manifests that release 61b2db1 added, and the mark of a corrupt point in an archive.
//!
//! Older releases skip all three, so each case has an ordinary `store` on which they take turns too. Next to it is damaged data
//! that only the new fields explain. It is opened as a copy, so that every reader sees it as its creator left it.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use seawall::{Engine, Entry, Error, GroupId, Index, Lost, Outcome, WriteBatch};
use seawall_archive::Archive;

use crate::workload::{self, Describe};
use crate::{Kind, case, store};

pub(crate) const KINDS: &[Kind] = &[
    Kind { name: "timelines", write: write_timelines, take_turn: timelines_turn },
    Kind { name: "log-manifest", write: write_manifest, take_turn: manifest_turn },
];

/// The common workload leaves this group alone.
const GROUP: GroupId = GroupId(9);
/// Enough to fill several segments.
const ENTRIES_PER_OPEN: u64 = 60;
/// The file of a case that describes what an open of the damaged store must report.
const LOST: &str = "LOST";

/// Opens a store once, and appends entries of term 1 that consist of this byte.
fn append(store: &Path, byte: u8) -> Result<String> {
    let (engine, _) = Engine::open(store, workload::options())?;
    if engine.group(GROUP).is_err() {
        engine.create_group(GROUP)?;
    }
    let last = engine.group(GROUP)?.last.index.0;
    for index in last + 1..=last + ENTRIES_PER_OPEN {
        let mut batch = WriteBatch::new();
        batch.append(GROUP, Entry::command(index, 1, vec![byte; 1000])).commit(GROUP, Index(index));
        ensure!(engine.write(batch)?.wait() == Outcome::Durable, "a batch did not become durable");
    }
    let content = engine.describe()?;
    engine.close()?;
    Ok(content)
}

/// Creates a case whose store has been opened twice. Returns a copy from after the first open.
fn create(case: &Path, seed: u64) -> Result<tempfile::TempDir> {
    let store = case.join("store");
    fs::create_dir_all(case)?;
    Engine::create(&store, &workload::create_options(&mut Rng::with_seed(seed)))?;
    append(&store, 1)?;
    let earlier = case::copy_of(&store)?;
    case::expect(case, &[append(&store, 2)?])?;
    Ok(earlier)
}

/// A segment that the second open has started and sealed.
fn last_sealed_segment(files: &case::Files) -> Result<String> {
    let mut segments = files.keys().filter(|name| name.ends_with(".seg"));
    segments.nth_back(1).cloned().context("the store has only one segment")
}

/// `mixed` has a segment of another past with the same number, epoch, positions and terms. Only its timeline differs.
fn write_timelines(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    let abandoned = create(&case, 20)?;
    append(abandoned.path(), 3)?;

    let mut files = case::load(&case.join("store"))?;
    let segment = last_sealed_segment(&files)?;
    files.insert(segment.clone(), fs::read(abandoned.path().join(&segment))?);
    case::save(&case.join("mixed"), &files)?;
    Ok(fs::write(case.join(LOST), segment)?)
}

fn timelines_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let foreign = Lost::File { name: fs::read_to_string(case.join(LOST))? };
    let mixed = case::copy_of(&case.join("mixed"))?;
    let opened = Engine::open(&mixed, workload::options()).map(drop);
    let is_refused = matches!(&opened, Err(Error::Corrupt { report }) if report.lost.contains(&foreign));
    ensure!(is_refused, "opening a store with a foreign segment returned {opened:?}");
    store::take_turn(case, rng)
}

fn describe_loss(lost: &[Lost]) -> String {
    let describe = |lost: &Lost| match lost {
        Lost::Entries { group, from, to, term } => {
            format!("group {}, entries {} to {}, term {:?}\n", group.0, from.0, to.0, term.map(|term| term.0))
        }
        other => format!("{other}\n"),
    };
    lost.iter().map(describe).collect()
}

/// `incomplete` lacks a segment, whose entries only the log manifest lists. `archive` has one point, pushed from that store.
fn write_manifest(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    create(&case, 21)?;
    let mut files = case::load(&case.join("store"))?;
    files.remove(&last_sealed_segment(&files)?);
    case::save(&case.join("incomplete"), &files)?;

    let incomplete = case::copy_of(&case.join("incomplete"))?;
    let (engine, report) = Engine::open(&incomplete, workload::options())?;
    ensure!(matches!(report.lost[..], [Lost::Entries { .. }]), "the open reports: {report}");
    Archive::create(case.join("archive"))?.push(&engine)?;
    Ok(fs::write(case.join(LOST), describe_loss(&report.lost))?)
}

fn manifest_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let incomplete = case::copy_of(&case.join("incomplete"))?;
    let found = describe_loss(&Engine::open(&incomplete, workload::options())?.1.lost);
    let expected = fs::read_to_string(case.join(LOST))?;
    ensure!(found == expected, "found the loss:\n{found}expected:\n{expected}");

    let verified = Archive::open(case.join("archive"))?.verify()?;
    ensure!(verified.corrupt.len() == 1 && verified.whole.is_empty(), "verification reports: {verified:?}");
    store::take_turn(case, rng)
}
