//! Stores that were closed, or whose process ended without a close.

use std::path::Path;

use anyhow::{Result, ensure};
use fastrand::Rng;
use seawall::{Engine, Options, Store};

use crate::workload::{self, Describe};
use crate::{case, version};

/// Enough to fill several segments.
pub(crate) const FIRST_STEPS: usize = 70;
/// Enough to fill a segment in some turns.
pub(crate) const TURN_STEPS: usize = 12;

/// Creates a store and fills it. Records its content as the case's expected state.
pub(crate) fn fill(case: &Path, store: &Path, options: Options, seed: u64) -> Result<Engine> {
    let mut rng = Rng::with_seed(seed);
    std::fs::create_dir_all(case)?;
    Engine::create(store, &workload::create_options(&mut rng))?;
    let (engine, _) = Engine::open(store, options)?;
    case::expect(case, &[workload::run(&engine, FIRST_STEPS, &mut rng)?])?;
    Ok(engine)
}

pub(crate) fn write_closed(dir: &Path, _: usize) -> Result<()> {
    Ok(fill(&dir.join("0"), &dir.join("0/store"), workload::options(), 1)?.close()?)
}

pub(crate) fn write_killed(dir: &Path, _: usize) -> Result<()> {
    fill(&dir.join("0"), &dir.join("0/store"), workload::options(), 2).map(drop)
}

/// Checks that a read-only open finds an expected state and no corruption, and changes nothing.
pub fn inspect(case: &Path, store: &Path) -> Result<()> {
    let before = case::load(store)?;
    let (reader, report) = Store::open_read_only(store)?;
    ensure!(!report.is_alarm(), "a read-only open reports: {report}");
    case::check(case, &reader.describe()?)?;
    let damage = reader.verify()?.damage;
    ensure!(damage.is_empty(), "verification reports: {damage:?}");
    ensure!(case::load(store)? == before, "a read-only open changed the store");
    Ok(())
}

/// Opens a store, checks its content and adds to it.
pub(crate) fn extend(case: &Path, store: &Path, options: Options, rng: &mut Rng) -> Result<Engine> {
    let (engine, report) = Engine::open(store, options)?;
    ensure!(!report.is_alarm(), "a writable open reports: {report}");
    case::check(case, &engine.describe()?)?;
    case::expect(case, &[workload::run(&engine, TURN_STEPS, rng)?])?;
    if rng.bool() {
        version::rewrite_segments(&engine)?;
    }
    Ok(engine)
}

pub(crate) fn take_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let store = case.join("store");
    inspect(case, &store)?;
    let engine = extend(case, &store, workload::options(), rng)?;
    if rng.bool() {
        engine.close()?;
    }
    Ok(())
}
