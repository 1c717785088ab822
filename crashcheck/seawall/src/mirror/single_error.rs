//! Fails one call on the second member while it is attached, filled, brought back or repaired.
//!
//! Each of these must be durable when it returns, after one retry at most (P34). The store is not closed before the
//! power loss, so no later fsync can hide a missing one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use seawall::vfs::mem::{Call, CallKind, Fault, Image, MemVfs, SyncFailure};
use seawall::{MirrorMode, Side};

use super::crashes::EIO;
use super::member_dir::at;
use super::member_faults::{degrade, harm, paired};
use super::workload::{OPERATIONS, Pair, joined, open_calmly, side_of};
use crate::options::create_options;
use crate::violation::{Judged, ensure, must};

const MODE: MirrorMode = MirrorMode::Both;

/// Fails the given call among those that modify the second member, and returns the number of such calls.
pub(super) fn judge(failing: usize) -> Judged<usize> {
    let mut store = side_of(&paired(&create_options(512), MODE, OPERATIONS)?.0.image(), Side::First);
    store.files.remove(seawall_format::mirror::NAME);
    let (disk, calls) = (joined([&store, &Image::default()]), Arc::new(AtomicUsize::new(0)));
    let counted = calls.clone();
    let faults = Arc::new(move |call: &Call| {
        let fault = match call.kind {
            CallKind::SyncData | CallKind::SyncAll => Fault::FailSync(SyncFailure::KeptClean),
            CallKind::Write | CallKind::SetLen | CallKind::Remove | CallKind::SyncDir => Fault::Errno(EIO),
            _ => return None,
        };
        (call.path.starts_with(&at(Side::Second, "")) && counted.fetch_add(1, Relaxed) == failing)
            .then_some(fault)
    });
    disk.track();
    disk.set_faults(Some(faults.clone()));
    let engine = open_calmly(&disk, MODE).or_else(|_| open_calmly(&disk, MODE))?;
    must(
        "resync after a power loss",
        open_calmly(&MemVfs::from_image(disk.durable_image()), MODE)?.resync(),
    )?;
    ends_durable(&engine, &disk, "filled")?;

    // Each recovery recycles a segment on the first member only, and the second gets a file that is too long.
    drop(engine);
    let engine = open_calmly(&disk, MODE)?;
    let chunk = store.files.keys().find(|path| path.ends_with(".chunk")).expect("there is a snapshot");
    for what in ["brought back", "healed"] {
        let (raw, path): (&crashcheck_core::disk::Disk, _) = (&disk, at(Side::Second, chunk));
        disk.set_faults(None);
        must("a longer file", raw.open(&path).and_then(|file| file.set_len(2_000)))?;
        harm(raw, &path, Some(0));
        disk.set_faults(Some(faults.clone()));
        ends_durable(&engine, &disk, what)?;
    }
    // The first member is degraded, and has the only copy of the chunk.
    let raw: &crashcheck_core::disk::Disk = &disk;
    degrade(&disk, &engine, Side::First)?;
    harm(raw, &at(Side::Second, chunk), None);
    must("a lost chunk", raw.sync_dir(&at(Side::Second, "snapshots")))?;
    // The store stops if its last member cannot record its role.
    let role = at(Side::Second, seawall_format::mirror::NAME);
    disk.set_faults(Some(Arc::new(move |call: &Call| (call.path != role).then(|| faults(call))?)));
    ends_durable(&engine, &disk, "completed")?;
    ensure(disk.read(&at(Side::Second, chunk)).is_ok(), "P34", || "the resync deleted the chunk".into())?;
    Ok(calls.load(Relaxed))
}

/// Resynchronises, and checks that the second member's durable contents equal the first member's files.
fn ends_durable(engine: &Pair, disk: &MemVfs, what: &str) -> Judged {
    must("resync", engine.resync().or_else(|_| engine.resync()))?;
    let [first, second] = [side_of(&disk.image(), Side::First), side_of(&disk.durable_image(), Side::Second)];
    let is_own = |path: &str| path == seawall_format::mirror::NAME || path.starts_with("quarantine");
    let mut paths = first.files.keys().chain(second.files.keys());
    let other = paths.find(|path| !is_own(path) && first.read(path) != second.read(path));
    ensure(other.is_none(), "P34", || format!("the side was {what}, and {other:?} is not durable there"))
}
