//! Identifies segment corruption that a redundant copy can repair. `apply` does the repairs.
//!
//! Bad bytes count as corruption only where a crash cannot have torn them.

use std::ops::Range;

use seawall_format::frame::Frame;
use seawall_format::segment::{Header, HeaderFact, file_name};
use seawall_format::types::Position;

use super::facts::{Facts, SegmentFact};
use super::scan::Scan;
use crate::types::report::Repair;

/// A part of a segment that has a redundant copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repairable {
    Footer,
    Header,
    Start,
    StateHeader,
    StatePart,
    Batch,
    FlippedBit,
    RecordHeaders,
}

impl Repairable {
    /// The report's text.
    pub(crate) fn what(self) -> &'static str {
        match self {
            Self::Footer => "the footer, from the segment's frames",
            Self::Header => "the header, from the state header",
            Self::Start => "the header, from the footer",
            Self::StateHeader => "the state header, from its duplicate",
            Self::StatePart => "a part of the state header, from parity",
            Self::Batch => "a batch, from its duplicate",
            Self::FlippedBit => "a flipped bit in a batch's headers, from their checksum",
            Self::RecordHeaders => "the record headers of destroyed batches, from their later copies",
        }
    }
}

/// The repairs that the open will make to the segments up to `newest`.
pub(super) fn repairs(facts: &Facts, newest: usize) -> impl Iterator<Item = Repair> {
    (0..=newest).flat_map(move |at| {
        corrupt_parts(facts, at, newest)
            .into_iter()
            .map(move |part| Repair { file: file_name(facts.segments[at].id), what: part.what() })
    })
}

/// The kinds of repairable corruption in segment `at`, if it was scanned.
pub(super) fn corrupt_parts(facts: &Facts, at: usize, newest: usize) -> Vec<Repairable> {
    let ranges = facts.segments[at].scan.iter().flat_map(|scan| repairable_ranges(facts, at, newest, scan));
    let mut parts: Vec<_> = ranges.map(|(_, part)| part).collect();
    let fact = &facts.segments[at];
    parts.extend((fact.footer.is_some() && fact.header_from_trailer.is_some()).then_some(Repairable::Start));
    parts.dedup();
    parts
}

/// The repairable byte ranges of segment `at`. `scan` is that segment's scan.
pub(crate) fn repairable_ranges(
    facts: &Facts,
    at: usize,
    newest: usize,
    scan: &Scan,
) -> Vec<(Range<u64>, Repairable)> {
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
        ranges.push((u64::from(scan.offset)..fact.len, Repairable::Footer));
    }
    let exposed = fact.footer.is_some() || scan.was_live();
    if exposed && !scan.header_good && !matches!(fact.header, HeaderFact::Recycled(_)) {
        ranges.push((0..u64::from(unit), Repairable::Header));
    }
    let unit_at = |offset: u32| u64::from(offset)..u64::from(offset + unit);
    if exposed && scan.from_twin.contains(&unit) {
        ranges.push((unit_at(unit), Repairable::StateHeader));
    }
    let parts = scan.rebuilt.iter().filter(|_| exposed);
    ranges.extend(parts.map(|part| (part.clone(), Repairable::StatePart)));
    let limit = proven(fact, scan, next);
    let twins = scan.frames.iter().filter(|f| f.header.is_twin && f.header.last() <= limit);
    let first_copy = |frame: &Frame| frame.header.offset - frame.header.twin;
    ranges.extend(twins.map(|twin| (unit_at(first_copy(twin)), Repairable::Batch)));
    ranges.extend(scan.corrected.iter().map(|at| (unit_at(*at), Repairable::FlippedBit)));
    // A dead segment that was being recycled may have been shortened, which leaves a gap that nothing identifies.
    let identified = scan.gaps.iter().filter(|gap| gap.unidentified.is_empty());
    ranges.extend(
        identified.map(|gap| (gap.bytes.start.into()..gap.bytes.end.into(), Repairable::RecordHeaders)),
    );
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
