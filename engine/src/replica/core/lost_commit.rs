//! Finds commits that a peer reports, and that an election with this node's vote could overwrite.
//!
//! Each answer is kept as it arrives, whatever becomes of the step. So neither silence nor a failed call ends the wait.

use std::collections::{BTreeMap, BTreeSet};

use self::Presence::{Absent, Present, Unknown};
use super::Facts;
use super::repair::Trouble;
use super::review::Answer;
use super::unstored::FirstAnswers;
use crate::replica::extension::EntryId;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::{Role, Summary, term_in};

/// What each peer has reported since Raft last ran.
#[derive(Default)]
pub(super) struct Reports {
    peers: BTreeMap<u64, Report>,
    first_answers: FirstAnswers,
}

#[derive(Default)]
struct Report {
    latest: Summary,
    is_of_this_step: bool,
    /// The peer may have sent entries before this node stopped that the latest answer does not show.
    may_hide_entries: bool,
    /// The answer with the highest commit index, which a restart may lower. It is not kept for a peer that may have
    /// forked, because such a peer may stop for good.
    highest_commit: Option<Summary>,
}

fn end_of(peer: &Summary) -> Option<EntryId> {
    let end = peer.extension.as_ref().map(|extension| extension.retained.unwrap_or(extension.last))?;
    Some(EntryId { index: end.index.max(peer.last), ..end })
}

/// Whether a log has the entry at a witness's commit index.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Present,
    Absent,
    /// The log ends in that entry's term, but under another leader. Only the library can order the two.
    Unknown,
}

impl Presence {
    fn in_log(end: EntryId, commit: u64, witness: &Summary) -> Self {
        let term = term_in(&witness.terms, witness.commit);
        let has_other_leader = match end_of(witness).filter(|last| last.term == end.term) {
            Some(last) => last.leader != end.leader,
            None => witness.leaderships().iter().any(|it| it.term == end.term && it.leader != end.leader),
        };
        // A deposed leader's log may be longer, and lack the entry all the same.
        if end.index < witness.commit || term.is_some_and(|term| end.term < term) {
            Self::Absent
        } else if commit < witness.commit && term == Some(end.term) && has_other_leader {
            Self::Unknown
        } else {
            Self::Present
        }
    }

    fn on(peer: &Summary, witness: &Summary) -> Self {
        match end_of(peer) {
            Some(end) => Self::in_log(end, peer.commit, witness),
            None if peer.last < witness.commit => Self::Absent,
            None => Self::Present,
        }
    }
}

/// A stopped node knows none if they are in a snapshot that it cannot read.
fn knows_voters(node: &Summary) -> bool {
    !node.members.voters.is_empty()
}

impl Reports {
    pub(super) fn begin_step(&mut self) {
        self.peers.values_mut().for_each(|report| report.is_of_this_step = false);
    }

    pub(super) fn add(&mut self, own: &Summary, answer: &Answer) {
        self.first_answers.add(answer);
        if let Some(peer) = answer.admitted() {
            let may_hide_entries = self.first_answers.may_hide_entries(answer);
            self.add_admitted(peer, !own.may_take_log_of(peer)).may_hide_entries = may_hide_entries;
        } else if let Some(report) = self.peers.get_mut(&answer.node).filter(|_| answer.yields()) {
            // Like an empty replacement, it has no copy and no vote.
            report.latest = Summary { node: answer.node, is_recovering: true, ..Summary::default() };
            report.may_hide_entries = false;
        }
    }

    fn add_admitted(&mut self, peer: &Summary, may_be_forked: bool) -> &mut Report {
        if !may_be_forked && self.has_committed_without_this_node(peer) {
            self.peers.clear();
        }
        let report = self.peers.entry(peer.node).or_default();
        report.latest = peer.clone();
        report.is_of_this_step = true;
        let rank = |answer: &Summary| (answer.commit, knows_voters(answer));
        if !may_be_forked && report.highest_commit.as_ref().is_none_or(|highest| rank(highest) <= rank(peer))
        {
            report.highest_commit = Some(peer.clone());
        }
        report
    }

    pub(super) fn may_hide_entries(&self, node: u64) -> bool {
        self.peers.get(&node).is_some_and(|report| report.may_hide_entries)
    }

    /// Whether the peer leads, has every reported commit, and has committed an entry that it appended after its previous answer.
    /// This node was stopped then, so a quorum of the other nodes has those commits, and the earlier reports are obsolete.
    fn has_committed_without_this_node(&self, peer: &Summary) -> bool {
        let leads = |answer: &Summary| answer.role == Role::Leader && answer.term == peer.term;
        leads(peer)
            && !self.may_hide_entries(peer.node)
            && self
                .latest_of(peer.node)
                .is_some_and(|previous| leads(previous) && previous.last < peer.commit)
            && self.commits().all(|witness| Presence::on(peer, witness) == Present)
    }

    fn latest_of(&self, node: u64) -> Option<&Summary> {
        self.peers.get(&node).map(|report| &report.latest)
    }

    fn latest(&self) -> impl Iterator<Item = &Summary> {
        self.peers.values().map(|report| &report.latest)
    }

    /// The answers whose commit indexes count.
    fn commits(&self) -> impl Iterator<Item = &Summary> {
        self.peers.values().flat_map(|report| {
            report.highest_commit.iter().chain(report.is_of_this_step.then_some(&report.latest))
        })
    }

    /// Whether the witness and all voters have answered that they lack its commit.
    fn is_gone(&self, witness: &Summary, own: &Summary) -> bool {
        let mut voters: BTreeSet<_> = witness.members.voters.iter().collect();
        if voters.is_empty() {
            voters.extend(self.latest().chain([own]).flat_map(|node| &node.members.voters));
        }
        let lacks_it = |node: &u64| {
            *node == own.node
                || self.latest_of(*node).is_some_and(|peer| Presence::on(peer, witness) == Absent)
        };
        !voters.is_empty() && voters.into_iter().chain([&witness.node]).all(lacks_it)
    }

    /// Whether the nodes that lack a commit could elect a leader. Some of them have then lost it.
    fn is_outvoted(&self, witness: &Summary, own: &Summary) -> bool {
        let peers =
            self.latest().filter(|peer| !peer.is_recovering && Presence::on(peer, witness) != Present);
        let lacking: Vec<_> = peers.chain([own]).collect();
        let nodes = || lacking.iter().map(|peer| peer.node);
        // The lost entry may be the one that has changed the voters. A peer that has a later change refuses this node.
        let may_elect_this_node = if knows_voters(own) {
            let electors = lacking.iter().filter(|peer| {
                peer.members.index <= own.members.index || peer.voter_sets() == own.voter_sets()
            });
            own.is_quorum(electors.map(|peer| peer.node))
        } else {
            !self.latest().chain([witness]).any(knows_voters)
                || self.latest().any(|peer| peer.is_quorum(nodes()))
        };
        // A founder's empty members cannot lead, and may need Raft to send them its snapshot.
        lacking.iter().any(|peer| peer.last > 0) && (witness.is_quorum(nodes()) || may_elect_this_node)
    }
}

/// The peers that have reported a commit which this log may lack, and which some log may still have.
pub(super) fn witnesses<'a>(trouble: &'a Trouble, facts: &'a Facts) -> impl Iterator<Item = &'a Summary> {
    trouble.reports.commits().filter(|witness| {
        let may_lack_it = match Presence::in_log(facts.last, facts.commit, witness) {
            Present => false,
            Absent => true,
            Unknown => !trouble.attempt.compared.contains(&witness.node),
        };
        witness.commit > FIRST_ENTRY.0 && may_lack_it && !trouble.reports.is_gone(witness, &trouble.own)
    })
}

/// The witness of a commit that the group must wait for: one that only a replacement has, or that a quorum lacks.
pub(super) fn lost_commit<'a>(trouble: &'a Trouble, facts: &'a Facts) -> Option<&'a Summary> {
    witnesses(trouble, facts).find(|witness| {
        let has_it = |peer: &Answer| {
            peer.admitted().is_none_or(|it| !it.is_recovering && Presence::on(it, witness) == Present)
        };
        (witness.is_recovering && !trouble.peers().any(has_it))
            || trouble.reports.is_outvoted(witness, &trouble.own)
    })
}

#[cfg(test)]
mod tests {
    use seawall_format::types::GroupId;

    use super::*;
    use crate::replica::core::{Directive, GroupCore, Hold, Library, Obstacle, Step, StoreCore};
    use crate::replica::extension::Extension;
    use crate::replica::summary::tests::node;

    /// A member of 1, 2 and 3 whose log ends at this index and term.
    fn member(number: u64, role: Role, commit: u64, (index, term): (u64, u64)) -> Summary {
        let last = EntryId { index, term, leader: 0 };
        let extension = Some(Extension { last, ..Extension::default() }.into());
        Summary { last: index, purged: commit, extension, ..node(number, role, &[(2, commit, term)]) }
    }

    fn admitted(peer: &Summary) -> Answer {
        Answer { node: peer.node, summary: Some(peer.clone()), is_admitted: true, steps: None }
    }

    fn with_extension(peer: &Summary, change: impl FnOnce(&mut Extension)) -> Summary {
        let mut peer = peer.clone();
        change(peer.extension.as_mut().unwrap());
        peer
    }

    fn without_voters(peer: &Summary) -> Summary {
        Summary { members: Default::default(), ..peer.clone() }
    }

    /// Whether node 1 still waits for node 3 after these steps, which are a minute apart. No transfer succeeds, and the steps
    /// before the last may have ended before they reached the gate.
    fn waits_after(end: (u64, u64), steps: &[&[&Summary]]) -> bool {
        let steps: Vec<_> = steps.iter().map(|peers| peers.iter().copied().map(admitted).collect()).collect();
        waits_after_answers(end, &steps)
    }

    fn waits_after_answers(end: (u64, u64), steps: &[Vec<Answer>]) -> bool {
        let own = member(1, Role::Stopped, 0, end);
        let waits = waits_if(&own, steps, 0);
        assert_eq!(waits, waits_if(&own, steps, steps.len() - 1));
        waits
    }

    fn waits_if(own: &Summary, steps: &[Vec<Answer>], unfinished: usize) -> bool {
        let mut core = GroupCore::new(GroupId(1), 1, Library::Openraft);
        let (mut store, mut trouble) = (StoreCore::default(), Trouble::default());
        let facts = Facts { last: own.extension.as_ref().unwrap().last, ..Facts::default() };
        let mut outcome = None;
        for (nth, answers) in steps.iter().enumerate() {
            core.seconds += 60;
            trouble.begin_step();
            for answer in answers {
                trouble.add_answer(own, answer.clone());
            }
            if nth < unfinished {
                continue;
            }
            outcome = loop {
                match core.prove_tail(Hold::Crash, &mut trouble, &mut store, &facts) {
                    Err(Step::Try(remedy)) => trouble.tried.push(remedy),
                    other => break other.err(),
                }
            };
        }
        let waits = Some(Step::Done(Directive::Wait(Obstacle::CutWrite { absent: vec![3] })));
        outcome == waits && store.awaits_lost_commit()
    }

    #[test]
    fn a_missed_probe_does_not_end_the_wait() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let witness = member(3, Role::Follower, 10, (10, 1));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&lacking]]));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&witness]]));
    }

    #[test]
    fn the_witness_and_the_quorum_need_not_answer_together() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let witness = member(3, Role::Follower, 10, (10, 1));
        assert!(waits_after((9, 1), &[&[&witness], &[&lacking]]));
        assert!(waits_after((9, 1), &[&[&lacking], &[&witness]]));
    }

    #[test]
    fn a_lower_commit_does_not_replace_the_reported_one() {
        let lacking = member(2, Role::Stopped, 5, (8, 1));
        let leader = member(3, Role::Leader, 10, (10, 1));
        let learner = member(4, Role::Follower, 9, (9, 1));
        let restarted = member(3, Role::Follower, 8, (10, 1));
        assert!(waits_after((8, 1), &[&[&lacking, &leader], &[&lacking, &learner], &[&lacking, &leader]]));
        assert!(waits_after((8, 1), &[&[&lacking, &leader], &[&lacking, &restarted]]));
    }

    #[test]
    fn a_witness_that_still_leads_is_waited_for_unless_its_quorum_follows() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let leader = member(3, Role::Leader, 10, (10, 1));
        assert!(waits_after((9, 1), &[&[&lacking, &leader], &[&lacking, &leader]]));
        let follower = member(2, Role::Follower, 5, (10, 1));
        let later = member(3, Role::Leader, 11, (11, 1));
        assert!(!waits_after((9, 1), &[&[&lacking, &leader], &[&follower, &later]]));
        assert!(!waits_after((9, 1), &[&[&lacking, &leader], &[&later]]));
    }

    #[test]
    fn a_raft_rs_leader_may_have_sent_its_next_commit_before_it_answered() {
        let lacking = admitted(&member(2, Role::Stopped, 5, (9, 1)));
        let leader = |last| Answer { steps: Some(1), ..admitted(&member(3, Role::Leader, last, (last, 1))) };
        let steps = [vec![lacking, leader(9)], vec![leader(10)], vec![leader(11)]];
        assert!(waits_after_answers((9, 1), &steps[..2]));
        assert!(!waits_after_answers((9, 1), &steps));
    }

    #[test]
    fn an_answer_that_shows_nothing_does_not_end_the_wait() {
        let lacking = admitted(&member(2, Role::Stopped, 5, (9, 1)));
        let witness = admitted(&member(3, Role::Follower, 10, (10, 1)));
        let waits_after = |later: Answer| {
            waits_after_answers((9, 1), &[vec![lacking.clone(), witness.clone()], vec![later]])
        };
        for peer in [&lacking, &witness] {
            assert!(waits_after(Answer { summary: None, ..peer.clone() }));
            assert!(waits_after(Answer { is_admitted: false, ..peer.clone() }));
        }
    }

    #[test]
    fn a_peer_that_yields_has_no_copy_of_the_commit() {
        let lacking = admitted(&member(2, Role::Stopped, 5, (9, 1)));
        let mut witness = member(3, Role::Follower, 10, (10, 1));
        let forked = with_extension(&witness, |extension| extension.yields = true);
        let forked = Answer { is_admitted: false, ..admitted(&forked) };
        let steps = |witness: &Summary| [vec![lacking.clone(), admitted(witness)], vec![forked.clone()]];
        assert!(!waits_after_answers((9, 1), &steps(&witness)));
        witness.members.voters.insert(4);
        assert!(waits_after_answers((9, 1), &steps(&witness)));
    }

    #[test]
    fn a_commit_that_may_be_a_forks_counts_only_while_its_peer_answers() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let witness = member(3, Role::Follower, 10, (10, 1));
        let accused = with_extension(&witness, |extension| extension.is_barred = true);
        assert!(waits_after((9, 1), &[&[&lacking, &accused]]));
        assert!(waits_after((9, 1), &[&[&member(3, Role::Follower, 9, (9, 1))], &[&lacking, &accused]]));
        assert!(!waits_after((9, 1), &[&[&lacking, &accused], &[&lacking]]));
        assert!(waits_after((9, 1), &[&[&lacking, &witness], &[&lacking, &accused], &[&lacking]]));
    }

    #[test]
    fn a_leader_may_commit_an_entry_that_this_node_has_acknowledged_and_lost() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let leader = member(3, Role::Leader, 9, (10, 1));
        let later = member(3, Role::Leader, 10, (10, 1));
        assert!(waits_after((9, 1), &[&[&lacking, &leader], &[&lacking, &later]]));
    }

    #[test]
    fn a_leader_that_lacks_the_commit_or_may_be_a_forks_does_not_end_the_wait() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let witness = member(3, Role::Follower, 12, (12, 2));
        let deposed = member(4, Role::Leader, 9, (9, 1));
        let later = member(4, Role::Leader, 10, (10, 1));
        assert!(waits_after((9, 1), &[&[&lacking, &witness, &deposed], &[&later]]));
        let forked =
            with_extension(&member(4, Role::Leader, 13, (13, 2)), |extension| extension.is_barred = true);
        let earlier = member(4, Role::Leader, 12, (12, 2));
        assert!(waits_after((9, 1), &[&[&lacking, &witness, &earlier], &[&forked]]));
    }

    #[test]
    fn a_quorum_of_the_voters_before_a_lost_change_waits() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let mut witness = member(3, Role::Follower, 10, (10, 1));
        witness.members.voters.insert(4);
        assert!(waits_after((9, 1), &[&[&lacking, &witness]]));
        let mut lagging = lacking;
        lagging.members.voters.insert(5);
        assert!(waits_after((9, 1), &[&[&lagging, &witness]]));
    }

    #[test]
    fn a_report_outlasts_the_witness_while_a_silent_voter_may_have_the_entry() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let mut witness = member(3, Role::Follower, 10, (10, 1));
        let replaced = Summary { is_recovering: true, ..member(3, Role::Stopped, 0, (0, 0)) };
        assert!(!waits_after((9, 1), &[&[&lacking, &witness], &[&lacking, &replaced]]));
        witness.members.voters.insert(4);
        assert!(waits_after((9, 1), &[&[&lacking, &witness], &[&lacking, &replaced]]));
    }

    #[test]
    fn a_longer_log_of_an_older_term_lacks_the_commit() {
        let deposed = member(2, Role::Follower, 5, (12, 1));
        let witness = member(3, Role::Follower, 10, (10, 2));
        assert!(waits_after((9, 2), &[&[&deposed, &witness], &[&deposed, &witness]]));
        assert!(waits_after((12, 1), &[&[&deposed, &witness], &[&deposed, &witness]]));
        let learner = Summary { node: 4, ..deposed };
        assert!(waits_after((9, 2), &[&[&learner, &Summary { is_recovering: true, ..witness }]]));
    }

    #[test]
    fn a_longer_log_of_another_leader_of_the_term_may_lack_the_commit() {
        let deposed = with_extension(&member(2, Role::Follower, 5, (12, 2)), |it| it.last.leader = 2);
        let witness = member(3, Role::Follower, 10, (10, 2));
        assert!(waits_after((9, 2), &[&[&deposed, &witness]]));
        assert!(!waits_after((9, 2), &[&[&Summary { commit: 10, ..deposed }, &witness]]));
        let lacking = member(2, Role::Follower, 5, (9, 2));
        let witness = with_extension(&witness, |it| it.last.leader = 3);
        assert!(waits_after((12, 2), &[&[&lacking, &witness]]));
    }

    #[test]
    fn a_witness_that_was_skipped_is_not_taken_for_compared() {
        let lacking = member(2, Role::Follower, 5, (9, 2));
        let witness = with_extension(&member(3, Role::Follower, 10, (10, 2)), |it| it.last.leader = 3);
        let stale = Summary { is_recovering: true, ..with_extension(&witness, |it| it.is_barred = true) };
        assert!(waits_after((12, 2), &[&[&lacking, &witness], &[&lacking, &stale]]));
    }

    #[test]
    fn unknown_voters_do_not_end_the_wait() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let witness = member(3, Role::Follower, 10, (10, 1));
        let waits_without_voters = |peers: &[&Summary]| {
            let own = without_voters(&member(1, Role::Stopped, 0, (9, 1)));
            waits_if(&own, &[peers.iter().copied().map(admitted).collect()], 0)
        };
        assert!(waits_without_voters(&[&lacking, &without_voters(&witness)]));
        assert!(waits_without_voters(&[&without_voters(&lacking), &without_voters(&witness)]));
        assert!(!waits_without_voters(&[&member(2, Role::Follower, 5, (10, 1)), &without_voters(&witness)]));
    }

    #[test]
    fn a_silent_voter_may_have_the_commit_of_a_replaced_witness_that_knew_no_voters() {
        let mut lacking = member(2, Role::Stopped, 5, (9, 1));
        let witness = without_voters(&member(3, Role::Follower, 10, (10, 1)));
        let replaced = Summary { is_recovering: true, ..member(3, Role::Stopped, 0, (0, 0)) };
        assert!(!waits_after((9, 1), &[&[&lacking, &witness], &[&lacking, &replaced]]));
        lacking.members.voters.insert(4);
        assert!(waits_after((9, 1), &[&[&lacking, &witness], &[&lacking, &replaced]]));
    }

    #[test]
    fn the_wait_ends_once_no_quorum_lacks_the_commit() {
        let lacking = member(2, Role::Stopped, 5, (9, 1));
        let witness = member(3, Role::Follower, 10, (10, 1));
        let repaired = member(2, Role::Follower, 5, (10, 1));
        assert!(!waits_after((9, 1), &[&[&witness], &[&lacking, &witness], &[&repaired, &witness]]));
    }

    #[test]
    fn empty_members_do_not_wait_for_their_founder() {
        let empty = member(2, Role::Stopped, 0, (0, 0));
        let founder = member(3, Role::Follower, 10, (10, 1));
        assert!(!waits_after((0, 0), &[&[&empty, &founder], &[&empty, &founder]]));
    }
}
