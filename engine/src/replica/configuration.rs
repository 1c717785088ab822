//! A membership in which the two halves of a joint configuration are kept apart.

use serde::{Deserialize, Serialize};

use super::summary::Members;

/// The voters and learners of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The engine's index of the entry that it comes from, or any later one at which it is known to hold.
    pub index: u64,
    /// One set of voters, or two in a joint configuration. A quorum has a majority of each.
    pub voters: Vec<Vec<u64>>,
    pub learners: Vec<u64>,
}

impl Configuration {
    /// The voters and the learners. A node may occur twice.
    pub fn nodes(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().flatten().chain(&self.learners).copied()
    }

    pub(super) fn members(&self) -> Members {
        Members {
            index: self.index,
            voters: self.voters.iter().flatten().copied().collect(),
            learners: self.learners.iter().copied().collect(),
        }
    }
}

/// Whether more than half of the voters are selected.
pub(super) fn is_majority(voters: &[u64], is_selected: impl Fn(&u64) -> bool) -> bool {
    2 * voters.iter().filter(|voter| is_selected(voter)).count() > voters.len()
}
