//! Detects truncated entries that reappear because their replacements are missing, where no log manifest names the entries.
//!
//! A missing segment leaves no gap if an older one lists the same indexes. Later segments record the term that they
//! continue from, so a mismatch reveals the loss. Between two leaders of one term nothing does, and the doubt counts as a
//! loss. This relies on Raft's Log Matching property (Ongaro and Ousterhout, "In Search of an Understandable Consensus
//! Algorithm", section 5.3). Reads no file.

use std::borrow::Cow;
use std::collections::BTreeSet;

use seawall_format::segment::Run;
use seawall_format::types::{GroupId, Incarnation, Index, LogId};

use super::facts::SegmentFact;
use super::facts::junctions::{self, Junction};
use super::scan::Hints;
use crate::state::index::{Index as EntryIndex, Location};

/// The indexed entries that were replaced, or may have been. So may any entry before one of them.
pub(crate) fn stale(segments: &[SegmentFact], index: &EntryIndex) -> BTreeSet<(GroupId, Index)> {
    let mut stale = BTreeSet::new();
    for fact in segments {
        for (group, incarnation, id) in known(fact) {
            let Some(Location::Sealed(found, segment, _)) = index.locate(group, id.index) else { continue };
            if found.incarnation == incarnation && found.id != id && segment < fact.id {
                stale.insert((group, id.index));
            }
        }
    }
    for Junction { before: (at, run), after: (_, next) } in
        junctions::find(segments).into_iter().filter(Junction::is_within_term)
    {
        let group = run.name.group;
        let last = Index(next.name.id.index.0 - 1);
        let commit = hints(&segments[at]).commits.get(&(group, run.name.incarnation)).copied();
        let is_indexed = matches!(index.locate(group, last), Some(Location::Sealed(_, segment, _)) if segment == segments[at].id);
        if is_indexed && commit < Some(last) {
            stale.insert((group, last));
        }
    }
    stale
}

fn hints(fact: &SegmentFact) -> Cow<'_, Hints> {
    fact.hints
        .as_deref()
        .map_or_else(|| Cow::Owned(fact.scan.as_ref().map(Hints::of).unwrap_or_default()), Cow::Borrowed)
}

/// Entry IDs that were in the log while this segment was being written.
fn known(fact: &SegmentFact) -> impl Iterator<Item = (GroupId, Incarnation, LogId)> {
    let before = |run: &Run| {
        let id = LogId { index: Index(run.name.id.index.0.checked_sub(1)?), term: run.term_before()? };
        Some((run.name.group, run.name.incarnation, id))
    };
    let of_runs = fact.footer.iter().flat_map(|footer| &footer.runs).filter_map(before);
    let of_state = fact.state.iter().flatten().map(|(id, group)| (*id, group.incarnation, group.last));
    of_runs.chain(of_state).chain(hints(fact).into_owned().entries)
}
