//! The order in which crash points are visited.
//!
//! With a server, the crash points during its client's run come before those of its start and its shutdown, except for
//! partial writes.
//!
//! Crash points are of one kind if the steps before and after them are, and the kinds take turns. Within a kind, the
//! end of the recording and the points after a note or before a sync come first: there the most is promised or
//! unsynced. The rest follow by repeated bisection from the end, so that any budget covers the recording evenly.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::ops::RangeInclusive;

use crate::trace::crash_states::MicroTrace;
use crate::trace::recording::is_sync;
use crashcheck_core::micro::Effect;
use crashcheck_core::trace::Op;

/// Crash points in sorted groups of size 1, 2, 4 and so on: first those in `first`, then the others.
pub(super) fn groups(cuts: Vec<usize>, first: &RangeInclusive<usize>) -> Vec<Vec<usize>> {
    let (first, others) = cuts.into_iter().partition(|cut| first.contains(cut));
    [doubling(first), doubling(others)].concat()
}

/// Like [`cuts`], but first comes the point after the last multi-unit overwrite of each kind. That is where a page
/// tears, and in a server's recording such points are few among many.
pub(super) fn part_cuts(micro: &MicroTrace, kinds: &[u32], range: &RangeInclusive<usize>) -> Vec<usize> {
    let overwrites = |step: usize| {
        micro.ops(step).len() > 1
            && micro.ops(step).all(|op| matches!(micro.op(op).effect, Effect::Data { .. }))
    };
    let mut met = HashSet::new();
    let last_first = range.clone().rev().filter(|cut| *cut > 0);
    let mut all: Vec<usize> =
        last_first.filter(|cut| overwrites(cut - 1) && met.insert(kinds[cut - 1])).collect();
    let first: HashSet<usize> = all.iter().copied().collect();
    all.extend(cuts(micro, kinds, range).into_iter().filter(|cut| !first.contains(cut)));
    all
}

fn doubling(mut cuts: Vec<usize>) -> Vec<Vec<usize>> {
    let mut groups = Vec::new();
    while !cuts.is_empty() {
        let mut group: Vec<usize> = cuts.drain(..cuts.len().min(1 << groups.len())).collect();
        group.sort_unstable();
        groups.push(group);
    }
    groups
}

/// Yields each crash point with the number of its earlier visits. Every round adds one group and revisits the earlier
/// ones.
pub(super) fn visits(groups: &[Vec<usize>]) -> impl Iterator<Item = (usize, usize)> {
    (0..).flat_map(move |turn| {
        let begun = groups.iter().enumerate().take(turn + 1).rev();
        begun.flat_map(move |(group, cuts)| cuts.iter().map(move |cut| (*cut, turn - group)))
    })
}

/// The crash points of a range, the likeliest to fail first.
pub(super) fn cuts(micro: &MicroTrace, kinds: &[u32], range: &RangeInclusive<usize>) -> Vec<usize> {
    let steps = &micro.steps;
    let mut cuts: Vec<usize> = range.clone().collect();
    cuts.sort_by_key(|cut| {
        let is_after_note = *cut > 0 && matches!(steps[cut - 1].op, Op::Mark(_));
        // Treat the end like a sync, since one may be missing there.
        let is_before_sync = steps.get(*cut).is_none_or(|step| is_sync(&step.op));
        (!(is_after_note || is_before_sync), (steps.len() - cut).reverse_bits())
    });
    by_turns(cuts, |cut| (cut.checked_sub(1).map(|before| kinds[before]), kinds.get(*cut).copied()))
}

/// The first of each kind, then the second of each, and so on.
pub(super) fn by_turns<T, K: Hash + Eq>(all: Vec<T>, kind: impl Fn(&T) -> K) -> Vec<T> {
    let mut met: HashMap<K, usize> = HashMap::new();
    let number = |one| {
        let nth = met.entry(kind(&one)).or_default();
        *nth += 1;
        (*nth, one)
    };
    let mut numbered: Vec<(usize, T)> = all.into_iter().map(number).collect();
    numbered.sort_by_key(|(nth, _)| *nth);
    numbered.into_iter().map(|(_, one)| one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Ino, Step, Trace};

    #[test]
    fn partial_writes_are_tried_first_where_a_page_is_overwritten() {
        let write =
            |page: u64, byte| Op::Write { ino: Ino(0), offset: page * 1024, data: [byte; 1024].into() };
        let mut ops = vec![Op::Create { path: "a".to_owned(), ino: Ino(0) }, write(0, 1), write(0, 2)];
        ops.extend((1..20).map(|page| write(page, 1)));
        let trace = Trace { steps: ops.into_iter().map(Step::from).collect(), ..Trace::default() };
        let micro = MicroTrace::new(&trace, Profile::PosixStrict, Unit::Sector);
        let mut order = part_cuts(&micro, &[0; 22], &(0..=22));
        assert_eq!(order[0], 3);
        order.sort_unstable();
        assert_eq!(order, (0..=22).collect::<Vec<_>>(), "each crash point is there once");
    }

    #[test]
    fn crash_points_are_ordered_by_priority_kind_and_bisection() {
        let create = Op::Create { path: "a".to_owned(), ino: Ino(0) };
        let write = |at| Op::SetLen { ino: Ino(0), len: at };
        let mut ops = vec![create];
        ops.extend((1..8).map(write));
        ops.extend([Op::SyncAll { ino: Ino(0) }, Op::Mark(0)]);
        let trace = Trace { steps: ops.into_iter().map(Step::from).collect(), ..Trace::default() };
        let micro = MicroTrace::new(&trace, Profile::PosixStrict, Unit::Sector);
        let kinds = [&[1][..], &[2; 7], &[3, 4]].concat();
        // After the acknowledgement, before the sync, one of each other kind, then the rest by bisection.
        assert_eq!(cuts(&micro, &kinds, &(0..=10)), [10, 8, 2, 0, 9, 1, 6, 4, 5, 7, 3]);
        assert_eq!(cuts(&micro, &kinds, &(8..=10)), [10, 8, 9]);
        let all = cuts(&micro, &kinds, &(0..=10));
        assert_eq!(groups(all.clone(), &(3..=5))[..3], [vec![4], vec![3, 5], vec![10]]);
        let groups = groups(all, &(0..=10));
        assert_eq!(groups, [vec![10], vec![2, 8], vec![0, 1, 6, 9], vec![3, 4, 5, 7]]);
        let first: Vec<_> = visits(&groups[..2]).take(7).collect();
        assert_eq!(first, [(10, 0), (2, 0), (8, 0), (10, 1), (2, 1), (8, 1), (10, 2)]);
    }
}
