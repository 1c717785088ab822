//! The released interface to the lives of the simulator's backup preset.

use crashcheck_core::subject::Violation;

use crate::simulator::presets::backup;
use crate::simulator::{Life, check};

/// One round runs one case in this many from each long series.
pub const STRIDE: usize = backup::ROUNDS as usize;

/// One life.
#[derive(Clone, Debug)]
pub struct Case(pub(crate) Life);

/// Returns the cases that reach every call that modifies the destination.
#[must_use]
pub fn of_calls() -> Vec<Case> {
    backup::of_calls().into_iter().map(Case).collect()
}

/// Returns enough rounds to run one case in `stride`.
#[must_use]
pub fn cases(stride: usize) -> Vec<Case> {
    (0..STRIDE.div_ceil(stride) as u64).flat_map(backup::round).map(Case).collect()
}

impl Case {
    /// Returns the number of states checked, or the first violation.
    pub fn run(&self) -> Result<u64, Violation> {
        check(&self.0)
    }
}
