//! Exploration statistics. Merging counters gives the same totals in any order.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasherDefault;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "serde")]
use serde::Serialize;

use crate::state::Fold;

/// The counters of one run or of many.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize))]
pub struct Counters {
    /// Runs explored to completion.
    pub runs: u64,
    /// Crash points, including those in recoveries, with a state that the previous one did not cover.
    pub cuts: u64,
    /// Choices generated, including duplicates.
    pub generated: u64,
    /// States checked, deduplicated within each run by contents, history and exposed state.
    pub distinct: u64,
    /// Distinct states from a crash during or just after a recovery.
    pub nested: u64,
    /// Distinct states with a torn unit.
    pub torn: u64,
    /// Choices skipped because their state was already checked.
    pub skipped_duplicate: u64,
    /// Calls to the subject: `distinct`, plus rechecks of states whose recovery had to be explored further.
    pub checks: u64,
    /// States with a violation that the application would not have noticed.
    pub silent: u64,
    /// States in which the subject reported a fault that did not occur.
    pub false_alarms: u64,
    /// States on which the subject panicked.
    pub panics: u64,
    /// Violations by property.
    pub violations: BTreeMap<&'static str, u64>,
    /// Where the bounds made the exploration non-exhaustive.
    pub cut_bounds: CutBounds,
}

/// Counts the places where the bounds made the exploration non-exhaustive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(Serialize))]
pub struct CutBounds {
    /// Crash points with more free micro-operations than [`Bounds::max_subset_units`](crate::choices::Bounds).
    pub wide_cuts: u64,
    /// The largest number of free micro-operations at any crash point.
    pub most_free: u64,
    /// Crash points with more than [`MAX_FREE`](crate::id::MAX_FREE), where the newest were treated as lost.
    pub truncated_cuts: u64,
    /// Torn states combined only with all or none of the other micro-operations.
    pub torn_partly: u64,
}

impl Counters {
    /// Adds another run's counters.
    pub fn merge(&mut self, other: &Self) {
        self.runs += other.runs;
        self.cuts += other.cuts;
        self.generated += other.generated;
        self.distinct += other.distinct;
        self.nested += other.nested;
        self.torn += other.torn;
        self.skipped_duplicate += other.skipped_duplicate;
        self.checks += other.checks;
        self.silent += other.silent;
        self.false_alarms += other.false_alarms;
        self.panics += other.panics;
        for (property, count) in &other.violations {
            *self.violations.entry(property).or_default() += count;
        }
        let (bounds, others) = (&mut self.cut_bounds, &other.cut_bounds);
        bounds.wide_cuts += others.wide_cuts;
        bounds.most_free = bounds.most_free.max(others.most_free);
        bounds.truncated_cuts += others.truncated_cuts;
        bounds.torn_partly += others.torn_partly;
    }

    /// Returns whether every subset of the free micro-operations was tested at every crash point.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.cut_bounds.wide_cuts == 0 && self.cut_bounds.truncated_cuts == 0
    }
}

/// A bounded, thread-safe set for counting distinct states across runs.
#[derive(Debug)]
pub struct Seen {
    shards: Vec<Mutex<HashSet<u128, BuildHasherDefault<Fold>>>>,
    per_shard: usize,
    full: AtomicBool,
}

const SHARDS: usize = 64;

impl Seen {
    /// Creates a set that holds at most `most` states, rounded up to a multiple of 64.
    #[must_use]
    pub fn new(most: usize) -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Self { shards, per_shard: most.div_ceil(SHARDS), full: AtomicBool::new(false) }
    }

    /// Adds a state, unless its shard is full.
    pub(crate) fn insert(&self, key: u128) {
        // The sets hash the key's low half, so select the shard with the high half.
        let shard = usize::try_from(key >> 122).expect("six bits");
        let mut shard = self.shards[shard].lock().expect("the lock is not poisoned");
        if shard.len() < self.per_shard {
            shard.insert(key);
        } else if !shard.contains(&key) {
            self.full.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the number of distinct states, and whether that count is exact.
    #[must_use]
    pub fn distinct(&self) -> (usize, bool) {
        let sizes = self.shards.iter().map(|s| s.lock().expect("the lock is not poisoned").len());
        (sizes.sum(), !self.full.load(Ordering::Relaxed))
    }
}
