//! The released interface to the lives of the simulator's backup preset.

use crashcheck_core::subject::Violation;
use seawall::backup::Purpose;

use crate::simulator::presets::backup::{self, GROWN, STEPS};
use crate::simulator::step::probe::BackupProbe;
use crate::simulator::{Life, check};

pub mod live;

/// One round runs one case in this many from each long series.
pub const STRIDE: usize = backup::ROUNDS as usize;

const PURPOSES: [Purpose; 3] = [Purpose::Checkpoint, Purpose::Original, Purpose::Replacement];

/// One life with one probe.
#[derive(Clone, Copy, Debug)]
pub enum Case {
    /// [`BackupProbe::Crashes`], after this many steps.
    Written(Purpose, usize),
    /// [`BackupProbe::Errors`].
    Failing(Purpose),
    /// [`BackupProbe::ConcurrentWrites`].
    Beside(usize),
    /// [`BackupProbe::Corruption`].
    Rotting(Purpose),
    /// [`BackupProbe::Rewinds`].
    Rewound(usize),
    /// [`BackupProbe::PinnedCrashes`], after this many steps.
    Crashed(usize),
    /// [`BackupProbe::MissingSegments`].
    Lacking,
    /// [`BackupProbe::AtomicCopies`].
    AtOnce,
    /// [`BackupProbe::SplicedCopies`].
    Spliced(usize),
    /// [`BackupProbe::PinLimit`].
    Bounded,
    /// [`BackupProbe::PinsOnFullDisk`].
    Full,
}

/// Returns the cases that reach every call that modifies the destination, both succeeding and failing.
#[must_use]
pub fn of_calls() -> Vec<Case> {
    vec![
        Case::Failing(Purpose::Checkpoint),
        Case::Written(Purpose::Checkpoint, GROWN.into()),
        Case::Beside(18),
    ]
}

/// Returns all cases, with one in `stride` from each long series. The cheap ones are first.
#[must_use]
pub fn cases(stride: usize) -> Vec<Case> {
    let series = |end: u8| (1..=end.into()).step_by(stride);
    let mut all = vec![Case::Bounded, Case::Full, Case::Lacking, Case::AtOnce];
    all.extend(series(STEPS).map(Case::Spliced));
    all.extend(series(STEPS).map(Case::Rewound));
    all.extend(PURPOSES.map(Case::Rotting));
    all.extend(PURPOSES.map(|purpose| Case::Written(purpose, GROWN.into())));
    all.extend(PURPOSES.map(Case::Failing));
    all.extend(series(STEPS - GROWN).map(Case::Beside));
    all.extend((0..STEPS.into()).map(Case::Crashed));
    all.extend(series(STEPS).flat_map(|after| PURPOSES.map(|purpose| Case::Written(purpose, after))));
    all
}

impl Case {
    /// Returns the number of states checked, or the first violation.
    pub fn run(self) -> Result<u64, Violation> {
        check(&self.life())
    }

    pub(crate) fn life(self) -> Life {
        use BackupProbe::*;
        let capped = |count: usize| u8::try_from(count).unwrap_or(u8::MAX);
        let (at, probe) = match self {
            Self::Written(purpose, after) => (capped(after), Crashes(purpose.into())),
            Self::Failing(purpose) => (GROWN, Errors(purpose.into())),
            Self::Beside(operations) => (GROWN, ConcurrentWrites { operations: capped(operations) }),
            Self::Rotting(purpose) => (GROWN, Corruption(purpose.into())),
            Self::Rewound(every) => (0, Rewinds { every: capped(every) }),
            // A step has up to three batches.
            Self::Crashed(after) => (capped(after), PinnedCrashes { operations: 3 }),
            Self::Lacking => (0, MissingSegments),
            Self::AtOnce => (0, AtomicCopies),
            Self::Spliced(operations) => (0, SplicedCopies { operations: capped(operations) }),
            Self::Bounded => (0, PinLimit),
            Self::Full => (3, PinsOnFullDisk),
        };
        backup::life(0, at, probe)
    }
}
