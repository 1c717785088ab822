//! Copies of a store or of a snapshot: mirrors, checkpoints, archives, and snapshots in transfer.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use seawall::backup::{Backup, Purpose};
use seawall::{Engine, GroupId, LogId, Mirror, MirrorMode, Options};
use seawall_archive::Archive;

use crate::{case, store, workload};

fn mirrored(case: &Path) -> Options {
    Options { mirror: Some(Mirror::new(case.join("second"), MirrorMode::Both)), ..workload::options() }
}

fn close_mirror(engine: Engine) -> Result<()> {
    let status = engine.status().mirror.context("the store is mirrored")?;
    ensure!(status.out.is_none(), "the mirror is degraded: {status:?}");
    Ok(engine.close()?)
}

pub(super) fn write_mirror(dir: &Path, _: usize) -> Result<()> {
    let case = dir.join("0");
    fs::create_dir_all(case.join("second"))?;
    let engine = store::fill(&case, &case.join("first"), mirrored(&case), 4)?;
    engine.resync()?;
    close_mirror(engine)
}

pub(super) fn mirror_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    ["first", "second"].into_iter().try_for_each(|member| store::inspect(case, &case.join(member)))?;
    close_mirror(store::extend(case, &case.join("first"), mirrored(case), rng)?)
}

pub(super) fn write_checkpoint(dir: &Path, _: usize) -> Result<()> {
    let (case, scratch) = (dir.join("0"), tempfile::tempdir()?);
    store::fill(&case, scratch.path(), workload::options(), 5)?.checkpoint(case.join("checkpoint"))?;
    Ok(())
}

pub(super) fn checkpoint_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let (checkpoint, scratch) = (case.join("checkpoint"), tempfile::tempdir()?);
    store::inspect(case, &checkpoint)?;
    Backup::of(&checkpoint)?.write_to(scratch.path(), Purpose::Original, &|_, _| ())?;
    let engine = store::extend(case, scratch.path(), workload::options(), rng)?;
    fs::remove_dir_all(&checkpoint)?;
    Ok(engine.checkpoint(checkpoint).map(drop)?)
}

pub(super) fn write_archive(dir: &Path, _: usize) -> Result<()> {
    let (case, scratch) = (dir.join("0"), tempfile::tempdir()?);
    let engine = store::fill(&case, scratch.path(), workload::options(), 6)?;
    Ok(Archive::create(case.join("archive"))?.push(&engine).map(drop)?)
}

pub(super) fn archive_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let (archive, scratch) = (Archive::open(case.join("archive"))?, tempfile::tempdir()?);
    archive.list()?.into_iter().try_for_each(|point| point.map(drop))?;
    archive.restore(None, scratch.path(), Purpose::Original)?;
    Ok(archive.push(&store::extend(case, scratch.path(), workload::options(), rng)?).map(drop)?)
}

const GROUP: GroupId = GroupId(1);

/// A new store with one empty group.
fn peer(dir: &Path, rng: &mut Rng) -> Result<Engine> {
    Engine::create(dir, &workload::create_options(rng))?;
    let (engine, _) = Engine::open(dir, workload::options())?;
    engine.create_group(GROUP)?;
    Ok(engine)
}

/// Makes a new snapshot, and saves the messages that a sender has for it.
fn send(case: &Path, engine: &Engine, rng: &mut Rng) -> Result<()> {
    workload::install(engine, GROUP, LogId::new(engine.group(GROUP)?.last.index.0 + 10, 2), rng)?;
    let sender = engine.snapshot_sender(GROUP)?;
    let mut messages = case::Files::from([("manifest".to_owned(), sender.manifest())]);
    for chunk in sender.chunks() {
        messages.insert(format!("{}.chunk", chunk.hash), sender.chunk(chunk.hash)?);
    }
    case::save(case, &messages)?;
    case::expect(case, &[workload::describe_snapshot(engine.snapshot_reader(GROUP)?)?])
}

pub(super) fn write_transfer(dir: &Path, _: usize) -> Result<()> {
    let (mut rng, scratch) = (Rng::with_seed(7), tempfile::tempdir()?);
    send(&dir.join("0"), &peer(scratch.path(), &mut rng)?, &mut rng)
}

pub(super) fn transfer_turn(case: &Path, rng: &mut Rng) -> Result<()> {
    let (scratch, manifest) = (tempfile::tempdir()?, fs::read(case.join("manifest"))?);
    let engine = peer(scratch.path(), rng)?;
    let receiver = engine.snapshot_receiver(GROUP);
    for chunk in receiver.offer(&manifest)? {
        receiver.put(&fs::read(case.join(format!("{}.chunk", chunk.hash)))?)?;
    }
    receiver.install(receiver.finish(&manifest)?)?;
    case::check(case, &workload::describe_snapshot(engine.snapshot_reader(GROUP)?)?)?;
    send(case, &engine, rng)
}
