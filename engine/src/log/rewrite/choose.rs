//! The policy that picks the segments to rewrite next. Does no I/O.
//!
//! - The sources are adjacent. A segment overrides what lower ones list from its first index on, so no live
//!   segment may remain between them.
//! - Their live entries fit in one segment.
//! - The output is not sparse until more of its entries are dropped, so rewriting terminates.

use std::ops::Range;

use seawall_format::merged::Merged;

use crate::types::options::MergePolicy;

/// Bounds the neighbours that join one rewrite: half of this on each side.
const SOURCES: usize = 64;

/// A sealed segment with live entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct RewriteCandidate {
    /// The file's length.
    pub len: u64,
    /// Lower and upper bounds on the size of its live entries.
    pub least: u64,
    pub most: u64,
    /// The estimated size of the entries that will not be dropped soon.
    pub lasting: u64,
    /// Whether it is readable and not pinned.
    pub movable: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Nothing,
    /// Rewrite these candidates into one segment.
    Merge(Range<usize>),
    /// The smallest useful rewrite needs this many free bytes.
    OutOfSpace(u64),
    /// This candidate is sparse, but cannot be rewritten.
    Held(usize),
}

/// Chooses among all live segments, given oldest first. `free` is the free disk space in bytes.
pub(super) fn choose(all: &[RewriteCandidate], policy: &MergePolicy, merged: Merged, free: u64) -> Choice {
    let allowed = |live: u64| (live as f64 * policy.amplification) as u64;
    let (len, live) = all.iter().fold((0, 0), |(len, live), c| (len + c.len, live + c.least));
    if len <= allowed(live).max(live.saturating_add(policy.dead_bytes)) {
        return Choice::Nothing;
    }
    // A segment is sparse only if a rewrite would shrink it, so the output of a rewrite is not.
    let is_sparse = |c: &RewriteCandidate| {
        c.len > allowed(c.least).saturating_add(merged.bound(0)).max(merged.bound(c.most))
    };
    let fits = |live: u64| merged.bound(live) <= free.min(merged.size - 1);
    // A segment that grew with the state may hold more than the output can.
    let sparse =
        || all.iter().enumerate().filter(|(_, c)| is_sparse(c) && merged.bound(c.most) < merged.size);
    let movable = || sparse().filter(|(_, c)| c.movable);
    let Some((at, emptiest)) = movable().filter(|(_, c)| fits(c.most)).max_by_key(|(_, c)| c.len - c.most)
    else {
        let needed = movable().map(|(_, c)| merged.bound(c.most)).min();
        let held = sparse().next().map_or(Choice::Nothing, |(at, _)| Choice::Held(at));
        return needed.map_or(held, Choice::OutOfSpace);
    };
    let (mut live, mut lasting) = (emptiest.most, emptiest.lasting);
    // Include a neighbour that is nearly as sparse. Include a dense one only if the output stays small and
    // its long-lived data grows by half, so that an entry is not copied again by every rewrite.
    let mut takes = |c: &&RewriteCandidate| {
        let is_small = live + c.len < merged.size / 4 && c.lasting <= 2 * lasting.max(merged.bound(0));
        let is_as_empty = is_sparse(c) && c.most <= emptiest.most + merged.size / 8;
        let takes = c.movable && (is_small || is_as_empty) && fits(live + c.most);
        if takes {
            (live, lasting) = (live + c.most, lasting + c.lasting);
        }
        takes
    };
    let later = all[at + 1..].iter().take(SOURCES / 2).take_while(&mut takes).count();
    let earlier = all[..at].iter().rev().take(SOURCES / 2).take_while(&mut takes).count();
    Choice::Merge(at - earlier..at + 1 + later)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MERGED: Merged = Merged { size: 64 << 20, unit: 4096 };

    fn candidate(len: u64, live: u64) -> RewriteCandidate {
        RewriteCandidate { len, least: live, most: live, lasting: live, movable: true }
    }

    /// Rewrites until nothing is due, and returns the bytes moved.
    fn settle(all: &mut Vec<RewriteCandidate>) -> u64 {
        let mut moved = 0;
        while let Choice::Merge(sources) = choose(all, &MergePolicy::default(), MERGED, u64::MAX) {
            let live = all[sources.clone()].iter().map(|c| c.most).sum();
            assert!(MERGED.bound(live) < MERGED.size);
            all.splice(sources, [candidate(MERGED.bound(live), live)]);
            moved += live;
        }
        moved
    }

    proptest! {
        #[test]
        fn rewriting_bounds_disk_usage(shares in proptest::collection::vec((0..26u32, 1..=100u64), 1..80)) {
            let lives = shares.iter().map(|(shift, percent)| (MERGED.size >> shift) * percent / 100);
            let mut all: Vec<_> = lives.clone().map(|live| candidate(MERGED.size, live)).collect();
            settle(&mut all);
            let (len, live) = (all.iter().map(|c| c.len).sum::<u64>(), lives.sum::<u64>());
            let bound = 2 * live + all.len() as u64 * MERGED.bound(0);
            prop_assert!(len <= bound.max(live + MergePolicy::default().dead_bytes));
        }
    }

    #[test]
    fn a_slow_group_is_moved_a_few_times_into_a_few_files() {
        let (mut all, mut moved, each) = (Vec::new(), 0, 100_000);
        for _ in 0..10_000 {
            all.push(candidate(MERGED.size, each));
            moved += settle(&mut all);
        }
        assert!(moved < 8 * 10_000 * each && all.len() < 100, "{moved} bytes into {} files", all.len());
    }

    #[test]
    fn short_lived_entries_do_not_cause_a_dense_neighbour_to_be_rewritten() {
        let (dense, sparse) = (candidate(MERGED.bound(8 << 20), 8 << 20), candidate(MERGED.size, 6 << 20));
        let choice = |next| choose(&[dense, next], &MergePolicy::default(), MERGED, u64::MAX);
        assert_eq!(choice(sparse), Choice::Merge(0..2));
        assert_eq!(choice(RewriteCandidate { lasting: 1 << 20, ..sparse }), Choice::Merge(1..2));
    }

    #[test]
    fn a_rewrite_never_spans_an_unmovable_segment_or_exceeds_free_space() {
        let sparse = candidate(MERGED.size, 1000);
        let held = RewriteCandidate { movable: false, ..sparse };
        let choice = |all: &[RewriteCandidate], free| choose(all, &MergePolicy::default(), MERGED, free);
        assert_eq!(choice(&[sparse, held, sparse, sparse], u64::MAX), Choice::Merge(2..4));
        assert_eq!(choice(&[held], u64::MAX), Choice::Held(0));
        assert_eq!(choice(&[sparse, sparse], MERGED.bound(1000)), Choice::Merge(1..2));
        assert_eq!(choice(&[sparse], 0), Choice::OutOfSpace(MERGED.bound(1000)));
    }
}
