//! The replicated state and the membership, in the same form for all frameworks. Indexes are the engine's.

use std::collections::BTreeSet;

use seawall_testkit::fixtures::noise;
use serde::{Deserialize, Serialize};

pub(crate) type Nodes = BTreeSet<u64>;

/// A state machine whose value is a hash of every entry that it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) applied: u64,
    /// The term of the last applied entry.
    pub(crate) term: u64,
    hash: u64,
}

impl State {
    /// The state with which raft-rs groups are bootstrapped.
    pub(crate) const BOOTSTRAPPED: Self = Self { applied: 1, term: 1, hash: 0 };

    pub(crate) fn after(self, term: u64, checksum: u32) -> Self {
        let hash = fastrand::Rng::with_seed(self.hash ^ (term << 32) ^ u64::from(checksum)).u64(..);
        Self { applied: self.applied + 1, term, hash }
    }

    /// The state, then padding that follows from it. Different groups share no chunk.
    pub(crate) fn to_snapshot(self, group: u64, padding: usize) -> Vec<u8> {
        let mut bytes = postcard::to_vec(&(self, group)).expect("numbers can be serialized");
        bytes.extend(noise(self.hash ^ group, padding));
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    pub(crate) fn from_snapshot(group: u64, bytes: &[u8]) -> Self {
        let (content, checksum) = bytes.split_last_chunk().expect("a snapshot was read back empty");
        assert_eq!(crc32fast::hash(content).to_le_bytes(), *checksum, "a snapshot was read back changed");
        let (state, owner): (Self, u64) = postcard::from_bytes(content).expect("the checksum matches");
        assert_eq!(owner, group, "a snapshot belongs to another group");
        state
    }
}

/// The content of a command. Compression shrinks it.
pub(crate) fn text(seed: u64, len: usize) -> String {
    let block: String = noise(seed, len.min(600)).iter().map(|byte| char::from(b'0' + byte % 64)).collect();
    let mut text = block.repeat(len.div_ceil(600));
    text.truncate(len);
    text
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) voters: Nodes,
    /// The old voters of a joint configuration.
    pub(crate) outgoing: Nodes,
    pub(crate) learners: Nodes,
}

impl Members {
    pub(crate) fn of(voters: Nodes) -> Self {
        Self { voters, ..Self::default() }
    }

    pub(crate) fn all(&self) -> Nodes {
        &(&self.voters | &self.outgoing) | &self.learners
    }

    pub(crate) fn votes(&self, node: u64) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    pub(crate) fn contains(&self, node: u64) -> bool {
        self.votes(node) || self.learners.contains(&node)
    }

    pub(crate) fn is_quorum(&self, nodes: &Nodes) -> bool {
        let has_majority = |voters: &Nodes| 2 * voters.intersection(nodes).count() > voters.len();
        has_majority(&self.voters) && (self.outgoing.is_empty() || has_majority(&self.outgoing))
    }

    pub(crate) fn intersects_every_quorum(&self, nodes: &Nodes) -> bool {
        !self.is_quorum(&(&self.all() - nodes))
    }
}
