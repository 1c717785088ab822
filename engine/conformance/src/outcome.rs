//! The results of test cases. A case that panics counts as failed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;

/// Why a case did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The store violated the contract.
    Failed(String),
    /// The case was skipped, because this store or this machine does not support it.
    NotMeasured(String),
}

impl From<String> for Miss {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

impl From<&str> for Miss {
    fn from(reason: &str) -> Self {
        Self::Failed(reason.to_owned())
    }
}

/// The result of one case.
pub type Verdict = Result<(), Miss>;

/// A case that a store did not pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Missed {
    /// The case.
    pub case: String,
    /// What was observed, or why the case was skipped.
    pub reason: String,
}

/// The results of all cases for one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// Cases that ran.
    pub cases: usize,
    /// Cases that passed.
    pub passed: usize,
    /// Cases that failed.
    pub failed: Vec<Missed>,
    /// Cases that were skipped. They are not counted in `cases`.
    pub not_measured: Vec<Missed>,
}

impl Tally {
    /// Runs a case and counts it; a panic fails it.
    pub fn run(&mut self, case: impl Into<String>, run: impl FnOnce() -> Verdict) {
        let case = case.into();
        match caught(run).unwrap_or_else(|panic| Err(Miss::Failed(panic))) {
            Ok(()) => {
                self.cases += 1;
                self.passed += 1;
            }
            Err(Miss::Failed(reason)) => {
                self.cases += 1;
                self.failed.push(Missed { case, reason });
            }
            Err(Miss::NotMeasured(reason)) => self.not_measured.push(Missed { case, reason }),
        }
    }

    /// Adds the results of another tally, with `kind` as a prefix of their names.
    pub fn add(&mut self, kind: &str, other: Self) {
        let named = |missed: Vec<Missed>| {
            missed
                .into_iter()
                .map(|m| Missed { case: format!("{kind}: {}", m.case), ..m })
                .collect::<Vec<_>>()
        };
        self.cases += other.cases;
        self.passed += other.passed;
        self.failed.extend(named(other.failed));
        self.not_measured.extend(named(other.not_measured));
    }
}

/// Runs a closure, and turns a panic into an error with the panic's message.
///
/// # Errors
/// If it panics.
pub fn caught<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        format!("panicked: {}", text.unwrap_or("without a message"))
    })
}
