//! Decides what state a store recovers to and what it has lost, from the [`Facts`] that the scan read from its files.
//!
//! This module does no I/O. A segment is "in service" once it may receive batches, which is after its headers are synced.

use std::collections::BTreeSet;

use seawall_format::control::Groups;
use seawall_format::frame::Frame;
use seawall_format::record::{Item, Kind, Name};
use seawall_format::segment::{Ending, EntryRef, HeaderFact, Seal, file_name};
use seawall_format::types::{LeaderTag, Position, SegmentId, Shape};

use super::facts::{Facts, SegmentFact};
use super::lineage::{Standing, beyond_the_log, end_of, is_from_checkpoint, is_high_water_foreign, standing};
use super::lost;
use super::missing::{Placeholders, is_term_recorded, missing, placeholders, unnamed, with_returned};
use super::repairs::{self, Repairable};
use super::scan::{Scan, Stopped, items, replay, start_of};
use super::verdict::{Unsealed, Verdict};
use crate::log::retained::Retained;
use crate::metadata::audit_log;
use crate::metadata::highwater;
use crate::state::index::Index;
use crate::types::error::{Error, Result};
use crate::types::report::{
    END_UNCONFIRMED, EVERY_SEGMENT, Lost, MIXED_PASTS, MaybeAcked, RecoveryReport, Repair, Tail, UNCONFIRMED,
};

const FROM_CHECKPOINT: &str =
    "the newest segment was copied from a checkpoint, and lacks whatever the store wrote after that";

/// What is known about a segment that may be the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// It has a valid footer, and its final state is known.
    pub sealed: bool,
    /// It has its state header and, if a recovery created it, all the frames that the recovery copied into it.
    pub complete: bool,
    /// Something proves that it entered service: for example, it holds a new batch, or the high-water file refers
    /// to it.
    pub exposed: bool,
}

/// The classification of a [`Candidate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentClass {
    /// The log ends in it.
    Newest,
    /// A rotation or recovery was interrupted before the segment entered service. Its contents are ignored.
    Unfinished,
    /// It was in service and is now corrupt.
    Damaged,
}

/// Classifies a segment. Recovery tries segments from the highest number down until one is `Newest`.
///
/// - Sealed: a rotation, close or recovery synced it. Its state is in the footer or follows from its frames.
/// - Complete: the normal case after a crash. If it was never in service, its predecessor holds the same
///   records, so either choice gives the same state. Choosing this one means that it need not be discarded.
/// - Exposed but not complete: corruption. Its headers and copied frames were synced before it entered service,
///   so a crash cannot have torn them.
/// - Neither: the crash happened while the segment was being started.
#[must_use]
pub(crate) fn classify(candidate: Candidate) -> SegmentClass {
    match candidate {
        Candidate { sealed: true, .. } | Candidate { complete: true, .. } => SegmentClass::Newest,
        Candidate { exposed: true, .. } => SegmentClass::Damaged,
        Candidate { exposed: false, .. } => SegmentClass::Unfinished,
    }
}

/// Derives the verdict from the facts.
///
/// # Errors
/// [`Error::Corrupt`] if the newest segment's state is lost, or if no usable segment exists.
pub(crate) fn decide(facts: &Facts, shape: &Shape) -> Result<Verdict> {
    let mut report = RecoveryReport {
        caveat: facts
            .is_mirror_member
            .then_some("this is one member of a mirror, and the other may hold newer writes")
            .or(facts.is_backup.then_some("this is a backup: restore it before a node starts from it")),
        side_out: None,
        epoch: facts.epoch,
        clean: false,
        tail: Tail::Sealed,
        position: Position(0),
        maybe_acked: None,
        lost: Vec::new(),
        repaired: Vec::new(),
        misread: facts.misread().collect(),
        quarantined: Vec::new(),
        rewritten: 0,
        unknown: facts.unknown.clone(),
    };
    let mut unfinished = Vec::new();
    let mut found = None;
    for at in (0..facts.segments.len()).rev() {
        match classify(candidate(facts, at, shape)) {
            SegmentClass::Newest => {
                found = Some(at);
                break;
            }
            SegmentClass::Unfinished => unfinished.push(at),
            SegmentClass::Damaged => {
                report.lost.push(Lost::State { segment: facts.segments[at].id });
                return refuse(report);
            }
        }
    }
    let Some(newest) = found else {
        report.lost.push(Lost::File { name: EVERY_SEGMENT.into() });
        return refuse(report);
    };
    let lineage = facts.segments[newest].manifest().map(|manifest| &manifest.lineage);
    let mut standings: Vec<_> = facts.segments[..newest].iter().map(|fact| standing(fact, lineage)).collect();
    let recover = |is_used: &dyn Fn(usize) -> bool| {
        let ignored = (0..newest).filter(|at| !is_used(*at)).collect();
        let verdict = recover_log(facts, newest, ignored, unfinished.clone(), report.clone());
        let missing = missing(facts, &verdict);
        (verdict, missing)
    };
    // A lost segment that has come back makes placeholders unnecessary, also those under another number.
    let is_unfilled = |at: usize| lineage.is_some() && facts.segments[at].has_only_placeholders();
    let (mut verdict, mut missing) = recover(&|at| standings[at].is_used() && !is_unfilled(at));
    let foreign = if lineage.is_none() { beyond_the_log(facts, &verdict) } else { Vec::new() };
    foreign.iter().for_each(|at| standings[*at] = Standing::Foreign);
    if !foreign.is_empty() || (!missing.is_empty() && (0..newest).any(is_unfilled)) {
        (verdict, missing) = recover(&|at| standings[at].is_used());
    }
    // The sources of a rewritten segment can stand in for it, as in a restore to a point in time.
    if !missing.is_empty() && standings.contains(&Standing::Unlisted) {
        (verdict, missing) = recover(&|at| match standings[at] {
            Standing::Unlisted => facts.segments[at].footer.is_some(),
            other => other.is_used(),
        });
    }
    check_successor(facts, &mut verdict);
    check_high_water(facts, &mut verdict);
    check_pasts(facts, &standings, !missing.is_empty(), &mut verdict);
    check_omissions(facts, &standings, &mut verdict);
    if let Some(what) = facts.evidence.fault(facts.audit_log_reached()) {
        verdict.report.repaired.push(Repair { file: audit_log::NAME.into(), what });
    }
    let placed = placeholders(facts, &verdict, &missing, shape);
    verdict.report.lost.extend(missing);
    verdict.report.repaired.extend(repairs::repairs(facts, verdict.newest));
    let is_damaged = |fact: &&SegmentFact| {
        let name = file_name(fact.id);
        verdict.corrupt_payloads.iter().any(|corrupt| corrupt.segment == fact.id)
            || fact.scan.as_ref().is_some_and(|scan| !scan.corrupt_frames.is_empty() || !scan.gaps.is_empty())
            || verdict.report.repaired.iter().any(|repair| repair.file == name)
    };
    verdict.damaged = facts.segments.iter().filter(is_damaged).map(|fact| fact.id).collect();
    lost::keep_live(&mut verdict);
    verdict.placeholders = placed.map(|placed| with_returned(facts, &verdict, placed)).unwrap_or_default();
    assert!(verdict.watermark <= verdict.report.position, "a log ends at its watermark or above");
    Ok(verdict)
}

/// Indexes the segments up to the newest, and computes the state at their end.
fn recover_log(
    facts: &Facts,
    newest: usize,
    ignored: BTreeSet<usize>,
    unfinished: Vec<usize>,
    report: RecoveryReport,
) -> Verdict {
    let fact = &facts.segments[newest];
    let mut verdict = Verdict {
        groups: fact.state.clone().unwrap_or_default(),
        after: Groups::new(),
        index: Index::default(),
        newest,
        watermark: Position(0),
        chain: 0,
        above: Vec::new(),
        unsealed: Vec::new(),
        corrupt_payloads: Vec::new(),
        unfinished,
        ignored,
        placeholders: Placeholders::new(),
        retained: Retained::default(),
        is_replacement: fact.stamp().is_replacement || facts.high_stamp.is_replacement,
        damaged: Vec::new(),
        report,
    };
    older_segments(facts, &mut verdict);
    let recorded = fact.manifest().map_or(&[][..], |manifest| &manifest.entries);
    failpoint!(BackupResurrects, let recorded = &[]);
    verdict.index.drop_replaced(recorded);
    newest_segment(facts, &mut verdict);
    // A new footer must not end after the log, whatever its successor claims, or the next open would call it foreign.
    for Unsealed { ending, .. } in &mut verdict.unsealed {
        ending.position = ending.position.min(verdict.report.position);
    }
    verdict.retain(still_retained(fact, &verdict.after), facts);
    verdict.retain_unlisted(facts);
    verdict
}

/// The retained entries in a segment's manifest whose groups have not caught up since.
pub(crate) fn still_retained(fact: &SegmentFact, groups: &Groups) -> Vec<Item> {
    let is_recovering = |item: &&Item| {
        groups
            .get(&item.name.group)
            .is_some_and(|group| group.incarnation == item.name.incarnation && group.vote.is_none())
    };
    fact.manifest()
        .into_iter()
        .flat_map(|manifest| &manifest.retained)
        .filter(is_recovering)
        .cloned()
        .collect()
}

fn refuse(report: RecoveryReport) -> Result<Verdict> {
    Err(Error::Corrupt { report: Box::new(report) })
}

fn candidate(facts: &Facts, at: usize, shape: &Shape) -> Candidate {
    let fact = &facts.segments[at];
    let named = at
        .checked_sub(1)
        .and_then(|p| facts.segments[p].trailer())
        .is_some_and(|trailer| trailer.seal == Seal::Recovered && trailer.next == fact.id);
    // A file's length is durable before it is renamed to a segment, so a wrong length is corruption. One extra byte
    // is allowed, because an open briefly extends the file to force its length to disk.
    let whole = [fact.len, fact.len.saturating_sub(1)].into_iter().any(|len| fact.is_whole_at(len, shape));
    // Recycling only raises a file's number, so a header with a higher number than the file name is corruption.
    let misplaced = matches!(fact.header, HeaderFact::Recycled(from) if from > fact.id);
    // The high-water file names a segment before the segment enters service.
    let marked = facts.high.is_some_and(|high| high.segment >= fact.id);
    let scan = fact.scan.as_ref();
    let live = fact.bad_footer.is_some() || scan.is_some_and(Scan::was_live);
    let complete = scan.is_some_and(Scan::is_complete);
    failpoint!(RecoveredToIgnored, let complete = scan.is_some_and(|scan| scan.state_header.is_some()));
    let exposed = named || live || marked || misplaced || !whole;
    failpoint!(InterruptedStartIsDamage, let exposed = true);
    failpoint!(DamagedStartForgiven, let exposed = false);
    Candidate { sealed: fact.state.is_some(), complete, exposed }
}

/// Indexes all segments before the newest. One without a footer is read up to the cut in its successor's
/// header.
fn older_segments(facts: &Facts, verdict: &mut Verdict) {
    let lineage = facts.segments[verdict.newest].manifest().map(|manifest| &manifest.lineage);
    for at in 0..verdict.newest {
        let fact = &facts.segments[at];
        if verdict.ignored.contains(&at) && fact.known_header().is_some() {
            continue;
        }
        if let Some(footer) = &fact.footer {
            verdict.index.add_sealed(fact.id, &footer.runs);
            verdict.corrupt_payloads.extend(lost::of_table(fact));
            continue;
        }
        let Some(scan) = fact.scan.as_ref().filter(|_| fact.known_header().is_some()) else {
            // It has neither a header nor a state header. Any live entries that it held show up as a gap.
            verdict.unfinished.push(at);
            continue;
        };
        let later = (at + 1..=verdict.newest).filter(|at| !verdict.ignored.contains(at));
        let mut later = later.filter_map(|at| facts.segments[at].known_header());
        let successor = later.clone().next();
        let cut = match end_of(fact, lineage) {
            // The cut of a segment with placeholders is only an estimate.
            Some(end) => later.find(|h| !h.is_merged()).map_or(end, |h| h.cut.min(end)),
            None => successor.map_or(scan.position, |h| h.cut),
        };
        let next = successor.map_or(SegmentId(0), |h| h.segment);
        let (offset, chain, taken) = take_frames(scan, cut, &mut verdict.index);
        let (entries, runs) = verdict.index.tables();
        verdict.index.seal(fact.id, &runs);
        let lost = lost::of_frames(fact.id, scan, (taken, &entries), verdict);
        // If the segments in between are gone, the cut may lie beyond this segment's records.
        let follows = successor.is_some_and(|h| h.previous == fact.id && !h.is_merged());
        let position = if follows { cut } else { cut.min(scan.position) };
        let ending = Ending { seal: Seal::Recovered, next, position, chain, cut: offset, lost };
        let has_corrupt_footer =
            repairs::corrupt_parts(facts, at, verdict.newest).contains(&Repairable::Footer);
        verdict.unsealed.push(Unsealed { at, entries, runs, ending, has_corrupt_footer });
    }
}

/// Indexes the frames up to `cut`. Returns the offset and chain value after them, and their number.
fn take_frames(scan: &Scan, cut: Position, index: &mut Index) -> (u32, u64, usize) {
    let mut taken = 0;
    let (mut offset, mut chain) = (scan.offset, scan.chain);
    for frame in &scan.frames {
        if frame.header.first > cut {
            offset = start_of(&frame.header);
            chain = frame.header.chain;
            break;
        }
        take_entries(frame, &scan.stopped, index);
        taken += 1;
    }
    assert!(offset.is_multiple_of(scan.header.unit), "frames fill whole alignment units");
    (offset, chain, taken)
}

/// Adds a frame's entries to the index, and applies its truncations.
pub(super) fn take_entries(frame: &Frame, stopped: &Stopped, index: &mut Index) {
    for (Item { name, sizes, .. }, begin) in items(frame) {
        match name.kind {
            _ if stopped.ignores(name, frame.header.first) => {}
            Kind::Command | Kind::Membership => index.push(name, EntryRef::following(sizes, begin)),
            Kind::Truncate => index.truncate(name.group, name.id.index),
            _ => {}
        }
    }
}

/// Finds the durable watermark in the newest segment, the state there, and the frames above it.
fn newest_segment(facts: &Facts, verdict: &mut Verdict) {
    let fact = &facts.segments[verdict.newest];
    if let Some(footer) = &fact.footer {
        verdict.index.add_sealed(fact.id, &footer.runs);
        verdict.corrupt_payloads.extend(lost::of_table(fact));
        verdict.watermark = footer.trailer.position;
        verdict.chain = footer.trailer.chain;
        verdict.report.clean = footer.trailer.seal == Seal::Closed;
        verdict.report.tail = if verdict.report.clean { Tail::Sealed } else { Tail::Ended };
        verdict.report.position = verdict.watermark;
        verdict.after = verdict.groups.clone();
        verdict.index.settle(&verdict.groups);
        return;
    }
    let scan = fact.scan.as_ref().expect("an unsealed candidate was scanned");
    let checkpoint = scan.state_header.as_ref().expect("a complete segment has a state header");
    verdict.watermark = scan.mark();
    verdict.report.lost.extend(lost::of_gaps(scan));
    failpoint!(RotTakenForTorn, verdict.watermark = verdict.watermark.min(scan.position));
    if verdict.watermark > scan.position {
        verdict.report.lost.push(Lost::Unnamed { from: scan.position.next(), to: verdict.watermark });
    }
    // A vote was acknowledged in the last frame, and its sector went bad after the crash. Only a sector of the footer is known
    // to hold no such frame.
    let is_footer = (fact.len < scan.header.size && scan.known_durable == scan.position)
        || u64::from(scan.offset + scan.header.unit) >= fact.len
        || fact.bad_footer.is_some_and(|trailer| trailer.position == scan.position);
    if scan.ends_in_bad_sector && !is_footer && verdict.watermark <= scan.position {
        let from = scan.position.next();
        verdict.report.lost.push(Lost::Unnamed { from, to: scan.observed().max(from) });
    }
    verdict.watermark = verdict.watermark.min(scan.position);
    // After such a loss, an open either fails or changes the state, so it cannot copy records on top of that state.
    if !verdict.report.lost.is_empty() {
        verdict.watermark = scan.position;
    }
    failpoint!(CacheExposed | SyncedNotRewritten, verdict.watermark = scan.position);
    let (offset, chain, taken) = take_frames(scan, verdict.watermark, &mut verdict.index);
    verdict.chain = chain;
    let (below, above) = scan.frames.split_at(taken);
    // Frames become durable as a whole, so round a watermark inside a frame up to the frame's end.
    verdict.watermark =
        below.last().map_or(verdict.watermark, |frame| frame.header.last().max(verdict.watermark));
    assert!(scan.header.cut <= verdict.watermark, "a segment's watermark is not below its cut");
    assert!(verdict.watermark <= scan.position, "the watermark is within the scanned frames");
    verdict.groups = checkpoint.groups.clone();
    let mut controls = &scan.controls[..];
    let unsound = replay(below, &mut controls, &mut verdict.groups, &scan.stopped);
    verdict.after = verdict.groups.clone();
    let unsound = unsound.or(replay(above, &mut controls, &mut verdict.after, &scan.stopped));
    assert!(controls.is_empty(), "each control record is replayed once");
    verdict.report.lost.extend(unsound.map(|(position, group)| Lost::Unsound { position, group }));
    verdict.above = above.to_vec();
    // Drop the indexed entries that snapshot installs and group removals have since discarded.
    verdict.index.settle(&verdict.groups);
    let (entries, runs) = verdict.index.tables();
    verdict.index.seal(fact.id, &runs);
    let lost = lost::of_frames(fact.id, scan, (taken, &entries), verdict);
    let (next, position) = (SegmentId(0), verdict.watermark);
    let ending = Ending { seal: Seal::Recovered, next, position, chain, cut: offset, lost };
    assert!(verdict.unsealed.last().is_none_or(|old| old.at < verdict.newest), "the newest comes last");
    verdict.unsealed.push(Unsealed { at: verdict.newest, entries, runs, ending, has_corrupt_footer: false });
    verdict.report.position = scan.position;
    let torn = scan.broken.is_some() || !scan.later.is_empty();
    verdict.report.tail = if torn { Tail::Torn } else { Tail::Whole };
    let maybe = MaybeAcked { above: scan.mark(), observed: scan.observed().max(scan.mark()) };
    verdict.report.maybe_acked = Some(maybe);
    failpoint!(MaybeAckedUnsaid, verdict.report.maybe_acked = None);
    failpoint!(TornCalledCorrupt if torn, verdict.report.lost.push(Lost::Unnamed { from: scan.position.next(), to: scan.observed() }));
}

/// Reports a missing successor. A footer refers to the next segment only once that file is durable, so it must exist.
fn check_successor(facts: &Facts, verdict: &mut Verdict) {
    // The trailer is written last, so it counts even if the tables before it are corrupt.
    let Some(trailer) = facts.segments[verdict.newest].trailer() else { return };
    let next = trailer.next;
    let highest = facts.segments.last().expect("there is at least one segment").id;
    failpoint!(MissingLastUnseen, return);
    // An unfinished segment may have been renamed to a higher number, but a recovery refers only to a complete one.
    if highest < next || trailer.seal == Seal::Recovered {
        verdict.report.lost.push(Lost::File { name: file_name(next) });
    }
}

/// Reports a log that ends before a segment or position that the high-water file or another segment records as durable.
fn check_high_water(facts: &Facts, verdict: &mut Verdict) {
    let report = &mut verdict.report;
    if facts.high.is_none() {
        // The newest segment may have been lost together with the high-water file, so this need not be the end of the log.
        report.repaired.push(Repair { file: highwater::NAME.into(), what: "both slots, from the log" });
        let ends = MaybeAcked { above: report.position, observed: report.position };
        report.maybe_acked.get_or_insert(ends);
        // A rotation or a recovery refers to its successor, but a close cannot.
        report.warn(report.clean.then_some(END_UNCONFIRMED));
    }
    failpoint!(MissingLastUnseen | DamagedStartForgiven, return);
    let high = facts.high.unwrap_or_default();
    // `stray` is the highest segment whose header was found in another file. It existed, so the log cannot end below it.
    for segment in [high.segment, facts.stray] {
        let gone = Lost::File { name: file_name(segment) };
        if facts.segments[verdict.newest].id < segment && !report.lost.contains(&gone) {
            report.lost.push(gone);
        }
    }
    let unfinished = facts.segments[verdict.newest + 1..].iter().filter_map(|fact| fact.scan.as_ref());
    let mut watermark = unfinished.map(Scan::mark).fold(high.position, Position::max);
    let reached = report.position.max(verdict.watermark);
    if is_from_checkpoint(facts, &facts.segments[verdict.newest]) {
        watermark = watermark.max(reached.next());
        report.warn(Some(FROM_CHECKPOINT));
    }
    if reached < watermark && report.lost.is_empty() {
        report.lost.push(Lost::Unnamed { from: reached.next(), to: watermark });
    }
}

/// Reports the files of another past that are in the place of this one's. Nothing shows which past the operator wants, so an
/// open must not continue either. A file whose number is unlisted is only garbage, unless entries are missing.
fn check_pasts(facts: &Facts, standings: &[Standing], lacks_entries: bool, verdict: &mut Verdict) {
    let newest = &facts.segments[verdict.newest];
    let is_in_the_way =
        |id: &SegmentId| lacks_entries || newest.manifest().is_some_and(|it| !it.lineage.excludes(*id));
    let foreign =
        facts.segments.iter().zip(standings).filter(|(_, standing)| **standing == Standing::Foreign);
    let segments = foreign.map(|(fact, _)| fact.id).filter(is_in_the_way).map(file_name);
    for name in segments.chain(is_high_water_foreign(facts, newest).then(|| highwater::NAME.into())) {
        verdict.report.lost.push(Lost::File { name });
        verdict.report.warn(Some(MIXED_PASTS));
    }
}

/// Warns of live entries that nothing contradicts, but that a trimmed manifest cannot confirm either. An intact store has such
/// entries too, so it is not refused.
fn check_omissions(facts: &Facts, standings: &[Standing], verdict: &mut Verdict) {
    let has_unknown_past = facts
        .segments
        .iter()
        .zip(standings)
        .any(|(fact, standing)| *standing == Standing::Unconfirmed && verdict.index.is_live(fact.id));
    // Without tags a term has one leader, and the terms that later segments record confirm the entries.
    let is_confirmed = |name: &Name| name.leader == LeaderTag::NONE && is_term_recorded(verdict, name);
    let doubtful: Vec<_> = unnamed(facts, verdict).filter(|name| !is_confirmed(name)).collect();
    verdict.report.warn((has_unknown_past || !doubtful.is_empty()).then_some(UNCONFIRMED));
    // If the next manifest named them, a deposed leader's entries would count as proven from the second open on.
    doubtful.iter().for_each(|name| verdict.index.leave_unnamed(name.group, name.id.index));
}

#[cfg(test)]
mod tests;
