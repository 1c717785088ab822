//! Writes backups under crashes, I/O errors, corruption and concurrent writes.
//!
//! The destination must be complete or recognisably incomplete (P41), and a node must not start from it with stale
//! votes or acknowledgements unless the operator asks for that (P42).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};

use seawall::backup::{Backup, Purpose};
use seawall::vfs::mem::{Call, CallKind, Image, MemVfs};
use seawall::{Error, Side, Store};

use super::Origin;
use crate::crash_states::crashes;
use crate::inject::FaultyVfs;
use crate::options::open;
use crate::restored::{judge, write};
use crate::simulator::step::Outage;
use crate::sweeps::agreement::check_carried;
use crate::violation::{Judged, ensure, must};

fn inspect(image: Image) -> seawall::Result<Store<FaultyVfs>> {
    Store::open_read_only_in(FaultyVfs(MemVfs::from_image(image))).map(|(store, _)| store)
}

pub(super) fn crashed(origin: &Origin<'_>, purpose: Purpose) -> Judged<u64> {
    let mut fork = origin.fork()?;
    let disk = MemVfs::new();
    let backup = fork.backup()?;
    // A restart releases a backup's pins.
    fork.skip_restarts();
    fork.advance(usize::MAX)?;
    disk.record();
    let position = must("write", write(&backup, &disk, purpose))?;
    disk.mark(0);
    ensure(position == fork.positions[0], "P41", || format!("it reports position {position}"))?;
    let state = &fork.states[0];
    let id = fork.world.ledger.store.id;
    crashes(&disk, &|image, marks| {
        let keeps_id = purpose == Purpose::Replacement
            && inspect(image.clone()).is_ok_and(|it| it.identity().store == id);
        ensure(!keeps_id, "P42", || "a replacement has the old store's id, and so its tokens".into())?;
        judge(image, purpose, state, marks > 0)
    })
}

pub(super) fn failing(origin: &Origin<'_>, purpose: Purpose) -> Judged<u64> {
    let fork = origin.fork()?;
    let backup = fork.backup()?;
    for failing in 0.. {
        let disk = MemVfs::new();
        let calls = Arc::new(AtomicU64::new(0));
        let counted = calls.clone();
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            let fault =
                [Outage::LosesWrites, Outage::Full, Outage::Dead].iter().find_map(|it| it.fault(call));
            fault.filter(|_| counted.fetch_add(1, Relaxed) == failing)
        })));
        let written = write(&backup, &disk, purpose);
        judge(disk.durable_image(), purpose, fork.state(), written.is_ok())?;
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
pub(super) fn concurrent(origin: &Origin<'_>, operations: usize) -> Judged<u64> {
    let limit = origin.max_forks() as u64;
    for case in 0..limit {
        let fork = origin.fork()?;
        let disk = MemVfs::new();
        let can_remove = case % 2 == 0;
        let source = fork.disk();
        let volume = fork.paths().volume(&source, Side::First);
        let (fork, (sender, advanced)) = (Arc::new(Mutex::new(fork)), mpsc::channel());
        let writer = fork.clone();
        source.set_faults(Some(Arc::new(move |call: &Call| {
            if call.number == case / 2 {
                sender.send(writer.lock().ok()?.advance(operations)).ok()?;
            }
            None
        })));
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            Outage::Dead.fault(call).filter(|_| call.kind == CallKind::Remove && !can_remove)
        })));
        let written = Backup::of_vfs(volume).and_then(|backup| write(&backup, &disk, Purpose::Original));
        source.set_faults(None);
        let advanced = advanced.try_recv().ok().transpose()?;
        if can_remove || written.is_ok() {
            let fork = fork.lock().expect("no panic");
            let position = must(&format!("at call {}", case / 2), written)?;
            let at = fork.positions.iter().position(|known| *known == position).ok_or("an older position");
            judge(disk.durable_image(), Purpose::Original, &fork.states[must("write", at)?], true)?;
        }
        if advanced.is_none() {
            return Ok(case);
        }
    }
    Ok(limit)
}

pub(super) fn corrupted(origin: &Origin<'_>, purpose: Purpose) -> Judged<u64> {
    let fork = origin.fork()?;
    let backup = fork.backup()?;
    let source = fork.disk();
    let mut cases = 0;
    for (name, file) in backup.files().iter().filter(|(name, _)| name.contains('.')) {
        let path = fork.paths().at(Side::First, name);
        let bytes = (0..file.bytes()).zip(must("read", source.read(&path))?);
        for (at, byte) in bytes.skip(100).step_by(512).take(origin.max_forks() - cases) {
            must("corrupt", source.corrupt(&path, at, &[byte ^ 1]))?;
            let disk = MemVfs::new();
            let is_done = write(&backup, &disk, purpose).is_ok();
            if is_done && inspect(disk.image()).is_ok_and(|copy| copy.report().is_alarm()) {
                // Corrupt data in a backup blocks its group, and costs nothing else.
                let carried = check_carried(fork.image(), disk.image(), purpose);
                ensure(carried.is_ok(), "P42", || format!("{name} at {at}: {carried:?}"))?;
            } else {
                if is_done && purpose == Purpose::Original {
                    // The first open may quarantine the corrupt bytes of a discarded entry. That alarm is not false.
                    let (_, report) = must("open", open(&disk))?;
                    ensure(report.lost.is_empty(), "P43", || {
                        format!("only a writable open reports {report}")
                    })?;
                }
                judge(disk.image(), purpose, fork.state(), is_done)?;
            }
            must("restore", source.corrupt(&path, at, &[byte]))?;
            cases += 1;
        }
    }
    Ok(cases as u64)
}
