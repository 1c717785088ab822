//! Test cases for checkpoints, segment pins and restores (P41, P42).
//!
//! A backup must hold the state that the store had at the backup's position. [`live`] covers copies made by other
//! tools.

use crashcheck_core::subject::Violation;
use seawall::backup::Purpose;

use crate::panics::quiet_result;
use crate::violation::{Judged, p22};

mod copies;
pub mod live;
mod pins;
mod workload;

use workload::OPERATIONS;

const PURPOSES: [Purpose; 3] = [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement];

/// The `gate` size runs one case in this many from each long series.
pub const STRIDE: usize = 7;

/// One test case.
#[derive(Clone, Copy, Debug)]
pub enum Case {
    /// Takes a backup after this many operations and writes it later, with a power loss at every step.
    Written(Purpose, usize),
    /// Fails each call on the destination in turn.
    Failing(Purpose),
    /// Runs this many operations before each call in turn of a backup that pins no segments.
    Beside(usize),
    /// Corrupts each sector of the source in turn while a backup is held.
    Rotting(Purpose),
    /// Archives a backup at this interval of operations, and restores every position.
    Rewound(usize),
    /// Crashes the store at every step of this operation while segments await archiving.
    Crashed(usize),
    /// Omits each segment in turn from a copy, after each operation.
    Lacking,
    /// Copies all files atomically before each call.
    AtOnce,
    /// Copies a file while this many operations modify it.
    Spliced(usize),
    /// Never archives, and checks that the pinned segments stay within their limit.
    Bounded,
    /// Never archives, on a full disk.
    Full,
}

/// Returns the cases that reach every call that modifies the destination, both succeeding and failing.
#[must_use]
pub fn of_calls() -> Vec<Case> {
    vec![
        Case::Failing(Purpose::Checkpoint),
        Case::Written(Purpose::Checkpoint, copies::TAKEN),
        Case::Beside(16),
    ]
}

/// All cases, the cheap ones first.
#[must_use]
pub fn cases(stride: usize) -> Vec<Case> {
    let series = || (1..OPERATIONS).step_by(stride);
    let mut all = vec![Case::Bounded, Case::Full, Case::Lacking, Case::AtOnce];
    all.extend(series().map(Case::Spliced));
    all.extend(series().map(Case::Rewound));
    all.extend(PURPOSES.map(Case::Rotting));
    all.extend(PURPOSES.map(|purpose| Case::Written(purpose, copies::TAKEN)));
    all.extend(PURPOSES.map(Case::Failing));
    all.extend((1..=OPERATIONS - copies::TAKEN).step_by(stride).map(Case::Beside));
    all.extend((0..OPERATIONS).map(Case::Crashed));
    all.extend(series().flat_map(|after| PURPOSES.map(|purpose| Case::Written(purpose, after))));
    all
}

impl Case {
    /// Returns the number of states checked, or the first violation.
    pub fn run(self) -> Result<u64, Violation> {
        let run = || -> Judged<u64> {
            match self {
                Self::Written(purpose, after) => copies::written(purpose, after),
                Self::Failing(purpose) => copies::failing(purpose),
                Self::Beside(operations) => copies::beside(operations),
                Self::Rotting(purpose) => copies::rotting(purpose),
                Self::Rewound(every) => pins::rewound(every),
                Self::Crashed(operation) => pins::crashed(operation),
                Self::Lacking => live::lacking(),
                Self::AtOnce => live::at_once(),
                Self::Spliced(operations) => live::spliced(operations),
                Self::Bounded => pins::bounded(),
                Self::Full => pins::full(),
            }
        };
        let judged = quiet_result(run).unwrap_or_else(|panic| Err(p22(&panic)));
        judged.map_err(|wrong| Violation { text: format!("{self:?}: {}", wrong.text), ..wrong })
    }
}
