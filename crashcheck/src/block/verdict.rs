//! The result of checking one mounted crash state.

use serde::{Deserialize, Serialize};

/// The result of checking a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// It passed.
    Holds,
    /// It failed, for this reason.
    Fails(String),
    /// The check was incomplete, for this reason.
    Unfinished(String),
}

impl Verdict {
    /// Truncates the reason to `most` bytes.
    #[must_use]
    pub fn shortened(mut self, most: usize) -> Self {
        if let Self::Fails(reason) | Self::Unfinished(reason) = &mut self {
            let cut = (0..=most.min(reason.len())).rev().find(|at| reason.is_char_boundary(*at));
            reason.truncate(cut.expect("zero is a boundary"));
        }
        self
    }
}
