//! Runs numbered test cases in parallel ([`Piece`]) and sums their results ([`Tally`]).
//!
//! Results are added in case order, so the totals do not depend on the number of threads.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Index, IndexMut};
use std::time::{Duration, Instant};

use crashcheck_core::pool::{Progress, pool};
use serde::{Deserialize, Serialize};

/// The maximum number of findings that a tally keeps.
const MAX_FINDINGS: usize = 10;

/// Named counters and the first few findings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    #[serde(flatten)]
    numbers: BTreeMap<Cow<'static, str>, u64>,
    /// Seconds taken.
    pub seconds: f64,
    /// Descriptions of the first few failed cases.
    pub findings: Vec<String>,
}

impl Index<&str> for Tally {
    type Output = u64;

    fn index(&self, name: &str) -> &u64 {
        &self.numbers[name]
    }
}

impl IndexMut<&str> for Tally {
    fn index_mut(&mut self, name: &str) -> &mut u64 {
        self.numbers.get_mut(name).unwrap_or_else(|| panic!("unknown counter {name}"))
    }
}

impl Tally {
    /// Creates a tally with the given space-separated counter names.
    #[must_use]
    pub fn of(names: &'static str) -> Self {
        Self { numbers: names.split(' ').map(|name| (name.into(), 0)).collect(), ..Self::default() }
    }

    /// Returns whether there are no findings.
    #[must_use]
    pub fn is_pass(&self) -> bool {
        self.findings.is_empty()
    }

    /// Records a finding, unless the limit has been reached.
    pub fn tell(&mut self, finding: String) {
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(finding);
        }
    }

    /// Increments a counter and records a finding.
    pub fn wrong(&mut self, name: &str, finding: String) {
        self[name] += 1;
        self.tell(finding);
    }

    /// Adds a counter with this value, unless the tally has it.
    pub fn include(&mut self, name: impl Into<Cow<'static, str>>, value: u64) {
        self.numbers.entry(name.into()).or_insert(value);
    }

    /// Adds another tally's findings, and those of its counters that this tally also has.
    pub fn add(&mut self, other: Self) {
        for (name, number) in &mut self.numbers {
            *number += other.numbers.get(name).unwrap_or(&0);
        }
        other.findings.into_iter().for_each(|finding| self.tell(finding));
    }

    /// Replaces each `{name}` in the template with the value of that counter.
    #[must_use]
    pub fn text(&self, template: &str) -> String {
        let put = |text: String, (name, number): (&Cow<'_, str>, &u64)| {
            text.replace(&format!("{{{name}}}"), &number.to_string())
        };
        self.numbers.iter().fold(template.to_owned(), put)
    }
}

/// A resumable slice of a list of cases.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    /// The number of threads.
    pub jobs: usize,
    /// The number of the first case to run.
    pub first: u64,
    /// The time limit.
    pub limit: Option<Duration>,
}

impl Piece {
    /// Runs the cases of `work` from number `first` on and adds their results to `tally`, calling `progress` after
    /// each.
    pub fn run<W>(
        &self,
        tally: &mut Tally,
        work: impl Iterator<Item = W> + Send,
        each: impl Fn(u64, W) -> Tally + Sync,
        mut progress: impl FnMut(&Tally) + Send,
    ) -> Progress {
        let begun = Instant::now();
        let work = work.skip(usize::try_from(self.first).expect("64 bits"));
        let each = |number, one, _: &_| Some(each(number, one));
        let reached = pool(self.jobs, self.first, work, self.limit, each, |_, one| {
            tally.add(one);
            progress(tally);
            ControlFlow::Continue(())
        });
        tally.seconds = seconds(begun, 10.0);
        reached
    }
}

/// Maps `work` on `jobs` threads and returns the results in order, calling `progress` with each.
pub fn each<W, R: Send>(
    jobs: usize,
    work: impl Iterator<Item = W> + Send,
    one: impl Fn(W) -> R + Sync,
    mut progress: impl FnMut(&R) + Send,
) -> Vec<R> {
    let mut results = Vec::new();
    let each = |_, item, _: &_| Some(one(item));
    pool(jobs, 0, work, None, each, |_, result| {
        progress(&result);
        results.push(result);
        ControlFlow::Continue(())
    });
    results
}

/// Returns the elapsed seconds, rounded to `1 / parts`.
#[must_use]
pub fn seconds(begun: Instant, parts: f64) -> f64 {
    (begun.elapsed().as_secs_f64() * parts).round() / parts
}
