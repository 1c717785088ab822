//! Decides whether a corrupt entry may be truncated. `SeawallRepair.tla` models the rules.
//!
//! The node may have acknowledged the entry, so it must prove that no leader has counted or will count that towards a commit.
//! A leader commits only with acknowledgements of an entry of its own term. So only the leaders up to the term of this node's
//! last entry matter, and any of these is a proof:
//!
//! - A peer has committed another entry at or before that index.
//! - A peer lacks the entry, and has one of a later term. That term's leader would have had the entry if it were committed.
//! - Every quorum includes a peer that lacks the entry and is *fenced*: its term is too high to accept it from those leaders.

use super::repair::Trouble;
use super::{Damage, Facts, GroupCore, Library, Remedy};
use crate::replica::configuration::{Configuration, is_majority};
use crate::replica::extension::{EntryId, Possession, Question};
use crate::replica::summary::{Summary, term_in};

/// An election fences the peers without a restart, so it gets this many steps.
const STEPS_BEFORE_FENCE: u32 = 3;
/// No change of membership precedes this index.
const FIRST_CONFIGURATION: u64 = 1;

impl GroupCore {
    /// The question for this node's probes.
    pub(crate) fn question(&self, facts: &Facts) -> Option<Question> {
        let entry = facts.damage.as_ref()?.uncommitted.filter(|_| self.raft.is_none())?;
        Some(Question { entry, last_term: facts.last.term, needs_fence: self.trouble.as_ref()?.needs_fence })
    }

    /// Answers a peer's question. `stored` is the entry at that index, and must have been read after the facts.
    pub(crate) fn possession(
        &mut self,
        facts: &Facts,
        question: Question,
        stored: Option<EntryId>,
    ) -> Possession {
        let entry = question.entry;
        // A log from before the application chose one leader per term still has leaders.
        let is_same = |it: EntryId| {
            it.term == entry.term && (it.leader == entry.leader || it.leader.min(entry.leader) == 0)
        };
        if entry.index <= facts.purged {
            return Possession::Unknown;
        } else if stored.is_some_and(is_same) {
            let is_corrupt =
                facts.damage.iter().flat_map(Damage::entries).any(|it| it.contains(&entry.index));
            return if is_corrupt { Possession::Damaged } else { Possession::Have };
        } else if facts.hold.is_some() {
            return Possession::Unknown;
        } else if facts.last.term > question.last_term {
            return Possession::Superseded;
        }
        let is_raft_fenced =
            self.raft.is_none_or(|it| it.term > question.last_term && !it.has_unstored_entries);
        if facts.term > question.last_term && is_raft_fenced {
            return Possession::Lack;
        }
        if question.needs_fence {
            self.fence = self.fence.max(question.last_term.saturating_add(1));
        }
        Possession::LackSoFar
    }

    /// The truncation that the peers' answers allow.
    pub(super) fn discard(&self, trouble: &mut Trouble, facts: &Facts, damage: &Damage) -> Option<Remedy> {
        trouble.needs_fence = false;
        let entry = damage.uncommitted?;
        // A leader must not rely on what it remembers of this log, so the node leaves the terms of all that may have the entry.
        let discard = |from, witness_term| {
            let is_leader_known = facts.term > facts.last.term && witness_term >= facts.term;
            Some(Remedy::Discard { from, term: facts.term + u64::from(!is_leader_known) })
        };
        // An old copy proves nothing, nor does a member that has followed one: it may have forgotten the entry, and have committed another.
        let current = || {
            trouble.summaries().filter(|peer| !peer.is_barred() && !trouble.disputes.contains_key(&peer.node))
        };
        for peer in current() {
            // Two logs that differ at some index also differ at each later one, so one comparison is enough.
            let index = entry.index.min(peer.commit);
            let terms = term_in(&peer.terms, index).zip(term_in(&damage.uncommitted_terms, index));
            let last_term = peer.extension.as_ref().map_or(0, |it| it.last.term);
            if let Some((theirs, _)) = terms.filter(|(theirs, own)| theirs != own) {
                return discard(index, theirs.max(last_term));
            } else if answer_of(peer, entry, facts) == Possession::Superseded {
                return discard(entry.index, last_term);
            }
        }
        // Earlier corruption may hide a configuration.
        if damage.has_snapshot() || damage.first_entry() != Some(entry.index) {
            return None;
        }
        let configurations = trouble.configurations.as_deref()?;
        let suffices = |answers: &[Possession]| {
            let peers = current().filter(|peer| answers.contains(&answer_of(peer, entry, facts)));
            let lacking: Vec<_> = peers.map(|peer| peer.node).collect();
            prevent_commit(&lacking, configurations, entry.index, self.library)
        };
        if suffices(&[Possession::Lack]) {
            return discard(entry.index, 0);
        }
        trouble.needs_fence = trouble.fruitless_steps >= STEPS_BEFORE_FENCE
            && suffices(&[Possession::Lack, Possession::LackSoFar]);
        None
    }
}

fn answer_of(peer: &Summary, entry: EntryId, facts: &Facts) -> Possession {
    let is_current = |asked: Question| asked.entry == entry && asked.last_term == facts.last.term;
    let extension = peer.extension.as_ref().filter(|it| it.question.is_some_and(is_current));
    extension.and_then(|it| it.possession).unwrap_or(Possession::Unknown)
}

/// Whether no quorum is left without these nodes, in any configuration that could be the first to commit this index.
fn prevent_commit(nodes: &[u64], configurations: &[Configuration], index: u64, library: Library) -> bool {
    let is_blocked = |voters: &Vec<u64>| !is_majority(voters, |voter| !nodes.contains(voter));
    let mut earlier = configurations.iter().rev().filter(|it| it.index < index);
    let Some(last) = earlier.next().filter(|it| !it.voters.is_empty()) else { return false };
    match library {
        // The leader may not have applied the last change yet.
        Library::RaftRs => match earlier.next() {
            Some(previous) => [last, previous].iter().all(|it| it.voters.iter().any(is_blocked)),
            None if last.index <= FIRST_CONFIGURATION => last.voters.iter().any(is_blocked),
            // The previous voters were the outgoing ones of a joint configuration, or differed by one node at most.
            None => match &last.voters[..] {
                [voters] => is_majority(voters, |voter| nodes.contains(voter)),
                sets => sets.last().is_some_and(is_blocked),
            },
        },
        // The leader may have appended the next change, which keeps one set of voters.
        Library::Openraft => last.voters.iter().all(is_blocked),
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::types::GroupId;

    use super::*;
    use crate::replica::core::Hold;

    #[test]
    fn a_group_that_may_have_lost_entries_does_not_say_that_it_lacks_one() {
        let entry = EntryId { index: 5, term: 2, leader: 0 };
        let question = Question { entry, last_term: 2, needs_fence: false };
        let answer = |hold| {
            let mut core = GroupCore::new(GroupId(1), 1, Library::RaftRs);
            core.possession(&Facts { term: 3, hold, ..Facts::default() }, question, None)
        };
        assert_eq!(answer(None), Possession::Lack);
        for hold in [Hold::Retracted { last: None }, Hold::Recovering, Hold::Stale, Hold::Cut, Hold::Crash] {
            assert_eq!(answer(Some(hold)), Possession::Unknown, "{hold:?}");
        }
    }

    /// Each configuration is at the index of its position, and the entry is at index 2.
    #[track_caller]
    fn check(configurations: &[&[&[u64]]], lacking: &[u64], in_raft_rs: bool, in_openraft: bool) {
        let at = |(index, voters): (u64, &&[&[u64]])| Configuration {
            index,
            voters: voters.iter().map(|set| set.to_vec()).collect(),
            learners: Vec::new(),
        };
        let configurations: Vec<_> = (0..).zip(configurations).map(at).collect();
        let found =
            [Library::RaftRs, Library::Openraft].map(|it| prevent_commit(lacking, &configurations, 2, it));
        assert_eq!(found, [in_raft_rs, in_openraft]);
    }

    #[test]
    fn each_configuration_that_could_commit_the_entry_counts() {
        check(&[&[]], &[2, 3], false, false);
        check(&[&[&[1, 2, 3]]], &[2, 4], false, false);
        check(&[&[&[1, 2, 3]]], &[2, 3], true, true);
        check(&[&[&[1, 2, 3]], &[&[1, 2, 3, 4]]], &[3, 4], false, true);
        check(&[&[&[1, 2, 3]], &[&[1, 4, 5], &[1, 2, 3]]], &[2, 3], true, false);
        check(&[&[&[1, 2]], &[&[1, 2]], &[&[1]]], &[2], true, true);
    }

    #[test]
    fn half_of_the_voters_is_not_enough_if_one_may_just_have_been_added() {
        let known = [Configuration { index: 7, voters: vec![vec![1, 2, 3, 4]], learners: Vec::new() }];
        assert!(!prevent_commit(&[3, 4], &known, 8, Library::RaftRs));
        assert!(prevent_commit(&[2, 3, 4], &known, 8, Library::RaftRs));
    }

    #[test]
    fn one_of_two_voters_is_not_enough_if_the_other_may_have_committed_alone() {
        let known = [Configuration { index: 7, voters: vec![vec![1, 2]], learners: Vec::new() }];
        assert!(!prevent_commit(&[2], &known, 8, Library::RaftRs));
    }
}
