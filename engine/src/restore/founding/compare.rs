//! Finds the most advanced of several stores, and what a founding from that one alone would lose.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use seawall_format::types::{GroupId, Index, LogId};

use super::{RawFounding, snapshot_group};
use crate::types::error::{Error, Result};
use crate::types::salvage_report::{SalvageReport, SalvagedGroup};

/// The result of [`Founding::compare`](crate::Founding::compare).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The position of the most advanced candidate in the list.
    pub best: usize,
    /// The entries that the best candidate does not keep, and that may have been acknowledged: some candidate knows them to be
    /// committed, or has them in a log that is ahead, even if that log is damaged.
    pub lost: BTreeMap<GroupId, RangeInclusive<Index>>,
}

impl RawFounding {
    pub(crate) fn compare(candidates: &[SalvageReport]) -> Result<Comparison> {
        if candidates
            .first()
            .is_none_or(|first| candidates.iter().any(|it| it.source.cluster != first.source.cluster))
        {
            return Err(Error::InvalidOption {
                option: "candidates",
                why: "must be one or more stores of one cluster",
            });
        }
        let rank = |log: &SalvagedGroup| (log.last.term, log.last.index);
        let mut furthest = BTreeMap::new();
        let mut histories = BTreeMap::new();
        for log in candidates.iter().flat_map(SalvageReport::founded_logs) {
            let last = furthest.entry(log.group).or_insert(rank(&log));
            if log.history.is_some_and(|id| *histories.entry(log.group).or_insert(id) != id) {
                let why = "come from different foundings, or one has diverged; choose among those of one history. `seawall status` shows a diverged store, which can be used alone";
                return Err(Error::InvalidOption { option: "candidates", why });
            }
            *last = rank(&log).max(*last);
        }
        let score = |report: &SalvageReport| {
            (
                report.founded_logs().filter(|log| rank(log) == furthest[&log.group]).count(),
                !report.has_loss(),
            )
        };
        let best = (0..candidates.len()).rev().max_by_key(|at| score(&candidates[*at])).unwrap_or(0);
        Ok(Comparison { best, lost: losses(&candidates[best], candidates) })
    }
}

fn losses(best: &SalvageReport, candidates: &[SalvageReport]) -> BTreeMap<GroupId, RangeInclusive<Index>> {
    let rank = |id: LogId| (id.term, id.index);
    let kept: BTreeMap<_, _> = best.founded_logs().map(|log| (log.group, log)).collect();
    let mut lost = BTreeMap::new();
    for other in candidates.iter().flat_map(SalvageReport::founded_logs) {
        let own = kept.get(&other.group);
        let last = own.map(|own| own.last).unwrap_or_default();
        let end = std::cmp::max_by_key(other.last, other.source_last, |id| rank(*id));
        // A later leader may have replaced the entries that are not known to be committed.
        let is_superseded = |own: &&SalvagedGroup| end.term > last.term.max(own.source_last.term);
        let from = own.filter(is_superseded).map_or(last.index, |own| own.commit.min(last.index)).next();
        // The stored commit index lags behind the acknowledgements.
        let to = if rank(end) > rank(last) { end.index.max(other.commit) } else { other.commit };
        if from <= to {
            let range = lost.entry(other.group).or_insert(from..=to);
            *range = from.min(*range.start())..=to.max(*range.end());
        }
    }
    lost
}

impl SalvageReport {
    /// The logs as a founding leaves them: a snapshot that is ahead of its log replaces it.
    fn founded_logs(&self) -> impl Iterator<Item = SalvagedGroup> {
        self.logs().cloned().map(|mut log| {
            let at = self.groups.binary_search_by_key(&snapshot_group(log.group), |it| it.group);
            let Some(snapshots) = at.ok().map(|at| &self.groups[at]) else { return log };
            let in_log = |index: Index| Index(index.0.saturating_sub(1));
            let covered = LogId { index: in_log(snapshots.last.index), ..snapshots.last };
            if covered.index > log.last.index || covered.term > log.last.term {
                log.last = covered;
            }
            log.commit = log.commit.max(in_log(snapshots.commit));
            log
        })
    }
}
