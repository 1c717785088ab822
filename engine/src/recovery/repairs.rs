//! Identifies segment corruption that a redundant copy can repair. `apply` does the repairs.
//!
//! Bad bytes count as corruption only where a crash cannot have torn them.

use std::ops::Range;

use crate::facts::{Facts, SegmentFact};
use crate::frame::Frame;
use crate::report::Repair;
use crate::scan::Scan;
use crate::segment::{Header, HeaderFact, file_name};
use crate::types::Position;

/// The repairs that the open will make to the segments up to `newest`.
pub(super) fn repairs(facts: &Facts, newest: usize) -> Vec<Repair> {
    let mut repairs = Vec::new();
    for (at, fact) in facts.segments.iter().enumerate().take(newest + 1) {
        let Some(scan) = &fact.scan else { continue };
        let mut ranges = repairable_ranges(facts, at, newest, scan);
        // Report all repaired batches of a segment as one item.
        ranges.dedup_by_key(|(_, what)| *what);
        repairs.extend(ranges.into_iter().map(|(_, what)| Repair { file: file_name(fact.id), what }));
    }
    repairs
}

/// The report's text for a rebuilt footer or trailer.
pub(super) const FOOTER_REPAIRED: &str = "the footer, from the segment's frames";

/// The repairable byte ranges of segment `at`, each with the report's text. `scan` is that segment's scan.
pub(crate) fn repairable_ranges(
    facts: &Facts,
    at: usize,
    newest: usize,
    scan: &Scan,
) -> Vec<(Range<u64>, &'static str)> {
    let fact = &facts.segments[at];
    assert_eq!(scan.header.segment, fact.id, "the scan is of this segment");
    let unit = scan.header.unit;
    let mut ranges = Vec::new();
    let next = facts.segments.get(at + 1).filter(|_| at < newest).and_then(SegmentFact::known_header);
    // A segment without a header had no footer read. A dead segment that was being recycled may have been
    // resized, and then have got its old name back in a crash.
    let looked =
        matches!(&fact.header, HeaderFact::Ours(header) if header.size == fact.len || header.is_merged());
    if looked && fact.footer.is_none() && was_rotated(fact, next) {
        ranges.push((u64::from(scan.offset)..fact.len, FOOTER_REPAIRED));
    }
    let exposed = fact.footer.is_some() || scan.was_live();
    if exposed && !scan.header_good && !matches!(fact.header, HeaderFact::Recycled(_)) {
        ranges.push((0..u64::from(unit), "the header, from the state header"));
    }
    let unit_at = |offset: u32| u64::from(offset)..u64::from(offset + unit);
    if exposed && scan.from_twin.contains(&unit) {
        ranges.push((unit_at(unit), "the state header, from its duplicate"));
    }
    let parts = scan.rebuilt.iter().filter(|_| exposed);
    ranges.extend(parts.map(|part| (part.clone(), "a part of the state header, from parity")));
    let limit = proven(fact, scan, next);
    let twins = scan.frames.iter().filter(|f| f.header.is_twin && f.header.last() <= limit);
    let first_copy = |frame: &Frame| frame.header.offset - frame.header.twin;
    ranges.extend(twins.map(|twin| (unit_at(first_copy(twin)), "a batch, from its duplicate")));
    ranges
}

/// Whether a segment's footer must have been durable. A rotation syncs it before writing to the successor,
/// which has the same epoch, and a segment rewrite syncs it before the rename. A crash may tear any other
/// footer.
fn was_rotated(fact: &SegmentFact, next: Option<&Header>) -> bool {
    next.zip(fact.known_header())
        .is_some_and(|(next, header)| next.epoch == header.epoch || header.is_merged())
}

/// The last position of a segment that a crash cannot have torn. Above the successor's cut, recovery may have
/// overwritten frames with a footer.
pub(crate) fn proven(fact: &SegmentFact, scan: &Scan, next: Option<&Header>) -> Position {
    let watermark = fact.footer.as_ref().map_or(scan.mark(), |footer| footer.trailer.position);
    next.map_or(watermark, |next| next.cut.min(watermark))
}
