//! Writes backups under crashes, I/O errors, corruption and concurrent writes.
//!
//! The destination must be complete or recognisably incomplete (P41), and a node must not start from it with stale
//! votes or acknowledgements unless the operator asks for that (P42).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{Call, CallKind, Fault, MemVfs, SyncFailure};
use seawall::{Error, Store};

use super::workload::{OPERATIONS, PAST, Workload};
use crate::crash_states::crashes;
use crate::inject::FaultyVfs;
use crate::restored::{judge, write};
use crate::violation::{Judged, ensure, must};

/// After this many operations the store has sealed segments, a snapshot, and committed and uncommitted entries.
pub(super) const TAKEN: usize = 21;
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

pub(super) fn written(purpose: Purpose, after: usize) -> Judged<u64> {
    let (mut life, disk) = (Workload::after(after)?, MemVfs::new());
    let backup = must("backup", life.engine().backup())?;
    // Skip restarts, which release a backup's pins.
    life.skips = b"dk";
    life.run_to(OPERATIONS)?;
    disk.record();
    let position = must("write", write(&backup, &disk, purpose))?;
    disk.mark(0);
    ensure(position == PAST.0[after], "P41", || format!("it says position {position}"))?;
    crashes(&disk, &|image, marks| judge(image, purpose, &PAST.1[after], marks > 0))
}

pub(super) fn failing(purpose: Purpose) -> Judged<u64> {
    let life = Workload::after(TAKEN)?;
    let backup = must("backup", life.engine().backup())?;
    for failing in 0.. {
        let (disk, calls) = (MemVfs::new(), Arc::new(AtomicU64::new(0)));
        let counted = calls.clone();
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            let fault = match call.kind {
                CallKind::SyncData | CallKind::SyncAll => Fault::FailSync(SyncFailure::KeptClean),
                CallKind::Write | CallKind::Create => Fault::Errno(ENOSPC),
                _ => Fault::Errno(EIO),
            };
            (counted.fetch_add(1, Relaxed) == failing).then_some(fault)
        })));
        let written = write(&backup, &disk, purpose);
        judge(disk.durable_image(), purpose, &PAST.1[TAKEN], written.is_ok())?;
        if matches!(written, Err(Error::NoSpace { .. })) && purpose != Purpose::Replacement {
            ensure(disk.image().files.len() <= 1, "P41", || {
                format!("call {failing} finds no space, and files stay")
            })?;
        }
        if calls.load(Relaxed) <= failing {
            return must("write", written).map(|_| failing);
        }
    }
    unreachable!("the loop returns after the last call")
}

/// In every second case, files from an earlier attempt cannot be removed.
pub(super) fn beside(operations: usize) -> Judged<u64> {
    for case in 0.. {
        let (life, disk, can_remove) = (Workload::after(TAKEN)?, MemVfs::new(), case % 2 == 0);
        let (source, writer) = (life.disk.clone(), Arc::new(Mutex::new(Some(life))));
        let waiting = writer.clone();
        source.set_faults(Some(Arc::new(move |call: &Call| {
            let mut life = waiting.lock().expect("no panic").take_if(|_| call.number == case / 2)?;
            life.run_to(TAKEN + operations).expect("a backup does not make writes fail");
            None
        })));
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            (call.kind == CallKind::Remove && !can_remove).then_some(Fault::Errno(EIO))
        })));
        let written = Backup::of_vfs(FaultyVfs(source.clone()))
            .and_then(|backup| write(&backup, &disk, Purpose::Original));
        source.set_faults(None);
        if can_remove || written.is_ok() {
            let position = must(&format!("at call {}", case / 2), written)?;
            let at = PAST.0[TAKEN..].iter().position(|known| *known == position).ok_or("an older position");
            judge(disk.durable_image(), Purpose::Original, &PAST.1[TAKEN + must("write", at)?], true)?;
        }
        if writer.lock().expect("no panic").is_some() {
            return Ok(case);
        }
    }
    unreachable!("the loop returns after the last call")
}

pub(super) fn rotting(purpose: Purpose) -> Judged<u64> {
    let life = Workload::after(TAKEN)?;
    let (backup, mut cases) = (must("backup", life.engine().backup())?, 0);
    for (path, file) in backup.files().iter().filter(|(path, _)| path.contains('.')) {
        let (bytes, raw) = (must("read", life.disk.read(path))?, must("open", life.disk.open(path))?);
        for (at, byte) in (0..file.bytes()).zip(bytes).skip(100).step_by(512) {
            must("corrupt", raw.write_at(&[byte ^ 1], at))?;
            let disk = MemVfs::new();
            let is_done = write(&backup, &disk, purpose).is_ok();
            let opened = Store::open_read_only_in(FaultyVfs(MemVfs::from_image(disk.image())));
            if is_done && opened.is_ok_and(|(_, report)| report.is_alarm()) {
                // P42: corrupt data in a backup blocks its group, and costs nothing else.
                let carried =
                    crate::sweeps::agreement::check_carried(life.disk.image(), disk.image(), purpose);
                ensure(carried.is_ok(), "P42", || format!("{path} at {at}: {carried:?}"))?;
            } else {
                judge(disk.image(), purpose, &PAST.1[TAKEN], is_done)?;
            }
            must("mend", raw.write_at(&[byte], at))?;
            cases += 1;
        }
    }
    Ok(cases)
}
