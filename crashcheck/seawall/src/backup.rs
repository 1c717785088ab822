//! Checkpoints, pins and restores (P41, P42).
//!
//! I own the list of cases. What a backup must hold is what the store itself showed at that position, which the other rows
//! judge. Copies that others make are in [`live`].

use crashcheck_core::subject::Violation;
use seawall::backup::Purpose;

use crate::judge::p22;
use crate::quiet_result;

mod copies;
mod life;
pub mod live;
mod pins;

pub(crate) use copies::restores;
use life::{Judged, OPERATIONS};

const PURPOSES: [Purpose; 3] = [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement];

/// Of the cases that come in long series the gate tries one in so many.
pub const STRIDE: usize = 7;

/// One thing that is tried.
#[derive(Clone, Copy, Debug)]
pub enum Case {
    /// A backup is taken after so many operations and written when the store has gone on. The power goes at every step.
    Written(Purpose, usize),
    /// Each call of the directory that is written fails in turn.
    Failing(Purpose),
    /// A writer does so many operations, before each call in turn of a backup that pins nothing.
    Beside(usize),
    /// One sector after the other of the store rots under a backup.
    Rotting(Purpose),
    /// A backup is archived every so many operations, and each position restored.
    Rewound(usize),
    /// The store loses power at every step of an operation, while an archive waits.
    Crashed(usize),
    /// After each operation, a copy lacks one segment after the other.
    Lacking,
    /// Somebody copies all files at once, before each call.
    AtOnce,
    /// Somebody copies a file while so many operations change it.
    Spliced(usize),
    /// The archive never comes.
    Bounded,
    /// Nor does it on a full disk.
    Full,
}

/// The cases that come by each call which changes a directory, and in which it fails.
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
    /// How many states were judged, or what was wrong with the first.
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
