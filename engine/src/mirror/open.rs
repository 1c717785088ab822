//! Opens a mirror: locks and inspects both members, and starts the stream with those that are usable.
//!
//! Nothing is written until the open is known to succeed: a rollback or repair is first tried on a preview of
//! the members. Recovery runs afterwards through the stream, as it would on one directory.

use std::collections::BTreeSet;
use std::sync::Arc;

use seawall_format::mirror::{Badge, JOURNAL, Journal, Role};
use seawall_format::space::Space;
use seawall_format::types::Shape;

use super::choose::{Freshness, Health, by_badges, by_looks};
use super::claim::{Claimed, bind, claim, is_set_aside, tree};
use super::preview::Preview;
use super::repair::{RepairedFile, repair_closed, repair_preview};
use super::tail::sync_tail;
use super::{Places, refused};
use crate::metadata::identity;
use crate::mirror::types::{Mirror, Side, SideFault, SideOut};
use crate::mirror::vfs::dir::Dir;
use crate::mirror::vfs::journal::{Rollback, read_resync_log};
use crate::mirror::vfs::stream::Stream;
use crate::recovery;
use crate::recovery::facts::gather;
use crate::types::error::{Error, Result};
use crate::types::options::{Driver, Options};
use crate::types::report::Lost;
use crate::vfs::Vfs;
use crate::vfs::os::SHARED;

/// A mirror that is ready for recovery.
pub(crate) struct OpenMirror<V: Vfs> {
    pub stream: Arc<Stream<V>>,
    pub places: Places<V>,
    pub shape: Shape,
    pub out: Option<SideOut>,
    pub healed: Vec<RepairedFile>,
    /// The generation of the newest role record that the open found.
    pub generation: u64,
    /// Whether a checkpoint may have hard links to files of the first member.
    pub has_links: bool,
}

/// One member, as an unmirrored open would find it.
struct InspectedMember {
    /// Whether recovery has to continue past destroyed frames.
    has_gaps: bool,
    shape: Shape,
    reach: Option<Freshness>,
    /// Its files, and its usable spares.
    files: (BTreeSet<String>, Vec<(String, u64)>),
    accepted: Result<()>,
}

/// Repairs a member from the other: the member, the store's shape, and whether both were given the same calls.
type Heal<'a> = &'a mut dyn FnMut(Side, &Shape, bool) -> Result<()>;

/// What the badges say, and what the application asks for.
struct Chooser<'a> {
    badges: [std::result::Result<Badge, SideFault>; 2],
    /// The member that the badges alone rule out.
    named: Option<SideOut>,
    go_on_with: Option<Side>,
    /// The journal of the member that `go_on_with` selects, if it was in the middle of a resync.
    journal: Option<Journal>,
    options: &'a Options,
}

pub(crate) fn open<V: Vfs>(places: Places<V>, mirror: &Mirror, options: &Options) -> Result<OpenMirror<V>> {
    let members = Side::BOTH.map(&places);
    let claims = claim_both(&members, options)?;
    let chooser = Chooser::new(&members, &claims, mirror.go_on_with, options)?;
    let mut is_rehearsed = chooser.roll_back(&members)?;
    let mut sync_errors = Side::BOTH
        .map(|member| if chooser.is_trailing(member) { sync_tail(&members[member]).err() } else { None });
    let mut healed = Vec::new();
    let (shape, out) = chooser.choose(&members, &mut |member, shape, in_step| {
        if !std::mem::replace(&mut is_rehearsed, true) {
            chooser.rehearse(&members, &Arc::default())?;
        }
        healed.extend(repair_closed(&members, member, shape, in_step));
        Ok(())
    })?;
    // An error matters only on the member that continues.
    if let Some(e) = out.as_ref().and_then(|out| sync_errors[out.side.other()].take()) {
        return Err(Error::io("sync", "the log of a mirror member")(e));
    }

    let ours = Side::BOTH.into_iter().filter(|member| chooser.is_ours(*member));
    let newest = ours
        .flat_map(|member| &chooser.badges[member])
        .max_by_key(|badge| badge.generation)
        .expect("usable member");
    let has_links = !members[Side::First].list("").is_ok_and(|names| names.iter().all(|name| name != SHARED));
    let mut locks = claims.map(|claimed| claimed.ok().map(|(_, file)| Arc::new(file)));
    let dirs = Side::BOTH.map(|member| {
        Dir::new(member, members[member].clone(), 0, locks[member].take().filter(|_| chooser.is_ours(member)))
    });
    let stream = Stream::new(dirs, newest, mirror, options.driver == Driver::Threads);
    stream.start(out.as_ref()).inspect_err(|_| stream.stop()).map_err(Error::io("start", "the mirror"))?;
    Ok(OpenMirror { stream, places, shape, out, healed, generation: newest.generation, has_links })
}

impl<'a> Chooser<'a> {
    fn new<V: Vfs>(
        members: &[V; 2],
        claims: &[Claimed<V>; 2],
        go_on_with: Option<Side>,
        options: &'a Options,
    ) -> Result<Self> {
        let badges =
            claims.each_ref().map(|claimed| claimed.as_ref().map(|(badge, _)| *badge).map_err(Clone::clone));
        let named = by_badges(&badges, go_on_with.unwrap_or(Side::First));
        let chosen = go_on_with.filter(|member| named.as_ref().is_some_and(|out| out.side != *member));
        let journal = match chosen.map(|member| (&members[member], &badges[member])) {
            Some((vfs, Ok(badge))) => read_resync_log(vfs, badge).map_err(Error::io("read", JOURNAL))?,
            _ => None,
        };
        let mut chooser = Self { badges, named: None, go_on_with, journal, options };
        chooser.named = named.map(|out| chooser.allow(out)).transpose()?;
        Ok(chooser)
    }

    /// Refuses to go on without a member, unless that loses nothing or the application has asked for it.
    fn allow(&self, out: SideOut) -> Result<SideOut> {
        let kept = out.side.other();
        let is_whole =
            |badge: &Badge| badge.side == kept && (badge.role != Role::Copy || self.journal.is_some());
        failpoint!(MirrorOnWrongMount if out.fault == SideFault::Missing, let out = SideOut { maybe_ahead: false, ..out });
        let may = !out.maybe_ahead || self.go_on_with == Some(kept);
        if may && self.badges[kept].as_ref().is_ok_and(is_whole) {
            Ok(out)
        } else {
            Err(refused(out.side, out.fault))
        }
    }

    /// Whether both members were in service, and writes did not wait for this one.
    fn is_trailing(&self, member: Side) -> bool {
        self.named.is_none() && self.badges[member].as_ref().is_ok_and(|badge| badge.role == Role::Trailing)
    }

    fn is_ours(&self, member: Side) -> bool {
        self.named
            .as_ref()
            .is_none_or(|out| out.side != member || matches!(out.fault, SideFault::Behind | SideFault::Stale))
    }

    /// Rolls the chosen member back if it was in the middle of a resync, and returns whether it was.
    fn roll_back<V: Vfs>(&self, members: &[V; 2]) -> Result<bool> {
        let (Some(journal), Some(member)) = (&self.journal, self.go_on_with) else { return Ok(false) };
        let found = tree(&members[member]).map_err(Error::io("list", "."))?;
        let rollback = Arc::new(found.rollback(journal));
        self.rehearse(members, &rollback)?;
        rollback
            .apply(&members[member], &found.dirs)
            .map_err(Error::io("roll back", "an unfinished resync"))?;
        tracing::warn!("the {member} member of the mirror was rolled back to its state before the resync");
        Ok(true)
    }

    /// Finds out, without writing, whether the open would be refused after a rollback and after repairs.
    fn rehearse<V: Vfs>(&self, members: &[V; 2], rollback: &Arc<Rollback>) -> Result<()> {
        let previews = Side::BOTH.map(|member| {
            let rollback = if self.go_on_with == Some(member) { rollback.clone() } else { Arc::default() };
            Preview::new(members[member].clone(), members[member.other()].clone(), rollback)
        });
        let heal: Heal<'_> = &mut |member, shape, in_step| {
            repair_preview(&previews, member, shape, in_step);
            Ok(())
        };
        self.choose(&previews, heal).map(drop)
    }

    /// Inspects the members and repairs damaged ones. Returns the store's shape and the member to leave out.
    fn choose<V: Vfs>(&self, members: &[V; 2], heal: Heal<'_>) -> Result<(Shape, Option<SideOut>)> {
        let inspect_member = |member| match (&self.badges[member], &self.named) {
            (_, Some(out)) if out.side == member => None,
            (badge, _) => Some(look(&members[member], badge.as_ref().ok()?, self.options)),
        };
        let roles = self.badges.each_ref().map(|badge| badge.as_ref().map_or(Role::Copy, |badge| badge.role));
        let mut looks = Side::BOTH.map(inspect_member);
        if let Some(Err(e)) =
            looks.iter_mut().find_map(|look| look.take_if(|look| look.as_ref().is_err_and(is_of_both)))
        {
            return Err(e);
        }
        for member in Side::BOTH.into_iter().filter(|member| self.is_ours(member.other())) {
            let is_damaged = looks[member]
                .as_ref()
                .is_some_and(|look| !reach(look).is_ok_and(|reach| reach.health == Health::Sound));
            if let Some(shape) =
                looks.iter().flatten().flatten().map(|look| look.shape).next().filter(|_| is_damaged)
            {
                heal(member, &shape, roles == [Role::Closed; 2])?;
                looks[member] = inspect_member(member);
                // Filling gaps was not enough. Both ran the same calls, so the other may have the missing
                // tail.
                let lacks_frames = |look: &Result<InspectedMember>| {
                    reach(look).is_err() || look.as_ref().is_ok_and(|look| look.has_gaps)
                };
                if self.named.is_none() && looks[member].as_ref().is_some_and(lacks_frames) {
                    heal(member, &shape, true)?;
                    looks[member] = inspect_member(member);
                }
            }
        }
        let out = match &looks {
            [Some(first), Some(second)] => of_two([first, second], roles),
            _ => self.named.clone(),
        };
        let kept = out.as_ref().map_or(Side::First, |out| out.side.other());
        let InspectedMember { shape, accepted, .. } =
            looks[kept].take().expect("a usable member was inspected")?;
        accepted?;
        Ok((shape, out.map(|out| self.allow(out)).transpose()?))
    }
}

/// Locks both members. An unmirrored store and an empty directory are turned into a mirror.
fn claim_both<V: Vfs>(members: &[V; 2], options: &Options) -> Result<[Claimed<V>; 2]> {
    match Side::BOTH.map(|member| claim(&members[member])) {
        [Err(SideFault::Locked), _] | [_, Err(SideFault::Locked)] => Err(Error::Locked),
        // Generation 0 means that creating the mirror was interrupted.
        [
            Err(SideFault::Foreign),
            second @ (Err(_) | Ok((Badge { generation: 0, role: Role::Copy, .. }, _))),
        ] => {
            // This lock keeps out an unmirrored writer until the badge does.
            let (_lock, found) = identity::lock(&members[Side::First])?;
            options.check_expected(&found.shape.identity)?;
            let store = found.shape.identity.store;
            let bound =
                |member, role| bind(&members[member], Badge { store, generation: 0, side: member, role });
            let names = members[Side::First].list("").map_err(Error::io("list", "."))?;
            let usable = match second.map(|(badge, _)| badge) {
                // The second member's badge is written first, so this is an existing mirror with a corrupt
                // badge.
                Err(fault) if names.iter().any(|name| name == seawall_format::mirror::NAME) => Err(fault),
                Ok(badge) if badge.store != store => Err(SideFault::Foreign),
                // A badge that is there is written again, because its sync may have failed.
                Ok(_) | Err(SideFault::Missing) => Ok(()),
                Err(fault) => Err(fault),
            };
            usable.map_err(|fault| refused(Side::Second, fault))?;
            scan_locked(&members[Side::First], &found, options)?.accepted?;
            let second = bound(Side::Second, Role::Copy).map_err(|fault| refused(Side::Second, fault))?;
            Ok([bound(Side::First, Role::Alone), Ok(second)])
        }
        claims => Ok(claims),
    }
}

fn look<V: Vfs>(vfs: &V, badge: &Badge, options: &Options) -> Result<InspectedMember> {
    let (_, found) = identity::lock(vfs)?;
    if found.shape.identity.store != badge.store {
        return Err(refused(badge.side, SideFault::Foreign));
    }
    scan_locked(vfs, &found, options)
}

/// Makes every check with which [`Engine::open`](crate::Engine::open) refuses a store before it writes.
fn scan_locked<V: Vfs>(
    vfs: &V,
    found: &identity::IdentityFile,
    options: &Options,
) -> Result<InspectedMember> {
    let shape = found.shape;
    options.check_expected(&shape.identity)?;
    let facts = gather(vfs, &shape, found.checksums())?.facts;
    if facts.is_backup {
        return Err(Error::IsBackup);
    }
    let verdict = recovery::decide(&facts, &shape)?;
    found.check_dictionary(facts.dictionary_tags())?;
    let mut snapshots =
        recovery::check_snapshots(vfs, &shape, &verdict.after, facts.has_snapshots, &mut Vec::new())?;
    recovery::check_suspects(vfs, &facts, &shape, &verdict.after, &mut snapshots)?;
    let report = &verdict.report;
    let health = if !report.lost.is_empty() || verdict.has_corrupt_entries() || !snapshots.is_empty() {
        Health::Incomplete
    } else if report.is_alarm() {
        Health::Repairable
    } else if found.mend.is_some() {
        Health::IdentityRepairable
    } else {
        Health::Sound
    };
    let observed = report.maybe_acked.filter(|_| !report.lost.is_empty()).map(|maybe| maybe.observed);
    let position = observed.map_or(report.position, |observed| observed.max(report.position));
    failpoint!(MirrorFirstPreferred, let position = seawall_format::types::Position(0));
    let reach = Freshness {
        position,
        epoch: facts.epoch,
        features: found.features,
        has_dictionary: found.dictionary.is_some(),
        health,
        evidence: facts.evidence.newest(),
    };
    let mut reach = report.lost.iter().all(|lost| matches!(lost, Lost::Entries { .. })).then_some(reach);
    let size = verdict.state_size_bound();
    let limit = Space::of(&shape, shape.longest(), u64::from(options.max_batch_bytes)).state();
    let fits = if size > limit { Err(Error::StateFull { size, limit }) } else { Ok(()) };
    let accepted = recovery::accept(verdict, &facts, snapshots, (options, Default::default())).and(fits);
    if let Some(reach) = reach.as_mut().filter(|_| health == Health::Incomplete && accepted.is_err()) {
        reach.health = Health::Refused;
    }
    let mut files = tree(vfs).map_err(Error::io("list", "."))?.files;
    files.retain(|path| !is_set_aside(path));
    let has_gaps =
        facts.segments.iter().filter_map(|fact| fact.scan.as_ref()).any(|scan| !scan.gaps.is_empty());
    Ok(InspectedMember { shape, reach, has_gaps, files: (files, facts.preallocated), accepted })
}

/// Whether an error on one member fails the whole open, because it is not damage that the other can cover.
fn is_of_both(error: &Error) -> bool {
    matches!(
        error,
        Error::Locked
            | Error::IsBackup
            | Error::OutOfDescriptors { .. }
            | Error::UnsupportedVersion { .. }
            | Error::UnsupportedFeature { .. }
    )
}

fn reach(look: &Result<InspectedMember>) -> std::result::Result<Freshness, SideFault> {
    match look {
        Ok(look) => look.reach.ok_or(SideFault::Damaged),
        Err(Error::Corrupt { .. } | Error::Damaged { .. }) => Err(SideFault::Damaged),
        Err(e) => Err(SideFault::Failed { cause: e.to_string() }),
    }
}

/// The member to leave out when both were in service. Even after a clean close, a power loss may undo a
/// removal on only one of them.
fn of_two(looks: [&Result<InspectedMember>; 2], roles: [Role; 2]) -> Option<SideOut> {
    let are_alike = matches!(looks, [Ok(first), Ok(second)] if first.files == second.files);
    let behind = SideOut { side: Side::Second, fault: SideFault::Behind, maybe_ahead: false };
    by_looks(&looks.map(reach), roles).or((!are_alike).then_some(behind))
}
