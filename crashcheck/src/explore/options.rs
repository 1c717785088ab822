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

/// How long past its time budget a run may wait for checkers to finish.
pub const GRACE: Duration = Duration::from_secs(1);

/// What is explored, and how far.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    /// The recording's file.
    #[serde(with = "names::as_text")]
    pub trace: PathBuf,
    /// The directory over which states are mounted.
    #[serde(with = "names::as_text")]
    pub at: PathBuf,
    /// How states are checked.
    pub checker: CheckerOptions,
    /// The ordering guarantees to assume.
    pub profile: Profile,
    /// The size of an atomic write.
    pub unit: Unit,
    /// How far the search goes.
    pub reach: Reach,
    /// The first crash point to try.
    pub from: usize,
    /// The total time budget. With neither this nor `states`, the run ends after the systematic stages.
    pub time: Option<Duration>,
    /// How many states are checked.
    pub states: Option<u64>,
    /// How many states to skip, because an earlier run checked them.
    pub resume: u64,
    /// Whether the first failure ends it.
    pub fail_fast: bool,
    /// How many workers.
    pub jobs: usize,
    /// How many of the checker's own recoveries are explored.
    pub nested: usize,
}

impl Options {
    /// Options that lose one operation at a time, without a budget.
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
    /// The checker's message.
    pub reason: Reason,
    /// The state's hash, as in [`Met`](crate::explore::search::Met).
    pub state: u128,
}

/// The raw results of a search.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The first failures.
    pub failures: Vec<Failure>,
    /// The hash of the failure that was run again and repeated. The others have been checked only once.
    pub repeated: Option<u128>,
    /// The hashes of the states that passed.
    pub passing: Vec<u128>,
    /// The hash of the lossless state at each crash point.
    pub boundaries: BTreeMap<usize, u128>,
    /// How many were checked of each stage.
    pub stages: BTreeMap<Stage, u64>,
    /// The first passing states of each stage, by number. Only kept for nested crashes.
    pub passed: BTreeMap<Stage, BTreeMap<u64, Loss>>,
}
