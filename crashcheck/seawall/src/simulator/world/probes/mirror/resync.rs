//! Probes the resync of the second member with power losses and failing calls (P34).

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, mpsc};

use crashcheck_core::disk::{Call, CallKind, Disk};
use crashcheck_core::image::{Image, PAGE};
use seawall::Side::{First, Second};
use seawall::{Engine, Error};
use seawall_format::mirror::NAME as ROLE_FILE;

use super::{Origin, Paths, harm, live_chunk, outage, paired};
use crate::crash_states::crashes;
use crate::simulator::machine::Volume;
use crate::simulator::step::Outage;
use crate::simulator::step::probe::{Resync, Sample};
use crate::violation::{Judged, ensure, holds, must, sum_cases};

/// However unsynced writes are reordered, the second member alone must open with its previous state or with the new one.
pub(super) fn rollback(origin: &Origin<'_>, resync: Resync) -> Judged<u64> {
    if !origin.config.awaits(Second) {
        return Ok(0);
    }
    let mut fork = paired(origin)?;
    let disk = fork.disk();
    let paths = fork.paths();
    if resync == Resync::Restarted {
        fork.reopen()?
    } else {
        outage(&mut fork, Second)?
    }
    if resync == Resync::DiskFull {
        let pages = |image: Image| image.files.values().map(|it| it.len.div_ceil(PAGE as u64)).sum::<u64>();
        let [first, second] = [First, Second].map(|side| pages(paths.extract(&disk.image(), side)));
        disk.set_capacity(Some(pages(disk.image()) - second + first + 8));
    }
    let ((seen, images), watched) = (mpsc::channel(), disk.clone());
    disk.set_faults(Some(Arc::new(move |call: &Call| {
        if call.kind == CallKind::SetLen {
            seen.send(watched.image()).ok()?;
        }
        None
    })));
    disk.record();
    let resynced = fork.engine().resync();
    disk.set_faults(None);
    must("resync", resynced)?;

    let allowed = [fork.states[0].clone(), fork.state().clone()];
    let alone = paths.open(&paths.without(&disk.durable_image(), First), Some(Second));
    holds(&must("open after the resync", alone)?.0, &allowed[1..], "P34", "after the resync")?;
    let survives = |disk: &Disk| match paths.open(disk, Some(Second)) {
        Err(Error::Mirror { .. }) if resync == Resync::DiskFull => Ok(()),
        opened => holds(&must("open the survivor", opened)?.0, &allowed, "P34", "on the survivor").map(drop),
    };
    let explore = |disk: &Disk| crashes(disk, &|image, _| survives(&paths.without(&image, First)));
    let mut states = explore(&disk)?;
    // A resync extends each file by a byte, restores its length, and finally sets the new length. Take the images
    // in which a file is extended, so that the rollback also has to truncate it.
    for image in images.try_iter().skip(1).step_by(3) {
        let disk = paths.without(&image, First);
        disk.record();
        survives(&disk)?;
        states += explore(&disk)?;
    }
    Ok(states)
}

/// Each resync must be durable when it returns, after one retry at most. The store is not closed before the power loss, so
/// no later fsync can hide a missing one.
pub(super) fn single_errors(origin: &Origin<'_>, sample: Sample) -> Judged<u64> {
    let mut fork = paired(origin)?;
    let Some(chunk) = live_chunk(&fork.take_engine()).filter(|_| origin.config.awaits(Second)) else {
        return Ok(0);
    };
    let mut store = fork.paths().extract(&fork.disk().image(), First);
    store.files.remove(ROLE_FILE);
    let fail = |call| fail_once(&fork.paths(), &store, &chunk, call);
    sum_cases("call", sample.of(0..fail(usize::MAX)?).take(origin.max_forks()), |&call| fail(call).map(|_| 1))
}

/// Fails the given call among those that modify the second member, and returns the number of such calls.
fn fail_once(paths: &Paths, store: &Image, chunk: &str, failing: usize) -> Judged<usize> {
    let disk = paths.joined([store, &Image::default()]);
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let dir = paths.dirs[Second].clone();
    let faults = Arc::new(move |call: &Call| {
        let fault = match call.kind {
            CallKind::Write | CallKind::SetLen | CallKind::Remove | CallKind::SyncDir => {
                Outage::Dead.fault(call)
            }
            _ => Outage::LosesWrites.fault(call),
        };
        fault.filter(|_| call.path.starts_with(&dir) && counted.fetch_add(1, Relaxed) == failing)
    });
    let ends_durable = |engine: &Engine<Volume>, what: &str| {
        must("resync", engine.resync().or_else(|_| engine.resync()))?;
        let first = paths.extract(&disk.image(), First);
        let second = paths.extract(&disk.durable_image(), Second);
        let is_own = |path: &str| path == ROLE_FILE || path.starts_with("quarantine");
        let mut all = first.files.keys().chain(second.files.keys());
        let other = all.find(|path| !is_own(path) && first.read(path) != second.read(path));
        ensure(other.is_none(), "P34", || {
            format!("the member was {what}, and {other:?} is not durable there")
        })
    };
    disk.set_faults(Some(faults.clone()));
    let engine = paths.recover(&disk).or_else(|_| paths.recover(&disk))?;
    must("resync after a power loss", paths.recover(&Disk::from_image(disk.durable_image()))?.resync())?;
    ends_durable(&engine, "filled")?;

    // Each recovery recycles a segment on the first member only, and the second gets a file that is too long.
    drop(engine);
    let engine = paths.recover(&disk)?;
    let chunk = paths.at(Second, chunk);
    for what in ["brought back", "repaired"] {
        disk.set_faults(None);
        must("a longer file", disk.open(&chunk).and_then(|file| file.set_len(file.len()? + 1_600)))?;
        harm(&disk, &chunk, Some(0))?;
        disk.set_faults(Some(faults.clone()));
        ends_durable(&engine, what)?;
    }

    // The first member is degraded, and has the only copy of the chunk.
    paths.degrade(&disk, &engine, First)?;
    harm(&disk, &chunk, None)?;
    must("a lost chunk", disk.sync_dir(&paths.at(Second, "snapshots")))?;
    // The store stops if its last member cannot record its role.
    let role = paths.at(Second, ROLE_FILE);
    disk.set_faults(Some(Arc::new(move |call: &Call| (call.path != role).then(|| faults(call))?)));
    ends_durable(&engine, "completed")?;
    ensure(disk.read(&chunk).is_ok(), "P34", || "the resync deleted the chunk".into())?;
    Ok(calls.load(Relaxed))
}
