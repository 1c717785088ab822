//! Commits that a peer reports, and that this node would certainly help to overwrite if it went on without them.

use super::Facts;
use super::repair::Trouble;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::{Role, Summary, term_in};

/// The last entry that a peer knows to be committed.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub(super) witness: u64,
    index: u64,
    term: u64,
}

impl Commit {
    fn of(peer: &Summary) -> Self {
        Self { witness: peer.node, index: peer.commit, term: term_in(&peer.terms, peer.commit).unwrap_or(0) }
    }

    fn is_lacked_here(self, facts: &Facts) -> bool {
        self.index > FIRST_ENTRY.0 && (facts.last.index < self.index || facts.last.term < self.term)
    }

    /// A deposed leader's log may be longer, and lack it all the same.
    fn is_lacked_by(self, peer: &Summary) -> bool {
        peer.last < self.index || peer.extension.as_ref().is_some_and(|it| it.last.term < self.term)
    }
}

/// The commit to wait for. Only answers end the wait for the one that an earlier step has found, and silence does not.
pub(super) fn lost_commit(trouble: &Trouble, facts: &Facts) -> Option<Commit> {
    let earlier = trouble.attempt.lost_commit.filter(|it| it.is_lacked_here(facts));
    // The answers are from different moments, so a quorum may seem to lack what a working leader has just committed.
    let has_moved_on =
        |it: Commit| trouble.summaries().any(|peer| peer.role == Role::Leader && peer.commit > it.index);
    if earlier.is_some_and(has_moved_on) {
        return None;
    }
    let is_unanswered =
        |it: &Commit| trouble.summaries().all(|peer| peer.node != it.witness && peer.commit < it.index);
    of_sole_witness(trouble, facts)
        .or_else(|| lacked_by_quorum(trouble, facts, earlier.is_some()))
        .or(earlier.filter(is_unanswered))
}

/// That of a replacement, if neither this node nor any other peer has the entry.
fn of_sole_witness(trouble: &Trouble, facts: &Facts) -> Option<Commit> {
    let others = trouble.peers().filter(|peer| peer.admitted().is_none_or(|it| !it.is_recovering));
    let longest =
        others.map(|peer| peer.admitted().map_or(u64::MAX, |it| it.last)).fold(facts.last.index, u64::max);
    trouble.summaries().find(|peer| peer.commit > longest.max(FIRST_ENTRY.0)).map(Commit::of)
}

/// One that a quorum lacks, including this node. Some of those have lost it, and they could elect a leader without it.
fn lacked_by_quorum(trouble: &Trouble, facts: &Facts, counts_absent: bool) -> Option<Commit> {
    let voting = || trouble.summaries().filter(|peer| !peer.is_recovering);
    let is_absent = |node: &u64| counts_absent && trouble.summaries().all(|peer| peer.node != *node);
    let is_outvoted = |witness: &&Summary| {
        let commit = Commit::of(witness);
        let lacking = || voting().filter(|peer| commit.is_lacked_by(peer));
        let absent = witness.members.voters.iter().copied().filter(is_absent);
        // A founder's empty members cannot lead, and may need Raft to send them its snapshot.
        let could_lead = counts_absent || facts.last.index > 0 || lacking().any(|peer| peer.last > 0);
        commit.is_lacked_here(facts)
            && could_lead
            && witness.is_quorum(lacking().map(|peer| peer.node).chain(absent).chain([trouble.own.node]))
    };
    voting().find(is_outvoted).map(Commit::of)
}

#[cfg(test)]
mod tests {
    use seawall_format::types::GroupId;

    use super::*;
    use crate::replica::core::review::Answer;
    use crate::replica::core::{Directive, GroupCore, Hold, Library, Obstacle, Step, StoreCore};
    use crate::replica::extension::{EntryId, Extension};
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
                trouble.add_answer(&Summary { node: 1, ..Summary::default() }, answer);
            }
            outcome = loop {
                match core.prove_tail(Hold::Crash, &mut trouble, &mut store, &facts) {
                    Err(Step::Try(remedy)) => trouble.tried.push(remedy),
                    other => break other.err(),
                }
            };
        }
        outcome == Some(Step::Done(Directive::Wait(Obstacle::CutWrite { absent: vec![3] })))
    }

    #[test]
    fn a_missed_probe_does_not_end_the_wait() {
        let (lacking, witness) =
            (member(2, Role::Stopped, 5, (9, 1)), member(3, Role::Follower, 10, (10, 1)));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&lacking]]));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&witness]]));
    }

    #[test]
    fn a_witness_that_still_leads_is_waited_for_unless_it_commits() {
        let (lacking, leader) = (member(2, Role::Stopped, 5, (9, 1)), member(3, Role::Leader, 10, (10, 1)));
        assert!(waits_after((9, 1), &[&[&lacking, &leader], &[&lacking, &leader]]));
        let later = member(3, Role::Leader, 11, (11, 1));
        assert!(!waits_after((9, 1), &[&[&leader], &[&lacking, &leader], &[&lacking, &later]]));
    }

    #[test]
    fn a_longer_log_of_an_older_term_lacks_the_commit() {
        let (deposed, witness) =
            (member(2, Role::Follower, 5, (12, 1)), member(3, Role::Follower, 10, (10, 2)));
        assert!(waits_after((9, 2), &[&[&deposed, &witness], &[&deposed, &witness]]));
        assert!(waits_after((12, 1), &[&[&deposed, &witness], &[&deposed, &witness]]));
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
