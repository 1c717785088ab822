//! Commits that a peer reports, and that this node would help to overwrite if it went on without them.
//!
//! Each report is kept until this log has the entry, or the witness's has lost it. What is known of a peer's log changes only with
//! that peer's next answer, so silence neither begins nor ends a wait.

use std::collections::BTreeMap;

use super::Facts;
use super::repair::Trouble;
use super::review::Answer;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::{Summary, term_in};

/// The highest commit of each witness, if this log lacks it.
#[derive(Default)]
pub(super) struct Reports(BTreeMap<u64, Report>);

struct Report {
    witness: Summary,
    /// The last answers of the peers that may vote, and lack the commit.
    lacking: BTreeMap<u64, Summary>,
}

/// Whether a log with this end lacks a witness's commit. A deposed leader's may be longer, and lack it all the same.
fn lacks(witness: &Summary, index: u64, term: Option<u64>) -> bool {
    let commit_term = term_in(&witness.terms, witness.commit);
    index < witness.commit || term.zip(commit_term).is_some_and(|(last, committed)| last < committed)
}

fn is_lacked_by(witness: &Summary, peer: &Summary) -> bool {
    lacks(witness, peer.last, peer.extension.as_ref().map(|extension| extension.last.term))
}

fn is_lacked_here(witness: &Summary, facts: &Facts) -> bool {
    witness.commit > FIRST_ENTRY.0 && lacks(witness, facts.last.index, Some(facts.last.term))
}

impl Reports {
    /// Takes the answers of a step.
    pub(super) fn update(&mut self, trouble: &Trouble, facts: &Facts) {
        self.0.retain(|node, Report { witness, .. }| {
            let is_withdrawn = trouble.summaries().any(|it| it.node == *node && is_lacked_by(witness, it));
            is_lacked_here(witness, facts) && !is_withdrawn
        });
        self.0.values_mut().for_each(|report| report.compare(trouble));
        for peer in trouble.summaries().filter(|peer| is_lacked_here(peer, facts)) {
            let known = self.0.get_mut(&peer.node);
            match known {
                Some(report) if peer.commit < report.witness.commit => {}
                // The answers are from different moments. Those that have preceded a working leader's commit would seem to lack it.
                Some(report) if trouble.has_leader() => report.witness.clone_from(peer),
                known => {
                    let lacking = known.map(|it| std::mem::take(&mut it.lacking)).unwrap_or_default();
                    let mut report = Report { witness: peer.clone(), lacking };
                    report.compare(trouble);
                    self.0.insert(peer.node, report);
                }
            }
        }
    }

    pub(super) fn witnesses(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// The witness of a commit that the group must wait for.
    pub(super) fn lost_commit(&self, trouble: &Trouble, facts: &Facts) -> Option<&Summary> {
        let is_lost =
            |it: &&Report| it.has_only_a_replacement(trouble) || it.is_outvoted(&trouble.own, facts);
        self.0.values().find(is_lost).map(|report| &report.witness)
    }
}

impl Report {
    fn compare(&mut self, trouble: &Trouble) {
        for peer in trouble.summaries() {
            if !peer.is_recovering && is_lacked_by(&self.witness, peer) {
                self.lacking.insert(peer.node, peer.clone());
            } else {
                self.lacking.remove(&peer.node);
            }
        }
    }

    fn has_only_a_replacement(&self, trouble: &Trouble) -> bool {
        let may_have_it = |peer: &Answer| {
            peer.admitted().is_none_or(|it| !it.is_recovering && !is_lacked_by(&self.witness, it))
        };
        self.witness.is_recovering && !trouble.peers().any(may_have_it)
    }

    /// Whether the nodes that lack the commit could elect a leader. Some of them have then lost it.
    fn is_outvoted(&self, own: &Summary, facts: &Facts) -> bool {
        let lacking = || self.lacking.values().chain([own]);
        // The lost entry may be the one that has changed the voters.
        let with_same_voters = lacking().filter(|peer| peer.voter_sets() == own.voter_sets());
        // A founder's empty members cannot lead, and may need Raft to send them its snapshot.
        let could_lead = facts.last.index > 0 || self.lacking.values().any(|peer| peer.last > 0);
        could_lead
            && (self.witness.is_quorum(lacking().map(|peer| peer.node))
                || own.is_quorum(with_same_voters.map(|peer| peer.node)))
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::types::GroupId;

    use super::*;
    use crate::replica::core::{Directive, GroupCore, Hold, Library, Obstacle, Step, StoreCore};
    use crate::replica::extension::{EntryId, Extension};
    use crate::replica::summary::Role;
    use crate::replica::summary::tests::node;

    /// A member of 1, 2 and 3 whose log ends at this index and term.
    fn member(number: u64, role: Role, commit: u64, (index, term): (u64, u64)) -> Summary {
        let last = EntryId { index, term, leader: 0 };
        let extension = Some(Extension { last, ..Extension::default() }.into());
        Summary { last: index, purged: commit, extension, ..node(number, role, &[(2, commit, term)]) }
    }

    /// Whether node 1 still waits for node 3 after these steps, which are a minute apart. No transfer succeeds.
    fn waits_after((index, term): (u64, u64), steps: &[&[&Summary]]) -> bool {
        let mut core = GroupCore::new(GroupId(1), 1, Library::Openraft);
        let (mut store, mut trouble) = (StoreCore::default(), Trouble::default());
        let facts = Facts { last: EntryId { index, term, leader: 0 }, ..Facts::default() };
        let mut outcome = None;
        for peers in steps {
            core.seconds += 60;
            trouble.begin_step();
            for peer in *peers {
                let answer = Answer {
                    node: peer.node,
                    summary: Some((*peer).clone()),
                    is_admitted: true,
                    steps: None,
                };
                trouble.add_answer(&member(1, Role::Stopped, 0, (index, term)), answer);
            }
            outcome = loop {
                match core.prove_tail(Hold::Crash, &mut trouble, &mut store, &facts) {
                    Err(Step::Try(remedy)) => trouble.tried.push(remedy),
                    other => break other.err(),
                }
            };
        }
        let waits = Some(Step::Done(Directive::Wait(Obstacle::CutWrite { absent: vec![3] })));
        outcome == waits && trouble.attempt.has_lost_commit
    }

    #[test]
    fn a_missed_probe_does_not_end_the_wait() {
        let (lacking, witness) =
            (member(2, Role::Stopped, 5, (9, 1)), member(3, Role::Follower, 10, (10, 1)));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&lacking]]));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&witness]]));
    }

    #[test]
    fn the_witness_and_the_quorum_need_not_answer_together() {
        let (lacking, witness) =
            (member(2, Role::Stopped, 5, (9, 1)), member(3, Role::Follower, 10, (10, 1)));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking]]));
    }

    #[test]
    fn a_lower_commit_does_not_replace_the_reported_one() {
        let (lacking, leader) = (member(2, Role::Stopped, 5, (8, 1)), member(3, Role::Leader, 10, (10, 1)));
        let (learner, restarted) =
            (member(4, Role::Follower, 9, (9, 1)), member(3, Role::Follower, 8, (10, 1)));
        assert!(waits_after((8, 1), &[&[&lacking, &leader], &[&lacking, &learner], &[&lacking, &leader]]));
        assert!(waits_after((8, 1), &[&[&lacking, &leader], &[&lacking, &restarted]]));
    }

    #[test]
    fn a_witness_that_still_leads_is_waited_for_unless_its_quorum_follows() {
        let (lacking, leader) = (member(2, Role::Stopped, 5, (9, 1)), member(3, Role::Leader, 10, (10, 1)));
        assert!(waits_after((9, 1), &[&[&lacking, &leader], &[&lacking, &leader]]));
        let (follower, later) = (member(2, Role::Follower, 5, (10, 1)), member(3, Role::Leader, 11, (11, 1)));
        assert!(!waits_after((9, 1), &[&[&lacking, &leader], &[&follower, &later]]));
    }

    #[test]
    fn a_quorum_of_the_voters_before_a_lost_change_waits() {
        let (lacking, mut witness) =
            (member(2, Role::Stopped, 5, (9, 1)), member(3, Role::Follower, 10, (10, 1)));
        witness.members.voters.insert(4);
        assert!(waits_after((9, 1), &[&[&lacking, &witness]]));
    }

    #[test]
    fn a_longer_log_of_an_older_term_lacks_the_commit() {
        let (deposed, witness) =
            (member(2, Role::Follower, 5, (12, 1)), member(3, Role::Follower, 10, (10, 2)));
        assert!(waits_after((9, 2), &[&[&deposed, &witness], &[&deposed, &witness]]));
        assert!(waits_after((12, 1), &[&[&deposed, &witness], &[&deposed, &witness]]));
        let learner = Summary { node: 4, ..deposed };
        assert!(waits_after((9, 2), &[&[&learner, &Summary { is_recovering: true, ..witness }]]));
    }

    #[test]
    fn the_wait_ends_once_no_quorum_lacks_the_commit() {
        let (lacking, witness) =
            (member(2, Role::Stopped, 5, (9, 1)), member(3, Role::Follower, 10, (10, 1)));
        let repaired = member(2, Role::Follower, 5, (10, 1));
        assert!(!waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&repaired, &witness]]));
    }

    #[test]
    fn empty_members_do_not_wait_for_their_founder() {
        let (empty, founder) = (member(2, Role::Stopped, 0, (0, 0)), member(3, Role::Follower, 10, (10, 1)));
        assert!(!waits_after((0, 0), &[&[&empty, &founder], &[&empty, &founder]]));
    }
}
