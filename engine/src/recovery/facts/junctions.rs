//! Finds the places where a group's log changes its leader across records that are gone. Does no I/O.
//!
//! Those records were usually recycled. But they may also have been lost, and have replaced the entries before them. A log
//! manifest settles that, so this matters only for the entries that none names.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::segment::Run;
use seawall_format::types::Index;

use super::omitted::omits_entries;
use super::{SegmentFact, is_complete};

/// Replacing an entry takes a truncation and another entry.
const RECORDS_TO_REPLACE: u64 = 2;

/// Two runs of different leaders with consecutive indexes, each with the index of its segment.
pub(crate) struct Junction {
    pub before: (usize, Run),
    pub after: (usize, Run),
}

impl Junction {
    /// Whether both leaders have the same term, so that no recorded term can tell their entries apart.
    pub(crate) fn is_within_term(&self) -> bool {
        self.before.1.name.id.term == self.after.1.name.id.term
    }
}

/// The junctions of a store that follow an entry which the newest log manifest does not name.
pub(crate) fn find(segments: &[SegmentFact]) -> Vec<Junction> {
    let Some(newest) = segments.iter().rfind(|fact| is_complete(fact)) else { return Vec::new() };
    if newest.manifest().is_some() && !omits_entries(newest) {
        return Vec::new();
    }
    let is_named = |group, index| newest.manifest().is_some_and(|it| it.entry(group, index).is_some());
    let mut junctions = Vec::new();
    // Each group's runs that are not wholly truncated, with the number of records that were gone by then.
    let mut logs = BTreeMap::<_, Vec<((usize, Run), u64)>>::new();
    let mut gone = 0_u64;
    let mut end = 0;
    for (at, fact) in segments.iter().enumerate() {
        let Some(header) = fact.known_header() else { continue };
        gone = gone.saturating_add(header.cut.0.saturating_sub(end));
        for run in fact.runs() {
            let log = logs.entry((run.name.group, run.name.incarnation)).or_default();
            log.truncate(log.partition_point(|((_, earlier), _)| earlier.name.id.index < run.name.id.index));
            if let Some(&(before, gone_before)) = log.last()
                && gone - gone_before >= RECORDS_TO_REPLACE
                && before.1.last().next() >= run.name.id.index
                && !before.1.name.has_leader_of(&run.name)
                && !is_named(run.name.group, Index(run.name.id.index.0 - 1))
            {
                let junction = Junction { before, after: (at, run) };
                // An intact store has such a doubt whenever a segment between two leaders of a term was recycled. With a trimmed
                // manifest, the report only warns of it.
                let is_only_doubt = junction.is_within_term() && newest.manifest().is_some();
                junctions.extend((!is_only_doubt).then_some(junction));
            }
            log.push(((at, run), gone));
        }
        let unidentified = fact.scan.iter().flat_map(|scan| &scan.gaps).flat_map(|gap| &gap.unidentified);
        gone = unidentified.fold(gone, |gone, range| gone.saturating_add(range.end.0 - range.start.0));
        end = fact.scan.as_ref().map(|scan| scan.position).or(fact.end()).unwrap_or(header.cut).0;
    }
    junctions
}

/// The indexes of the sealed segments whose frames can settle a junction.
pub(super) fn segments_to_scan(segments: &[SegmentFact]) -> BTreeSet<usize> {
    let needed = find(segments).into_iter().filter_map(|junction| match junction {
        // Its commit index may show that the entries could not be replaced any more.
        Junction { before: (at, _), .. } if junction.is_within_term() => Some(at),
        // Releases 948f855 and 7ededbd recorded the previous term only in the state header.
        Junction { after: (at, run), .. } => (run.step == 0).then_some(at),
    });
    needed.filter(|at| segments[*at].footer.is_some()).collect()
}
