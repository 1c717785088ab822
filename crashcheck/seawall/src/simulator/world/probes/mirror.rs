//! The probes of a mirror, and their helpers to fail, corrupt or replace one member.
//!
//! The simulated disk does not order writes between directories, so its crash states combine any crash state of one member
//! with any of the other.

use std::sync::Arc;

use crashcheck_core::disk::{Call, Disk};
use crashcheck_core::image::{Image, PAGE};
use seawall::{Engine, Side, Store};

use super::fork::{Fork, Origin, Paths};
use crate::oracle::State;
use crate::simulator::machine::Volume;
use crate::simulator::step::probe::MirrorProbe;
use crate::simulator::step::{Outage, Step};
use crate::violation::{Judged, ensure, holds, must, silent};

mod crashes;
mod members;
mod resync;

/// Returns the number of states checked.
pub(super) fn run(origin: &Origin<'_>, probe: MirrorProbe) -> Judged<u64> {
    match probe {
        MirrorProbe::Crashes => crashes::everywhere(origin),
        MirrorProbe::NestedCrashes(sample) => crashes::nested(origin, sample),
        MirrorProbe::Outages { member, outage, file, operations, calls } => crashes::outages(
            origin,
            crashes::Failing { side: member.into(), outage, file },
            operations,
            calls,
        ),
        MirrorProbe::SingleErrors(sample) => resync::single_errors(origin, sample),
        MirrorProbe::Rollback(resync) => resync::rollback(origin, resync),
        MirrorProbe::Fault(member, fault) => members::fault(origin, member.into(), fault).map(|()| 1),
        MirrorProbe::Corruption(member, when, sample) => {
            members::corruption(origin, member.into(), when, sample)
        }
    }
}

/// Returns a fork whose members are in sync, and whose future has a write but no restart.
fn paired(origin: &Origin<'_>) -> Judged<Fork> {
    let mut fork = origin.fork()?;
    if side_out(fork.engine()).is_some() {
        must("resync", fork.engine().resync())?;
    }
    must("maintain", fork.engine().maintain())?;
    fork.skip_restarts();
    fork.steps.push_back(Step::Batch);
    Ok(fork)
}

fn side_out(engine: &Engine<Volume>) -> Option<Side> {
    engine.status().mirror?.out.map(|out| out.side)
}

/// Runs the fork's future while every call on one member fails.
fn outage(fork: &mut Fork, side: Side) -> Judged {
    fork.paths().kill(&fork.disk(), side);
    fork.advance(usize::MAX)?;
    must("maintain", fork.engine().maintain())?;
    fork.disk().set_faults(None);
    ensure(side_out(fork.engine()) == Some(side), "P33", || "the status does not show it as degraded".into())
}

/// Inverts a sector, or removes the file if `sector` is `None`.
fn harm(disk: &Disk, path: &str, sector: Option<usize>) -> Judged {
    let Some(sector) = sector else { return must(path, disk.remove(path)) };
    let bytes: Vec<u8> =
        must(path, disk.read(path))?.iter().skip(sector * PAGE).take(PAGE).map(|byte| !byte).collect();
    let file = must(path, disk.open(path))?;
    must(path, file.write_at(&bytes, (sector * PAGE) as u64).and_then(|_| file.sync_all()))
}

/// The path of a chunk of some group's snapshot.
fn live_chunk(engine: &Engine<Volume>) -> Option<String> {
    let first = |id| Some(engine.snapshot_reader(id).ok()?.chunks().first()?.hash);
    engine
        .groups()
        .into_iter()
        .find_map(first)
        .map(|hash| seawall_format::snapshot::FileName::Chunk(hash).path())
}

impl Paths {
    /// Fails every call on one member.
    fn kill(&self, disk: &Disk, side: Side) {
        let dir = self.dirs[side].clone();
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            Outage::Dead.fault(call).filter(|_| call.path.starts_with(&dir))
        })));
    }

    /// Takes a member out of service without writing to the log.
    fn degrade(&self, disk: &Disk, engine: &Engine<Volume>, side: Side) -> Judged {
        self.kill(disk, side);
        let resynced = engine.resync();
        disk.set_faults(None);
        ensure(resynced.is_err(), "P33", || "a resync of a dead member succeeded".into())
    }

    fn joined(&self, members: [&Image; 2]) -> Disk {
        let mut image = Image { dirs: self.dirs.clone().into(), ..Image::default() };
        for side in Side::BOTH {
            image.dirs.extend(members[side].dirs.iter().map(|dir| self.at(side, dir)));
            image
                .files
                .extend(members[side].files.iter().map(|(path, it)| (self.at(side, path), it.clone())));
        }
        Disk::from_image(image)
    }

    /// Returns a disk on which one member is replaced by another image.
    fn replaced(&self, image: &Image, side: Side, by: &Image) -> Disk {
        let kept = self.extract(image, side.other());
        self.joined(Side::BOTH.map(|place| if place == side { by } else { &kept }))
    }

    fn without(&self, image: &Image, side: Side) -> Disk {
        self.replaced(image, side, &Image::default())
    }

    /// Resynchronises and closes, then checks that both members have the same files and each durably holds `state` (P34).
    fn ends_alike(&self, engine: Engine<Volume>, disk: &Disk, state: &State) -> Judged {
        disk.track();
        must("resync", engine.resync())?;
        must("close", engine.close())?;
        let files = Side::BOTH.map(|side| self.extract(&disk.image(), side).files);
        let durable = Disk::from_image(disk.durable_image());
        for side in Side::BOTH {
            let is_alone =
                |path: &&String| !path.starts_with("quarantine") && !files[side.other()].contains_key(*path);
            let alone = files[side].keys().find(is_alone);
            ensure(alone.is_none(), "P34", || format!("only one member has {alone:?}"))?;
            let when = format!("the {side} member by itself");
            let (store, _) = Store::open_read_only_in(self.volume(&durable, side))
                .map_err(|e| silent("P34", format!("{when}: {e}")))?;
            holds(&store, std::slice::from_ref(state), "P34", &when)?;
            let mut damage = must(&when, store.verify())?.damage;
            // The small files store everything twice, and the next open repairs them.
            damage.retain(|damage| damage.file.contains('.'));
            ensure(damage.is_empty(), "P34", || format!("{when}: {damage:?}"))?;
        }
        Ok(())
    }
}
