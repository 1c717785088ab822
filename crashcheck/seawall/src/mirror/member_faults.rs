//! Tests a mirror member that is missing, swapped, stale, foreign, locked or corrupt.
//!
//! Each condition must be reported as the right error (P33), and corruption of one member must lose nothing (P34).

use std::sync::Arc;

use seawall::vfs::mem::{Call, Fault, Image, MemVfs, PAGE};
use seawall::{CreateOptions, Engine, Error, Mirror, MirrorMode, Options, Side, SideFault};

use super::crashes::EIO;
use super::member_dir::{MemberDir, at};
use super::workload::{
    OPERATIONS, Pair, STATES, created, ends_alike, joined, open, open_calmly, replaced, run, side_of,
    side_out,
};
use crate::inject::FaultyVfs;
use crate::options::{self, create_options, open_options};
use crate::violation::{Judged, ensure, holds, must};

pub(super) const HALF: usize = OPERATIONS / 2;

/// Returns a synchronised mirror after this many operations.
pub(super) fn paired(options: &CreateOptions, mode: MirrorMode, operations: usize) -> Judged<(MemVfs, Pair)> {
    let disk = created(options);
    disk.track();
    let engine = open_calmly(&disk, mode)?;
    must("resync", engine.resync())?;
    run(&engine, 0..operations)?;
    must("maintain", engine.maintain())?;
    Ok((disk, engine))
}

/// Fails every call on one member.
fn kill(disk: &MemVfs, side: Side) {
    disk.set_faults(Some(Arc::new(move |call: &Call| {
        call.path.starts_with(&at(side, "")).then_some(Fault::Errno(EIO))
    })));
}

/// Takes a member out of service without writing to the log.
pub(super) fn degrade(disk: &MemVfs, engine: &Pair, side: Side) -> Judged {
    kill(disk, side);
    let resynced = engine.resync();
    disk.set_faults(None);
    ensure(resynced.is_err(), "P33", || "a resync of a dead member succeeded".into())
}

/// Runs the second half of the operations while every call on one member fails.
pub(super) fn outage(disk: &MemVfs, engine: &Pair, side: Side) -> Judged {
    kill(disk, side);
    run(engine, HALF..OPERATIONS)?;
    must("maintain", engine.maintain())?;
    disk.set_faults(None);
    ensure(side_out(engine) == Some(side), "P33", || "the status does not show it as degraded".into())
}

/// Checks that an open fails with this fault and changes nothing.
fn is_named(disk: &MemVfs, mode: MirrorMode, wanted: Option<Side>, as_what: &SideFault) -> Judged {
    let before = disk.image();
    let said = open(disk, mode, None).map(|(_, report)| report.to_string());
    let names = matches!(&said, Err(Error::Mirror { side, fault }) if fault == as_what && wanted.is_none_or(|it| it == *side));
    ensure(names, "P33", || format!("open says {said:?}"))?;
    ensure(disk.image() == before, "P33", || "an open that was refused changed something".into())
}

/// Opens without one member, and checks that this is reported and that its directory is not modified.
fn is_left_alone(disk: &MemVfs, mode: MirrorMode, side: Side) -> Judged<Pair> {
    let before = side_of(&disk.image(), side);
    let (engine, report) = must("open", open(disk, mode, Some(side.other())))?;
    ensure(report.is_alarm(), "P33", || format!("open says {report}"))?;
    let is_refused = matches!(engine.resync(), Err(Error::Mirror { side: named, .. }) if named == side);
    ensure(is_refused && side_of(&disk.image(), side) == before, "P33", || "it was written over".into())?;
    Ok(engine)
}

/// A fault that affects a whole member.
#[derive(Clone, Copy, Debug)]
pub(super) enum MemberFault {
    SecondWriter,
    OpenedAlone,
    NotMounted,
    Swapped,
    Stale,
    Foreign,
    Diverged,
    /// It is degraded for a while and then returns.
    Outage,
    /// It is degraded, and is missing at the next open.
    Dead,
    /// It is degraded, and the other member has corrupt data of which it has a good copy.
    RotBeside,
}

impl MemberFault {
    pub(super) const ALL: [Self; 10] = [
        Self::SecondWriter,
        Self::OpenedAlone,
        Self::NotMounted,
        Self::Swapped,
        Self::Stale,
        Self::Foreign,
        Self::Diverged,
        Self::Outage,
        Self::Dead,
        Self::RotBeside,
    ];

    pub(super) fn judge(self, mode: MirrorMode, side: Side) -> Judged {
        let (disk, engine) = paired(&create_options(512), mode, HALF)?;
        let (early, nothing) = (disk.image(), Image::default());
        match self {
            Self::SecondWriter => second_writer(&disk, mode, side),
            Self::OpenedAlone => {
                let said = options::open(&MemVfs::from_image(side_of(&early, side))).map(drop);
                ensure(matches!(said, Err(Error::OneSide)), "P33", || format!("open says {said:?}"))
            }
            Self::NotMounted => {
                let disk = replaced(&early, side, &nothing);
                is_named(&disk, mode, Some(side), &SideFault::Missing)?;
                let engine = is_left_alone(&disk, mode, side)?;
                must("a new disk", engine.resync_new_disk())?;
                ends_alike(engine, &disk, &STATES[HALF])
            }
            Self::Swapped => {
                let [first, second] = Side::BOTH.map(|side| side_of(&early, side));
                is_named(&joined([&second, &first]), mode, None, &SideFault::Swapped)?;
                is_named(
                    &replaced(&early, side, [&second, &first][side]),
                    mode,
                    Some(side),
                    &SideFault::Swapped,
                )
            }
            Self::Stale => {
                must("close", engine.close())?;
                let backup = side_of(&disk.image(), side);
                run(&open_calmly(&disk, mode)?, HALF..OPERATIONS)?;
                let disk = replaced(&disk.image(), side, &backup);
                is_named(&disk, mode, Some(side), &SideFault::Stale)?;
                ends_alike(must("open", open(&disk, mode, Some(side.other())))?.0, &disk, &STATES[OPERATIONS])
            }
            Self::Foreign => {
                let (other, _) =
                    paired(&CreateOptions { seed: Some([7; 16]), ..create_options(512) }, mode, 3)?;
                let disk = replaced(&early, side, &side_of(&other.image(), side));
                is_named(&disk, mode, None, &SideFault::Foreign)?;
                is_left_alone(&disk, mode, side).map(drop)
            }
            Self::Diverged => {
                outage(&disk, &engine, side)?;
                let apart = replaced(&early, side.other(), &nothing);
                is_left_alone(&apart, mode, side.other())?;
                let disk = replaced(&disk.image(), side, &side_of(&apart.image(), side));
                is_named(&disk, mode, None, &SideFault::Diverged)?;
                is_left_alone(&disk, mode, side).map(drop)
            }
            Self::Outage => {
                outage(&disk, &engine, side).and_then(|()| ends_alike(engine, &disk, &STATES[OPERATIONS]))
            }
            Self::Dead => {
                outage(&disk, &engine, side)?;
                let left = disk.durable_image();
                is_named(
                    &replaced(&left, side.other(), &nothing),
                    mode,
                    Some(side.other()),
                    &SideFault::Missing,
                )?;
                let engine = open_calmly(&replaced(&left, side, &nothing), mode)?;
                holds(&engine, &STATES[OPERATIONS..], "P32", "without it").map(drop)
            }
            Self::RotBeside => {
                drop(engine);
                let engine = open_calmly(&disk, mode)?;
                let kept = side_out(&engine).expect("the store was not closed").other();
                let chunk = side_of(&early, kept).files.into_keys().find(|path| path.ends_with(".chunk"));
                harm(&disk, &at(kept, &chunk.expect("there is a snapshot")), Some(0));
                ends_alike(engine, &disk, &STATES[HALF])
            }
        }
    }
}

/// Checks that a second writer is refused even if it shares only this member.
fn second_writer(disk: &MemVfs, mode: MirrorMode, side: Side) -> Judged {
    let disks =
        Side::BOTH.map(|place| if place == side { disk.clone() } else { MemVfs::from_image(disk.image()) });
    let options = Options { mirror: Some(Mirror::new("second", mode)), ..open_options() };
    let said = Engine::open_mirrored_in(move |side| FaultyVfs(MemberDir(disks[side].clone(), side)), options)
        .map(drop);
    ensure(matches!(said, Err(Error::Locked)), "P19", || format!("a second open says {said:?}"))
}

/// Inverts a sector, or removes the file if `sector` is `None`.
pub(super) fn harm(disk: &crashcheck_core::disk::Disk, path: &str, sector: Option<usize>) {
    let harmed = sector.map_or_else(
        || disk.remove(path),
        |sector| {
            let bytes: Vec<u8> =
                disk.read(path)?.iter().skip(sector * PAGE).take(PAGE).map(|byte| !byte).collect();
            let file = disk.open(path)?;
            file.write_at(&bytes, (sector * PAGE) as u64).and_then(|_| file.sync_all())
        },
    );
    harmed.expect("the file is there");
}

/// The state of the store when it is corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreCondition {
    Open,
    /// Open, and the other member is out of service.
    Degraded,
    Closed,
    Dropped,
}

/// A corrupt sector or a missing file on one member.
#[derive(Clone, Debug)]
pub(super) struct MemberCorruption {
    path: String,
    sector: Option<usize>,
    when: StoreCondition,
}

impl MemberCorruption {
    /// Returns each file and each used sector. A missing `MIRROR` file makes a member foreign, which [`MemberFault`] covers.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let image = paired(&create_options(512), MirrorMode::Both, OPERATIONS).map(|(disk, _)| disk.image());
        let mut places = Vec::new();
        for (path, content) in side_of(&image.unwrap_or_default(), Side::First).files {
            let sectors =
                content.pages.from(0).map(|(sector, _)| Some(sector)).filter(|_| !path.starts_with("spare"));
            places.extend(
                sectors.chain((path != "MIRROR").then_some(None)).map(|sector| (path.clone(), sector)),
            );
        }
        let case = |(path, sector), when| Self { path, sector, when };
        let in_service = [StoreCondition::Open, StoreCondition::Closed, StoreCondition::Dropped];
        let cases = places
            .clone()
            .into_iter()
            .flat_map(move |place| in_service.map(|when| case(place.clone(), when)));
        cases.chain(places.into_iter().map(move |place| case(place, StoreCondition::Degraded)))
    }

    pub(super) fn judge(&self, mode: MirrorMode, side: Side) -> Judged {
        let (disk, mut engine) = paired(&create_options(512), mode, OPERATIONS)?;
        let harm = || harm(&disk, &at(side, &self.path), self.sector);
        if self.when == StoreCondition::Open {
            harm();
        } else if self.when == StoreCondition::Degraded {
            degrade(&disk, &engine, side.other())?;
            harm();
            must("resync", engine.resync())?;
        } else {
            if self.when == StoreCondition::Closed {
                must("close", engine.close())?
            } else {
                drop(engine)
            }
            harm();
            // With a file missing, this member's progress is unknown, and the other may have lagged behind it.
            let trails = mode == MirrorMode::Either || (mode, side) == (MirrorMode::Standby, Side::First);
            let go_on_with = (trails && self.when == StoreCondition::Dropped && self.sector.is_none())
                .then_some(side.other());
            engine = must("open", open(&disk, mode, go_on_with))?.0;
        }
        ensure(engine.lost().is_empty(), "P34", || format!("{:?} is reported as lost", engine.lost()))?;
        let state = holds(&engine, &STATES[OPERATIONS..], "P34", "with one side damaged")?;
        ends_alike(engine, &disk, &state)
    }
}
