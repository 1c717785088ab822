//! Runs the lives of consecutive seeds, and groups their failures.
//!
//! The result depends on the seeds that were reached, but not on the number of threads. Only counters and one failure of each
//! kind are kept, so memory does not grow with the run.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use crashcheck_core::pool::pool;
use serde::Serialize;

use super::coverage::Coverage;
use super::known::class_of;
use super::presets::Preset;
use super::run::{Lived, run};
use crate::oracle::Finding;
use crate::tally::seconds;
use crate::{inject, number_of};

/// Which lives to run.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// How they are drawn.
    pub preset: Preset,
    /// The seed of the first. Each further life has the next seed.
    pub seed: u64,
    /// The limit on their number.
    pub lives: u64,
    /// The time after which no further life starts.
    pub limit: Option<Duration>,
    /// The number of threads.
    pub jobs: usize,
}

/// The lives that failed in one way.
#[derive(Clone, Debug, Serialize)]
pub struct Failure {
    /// The name of the [known](super::known) failure, unless it is new.
    pub known: Option<&'static str>,
    /// How many there were.
    pub lives: u64,
    /// The seed of the first.
    pub seed: u64,
    /// When the search got to it.
    pub found_after_seconds: f64,
    /// Its finding.
    #[serde(flatten)]
    pub finding: Finding,
}

/// The result of a search.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// The lives that ran.
    pub lives: u64,
    /// Those with a failure, whether new or known.
    pub failed_lives: u64,
    /// The time that they took.
    pub seconds: f64,
    /// A hash of the disk operations of all of them.
    #[serde(skip)]
    pub digest: u64,
    /// What they reached.
    #[serde(flatten)]
    pub coverage: Coverage,
    /// Their failures, in the order in which they were found.
    #[serde(skip)]
    pub failures: Vec<Failure>,
}

impl Summary {
    /// Adds the result of a life.
    pub fn add(&mut self, seed: u64, lived: Lived) {
        self.lives += 1;
        self.digest = number_of(&(self.digest, lived.digest));
        self.coverage.add(lived.coverage);
        self.failed_lives += u64::from(lived.finding.is_some());
        lived.earlier.into_iter().chain(lived.finding).for_each(|finding| self.add_failure(seed, finding));
    }

    fn add_failure(&mut self, seed: u64, finding: Finding) {
        let known = class_of(&finding).map(|known| known.name);
        let is_alike = |other: &Finding| other.check == finding.check && other.facts == finding.facts;
        match self
            .failures
            .iter_mut()
            .find(|it| it.known == known && (known.is_some() || is_alike(&it.finding)))
        {
            Some(failure) => failure.lives += 1,
            None => self.failures.push(Failure {
                known,
                lives: 1,
                seed,
                found_after_seconds: self.seconds,
                finding,
            }),
        }
    }

    /// The failures that are not known.
    pub fn new_failures(&self) -> impl Iterator<Item = &Failure> {
        self.failures.iter().filter(|failure| failure.known.is_none())
    }
}

impl Search {
    /// Runs the search, with this thread's injected bug. `progress` is called after each life, and can stop it.
    pub fn run(&self, mut progress: impl FnMut(&Summary) -> ControlFlow<()>) -> Summary {
        let begun = Instant::now();
        let bug = inject::current();
        let mut summary = Summary::default();
        let seeds = (0..self.lives).map(|number| self.seed.wrapping_add(number));
        let seeds = seeds.take_while(|_| self.limit.is_none_or(|limit| begun.elapsed() < limit));
        let each = |_, seed, _: &_| Some((seed, inject::with(bug, || run(&self.preset.life(seed)))));
        pool(self.jobs, 0, seeds, None, each, |_, (seed, lived)| {
            summary.seconds = seconds(begun, 100.0);
            summary.add(seed, lived);
            progress(&summary)
        });
        summary
    }
}
