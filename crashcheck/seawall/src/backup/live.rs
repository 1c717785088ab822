//! The copies that the probe `MixedCopies` checks, one at a time.

use super::{Case, STEPS, Violation};
pub use crate::simulator::Span;

/// Returns the longest span from each step that has at most `most` mixes, sampled between operations and before each call.
pub fn spans(most: u64) -> Result<Vec<Span>, Violation> {
    let life = &Case::AtOnce.life();
    let from_each_step =
        |each_call| (1..=STEPS).map(move |at| Span::in_life(life, at.into(), each_call, most));
    from_each_step(false).chain(from_each_step(true)).collect()
}
