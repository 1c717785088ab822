//! Bad input in each direction. The error must name the cause, and the source must stay current and complete.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use raft::eraftpb::HardState;
use seawall_bench_peers::raft_rs::{GROUP, HARD_STATE};
use seawall_migrate::Options;
use seawall_migrate::raft_rs::Import;

use crate::direction::{self, Direction, Kind, Mode, NODE, PURGED};
use crate::raft_rs::{Open, RaftEngine};

pub(crate) fn run(entries: u64, small_disk: Option<&Path>) -> Result<()> {
    for direction in Direction::all() {
        println!("{direction}");
        cases(direction, entries, small_disk).with_context(|| direction.to_string())?;
    }
    unclosed_raft_engine().context("a raft-engine that was not closed")
}

/// The files of an open store are what an `exit` leaves. They must migrate, unless a record is corrupt or there are two groups.
fn unclosed_raft_engine() -> Result<()> {
    let direction = Direction::importing(Kind::RaftEngine);
    for cause in [None, Some("is corrupt from byte"), Some("has 2 groups")] {
        let dir = tempfile::tempdir()?;
        let source = direction.from.path(dir.path());
        let running = source.with_extension("running");
        direction.from.fill(&running, NODE, 10)?;
        let (mut store, _) = RaftEngine::open_at(&running, Mode::Start)?;
        // Any write preallocates space. This one changes nothing.
        store.start_after(PURGED, direction::term(PURGED)).map_err(anyhow::Error::from_boxed)?;
        if cause == Some("has 2 groups") {
            let hard = HardState { term: 1, ..HardState::default() };
            store.write(true, |batch| batch.put_message(GROUP + 1, HARD_STATE.into(), &hard))?;
        }
        fs::create_dir(&source)?;
        for file in fs::read_dir(&running)? {
            let file = file?;
            fs::copy(file.path(), source.join(file.file_name()))?;
        }
        ensure!(!find(&source, &[0; 64])?.is_empty(), "nothing was preallocated");
        if cause == Some("is corrupt from byte") {
            flip(&find(&source, HARD_STATE)?)?;
        }
        match (direction.finish(dir.path(), 10), cause) {
            (result, None) => result?,
            (Err(error), Some(cause)) if error.to_string().contains(cause) => {}
            (result, Some(cause)) => bail!("expected {cause:?}, but got {result:?}"),
        }
        println!("raft-engine, not closed: {}", cause.unwrap_or("migrated"));
    }
    Ok(())
}

fn cases(direction: Direction, entries: u64, small_disk: Option<&Path>) -> Result<()> {
    let (dir, other) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (source, target) = (direction.from.path(dir.path()), direction.to.path(dir.path()));
    let refused = |case: &str, source: &Path, target: &Path, causes: &[&str]| -> Result<()> {
        let Err(error) = direction.migrate(source, target, Options::default()) else {
            bail!("{case}: accepted")
        };
        let message = error.to_string();
        println!("  {case}: {}", message.lines().next().unwrap_or_default());
        ensure!(causes.iter().any(|cause| message.contains(cause)), "{case}: the cause is not named");
        ensure!(!target.with_extension("migrating").exists(), "{case}: the copy was left behind");
        Ok(())
    };
    let intact = || -> Result<()> {
        ensure!(direction.current(dir.path(), entries)? == Some(direction.from), "the source is not current");
        Ok(())
    };
    direction.from.fill(&source, NODE, entries)?;

    let running = direction.from.start(&source)?;
    refused("running", &source, &target, &["still open", "already open"])?;
    drop(running);
    intact()?;

    let (foreign, used) = (direction.from.path(other.path()), direction.to.path(other.path()));
    direction.from.fill(&foreign, NODE + 1, 10)?;
    refused("another node", &foreign, &target, &["node 2"])?;
    direction.from.start(&foreign)?.check(10)?;

    direction.to.fill(&used, NODE, 10)?;
    refused("target in use", &source, &used, &["not empty"])?;
    direction.to.start(&used)?.check(10)?;
    intact()?;

    if let Some(small) = small_disk {
        refused("full disk", &source, &small.join("target"), &["No space left", "no space left", "nospace"])?;
        ensure!(fs::read_dir(small)?.next().is_none(), "files were left on the full disk");
        intact()?;
    }

    // Undoing the corruption afterwards shows that nothing was cut off or repaired.
    let places = find(&source, direction::command(PURGED + entries / 2).as_bytes())?;
    ensure!(!places.is_empty(), "the entry to corrupt was not found");
    flip(&places)?;
    refused("corrupt", &source, &target, &["hecksum", "orrupt"])?;
    flip(&places)?;
    intact()
}

/// The files and offsets at which a store holds `bytes`.
fn find(path: &Path, bytes: &[u8]) -> Result<Vec<(PathBuf, u64)>> {
    let mut places = Vec::new();
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            places.extend(find(&entry?.path(), bytes)?);
        }
    } else {
        let content = fs::read(path)?;
        let found = content.windows(bytes.len()).enumerate().filter(|(_, window)| *window == bytes);
        places.extend(found.map(|(offset, _)| (path.to_owned(), offset as u64)));
    }
    Ok(places)
}

fn flip(places: &[(PathBuf, u64)]) -> Result<()> {
    for (path, offset) in places {
        let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
        file.read_exact_at(&mut byte, *offset)?;
        file.write_all_at(&[byte[0] ^ 1], *offset)?;
    }
    Ok(())
}
