//! Records in the audit log and the quarantine what an open is about to change, as far as the disk has space.

use std::ops::Range;

use seawall_format::segment::{HeaderFact, file_name};
use seawall_format::types::{Epoch, Position, Shape};

use crate::log::preallocate::sync_length;
use crate::metadata::audit_log::{self, Act, AuditLog, Event};
use crate::metadata::highwater;
use crate::metadata::quarantine::{self, Contents, Step};
use crate::recovery::facts::{Facts, SegmentFact, StoreScan};
use crate::recovery::verdict::{Unsealed, Verdict};
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, RecoveryReport, Tail};
use crate::vfs::{Access, DynVfs};

/// The caveat of an open that skipped or postponed something for lack of space.
const DISK_FULL: &str = "the disk is full: damaged bytes were not copied to quarantine/, an event is missing from \
                         the audit log, or a repair was postponed. The state is complete. Free some space; the \
                         next open makes the repairs that are left";

/// Replaces the description of a repair that needs new blocks.
const POSTPONED: &str = "nothing yet: the repair is postponed because the disk is full";

/// The files that an open recreates if they are corrupt.
const SMALL: [&str; 2] = [highwater::NAME, audit_log::NAME];

/// Maps `NoSpace` to `None`, for a step that the open can skip.
pub(super) fn if_space<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::NoSpace { doing }) => {
            tracing::warn!(doing, "the disk is full; the open goes on without this step");
            Ok(None)
        }
        result => result.map(Some),
    }
}

pub(super) fn postpone(file: &str, report: &mut RecoveryReport) {
    report
        .repaired
        .iter_mut()
        .filter(|repair| repair.file == file)
        .for_each(|repair| repair.what = POSTPONED);
    report.warn(Some(DISK_FULL));
}

/// Calls [`quarantine::retire`] and reports the outcome. Returns `false` if the disk was too full.
pub(super) fn retire(
    vfs: &DynVfs,
    path: &str,
    step: Step<'_>,
    contents: Contents,
    report: &mut RecoveryReport,
) -> Result<bool> {
    let retired = quarantine::retire(vfs, path, step, contents)?;
    report.quarantined.extend(retired.kept);
    report.warn(retired.lacks_space.then_some(DISK_FULL));
    Ok(!retired.lacks_space)
}

/// Retires a range of a segment that the open has scanned.
fn retire_range(
    look: &StoreScan,
    at: usize,
    bytes: Range<u64>,
    contents: Contents,
    report: &mut RecoveryReport,
) -> Result<()> {
    let step = Step::Overwrite(&*look.file(at)?, &[bytes]);
    retire(&look.cache.vfs, &file_name(look.facts.segments[at].id), step, contents, report).map(drop)
}

pub(super) fn open_audit_log(vfs: &DynVfs, facts: &Facts, shape: &Shape, epoch: Epoch) -> Result<AuditLog> {
    let name = audit_log::NAME;
    let found = &facts.evidence;
    let reached = facts.audit_log_reached();
    if !found.missing && found.newest() != reached {
        // A failed open may have recreated the file, and left its length only in the page cache.
        let file = vfs.open(name, Access::ReadWrite).map_err(Error::io("open", name))?;
        sync_length(&file, name, audit_log::FILE_LEN)?;
    }
    let audit_log = AuditLog::open(vfs, &shape.identity.store, epoch, found, reached);
    let audit_log = audit_log.map_err(Error::space("opening", name))?;
    assert!(reached <= audit_log.newest(), "audit event numbers are not reused");
    Ok(audit_log)
}

/// Quarantines the [`SMALL`] files that this open will recreate.
pub(super) fn keep_small_files(vfs: &DynVfs, report: &mut RecoveryReport) -> Result<()> {
    for name in SMALL {
        if report.repaired.iter().any(|repair| repair.file == name) {
            retire(vfs, name, Step::Replace, Contents::Expendable, report)?;
        }
    }
    Ok(())
}

/// Records the torn tail and each repair in the audit log, and quarantines the corrupt bytes of segments.
pub(super) fn audit_and_quarantine(
    audit_log: &AuditLog,
    look: &StoreScan,
    unsealed: &[Unsealed],
    report: &mut RecoveryReport,
) -> Result<()> {
    let segments = &look.facts.segments;
    let has_remains =
        |old: &Unsealed| segments[old.at].scan.as_ref().is_some_and(|it| it.ends_in_damaged_header);
    let newest = unsealed
        .last()
        .filter(|old| report.tail == Tail::Torn || (report.tail == Tail::Whole && has_remains(old)));
    if let Some(Unsealed { at, ending, .. }) = newest {
        let fact = &segments[*at];
        let event = Event::new(Act::Cut, file_name(fact.id), u64::from(ending.cut)..fact.len);
        audit_log.note(Event { position: report.position, ..event })?;
        // These frames may have been acknowledged, and no log keeps their intact entries. So a full disk fails the open.
        let later = fact.scan.iter().flat_map(|scan| &scan.later).map(|frame| frame.header);
        let end = later.map(|header| u64::from(header.offset) + u64::from(header.frame_len)).max();
        if begins_catch_up(report) {
            retire_range(look, *at, ending.cut.into()..end.unwrap_or(0), Contents::Needed, report)?;
        }
    }
    for old in unsealed {
        audit_gaps(audit_log, look, old, report)?;
    }
    for repair in report.repaired.clone() {
        let segment = unsealed.iter().find(|old| file_name(segments[old.at].id) == repair.file);
        let bytes = match segment {
            Some(old) => damaged_part(&segments[old.at], old),
            None if SMALL.contains(&repair.file.as_str()) => 0..u64::MAX,
            None => 0..0,
        };
        if let Some(old) = segment {
            retire_range(look, old.at, bytes.clone(), Contents::Expendable, report)?;
        }
        audit_log.note(Event::new(Act::Mended, format!("{}: {}", repair.file, repair.what), bytes))?;
    }
    Ok(())
}

/// Records the corrupt entries that no later open would look for. This one has read their segments only because an unused
/// file has copies of their entries, and that file is about to go.
pub(super) fn audit_findings(audit_log: &AuditLog, facts: &Facts, verdict: &Verdict) -> Result<()> {
    let looks_intact = |fact: &&SegmentFact| fact.footer.as_ref().is_some_and(|it| it.trailer.lost == 0);
    for fact in facts.segments.iter().filter(looks_intact).filter(|fact| !fact.corrupt_payloads.is_empty()) {
        let path = file_name(fact.id);
        let corrupt = verdict.corrupt_payloads.iter().find(|corrupt| corrupt.segment == fact.id);
        if let Some(name) = corrupt.map(|corrupt| corrupt.name).filter(|_| !audit_log.suspects(&path)) {
            audit_log.note(Event {
                group: name.group,
                index: name.id.index,
                ..Event::new(Act::Found, path, 0..0)
            })?;
        }
    }
    Ok(())
}

fn begins_catch_up(report: &RecoveryReport) -> bool {
    report.lost.iter().any(|lost| matches!(lost, Lost::Unnamed { .. } | Lost::Vote { .. }))
}

/// Quarantines the gaps of a segment, and records those that lost more than entries. Records after such a gap may be
/// discarded, so they are kept too.
fn audit_gaps(
    audit_log: &AuditLog,
    look: &StoreScan,
    old: &Unsealed,
    report: &mut RecoveryReport,
) -> Result<()> {
    let fact = &look.facts.segments[old.at];
    let Some((scan, first)) = fact.scan.as_ref().and_then(|scan| Some((scan, scan.gaps.first()?))) else {
        return Ok(());
    };
    let is_cut = begins_catch_up(report);
    let end = if is_cut { scan.offset } else { scan.gaps.last().unwrap_or(first).bytes.end };
    let path = file_name(fact.id);
    let bytes = first.bytes.start.into()..end.into();
    // A sector with unidentified records is destroyed, so the catch-up drops the intact entries after it. The peers may lack them.
    let drops_entries =
        is_cut && first.bytes.end < scan.offset && scan.gaps.iter().any(|gap| !gap.unidentified.is_empty());
    if is_cut || first.unidentified.is_empty() {
        let contents = if drops_entries { Contents::Needed } else { Contents::Expendable };
        retire_range(look, old.at, bytes.clone(), contents, report)?;
    }
    if is_cut {
        let event =
            Event::new(Act::Cut, format!("{path}: records are lost, and their groups must catch up"), bytes);
        audit_log.note(Event { position: Position(first.positions.start.0 - 1), ..event })?;
    }
    Ok(())
}

/// The byte range to quarantine before a segment's footer or header is rewritten.
fn damaged_part(fact: &SegmentFact, old: &Unsealed) -> Range<u64> {
    match (&fact.header, old.has_corrupt_footer || fact.bad_footer.is_some()) {
        (HeaderFact::Ours(_), true) => u64::from(old.ending.cut)..fact.len,
        (HeaderFact::Ours(_), false) => 0..0,
        _ => 0..fact.len,
    }
}
