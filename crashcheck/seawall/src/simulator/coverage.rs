//! Counts what lives have reached. Only what took effect is counted, so a fault that found no file is not.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::oracle::Excuse;

/// The names and counts of one kind of event.
pub type Counts = BTreeMap<&'static str, u64>;

/// A search of this many default lives must reach each of [`OUTCOMES`] and [`REMEDIES`] once in [`RARE`] lives.
const LONG_RUN: u64 = 2_000;
const RARE: u64 = 100;
const OUTCOMES: [&str; 9] = [
    "clean",
    "whole tail",
    "torn tail",
    "interrupted rotation",
    "repaired",
    "groups blocked",
    "catch-up",
    "one member",
    "refused",
];
const REMEDIES: [&str; 8] =
    ["Repair", "Resync", "GoOnWith", "Checkpoint", "Restore", "RestoreWithVotes", "Salvage", "CatchUp"];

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

    /// The outcomes and remedies that a long run of default lives has reached too rarely to say anything about them.
    #[must_use]
    pub fn rare(&self, lives: u64) -> Vec<&'static str> {
        let outcomes = OUTCOMES.map(|name| (name, self.outcomes.get(name)));
        let remedies = REMEDIES.map(|name| (name, self.remedies.get(name)));
        let is_rare = |count: Option<&u64>| lives >= LONG_RUN && count.copied().unwrap_or(0) < lives / RARE;
        outcomes
            .into_iter()
            .chain(remedies)
            .filter(|(_, count)| is_rare(*count))
            .map(|(name, _)| name)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_run_must_reach_every_outcome() {
        let mut reached = Coverage {
            outcomes: OUTCOMES.map(|name| (name, 20)).into(),
            remedies: REMEDIES.map(|name| (name, 20)).into(),
            ..Coverage::default()
        };
        assert!(reached.rare(2_000).is_empty());
        reached.outcomes.insert("catch-up", 19);
        reached.remedies.remove("Salvage");
        assert_eq!(reached.rare(2_000), ["catch-up", "Salvage"]);
        assert!(reached.rare(1_999).is_empty());
    }
}
