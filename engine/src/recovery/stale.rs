//! Detects truncated entries that reappear because the segment that overwrote them is missing.
//!
//! A missing segment leaves no gap if an older one lists the same indexes. Later segments record the term
//! that they continue from, so a mismatch reveals the loss. This relies on Raft's Log Matching property
//! (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", section 5.3). Reads no file.

use std::collections::BTreeMap;

use seawall_format::record::{Kind, Name};
use seawall_format::types::{GroupId, Incarnation, Index, LogId, Term};

use super::facts::{Facts, SegmentFact};
use super::verdict::{Verdict, entries_above};
use crate::state::index::Location;
use crate::types::report::Lost;

/// For each group, the entries up to the last index at which a later segment records a different term.
pub(super) fn stale(facts: &Facts, verdict: &Verdict) -> Vec<Lost> {
    let (above, mut stale) = (entries_above(&verdict.above), BTreeMap::new());
    for fact in &facts.segments[..=verdict.newest] {
        for (id, incarnation, LogId { index, term }) in known(fact) {
            let Some(Location::Sealed(found, segment, _)) = verdict.index.locate(id, index) else { continue };
            if found.id.term == term || segment >= fact.id || found.incarnation != incarnation {
                continue;
            }
            let is_overwritten = above.get(&(id, incarnation.0)).is_some_and(|low| *low <= index);
            let group =
                verdict.after.get(&id).filter(|group| group.incarnation == incarnation && !is_overwritten);
            if let Some(group) = group.filter(|group| (group.first()..=group.last.index).contains(&index)) {
                let (_, last) = stale.entry(id).or_insert((group.first(), index));
                *last = index.max(*last);
            }
        }
    }
    stale.into_iter().map(|(group, (from, to))| Lost::Entries { group, from, to, term: None }).collect()
}

/// Entry IDs that were in the log while this segment was being written.
pub(crate) fn known(fact: &SegmentFact) -> impl Iterator<Item = (GroupId, Incarnation, LogId)> {
    let before = |name: &Name, term: Term| {
        Some((name.group, name.incarnation, LogId { index: Index(name.id.index.0.checked_sub(1)?), term }))
    };
    let runs = fact.footer.iter().flat_map(|footer| &footer.runs);
    let walked =
        fact.scan.iter().filter_map(|scan| Some((&scan.state_header.as_ref()?.groups, &scan.frames)));
    let names =
        walked.clone().flat_map(|(_, frames)| frames).flat_map(|frame| &frame.items).map(|item| &item.name);
    let states = fact.state.iter().chain(walked.map(|(groups, _)| groups)).flatten();
    states
        .map(|(id, group)| (*id, group.incarnation, group.last))
        .chain(runs.filter_map(move |run| before(&run.name, run.term_before()?)))
        .chain(
            names
                .filter(|name| name.kind == Kind::Truncate)
                .filter_map(move |name| before(name, name.id.term)),
        )
}
