//! Numbered cases, tried by many threads within a time, and what they came to.
//!
//! I own how commands and rows go through their cases ([`Piece`]) and add up what they found ([`Tally`]). (T1) Results are
//! added in the order of their numbers, so that a sum does not depend on the number of threads. I do not know what a
//! case is.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Index, IndexMut};
use std::time::{Duration, Instant};

use crashcheck_core::pool::{Progress, pool};
use serde::{Deserialize, Serialize};

/// How many findings are told.
const TOLD: usize = 10;

/// Named numbers, and the first few findings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    #[serde(flatten)]
    numbers: BTreeMap<Cow<'static, str>, u64>,
    /// Seconds taken.
    pub seconds: f64,
    /// The first few cases that are wrong.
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
        self.numbers.get_mut(name).unwrap_or_else(|| panic!("{name} is not counted here"))
    }
}

impl Tally {
    /// One that counts what these words name, and nothing else.
    #[must_use]
    pub fn of(names: &'static str) -> Self {
        Self { numbers: names.split(' ').map(|name| (name.into(), 0)).collect(), ..Self::default() }
    }

    /// Whether nothing is wrong.
    #[must_use]
    pub fn is_pass(&self) -> bool {
        self.findings.is_empty()
    }

    /// Tells a finding, unless there are enough.
    pub fn tell(&mut self, finding: String) {
        if self.findings.len() < TOLD {
            self.findings.push(finding);
        }
    }

    /// Counts a wrong case, and tells it.
    pub fn wrong(&mut self, name: &str, finding: String) {
        self[name] += 1;
        self.tell(finding);
    }

    /// Adds the findings of another, and those of its numbers that are counted here.
    pub fn add(&mut self, other: Self) {
        for (name, number) in &mut self.numbers {
            *number += other.numbers.get(name).unwrap_or(&0);
        }
        other.findings.into_iter().for_each(|finding| self.tell(finding));
    }

    /// A text with the numbers in it for their names in braces.
    #[must_use]
    pub fn text(&self, template: &str) -> String {
        let put = |text: String, (name, number): (&Cow<'_, str>, &u64)| {
            text.replace(&format!("{{{name}}}"), &number.to_string())
        };
        self.numbers.iter().fold(template.to_owned(), put)
    }
}

/// The cases that are tried in one go, and how.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    /// Threads.
    pub jobs: usize,
    /// The number of the first case; a piece goes on where an earlier one ended.
    pub first: u64,
    /// When to stop.
    pub limit: Option<Duration>,
}

impl Piece {
    /// Tries the cases of this piece, of `work` that begins at 0, and adds up what each came to; `progress` hears of
    /// each sum.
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

/// Does work on so many threads; the results in the order of the work, of each of which `progress` hears.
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

/// The seconds since then, in so many parts of each.
#[must_use]
pub fn seconds(begun: Instant, parts: f64) -> f64 {
    (begun.elapsed().as_secs_f64() * parts).round() / parts
}
