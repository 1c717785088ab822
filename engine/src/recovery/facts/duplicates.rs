//! Verifies the entries that have a second copy in a segment which the open is about to recycle.
//!
//! Such a segment is the source of an interrupted rewrite, or was put back by an operator. Its copy may be the only intact one.

use std::collections::BTreeMap;

use seawall_format::types::{SegmentId, Shape};

use super::{SegmentFact, StoreScan, is_complete, scan_with};
use crate::types::error::Result;

impl StoreScan {
    pub(crate) fn verify_duplicated(&mut self, shape: &Shape) -> Result<()> {
        for at in duplicated(&self.facts.segments) {
            let SegmentFact { id, known_durable, checksums, .. } = self.facts.segments[at];
            let verified = scan_with(&*self.file(at)?, id, shape, known_durable, true, checksums)?;
            self.facts.segments[at].corrupt_payloads = verified.corrupt_payloads;
        }
        Ok(())
    }
}

/// The sealed segments that may share entries with an obsolete one, as indexes into `segments`.
fn duplicated(segments: &[SegmentFact]) -> Vec<usize> {
    let Some(newest) = segments.iter().rposition(is_complete) else { return Vec::new() };
    let is_unlisted =
        |fact: &SegmentFact| segments[newest].manifest().is_some_and(|it| it.lineage.excludes(fact.id));
    let mut spans = BTreeMap::new();
    for run in segments[..newest].iter().filter(|fact| is_unlisted(fact)).flat_map(SegmentFact::runs) {
        let (first, last) = spans.entry(run.name.group).or_insert((run.name.id.index, run.last()));
        *first = run.name.id.index.min(*first);
        *last = run.last().max(*last);
    }
    let overlaps_unlisted = |fact: &SegmentFact| {
        !spans.is_empty()
            && fact.runs().any(|run| {
                spans
                    .get(&run.name.group)
                    .is_some_and(|(first, last)| *first <= run.last() && run.name.id.index <= *last)
            })
    };
    let follows_its_source = |at: usize| {
        let header = segments[at].known_header().filter(|it| it.is_merged() && it.previous != SegmentId(0));
        header.zip(segments[..at].last()).is_some_and(|(header, before)| before.id >= header.previous)
    };
    let in_use = (0..newest).filter(|at| segments[*at].footer.is_some() && !is_unlisted(&segments[*at]));
    in_use.filter(|at| follows_its_source(*at) || overlaps_unlisted(&segments[*at])).collect()
}
