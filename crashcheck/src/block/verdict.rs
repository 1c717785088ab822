//! The result of checking one mounted crash state.

use serde::{Deserialize, Serialize};

/// What is said of a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// All that was asked holds.
    Holds,
    /// Something does not, and what.
    Fails(String),
    /// Not all was looked at, and why.
    Unfinished(String),
}

impl Verdict {
    /// With at most so many bytes of reasons.
    #[must_use]
    pub fn shortened(mut self, most: usize) -> Self {
        if let Self::Fails(reason) | Self::Unfinished(reason) = &mut self {
            let cut = (0..=most.min(reason.len())).rev().find(|at| reason.is_char_boundary(*at));
            reason.truncate(cut.expect("zero is a boundary"));
        }
        self
    }
}
