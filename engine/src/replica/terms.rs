//! Where the terms of a group's committed log began and ended. Does no I/O.
//!
//! A member that returns is admitted if the term of its last committed entry went on at least that far. The log shows that only until
//! it is compacted, so the terms are recorded, back to the member that lags most.

use std::cmp::Reverse;

use seawall_format::record::{put_varint, take_varint};

use super::history::FIRST_ENTRY;
use crate::failpoints::capacity;

/// The record that holds them, as varints: the history id or 0, [`Terms::forgotten_to`], and three for each run.
pub(super) const KEY: &[u8] = b"seawall/history/terms";
/// This many of the newest runs are kept even if no member needs them: the present one, and eight that have ended.
const NEWEST: usize = 9;
/// Of the others, the oldest are kept. A member that stays away needs the same run however many follow.
const MAX_OLDER: usize = 56;

/// The first index, the last index and the term of consecutive entries.
pub(super) type Run = (u64, u64, u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Terms {
    /// The last index of any run that was dropped. A run that is missing after it was never recorded.
    pub forgotten_to: u64,
    /// Newest first.
    pub runs: Vec<Run>,
}

/// The runs of both lists, newest first, with one for each term.
pub(super) fn join(one: &[Run], other: &[Run]) -> Vec<Run> {
    let mut all = [one, other].concat();
    all.sort_unstable_by_key(|(.., term)| Reverse(*term));
    all.dedup_by(|(first, last, term), kept| {
        let is_same_term = *term == kept.2;
        if is_same_term {
            *kept = (kept.0.min(*first), kept.1.max(*last), *term);
        }
        is_same_term
    });
    all
}

/// The index and the term of each entry of a log that only blank entries follow, newest first. The log has these runs, and ends at
/// `end`. Both Raft libraries begin each term with a blank entry, so an entry is blank if the one before it is known to have ended a term.
pub(super) fn since_last_write(runs: &[Run], end: (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
    std::iter::successors(Some(end), |&(index, term)| {
        let (_, last, earlier) =
            runs.iter().find(|(_, last, earlier)| last + 1 == index && *earlier < term)?;
        Some((*last, *earlier))
    })
}

impl Terms {
    /// Adds committed runs, and drops those that no member needs. Each member has committed up to `floor`.
    pub(super) fn with(&self, new: &[Run], floor: u64) -> Self {
        let mut runs = join(&self.runs, new);
        runs.retain(|(_, last, _)| *last >= FIRST_ENTRY.0);
        let mut older = runs.split_off(capacity("newest terms", 3..=NEWEST).min(runs.len()));
        // A crash may take a member's commit index back into the term before.
        let needed = older.partition_point(|(_, last, _)| *last >= floor);
        let is_lagging = runs.last().is_some_and(|(_, last, _)| *last >= floor);
        let mut dropped = older.split_off((needed + usize::from(is_lagging)).min(older.len()));
        dropped.extend(older.drain(..older.len().saturating_sub(capacity("older terms", 6..=MAX_OLDER))));
        runs.extend(older);
        let forgotten_to = dropped.iter().map(|(_, last, _)| *last).fold(self.forgotten_to, u64::max);
        Self { forgotten_to, runs }
    }

    pub(super) fn has_term(&self, term: u64) -> bool {
        self.runs.iter().any(|(.., of_run)| *of_run == term)
    }

    pub(super) fn encode(&self, history: Option<u64>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let runs = self.runs.iter().flat_map(|&(first, last, term)| [first, last - first, term]);
        for number in [history.unwrap_or(0), self.forgotten_to].into_iter().chain(runs) {
            put_varint(&mut bytes, number);
        }
        bytes
    }

    /// A record of another history counts as empty. One from before the group had an id holds in any.
    pub(super) fn decode(history: Option<u64>, mut bytes: &[u8]) -> Self {
        let mut number = || take_varint(&mut bytes);
        if number().is_none_or(|id| id != 0 && Some(id) != history) {
            return Self::default();
        }
        let forgotten_to = number().unwrap_or(0);
        let next = || {
            let first = number()?;
            Some((first, first.checked_add(number()?)?, number()?))
        };
        Self { forgotten_to, runs: std::iter::from_fn(next).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Term `n` has the entries from `10 * n` to `10 * n + 9`.
    fn after(elections: u64, floor: impl Fn(u64) -> u64) -> Terms {
        let run = |term| (10 * term, 10 * term + 9, term);
        (1..=elections).fold(Terms::default(), |terms, term| terms.with(&[run(term)], floor(10 * term)))
    }

    #[test]
    fn only_the_newest_runs_are_kept_while_all_members_follow() {
        let terms = after(100, |commit| commit);
        assert_eq!((terms.runs.len(), terms.forgotten_to), (NEWEST, 919));
    }

    #[test]
    fn the_run_of_an_absent_member_outlasts_any_number_of_elections() {
        let terms = after(1000, |commit| commit.min(205));
        assert_eq!(terms.runs.len(), NEWEST + MAX_OLDER);
        assert_eq!([18, 19, 20, 1000].map(|term| terms.has_term(term)), [false, true, true, true]);
        assert_eq!(terms.with(&terms.runs, 205), terms);
    }

    #[test]
    fn an_entry_is_blank_only_if_the_end_of_the_term_before_it_is_known() {
        let last_write = |runs, end| since_last_write(runs, end).last().unwrap();
        assert_eq!(last_write(&[(9, 9, 5), (8, 8, 3), (2, 7, 2)], (9, 5)), (7, 2));
        assert_eq!(last_write(&[(8, 9, 3), (2, 7, 2)], (9, 3)), (9, 3));
        assert_eq!(last_write(&[(2, 2, 2), (1, 1, 1)], (2, 2)), (1, 1));
        assert_eq!(last_write(&[(9, 9, 5), (2, 7, 2)], (9, 5)), (9, 5), "entry 8 is compacted");
        assert_eq!(last_write(&[], (9, 5)), (9, 5));
    }

    #[test]
    fn the_golden_record_reads_back_only_in_its_own_history() {
        let bytes = [7, 4, 9, 3, 3, 5, 3, 2];
        let terms = Terms { forgotten_to: 4, runs: vec![(9, 12, 3), (5, 8, 2)] };
        assert_eq!(terms.encode(Some(7)), bytes);
        assert_eq!(Terms::decode(Some(7), &bytes), terms);
        assert_eq!(Terms::decode(Some(8), &bytes), Terms::default());
        assert_eq!(Terms::decode(Some(8), &terms.encode(None)), terms);
    }
}
