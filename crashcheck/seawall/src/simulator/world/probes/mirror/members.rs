//! Probes a mirror member that is missing, swapped, stale, foreign, locked or corrupt.
//!
//! Each condition must be reported as the right error (P33), and corruption of one member must lose nothing (P34).

use std::slice::from_ref;

use crashcheck_core::disk::Disk;
use seawall::{Engine, Error, Side, SideFault};

use super::{Origin, Paths, harm, live_chunk, outage, paired, side_out};
use crate::simulator::machine::Volume;
use crate::simulator::step::probe::{Condition, MemberFault, Sample};

use crate::simulator::world::start::open_store;
use crate::violation::{Judged, ensure, holds, must, sum_cases};

impl Paths {
    /// Checks that an open fails with this fault and changes nothing.
    fn refuses(&self, disk: &Disk, member: Option<Side>, wanted: &SideFault) -> Judged {
        let before = disk.image();
        let opened = self.open(disk, None).map(|(_, report)| report.to_string());
        let is_right = match &opened {
            Err(Error::Mirror { side, fault }) => fault == wanted && member.is_none_or(|it| it == *side),
            _ => false,
        };
        ensure(is_right, "P33", || format!("the open returns {opened:?}"))?;
        ensure(disk.image() == before, "P33", || "an open that was refused changed something".into())
    }

    /// Opens without one member, and checks that this is reported and that its directory is not modified.
    fn leaves_alone(&self, disk: &Disk, side: Side) -> Judged<Engine<Volume>> {
        let before = self.extract(&disk.image(), side);
        let (engine, report) = must("open", self.open(disk, Some(side.other())))?;
        ensure(report.is_alarm(), "P33", || format!("the open reports {report}"))?;
        let is_refused = matches!(engine.resync(), Err(Error::Mirror { side: named, .. }) if named == side);
        let is_unchanged = self.extract(&disk.image(), side) == before;
        ensure(is_refused && is_unchanged, "P33", || "the member was overwritten".into()).map(|()| engine)
    }

    /// Checks that a second writer is refused even if it shares only this member.
    fn is_locked(&self, disk: &Disk, side: Side) -> Judged {
        let copy = Disk::from_image(disk.image());
        let members = Side::BOTH.map(|it| self.volume(if it == side { disk } else { &copy }, it));
        let members = Box::new(move |side: Side| members[side].clone());
        let opened = open_store(&self.config, None, None, members).map(drop);
        ensure(matches!(opened, Err(Error::Locked)), "P19", || format!("a second open returns {opened:?}"))
    }
}

pub(super) fn fault(origin: &Origin<'_>, side: Side, fault: MemberFault) -> Judged {
    let mut fork = paired(origin)?;
    let disk = fork.disk();
    let paths = fork.paths();
    let other = side.other();
    let early = disk.image();
    match fault {
        MemberFault::SecondWriter => paths.is_locked(&disk, side),
        MemberFault::OpenedAlone => {
            let opened = Engine::open_in(paths.volume(&disk.copy(), side), paths.config.options()).map(drop);
            ensure(matches!(opened, Err(Error::OneSide)), "P33", || format!("the open returns {opened:?}"))
        }
        MemberFault::NotMounted => {
            let disk = paths.without(&early, side);
            paths.refuses(&disk, Some(side), &SideFault::Missing)?;
            let engine = paths.leaves_alone(&disk, side)?;
            must("a new disk", engine.resync_new_disk())?;
            paths.ends_alike(engine, &disk, fork.state())
        }
        MemberFault::Swapped => {
            let swapped = Side::BOTH.map(|side| paths.extract(&early, side.other()));
            paths.refuses(&paths.joined(swapped.each_ref()), None, &SideFault::Swapped)?;
            paths.refuses(&paths.replaced(&early, side, &swapped[side]), Some(side), &SideFault::Swapped)
        }
        MemberFault::Stale => {
            must("close", fork.take_engine().close())?;
            let backup = paths.extract(&disk.image(), side);
            fork.reopen()?;
            fork.advance(usize::MAX)?;
            drop(fork.take_engine());
            let disk = paths.replaced(&disk.image(), side, &backup);
            paths.refuses(&disk, Some(side), &SideFault::Stale)?;
            paths.ends_alike(must("open", paths.open(&disk, Some(other)))?.0, &disk, fork.state())
        }
        MemberFault::Foreign => {
            let foreign = origin.stranger(fork.world.cluster, fork.world.node)?;
            must("resync", foreign.engine().resync())?;
            let disk = paths.replaced(&early, side, &foreign.paths().extract(&foreign.disk().image(), side));
            paths.refuses(&disk, None, &SideFault::Foreign)?;
            paths.leaves_alone(&disk, side).map(drop)
        }
        MemberFault::Diverged => {
            outage(&mut fork, side)?;
            let apart = paths.without(&early, other);
            paths.leaves_alone(&apart, other)?;
            let disk = paths.replaced(&disk.image(), side, &paths.extract(&apart.image(), side));
            paths.refuses(&disk, None, &SideFault::Diverged)?;
            paths.leaves_alone(&disk, side).map(drop)
        }
        MemberFault::Outage => {
            outage(&mut fork, side)?;
            paths.ends_alike(fork.take_engine(), &disk, fork.state())
        }
        MemberFault::Dead => {
            outage(&mut fork, side)?;
            let left = disk.durable_image();
            paths.refuses(&paths.without(&left, other), Some(other), &SideFault::Missing)?;
            let engine = paths.recover(&paths.without(&left, side))?;
            holds(&engine, from_ref(fork.state()), "P32", "without it").map(drop)
        }
        MemberFault::LastCopy => {
            let Some(chunk) = live_chunk(fork.engine()) else { return Ok(()) };
            fork.reopen()?;
            let kept = side_out(fork.engine()).expect("the store was not closed").other();
            harm(&disk, &paths.at(kept, &chunk), Some(0))?;
            paths.ends_alike(fork.take_engine(), &disk, fork.state())
        }
    }
}

pub(super) fn corruption(origin: &Origin<'_>, side: Side, when: Condition, sample: Sample) -> Judged<u64> {
    let fork = paired(origin)?;
    let mut places = Vec::new();
    for (path, content) in fork.paths().extract(&fork.disk().image(), side).files {
        let sectors =
            content.pages.from(0).map(|(sector, _)| Some(sector)).filter(|_| !path.starts_with("spare"));
        // Without its role file a member is foreign, which is a `MemberFault`.
        let whole = (path != seawall_format::mirror::NAME).then_some(None);
        places.extend(sectors.chain(whole).map(|sector| (path.clone(), sector)));
    }
    sum_cases("file and sector", sample.of(places).take(origin.max_forks()), |(path, sector)| {
        let mut fork = paired(origin)?;
        let disk = fork.disk();
        let paths = fork.paths();
        let mut engine = fork.take_engine();
        let path = paths.at(side, path);
        // A member that lags may have deleted the file by then.
        let harm = || if disk.open(&path).is_ok() { harm(&disk, &path, *sector) } else { Ok(()) };
        match when {
            Condition::Open => harm()?,
            Condition::Degraded => {
                paths.degrade(&disk, &engine, side.other())?;
                harm()?;
                must("resync", engine.resync())?;
            }
            Condition::Closed | Condition::Killed => {
                if when == Condition::Closed {
                    must("close", engine.close())?
                } else {
                    drop(engine)
                }
                harm()?;
                // With a file missing, this member's progress is unknown, and the other may have lagged behind it.
                let is_in_doubt =
                    when == Condition::Killed && sector.is_none() && !paths.config.awaits(side.other());
                engine = must("open", paths.open(&disk, is_in_doubt.then_some(side.other())))?.0;
            }
        }
        ensure(engine.lost().is_empty(), "P34", || format!("{:?} is reported as lost", engine.lost()))?;
        holds(&engine, from_ref(fork.state()), "P34", "with one member damaged")?;
        paths.ends_alike(engine, &disk, fork.state()).map(|()| 1)
    })
}
