//! The released interface to the lives of [`Preset::Transfer`].

use crashcheck_core::subject::Violation;

use crate::simulator::check;
use crate::simulator::presets::Preset;

/// Runs one seed, and returns the number of crash states and the first violation.
#[must_use]
pub fn run(seed: u64) -> (u64, Option<Violation>) {
    check(&Preset::Transfer.life(seed)).map_or_else(|wrong| (1, Some(wrong)), |states| (states, None))
}
