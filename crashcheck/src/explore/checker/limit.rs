//! Tells timeouts from other failures. A worker reports which checks it has ended at a limit.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use super::Reason;

/// The failures that were timeouts. The public types pass a failure on as its [`Reason`] alone.
static TIMEOUTS: Mutex<BTreeMap<Reason, Limit>> = Mutex::new(BTreeMap::new());

/// A time limit on checking a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Limit {
    Check,
    Server,
}

impl Limit {
    /// The limit that a state exceeded, if that is why it failed.
    pub(crate) fn exceeded(reason: &str) -> Option<Self> {
        TIMEOUTS.lock().unwrap_or_else(PoisonError::into_inner).get(reason).copied()
    }

    /// Records that a state has failed because it exceeded this limit.
    pub(crate) fn note(self, reason: &str) {
        TIMEOUTS.lock().unwrap_or_else(PoisonError::into_inner).insert(reason.to_owned(), self);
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
