//! Locks both sides, looks at them, and starts the stream with those that count.
//!
//! I own the order. No badge changes before it is known that the store opens, but for the first two. I do not know which side
//! counts (see choose), and recover nothing: that is done over the stream, as over one directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use seawall_format::mirror::{Badge, Role};

use super::choose::{Reach, by_badges, by_looks};
use super::claim::{Claimed, bind, claim, is_set_aside, tree};
use super::heal::{Healed, heal_closed};
use super::{Places, refused};
use crate::error::{Error, Result};
use crate::facts::gather;
use crate::options::{Driver, Options};
use crate::planted::Bug;
use crate::report::Lost;
use crate::sides::{Mirror, Side, SideFault, SideOut};
use crate::types::{Position, Shape};
use crate::vfs::Vfs;
use crate::vfs::mirrored::dir::Dir;
use crate::vfs::mirrored::stream::Stream;
use crate::{identity, recovery};

/// Two sides, ready for a recovery.
pub(crate) struct Opened<V: Vfs> {
    pub stream: Arc<Stream<V>>,
    pub places: Places<V>,
    pub shape: Shape,
    pub out: Option<SideOut>,
    pub healed: Vec<Healed>,
}

/// One side, as an open of it alone would find it.
struct Looked {
    shape: Shape,
    reach: Option<Reach>,
    /// Its files, and which of them are prepared segments.
    files: (BTreeSet<String>, Vec<(String, u64)>),
    accepted: Result<()>,
}

pub(crate) fn open<V: Vfs>(places: Places<V>, mirror: &Mirror, options: &Options) -> Result<Opened<V>> {
    let sides = Side::BOTH.map(&places);
    let claims = claim_both(&sides, options)?;
    let badges =
        claims.each_ref().map(|claimed| claimed.as_ref().map(|(badge, _)| *badge).map_err(Clone::clone));
    let allow = |out: &SideOut| {
        let kept = out.side.other();
        let is_whole =
            badges[kept].as_ref().is_ok_and(|badge| badge.side == kept && badge.role != Role::Copy);
        let is_new = V::planted(Bug::MirrorOnWrongMount) && out.fault == SideFault::Missing;
        let may = is_whole && (!out.maybe_ahead || mirror.go_on_with == Some(kept) || is_new);
        let out = SideOut { maybe_ahead: out.maybe_ahead && !is_new, ..out.clone() };
        if may { Ok(out) } else { Err(refused(out.side, out.fault)) }
    };
    let named =
        by_badges(&badges, mirror.go_on_with.unwrap_or(Side::First)).as_ref().map(allow).transpose()?;
    let is_ours = |side| {
        named
            .as_ref()
            .is_none_or(|out| out.side != side || matches!(out.fault, SideFault::Behind | SideFault::Stale))
    };
    let look_at = |side| match (&badges[side], &named) {
        (_, Some(out)) if out.side == side => None,
        (badge, _) => Some(look(&sides[side], badge.as_ref().ok()?, options)),
    };
    let roles = badges.each_ref().map(|badge| badge.as_ref().map_or(Role::Copy, |badge| badge.role));
    let mut looks = Side::BOTH.map(look_at);
    if let Some(Err(e)) =
        looks.iter_mut().find_map(|look| look.take_if(|look| look.as_ref().is_err_and(is_of_both)))
    {
        return Err(e);
    }
    let mut healed = Vec::new();
    for side in Side::BOTH.into_iter().filter(|side| is_ours(side.other())) {
        let is_damaged =
            looks[side].as_ref().is_some_and(|look| !reach(look).is_ok_and(|reach| reach.is_sound));
        if let Some(shape) =
            looks.iter().flatten().flatten().map(|look| look.shape).next().filter(|_| is_damaged)
        {
            healed.extend(heal_closed(&sides, side, &shape, roles == [Role::Closed; 2]));
            looks[side] = look_at(side);
            // Filling gaps was not enough. Both did the same calls, so the other may have the end that it lacks.
            if named.is_none() && looks[side].as_ref().is_some_and(|look| reach(look).is_err()) {
                healed.extend(heal_closed(&sides, side, &shape, true));
                looks[side] = look_at(side);
            }
        }
    }
    let out = match &looks {
        [Some(first), Some(second)] => of_two([first, second], roles),
        _ => named.clone(),
    };
    let kept = out.as_ref().map_or(Side::First, |out| out.side.other());
    let Looked { shape, accepted, .. } = looks[kept].take().expect("a side that counts was looked at")?;
    accepted?;
    let out = out.as_ref().map(allow).transpose()?;

    let ours = badges.iter().zip(Side::BOTH).filter(|(_, side)| is_ours(*side)).flat_map(|(badge, _)| badge);
    let newest = ours.max_by_key(|badge| badge.generation).expect("a side counts");
    let mut locks = claims.map(|claimed| claimed.ok().map(|(_, file)| Arc::new(file)));
    let dirs = Side::BOTH
        .map(|side| Dir::new(side, sides[side].clone(), 0, locks[side].take().filter(|_| is_ours(side))));
    let stream = Stream::new(dirs, newest, mirror, options.driver == Driver::Threads);
    stream.start(out.as_ref()).inspect_err(|_| stream.stop()).map_err(Error::io("start", "the mirror"))?;
    Ok(Opened { stream, places, shape, out, healed })
}

/// Locks both sides. A store without a mirror and an empty directory become one.
fn claim_both<V: Vfs>(sides: &[V; 2], options: &Options) -> Result<[Claimed<V>; 2]> {
    match Side::BOTH.map(|side| claim(&sides[side], side)) {
        [Err(SideFault::Locked), _] | [_, Err(SideFault::Locked)] => Err(Error::Locked),
        // Generation 0 is of a binding that was cut short.
        [
            Err(SideFault::Foreign),
            second @ (Err(_) | Ok((Badge { generation: 0, role: Role::Copy, .. }, _))),
        ] => {
            // A writer that knows of no mirror is kept out by this lock until it is by the badge.
            let (_lock, found) = identity::lock(&sides[Side::First])?;
            options.check_expected(&found.shape.identity)?;
            let store = found.shape.identity.store;
            let bound = |side, role| bind(&sides[side], Badge { store, generation: 0, side, role });
            let names = sides[Side::First].list("").map_err(Error::io("list", "."))?;
            let second = match second {
                // The second badge is written first: so this is a side whose badge is damaged, and no new mirror.
                Err(fault) if names.iter().any(|name| name == seawall_format::mirror::NAME) => Err(fault),
                Err(SideFault::Missing) => bound(Side::Second, Role::Copy),
                Ok((badge, _)) if badge.store != store => Err(SideFault::Foreign),
                // The sync of that badge may have failed (M4).
                Ok((_, file)) => {
                    drop(file);
                    bound(Side::Second, Role::Copy)
                }
                Err(fault) => Err(fault),
            };
            let second = second.map_err(|fault| refused(Side::Second, fault))?;
            Ok([bound(Side::First, Role::Alone), Ok(second)])
        }
        claims => Ok(claims),
    }
}

fn look<V: Vfs>(vfs: &V, badge: &Badge, options: &Options) -> Result<Looked> {
    let (_, found) = identity::lock(vfs)?;
    let shape = found.shape;
    if shape.identity.store != badge.store {
        return Err(refused(badge.side, SideFault::Foreign));
    }
    options.check_expected(&shape.identity)?;
    let facts = gather(vfs, &shape)?.facts;
    let verdict = recovery::decide::<V>(&facts, &shape)?;
    let snapshots =
        recovery::check_snapshots(vfs, &shape, &verdict.after, facts.has_snapshots, &mut Vec::new())?;
    let report = &verdict.report;
    let is_sound = !report.is_alarm() && !verdict.has_rot() && snapshots.is_empty() && found.mend.is_none();
    let observed = report.maybe_acked.filter(|_| !report.lost.is_empty()).map(|maybe| maybe.observed);
    let position = observed.map_or(report.position, |observed| observed.max(report.position));
    let position = if V::planted(Bug::MirrorFirstPreferred) { Position(0) } else { position };
    let reach = Reach { position, epoch: facts.epoch, is_sound, evidence: facts.evidence.newest() };
    let reach = report.lost.iter().all(|lost| matches!(lost, Lost::Entries { .. })).then_some(reach);
    let accepted = recovery::accept(verdict, &facts, snapshots, options).map(drop);
    let mut files = tree(vfs).map_err(Error::io("list", "."))?.files;
    files.retain(|path| !is_set_aside(path));
    Ok(Looked { shape, reach, files: (files, facts.spares), accepted })
}

/// Whether an error of one side is no damage, so that the other does not stand in.
fn is_of_both(error: &Error) -> bool {
    matches!(
        error,
        Error::Locked
            | Error::OutOfDescriptors { .. }
            | Error::UnsupportedVersion { .. }
            | Error::UnsupportedFeature { .. }
    )
}

fn reach(look: &Result<Looked>) -> std::result::Result<Reach, SideFault> {
    match look {
        Ok(look) => look.reach.ok_or(SideFault::Damaged),
        Err(Error::Corrupt { .. } | Error::Damaged { .. }) => Err(SideFault::Damaged),
        Err(e) => Err(SideFault::Failed { cause: e.to_string() }),
    }
}

/// The side that is out of two that were in. After a close too a power loss may undo a removal on one side alone.
fn of_two(looks: [&Result<Looked>; 2], roles: [Role; 2]) -> Option<SideOut> {
    let are_alike = matches!(looks, [Ok(first), Ok(second)] if first.files == second.files);
    let behind = SideOut { side: Side::Second, fault: SideFault::Behind, maybe_ahead: false };
    by_looks(&looks.map(reach), roles).or((!are_alike).then_some(behind))
}
