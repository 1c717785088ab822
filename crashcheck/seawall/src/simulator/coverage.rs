//! Counts what lives have reached. Only what took effect is counted, so a fault that found no file is not.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::oracle::Excuse;

/// The names and counts of one kind of event.
pub type Counts = BTreeMap<&'static str, u64>;

/// What one life or many have reached. Its size does not depend on their number.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Coverage {
    /// The steps that ran.
    pub steps: u64,
    /// The crash states and other cases that probes checked.
    pub states: u64,
    /// The lives with each setting.
    pub features: Counts,
    /// The faults and slips.
    pub faults: Counts,
    /// The remedies that completed.
    pub remedies: Counts,
    /// The outcomes of recovery.
    pub outcomes: Counts,
    /// How often the oracle accepted a loss or an error for each reason.
    pub excuses: BTreeMap<Excuse, u64>,
    /// The opens of damaged stores that succeeded, and in which a refusal would have been a finding.
    pub strict_opens: u64,
    /// The others, by the excuse that a refusal would have had.
    pub lenient_opens: BTreeMap<Excuse, u64>,
    /// For a feature, fault or remedy, the lives in which each fault or remedy came after it.
    pub pairs: BTreeMap<&'static str, Counts>,
}

impl Coverage {
    pub(super) fn fault(&mut self, name: &'static str) {
        self.pair_with(name);
        *self.faults.entry(name).or_default() += 1;
    }

    pub(super) fn remedy(&mut self, name: &'static str) {
        self.pair_with(name);
        *self.remedies.entry(name).or_default() += 1;
    }

    pub(super) fn outcome(&mut self, name: &'static str) {
        *self.outcomes.entry(name).or_default() += 1;
    }

    fn pair_with(&mut self, later: &'static str) {
        for earlier in self.features.keys().chain(self.faults.keys()).chain(self.remedies.keys()) {
            self.pairs.entry(earlier).or_default().insert(later, 1);
        }
    }

    /// The pairs of things that were each reached, but never in this order in one life.
    #[must_use]
    pub fn missing_pairs(&self) -> BTreeSet<(&'static str, &'static str)> {
        let events = || self.faults.keys().chain(self.remedies.keys()).copied();
        let firsts = self.features.keys().copied().chain(events());
        let all = firsts.flat_map(|earlier| events().map(move |later| (earlier, later)));
        all.filter(|(earlier, later)| self.pairs.get(earlier).is_none_or(|it| !it.contains_key(later)))
            .collect()
    }

    /// Adds what another life has reached.
    pub fn add(&mut self, other: Self) {
        self.steps += other.steps;
        self.states += other.states;
        add_counts(&mut self.features, other.features);
        add_counts(&mut self.faults, other.faults);
        add_counts(&mut self.remedies, other.remedies);
        add_counts(&mut self.outcomes, other.outcomes);
        add_counts(&mut self.excuses, other.excuses);
        self.strict_opens += other.strict_opens;
        add_counts(&mut self.lenient_opens, other.lenient_opens);
        for (earlier, counts) in other.pairs {
            add_counts(self.pairs.entry(earlier).or_default(), counts);
        }
    }
}

fn add_counts<K: Ord>(sum: &mut BTreeMap<K, u64>, counts: BTreeMap<K, u64>) {
    counts.into_iter().for_each(|(name, count)| *sum.entry(name).or_default() += count);
}
