//! Finds a segment that an open can reuse when the disk is full and the reserve is gone.
//!
//! Each open starts a new segment, and recycles the old ones only after the new one is durable. An open that crashes in
//! between has used up a reserve segment, so a node in a crash loop would soon have none. The segments that those opens
//! left behind hold nothing that a later segment lacks, and the next open takes one of them.

use super::facts::{Facts, SegmentFact};
use super::verdict::Verdict;

/// The segments before the newest that no recovery can need, whatever a power loss undoes, as indexes into the facts.
pub(super) fn leftovers(facts: &Facts, verdict: &Verdict) -> Vec<usize> {
    // The high-water file is raised to a segment after that segment is durable, and before it takes any batch.
    let Some(durable) = facts.high.map(|high| high.segment) else { return Vec::new() };
    let is_superseded = |fact: &SegmentFact| fact.id < durable;
    // If placeholders have taken that segment's place, a later one that was never used has the only durable state.
    let has_durable_state = facts
        .segments
        .iter()
        .any(|fact| fact.id == durable && fact.known_header().is_some_and(|header| !header.is_merged()));
    let was_never_used = |fact: &SegmentFact| {
        has_durable_state
            && fact.id > durable
            && fact.trailer().is_none()
            && fact.scan.as_ref().is_some_and(|scan| !scan.was_live())
    };
    // The name of a rewritten segment may not be durable while its sources still exist.
    let is_source_of_rewrite = |fact: &SegmentFact| {
        let mut headers = facts.segments.iter().filter_map(SegmentFact::known_header);
        headers.any(|header| header.is_merged() && (header.previous..header.segment).contains(&fact.id))
    };
    let is_leftover = |at: &usize| {
        let fact = &facts.segments[*at];
        (is_superseded(fact) || was_never_used(fact))
            && !verdict.index.is_live(fact.id)
            && !verdict.retained.holds(fact.id)
            && !verdict.unfinished.contains(at)
            && !is_source_of_rewrite(fact)
    };
    (0..verdict.newest).filter(is_leftover).collect()
}
