//! The inputs of an exploration, and the raw results that its failures are classified from.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::explore::checker::{CheckerOptions, Reason};
use crate::explore::search::{Reach, Stage, Tears};
use crate::trace::crash_states::Loss;
use crashcheck_console::names;
use crashcheck_core::profile::{Profile, Unit};

/// How much longer than its time a run may wait for answers.
pub const GRACE: Duration = Duration::from_secs(1);

/// What is explored, and how far.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    /// The recording's file.
    #[serde(with = "names::as_text")]
    pub trace: PathBuf,
    /// Where states are shown.
    #[serde(with = "names::as_text")]
    pub at: PathBuf,
    /// How states are checked.
    pub checker: CheckerOptions,
    /// What order the file system keeps.
    pub profile: Profile,
    /// How big a unit is that is lost as a whole.
    pub unit: Unit,
    /// How far the search goes.
    pub reach: Reach,
    /// The first cut: crashes before it are not tried.
    pub from: usize,
    /// How long all of it may take; without it and without `states`, until the stages are done.
    pub time: Option<Duration>,
    /// How many states are checked.
    pub states: Option<u64>,
    /// How many of the states an earlier run has checked, in the same order.
    pub resume: u64,
    /// Whether the first failure ends it.
    pub fail_fast: bool,
    /// How many workers.
    pub jobs: usize,
    /// How many of the checker's own recoveries are explored.
    pub nested: usize,
}

impl Options {
    /// All states in which one operation is lost, and no bound: what else is wanted is set after that.
    #[must_use]
    pub fn new(trace: PathBuf, at: PathBuf, checker: CheckerOptions) -> Self {
        Self {
            trace,
            at,
            checker,
            profile: Profile::PosixStrict,
            unit: Unit::Sector,
            reach: Reach { omissions: 1, tears: Tears::None, seed: 1 },
            from: 0,
            time: None,
            states: None,
            resume: 0,
            fail_fast: false,
            jobs: 1,
            nested: 0,
        }
    }
}

/// A state that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The state.
    pub loss: Loss,
    /// What the checker said.
    pub reason: Reason,
    /// The state's hash, as in [`Met`](crate::explore::search::Met).
    pub state: u128,
}

/// What is kept of the states that were checked.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The first failures.
    pub failures: Vec<Failure>,
    /// The states in which nothing is lost, by cut.
    pub boundaries: BTreeMap<usize, u128>,
    /// How many were checked of each stage.
    pub stages: BTreeMap<Stage, u64>,
    /// The first of each stage that passed, by number; kept only if their recoveries are to be explored.
    pub passed: BTreeMap<Stage, BTreeMap<u64, Loss>>,
}
