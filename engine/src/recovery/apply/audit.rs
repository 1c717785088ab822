//! Records in the audit log and the quarantine what an open is about to change, as far as the disk has space.

use std::io;
use std::ops::Range;

use seawall_format::segment::{HeaderFact, file_name};
use seawall_format::types::{Epoch, Position, Shape};

use crate::log::preallocate::sync_length;
use crate::metadata::audit_log::{self, Act, AuditLog, Event};
use crate::metadata::{highwater, quarantine};
use crate::recovery::facts::{Facts, SegmentFact, StoreScan};
use crate::recovery::verdict::Unsealed;
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, RecoveryReport, Tail};
use crate::vfs::{Access, DynFile, DynVfs, File};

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

/// Copies damaged bytes to the quarantine if there is space, and reports the outcome.
pub(super) fn keep_copy(
    vfs: &DynVfs,
    path: &str,
    file: &DynFile,
    bytes: Range<u64>,
    report: &mut RecoveryReport,
) -> Result<()> {
    match if_space(quarantine::keep(vfs, path, file, bytes))? {
        Some(copy) => report.quarantined.push(copy),
        None => {
            failpoint!(DamageNeedsRoom, return Err(Error::NoSpace { doing: "opening" }));
            report.warn(Some(DISK_FULL));
        }
    }
    Ok(())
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
        if report.repaired.iter().all(|repair| repair.file != name) {
            continue;
        }
        match vfs.open(name, Access::Read) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(Error::io("open", name)(e)),
            Ok(file) if file.is_empty().map_err(Error::io("stat", name))? => {}
            Ok(file) => keep_copy(vfs, name, &file, 0..u64::MAX, report)?,
        }
    }
    Ok(())
}

/// Records the torn tail and each repair in the audit log, and quarantines the corrupt bytes of segments.
pub(super) fn audit_and_quarantine(
    vfs: &DynVfs,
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
        let tail = ending.cut.into()..end.unwrap_or(0).min(fact.len);
        if begins_catch_up(report) && !tail.is_empty() {
            report.quarantined.push(quarantine::keep(vfs, &file_name(fact.id), &*look.file(*at)?, tail)?);
        }
    }
    for old in unsealed {
        audit_gaps(vfs, audit_log, look, old, report)?;
    }
    for repair in report.repaired.clone() {
        let segment = unsealed.iter().find(|old| file_name(segments[old.at].id) == repair.file);
        let bytes = match segment {
            Some(old) => damaged_part(&segments[old.at], old),
            None if SMALL.contains(&repair.file.as_str()) => 0..u64::MAX,
            None => 0..0,
        };
        if let Some(old) = segment.filter(|_| !bytes.is_empty()) {
            let file = look.file(old.at)?;
            keep_copy(vfs, &repair.file, &file, bytes.clone(), report)?;
        }
        audit_log.note(Event::new(Act::Mended, format!("{}: {}", repair.file, repair.what), bytes))?;
    }
    Ok(())
}

fn begins_catch_up(report: &RecoveryReport) -> bool {
    report.lost.iter().any(|lost| matches!(lost, Lost::Unnamed { .. } | Lost::Vote { .. }))
}

/// Quarantines the gaps of a segment, and records those that lost more than entries. Records after such a gap may be
/// discarded, so they are kept too.
fn audit_gaps(
    vfs: &DynVfs,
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
    if is_cut && first.bytes.end < scan.offset && scan.gaps.iter().any(|gap| !gap.unidentified.is_empty()) {
        // The entries after the gap may have no other copy, so a full disk fails the open.
        report.quarantined.push(quarantine::keep(vfs, &path, &*look.file(old.at)?, bytes.clone())?);
    } else if is_cut || first.unidentified.is_empty() {
        keep_copy(vfs, &path, &*look.file(old.at)?, bytes.clone(), report)?;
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
