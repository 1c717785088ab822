//! Random scenarios that combine features: generation, text form, search and reduction.
//!
//! The sequences of [`generate`](seawall_check::generate) use one feature at a time and explore crash states. A scenario
//! explores none. It spends its time on longer runs that mix a mirror, segment rewrites, transfers, backups,
//! corruption and restarts, that keep handles open across those changes, and that read in the middle of other
//! operations. After each step the store is compared with the [model](seawall_check::oracle), and each operation must
//! stay within a budget of bytes read and written.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use seawall::MirrorMode;

use seawall_check::panics::within;
use seawall_check::random::Random;
use seawall_check::{list, table};

mod cost;
mod damage;
mod disks;
mod handles;
mod overlap;
mod run;
mod steps;

/// A scenario that takes longer is reported as a deadlock.
const TIME_LIMIT: Duration = Duration::from_secs(120);

table! {
    /// What a step does. Each kind has a name and a weight in the generator.
    pub(crate) enum Kind: (&'static str, u64) {
        /// Appends a batch of entries.
        Append = ("append", 8),
        /// Saves a higher vote.
        Vote = ("vote", 1),
        /// Sets or deletes an application record, alone or with an entry.
        Record = ("record", 3),
        /// Removes the entries that are not committed, or the last one.
        Truncate = ("truncate", 2),
        /// Publishes a snapshot, and perhaps compacts up to it.
        Publish = ("publish", 5),
        /// Installs a snapshot through a writer.
        Install = ("install", 2),
        /// Installs a snapshot that a peer sends.
        Transfer = ("transfer", 2),
        /// Removes a group, and perhaps creates it again.
        Remove = ("remove", 4),
        /// Creates many small groups, or removes them.
        Crowd = ("crowd", 1),
        /// Seals the active segment.
        Seal = ("seal", 4),
        /// Rewrites the segments that are mostly dead.
        Rewrite = ("rewrite", 6),
        /// Recycles segments and removes retired snapshots.
        Maintain = ("maintain", 2),
        /// Resynchronises a mirror.
        Resync = ("resync", 1),
        /// Reads single entries, and scrubs.
        Scrub = ("scrub", 1),
        /// Takes a backup and writes it at once.
        Backup = ("backup", 1),
        /// Opens a handle and keeps it.
        Hold = ("hold", 7),
        /// Uses the handles of a group.
        Use = ("use", 3),
        /// Corrupts a run of entries, on one disk or on all.
        CorruptEntries = ("corrupt-entries", 2),
        /// Corrupts a file of a snapshot during a restart.
        CorruptSnapshot = ("corrupt-snapshot", 2),
        /// Repairs a group with a peer's copy.
        Repair = ("repair", 2),
        /// Closes or drops the engine, and opens it again.
        Restart = ("restart", 2),
        /// Releases all handles and checks that no unreferenced file is left.
        Audit = ("audit", 1),
    }
}

impl Kind {
    /// Whether a second thread may read in the middle of such a step.
    fn allows_overlap(self) -> bool {
        use Kind::{Append, Maintain, Publish, Remove, Repair, Resync, Rewrite, Seal, Transfer};
        matches!(self, Append | Publish | Transfer | Remove | Seal | Rewrite | Maintain | Resync | Repair)
    }
}

/// One step of a scenario. Any step is valid in any state, so steps can be removed freely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// What is done.
    pub kind: Kind,
    /// Selects the group and the variant.
    pub salt: u8,
    /// Selects when and how a second thread reads during the step, if one does.
    pub overlap: Option<u8>,
}

/// A store layout and the steps that run on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scenario {
    /// The mode of the mirror, or `None` for a single directory.
    pub mirror: Option<MirrorMode>,
    /// The steps.
    pub steps: Vec<Step>,
}

const LAYOUTS: [(&str, Option<MirrorMode>); 4] = [
    ("single", None),
    ("both", Some(MirrorMode::Both)),
    ("either", Some(MirrorMode::Either)),
    ("standby", Some(MirrorMode::Standby)),
];

/// A check that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The name of the check.
    pub check: &'static str,
    /// What happened.
    pub text: String,
}

type Checked<T = ()> = Result<T, Failure>;

fn ensure(holds: bool, check: &'static str, text: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Failure { check, text: text() }) }
}

/// The result of a call that has no reason to fail.
fn must<T>(doing: &str, result: Result<T, impl fmt::Display>) -> Checked<T> {
    result.map_err(|e| Failure { check: "unexpected error", text: format!("{doing}: {e}") })
}

impl Scenario {
    /// The scenario of a seed and a number. It leaves out a random quarter of the kinds, so that rare mixes occur.
    #[must_use]
    pub(crate) fn generate(seed: u64, number: u64) -> Self {
        let mut random = Random::new(Random::new(seed).next() ^ number);
        let mirror = random.pick(&LAYOUTS).1;
        let kinds = Kind::ALL.iter().filter(|kind| **kind == Kind::Append || random.below(4) > 0);
        let weighted: Vec<Kind> = kinds.flat_map(|kind| (0..kind.known().1).map(|_| *kind)).collect();
        let steps = (0..10 + random.below(25)).map(|_| {
            let kind = *random.pick(&weighted);
            let overlaps =
                kind.allows_overlap() && random.below(4) < if kind == Kind::Rewrite { 3 } else { 1 };
            Step { kind, salt: random.salt(), overlap: overlaps.then(|| random.salt()) }
        });
        Self { mirror, steps: steps.collect() }
    }

    /// Runs it and returns the checks that failed. An exceeded budget does not end the run; any other failure does.
    #[must_use]
    pub(crate) fn run(&self) -> Vec<Failure> {
        let scenario = self.clone();
        within(TIME_LIMIT, move || run::run(&scenario))
            .unwrap_or_else(|text| vec![Failure { check: "panic or deadlock", text }])
    }

    /// Removes every step and every overlap that the failure does not need.
    fn reduce(mut self, mut failure: Failure) -> (Self, Failure) {
        for at in (0..self.steps.len()).rev() {
            let (mut shorter, mut plainer) = (self.clone(), self.clone());
            shorter.steps.remove(at);
            let plainer = plainer.steps[at].overlap.take().map(|_| plainer);
            let still_fails = |candidate: Self| {
                let same = candidate.run().into_iter().find(|found| found.check == failure.check)?;
                Some((candidate, same))
            };
            if let Some(reduced) = [shorter].into_iter().chain(plainer).find_map(still_fails) {
                (self, failure) = reduced;
            }
        }
        (self, failure)
    }
}

/// The first scenario of a search in which a check failed.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// Its number.
    pub number: u64,
    /// The scenario, reduced to the steps that the failure needs.
    pub reduced: Scenario,
    /// The failure of the reduced scenario.
    pub failure: Failure,
}

/// Runs the first `count` scenarios of a seed. Calls `found` once for each check that fails, and returns in how many
/// scenarios each did.
pub(crate) fn search(seed: u64, count: u64, mut found: impl FnMut(Finding)) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for number in 0..count {
        let scenario = Scenario::generate(seed, number);
        let failures: BTreeMap<_, _> = scenario.run().into_iter().rev().map(|f| (f.check, f)).collect();
        for (check, failure) in failures {
            if *counts.entry(check).and_modify(|count| *count += 1).or_insert(1) == 1 {
                let (reduced, failure) = scenario.clone().reduce(failure);
                found(Finding { number, reduced, failure });
            }
        }
    }
    counts
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.kind.known().0, self.salt)?;
        self.overlap.map_or(Ok(()), |overlap| write!(f, "+{overlap}"))
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a step: write KIND.N or KIND.N+N, with N from 0 to 255");
        let (name, numbers) = text.split_once('.').ok_or_else(invalid)?;
        let kind = *Kind::ALL.iter().find(|kind| kind.known().0 == name).ok_or_else(invalid)?;
        let (salt, overlap) = numbers.split_once('+').map_or((numbers, None), |(a, b)| (a, Some(b)));
        let number = |digits: &str| digits.parse().map_err(|_| invalid());
        Ok(Self { kind, salt: number(salt)?, overlap: overlap.map(number).transpose()? })
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (layout, _) = LAYOUTS.iter().find(|(_, mirror)| *mirror == self.mirror).ok_or(fmt::Error)?;
        write!(f, "{layout}:{}", list(&self.steps, ",", Step::to_string))
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} must begin with single:, both:, either: or standby:");
        let (layout, steps) = text.split_once(':').ok_or_else(invalid)?;
        let (_, mirror) = *LAYOUTS.iter().find(|(name, _)| *name == layout).ok_or_else(invalid)?;
        let steps = steps.split(',').filter(|step| !step.is_empty()).map(str::parse);
        Ok(Self { mirror, steps: steps.collect::<Result<_, _>>()? })
    }
}
