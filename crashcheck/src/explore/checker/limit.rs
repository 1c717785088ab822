//! Tells timeouts from other failures. A [`Reason`](super::Reason) is only text, so they are recognized by their wording.

use crate::sandbox::server::NOT_READY;

/// The start of the reason for a checker that timed out.
pub(super) const NO_ANSWER: &str = "no answer within ";

/// A time limit on checking a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Check,
    Server,
}

impl Limit {
    /// The limit that a state exceeded, if that is why it failed.
    pub(crate) fn exceeded(reason: &str) -> Option<Self> {
        let is_check = |(at, _): (usize, &str)| {
            let rest = reason[at + NO_ANSWER.len()..].trim_start_matches(|c: char| c.is_ascii_digit());
            rest.starts_with(" ms")
        };
        if reason.contains(NOT_READY) {
            return Some(Self::Server);
        }
        reason.match_indices(NO_ANSWER).any(is_check).then_some(Self::Check)
    }

    /// What the user should do about it.
    pub(crate) fn hint(self) -> &'static str {
        match self {
            Self::Check => "a check timed out, and recovery may only be slow: raise --check-limit",
            Self::Server => {
                "the server's start timed out, and recovery may only be slow: raise --server-limit"
            }
        }
    }
}
