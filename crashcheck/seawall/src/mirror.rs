//! The released interface to the lives of [`Preset::Mirror`].

use crashcheck_core::subject::Violation;

use crate::simulator::presets::{Preset, mirror};
use crate::simulator::step::probe::Sample;
use crate::simulator::{Life, check};
pub use crate::violation::counted_as;

/// One round runs one failing call in this many.
pub const STRIDE: usize = mirror::ROUNDS as usize;

/// One life.
#[derive(Clone, Debug)]
pub struct Case(Life);

/// Returns enough rounds to run one failing call in `stride`.
#[must_use]
pub fn cases(stride: usize) -> Vec<Case> {
    Preset::Mirror.rounds(0, STRIDE.div_ceil(stride) as u64).map(Case).collect()
}

/// Returns a case in which each call fails in turn, and one in which none does.
#[must_use]
pub fn failing_once() -> Vec<Case> {
    [Sample::ALL, Sample::NONE].map(|it| Case(mirror::single_errors(it))).into()
}

impl Case {
    /// Returns the number of states checked and the first violation.
    #[must_use]
    pub fn run(&self, _hurry: bool) -> (u64, Vec<Violation>) {
        check(&self.0).map_or_else(|wrong| (1, vec![wrong]), |states| (states, Vec::new()))
    }
}
