//! What replicas report to each other, and the conclusions that follow from it. Does no I/O.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::configuration::{Configuration, is_majority};
use super::extension::{EntryId, Extension};
use super::greeting::Greeting;
use super::pages::MAX_MESSAGE_BYTES;

/// What a node's Raft instance is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    /// It is not running, for example during a repair.
    #[default]
    Stopped,
    /// It is running, and does not lead.
    Follower,
    /// It considers itself the leader.
    Leader,
}

/// The newest membership that a node knows. In a joint configuration, the voters are those of both parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The engine's index of the entry that it comes from, or any later one at which it is known to hold.
    pub index: u64,
    /// The voters.
    pub voters: BTreeSet<u64>,
    /// The members that do not vote.
    pub learners: BTreeSet<u64>,
}

impl Members {
    /// Whether a node is a voter or a learner.
    #[must_use]
    pub fn contains(&self, node: u64) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }

    /// Whether these nodes include a majority of the voters.
    pub fn is_quorum(&self, nodes: impl IntoIterator<Item = u64>) -> bool {
        2 * self.voters.intersection(&nodes.into_iter().collect()).count() > self.voters.len()
    }
}

/// The state of one replica, from [`Replica::summary`](super::Replica::summary).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The node.
    pub node: u64,
    /// Its role.
    pub role: Role,
    /// Its membership.
    pub members: Members,
    /// The term of its vote.
    pub term: u64,
    /// The last index that it knows to be committed.
    pub commit: u64,
    /// Its store is a replacement or stale, and has not caught up.
    pub is_recovering: bool,
    /// Its disk is nearly full.
    pub is_low_on_space: bool,
    /// The cluster and the group.
    pub(super) scope: (u64, u64),
    pub(super) history: Option<u64>,
    /// On a founder, the index of the founding's last entry.
    pub(super) founded_at: Option<u64>,
    /// The last index that it has compacted.
    pub(super) purged: u64,
    /// The last index of its log.
    pub(super) last: u64,
    /// The first index, the last index and the term of the newest committed runs of entries, and of the recorded ones.
    pub(super) terms: Vec<(u64, u64, u64)>,
    /// The sets of voters of a joint configuration. Empty for any other.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) joint: Vec<Vec<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) extension: Option<Box<Extension>>,
}

/// The term at an index, if one of the runs of entries includes it.
pub(super) fn term_in(runs: &[(u64, u64, u64)], index: u64) -> Option<u64> {
    runs.iter().find(|(first, last, _)| (*first..=*last).contains(&index)).map(|(.., term)| *term)
}

impl Summary {
    /// Encodes it for a peer. A later release may add fields, which this one ignores.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers can be serialized")
    }

    /// Returns `None` if the bytes are not a summary.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(Some(bytes).filter(|bytes| bytes.len() <= MAX_MESSAGE_BYTES)?).ok()
    }

    pub(super) fn with_configuration(self, configuration: &Configuration) -> Self {
        let joint = if configuration.voters.len() > 1 { configuration.voters.clone() } else { Vec::new() };
        Self { members: configuration.members(), joint, ..self }
    }

    /// Whether these nodes include a majority of each set of voters.
    pub(super) fn is_quorum(&self, nodes: impl IntoIterator<Item = u64>) -> bool {
        let nodes: BTreeSet<_> = nodes.into_iter().collect();
        if self.joint.is_empty() {
            return self.members.is_quorum(nodes);
        }
        self.joint.iter().all(|voters| is_majority(voters, |voter| nodes.contains(voter)))
    }

    pub(super) fn voter_sets(&self) -> Vec<Vec<u64>> {
        if self.joint.is_empty() {
            vec![self.members.voters.iter().copied().collect()]
        } else {
            self.joint.clone()
        }
    }

    pub(super) fn greeting(&self) -> Option<&Greeting> {
        self.extension.as_ref()?.greeting.as_ref()
    }

    pub(super) fn yields(&self) -> bool {
        self.extension.as_ref().is_some_and(|extension| extension.yields)
    }

    pub(super) fn is_barred(&self) -> bool {
        self.extension.as_ref().is_some_and(|extension| extension.is_barred)
    }

    /// The same replica with an empty log, so that no peer judges or takes the entries of a retracted one. `terms` are its witness's.
    pub(super) fn without_log(mut self, terms: Vec<(u64, u64, u64)>) -> Self {
        if let Some(extension) = &mut self.extension {
            extension.last = EntryId::default();
            extension.purged = EntryId::default();
        }
        Self { commit: 0, purged: 0, last: 0, terms, ..self }
    }

    pub(super) fn retains_entries(&self) -> bool {
        self.extension.as_ref().is_some_and(|extension| extension.retained.is_some())
    }

    /// Whether this is a leader whose membership lacks `other`. A node that has nothing, or is catching up, may still be
    /// waiting to be added.
    pub(super) fn may_have_removed(&self, other: &Self) -> bool {
        // The commit index is stored lazily, so a node that was killed early may have only its membership.
        let is_voter = other.members.voters.contains(&other.node) && other.members.index > 0;
        self.role == Role::Leader
            && !self.members.contains(other.node)
            && !other.is_recovering
            && (other.commit > 0 || is_voter)
    }

    /// Whether it has also committed that membership, and `other` knows of no newer one.
    fn has_removed(&self, other: &Self) -> bool {
        // A voter that the leader no longer contacts campaigns, so its term says nothing about a newer leader.
        let may_campaign = other.members.voters.contains(&other.node);
        let is_newest = if may_campaign { self.commit >= other.commit } else { self.term >= other.term };
        self.may_have_removed(other)
            && is_newest
            && self.members.index >= other.members.index
            && (1..=self.commit).contains(&self.members.index)
    }

    /// The leader that has removed this node. It may have been deposed, so a quorum of its voters must still be in its term.
    pub(super) fn remover<'a>(&self, peers: &[&'a Self]) -> Option<&'a Self> {
        peers.iter().copied().find(|leader| {
            let followers = peers.iter().filter(|peer| peer.term == leader.term).map(|peer| peer.node);
            let adds_node =
                |peer: &&Self| peer.members.index > leader.members.index && peer.members.contains(self.node);
            leader.has_removed(self) && leader.is_quorum(followers) && !peers.iter().any(adds_node)
        })
    }

    /// The voter to hand the leadership to, if this node leads on a nearly full disk and a quorum of the others can write.
    #[must_use]
    pub fn successor(&self, peers: &[Self]) -> Option<u64> {
        let can_write = |peer: &&Self| self.is_working_peer(peer) && !peer.is_low_on_space;
        let voters = || peers.iter().filter(can_write);
        let should = self.role == Role::Leader && self.is_low_on_space;
        let best = voters().max_by_key(|peer| peer.commit).map(|peer| peer.node);
        best.filter(|_| should && self.is_quorum(voters().map(|peer| peer.node)))
    }

    /// Whether the group can still commit without this member: a majority of the remaining voters is running.
    #[must_use]
    pub fn can_remove(&self, member: u64, peers: &[Self]) -> bool {
        let mut remaining = self.clone();
        remaining.joint.iter_mut().for_each(|voters| voters.retain(|voter| *voter != member));
        let running = peers.iter().filter(|peer| self.is_working_peer(peer)).map(|peer| peer.node);
        !remaining.members.voters.remove(&member) || remaining.is_quorum(running.chain([self.node]))
    }

    fn is_working_peer(&self, peer: &Self) -> bool {
        peer.role != Role::Stopped && peer.node != self.node && self.members.voters.contains(&peer.node)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn node(node: u64, role: Role, terms: &[(u64, u64, u64)]) -> Summary {
        let members = Members { index: 1, voters: [1, 2, 3].into(), learners: [].into() };
        let commit = terms.first().map_or(0, |run| run.1);
        Summary { node, role, members, commit, terms: terms.to_vec(), ..Summary::default() }
    }

    #[test]
    fn only_a_current_leader_with_a_committed_membership_proves_a_removal() {
        let (mut leader, removed) =
            (node(1, Role::Leader, &[(1, 9, 1)]), node(3, Role::Follower, &[(1, 5, 1)]));
        assert!(!leader.has_removed(&removed));
        leader.members = Members { index: 9, voters: [1, 2].into(), learners: [].into() };
        assert!(leader.has_removed(&removed));
        assert!(!leader.has_removed(&node(4, Role::Follower, &[])), "it may be added next");
        let members = Members { index: 1, ..removed.members.clone() };
        assert!(
            leader.has_removed(&Summary { commit: 0, members, ..removed.clone() }),
            "it never stored a commit"
        );
        assert!(leader.has_removed(&Summary { term: 2, ..removed.clone() }), "it has campaigned since");
        assert!(!leader.has_removed(&Summary { term: 2, commit: 10, ..removed.clone() }));
        assert!(
            !leader.has_removed(&Summary { term: 2, node: 4, ..removed.clone() }),
            "a newer leader adds it"
        );
        assert!(!Summary { commit: 8, ..leader.clone() }.has_removed(&removed));
        assert!(!Summary { role: Role::Follower, ..leader }.has_removed(&removed));
    }

    #[test]
    fn a_handover_or_a_removal_must_leave_a_working_quorum() {
        let leader = Summary { is_low_on_space: true, ..node(1, Role::Leader, &[]) };
        let peers = |role| [node(2, Role::Follower, &[(1, 7, 1)]), node(3, role, &[])];
        assert_eq!(leader.successor(&peers(Role::Follower)), Some(2));
        assert_eq!(leader.successor(&peers(Role::Stopped)), None);
        assert_eq!([1, 2, 3].map(|id| leader.can_remove(id, &peers(Role::Stopped))), [false, false, true]);
        assert_eq!([1, 2, 3].map(|id| leader.can_remove(id, &peers(Role::Follower))), [true; 3]);
    }
}
