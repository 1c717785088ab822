//! Decides whether two summaries describe the same history. Does no I/O.
//!
//! The recorded history ids, leaderships and terms decide. Release 8781872 records no leaderships, so the start of a founder's log
//! is compared as well.

use super::history::FIRST_ENTRY;
use super::leaderships::Leadership;
use super::summary::Summary;
use super::terms::Run;

/// The result of comparing two committed logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Agreement {
    /// One continues the other, or one is not protected.
    Same,
    Different,
    /// The summaries do not tell, but the log that is ahead still has the entry at which the other ends.
    LeftToLog,
    /// The log that is ahead no longer knows what it had where the other ends.
    Unknown,
}

impl Summary {
    pub(super) fn compare(&self, peer: &Self) -> Agreement {
        let (behind, ahead) = if self.commit <= peer.commit { (self, peer) } else { (peer, self) };
        match behind.forgotten_to().and(ahead.forgotten_to()) {
            _ if self.conflicts_with(peer) => Agreement::Different,
            // An earlier release records no terms.
            None => Agreement::Same,
            // An empty log fits any history. A backup or an old copy may be older than any term that was kept for its node.
            Some(_) if behind.commit < FIRST_ENTRY.0 || behind.is_copy_without_quorum(ahead) => {
                Agreement::Same
            }
            Some(_) if ahead.has_end_of(behind) => Agreement::Same,
            // No term is kept for a node that was removed. It takes no part, and must learn of its removal.
            Some(_) if ahead.has_left_out(behind) => Agreement::Same,
            // The group had no supervisor of this release then, or no room for the record.
            Some(forgotten_to) if forgotten_to < behind.commit => Agreement::Same,
            // A new member passes through all old terms as it catches up.
            Some(_) if ahead.purged <= behind.commit => Agreement::LeftToLog,
            Some(_) => Agreement::Unknown,
        }
    }

    /// An old copy may merely have forgotten that the other was added.
    fn has_left_out(&self, other: &Self) -> bool {
        !self.is_recovering && self.members.index >= other.members.index && !self.members.contains(other.node)
    }

    /// Whether it is catching up, and cannot have committed anything since it was put back. A backup does not vote. An old copy with
    /// today's voters would have needed a majority of them, and then the others could not have gone on for so many terms.
    fn is_copy_without_quorum(&self, ahead: &Self) -> bool {
        let voters = &self.members.voters;
        self.is_recovering && (!self.is_barred() || voters.is_empty() || *voters == ahead.members.voters)
    }

    /// Whether the peer has committed all writes that this log has up to the entry with this index and term.
    pub(super) fn shares_writes_with(&self, peer: &Self, (index, term): (u64, u64)) -> bool {
        if self.scope != peer.scope || peer.history.is_none() {
            return false;
        }
        // raft-rs is bootstrapped with a snapshot, whose term the first leader has too.
        if index < FIRST_ENTRY.0 || (index == FIRST_ENTRY.0 && self.purged == 1) {
            return self.founded_at.is_none();
        }
        // Two pasts may have the same terms, so the entry must also be known to come from the same leadership.
        let mut leaders = self.leaderships().iter().filter(|it| it.term == term).peekable();
        self.history == peer.history
            && peer.terms.iter().any(|&(_, last, theirs)| theirs == term && index <= last)
            && leaders.peek().is_some()
            && leaders.all(|own| peer.has_leadership(own))
    }

    /// Whether this node may replace its log with the peer's.
    ///
    /// Two reverted nodes elect a leader and take a snapshot, all before they record that leadership. Their witness starts, and finds
    /// a longer log with the same terms. So a peer that is stale or accused needs more than that. Nor is a shared leadership enough
    /// for a snapshot, because the peer may have been reverted to the middle of it.
    pub(super) fn may_take_log_of(&self, peer: &Self) -> bool {
        let keeps_commits =
            self.commit < FIRST_ENTRY.0 || peer.purged <= self.commit || peer.has_end_of(self);
        !peer.is_barred() || (self.shares_end_with(peer) && keeps_commits)
    }

    /// Whether both have recorded the leadership in which the shorter log ends, or that log is empty.
    pub(super) fn shares_end_with(&self, peer: &Self) -> bool {
        let shorter = if self.last <= peer.last { self } else { peer };
        let end = shorter.extension.as_ref().map(|extension| extension.last).unwrap_or_default();
        let is_shared = |own: &Leadership| own.term == end.term && peer.has_leadership(own);
        shorter.last < FIRST_ENTRY.0 || self.leaderships().iter().any(is_shared)
    }

    fn has_leadership(&self, other: &Leadership) -> bool {
        self.leaderships().iter().any(|it| it.is_of(other.term, other.leader) && it.id == other.id)
    }

    pub(super) fn forgotten_to(&self) -> Option<u64> {
        self.extension.as_ref()?.forgotten_to
    }

    /// Whether it has committed the last entry of the other log, or that log's last committed one. A crash can lower the commit index.
    fn has_end_of(&self, other: &Self) -> bool {
        let committed = other.terms.first().map(|(_, last, term)| (*last, *term));
        let written = other.extension.as_ref().map(|it| (it.last.index, it.last.term));
        let mut ends = committed.into_iter().chain(written);
        ends.any(|(index, term)| self.terms.iter().any(|(_, last, own)| *own == term && index <= *last))
    }

    pub(super) fn leaderships(&self) -> &[Leadership] {
        self.extension.as_ref().map_or(&[], |extension| &extension.leaderships)
    }

    /// Whether one of its leaderships or terms rules out something that the other has committed. Terms never fall.
    fn rules_out(&self, other: &Self) -> bool {
        let by_leadership = |own: &Leadership| {
            other.leaderships().iter().any(|theirs| own.contradicts(theirs))
                || other.terms.iter().any(|&(first, last, term)| own.excludes(first, last, term))
        };
        let by_term = |&(first, _, term): &Run| {
            other.terms.iter().any(|&(_, their_last, their_term)| their_term < term && first <= their_last)
        };
        self.leaderships().iter().any(by_leadership) || self.terms.iter().any(by_term)
    }

    fn contradicts(&self, peer: &Self) -> bool {
        self.rules_out(peer) || peer.rules_out(self)
    }

    /// For the operator who must choose between two histories.
    pub(super) fn describe_history(&self) -> String {
        let id = self.history.map_or("no history id".into(), |id| format!("history {id:016x}"));
        let describe = |it: &Leadership| {
            let start = if it.has_committed() { format!(" from entry {}", it.index) } else { String::new() };
            format!("{:08x} in term {}{start}", it.id, it.term)
        };
        let leaderships: Vec<_> = self.leaderships().iter().map(describe).collect();
        let Self { scope: (cluster, _), commit, last, .. } = self;
        format!(
            "cluster {cluster}, {id}, entries up to {last}, commit index {commit}, leaderships [{}]",
            leaderships.join(", ")
        )
    }

    /// Whether both describe the term of some committed index.
    fn overlaps(&self, peer: &Self) -> bool {
        let overlaps = |&(first, last, _): &Run| {
            peer.terms.iter().any(|&(their_first, their_last, _)| first <= their_last && their_first <= last)
        };
        self.terms.iter().any(overlaps)
    }

    /// Whether the two began with one history, and have since committed different entries at one index. Raft alone never does
    /// that.
    pub(super) fn has_diverged_from(&self, peer: &Self) -> bool {
        (self.scope, self.history) == (peer.scope, peer.history)
            && !self.is_rival_of(peer)
            && self.contradicts(peer)
    }

    /// Whether this is a founder, and `other` has followed another leader. The founder's members start with a snapshot that
    /// covers the founding, so a log that begins earlier proves this, even if its terms and history id match. A log that begins
    /// later counts only if it has no history id and no committed index in common with the founder's.
    fn is_rival_of(&self, other: &Self) -> bool {
        let has_followed = other.last >= FIRST_ENTRY.0 && other.founded_at != self.founded_at;
        let is_unrelated = || other.history.is_none() && !self.overlaps(other);
        has_followed && self.founded_at.is_some_and(|founded_at| other.purged < founded_at || is_unrelated())
    }

    /// Whether this node has just begun a cluster of its own, although the other's history has begun elsewhere. A sole voter chooses
    /// the history id itself, so it cannot be the last to learn it.
    fn has_begun_apart_from(&self, other: &Self) -> bool {
        let is_in_first_term = self.purged < FIRST_ENTRY.0 && self.terms.len() <= 2;
        self.history.is_none()
            && other.history.is_some()
            && is_in_first_term
            && !self.is_recovering
            && self.members.voters.iter().eq([&self.node])
            && self.members.voters != other.members.voters
    }

    /// Whether this log has committed entries, and no record shows that they belong to the peer's history.
    pub(super) fn lacks_link_to(&self, peer: &Self) -> bool {
        self.commit >= FIRST_ENTRY.0
            && self.history.is_none()
            && peer.history.is_some()
            && !self.shares_leadership(peer)
    }

    /// Whether only the peer has recorded a leadership in the term of this log's last committed entry.
    pub(super) fn lacks_last_leadership_of(&self, peer: &Self) -> bool {
        let has_it = |summary: &Self, term| summary.leaderships().iter().any(|it| it.term == term);
        self.commit >= FIRST_ENTRY.0
            && self.terms.first().is_some_and(|&(.., term)| has_it(peer, term) && !has_it(self, term))
    }

    /// Whether the two are different groups of one cluster, which says nothing about their histories.
    pub(super) fn is_of_sibling(&self, peer: &Self) -> bool {
        self.scope.0 == peer.scope.0 && self.scope.1 != peer.scope.1
    }

    /// Whether the two belong to different clusters, groups or histories.
    #[must_use]
    pub fn conflicts_with(&self, peer: &Self) -> bool {
        self.scope != peer.scope
            || self.history.zip(peer.history).is_some_and(|(own, other)| own != other)
            || self.contradicts(peer)
            || self.is_rival_of(peer)
            || peer.is_rival_of(self)
            || self.has_begun_apart_from(peer)
            || peer.has_begun_apart_from(self)
    }

    /// A replica takes a peer's history id if it has committed no leader's entry, or has some committed entry in common with it.
    pub(super) fn may_adopt_from(&self, peer: &Self) -> bool {
        !self.conflicts_with(peer)
            && (self.commit < FIRST_ENTRY.0 || self.overlaps(peer) || self.shares_leadership(peer))
    }

    pub(super) fn shares_leadership(&self, peer: &Self) -> bool {
        self.leaderships().iter().any(|own| peer.has_leadership(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Role;
    use crate::replica::extension::{EntryId, Extension};
    use crate::replica::leaderships::UNCOMMITTED;
    use crate::replica::summary::tests::node;

    #[test]
    fn a_leadership_reveals_a_fork_with_equal_terms_or_behind_a_compaction() {
        let with = |leaderships: &[Leadership], terms| {
            let extension = Extension { leaderships: leaderships.into(), ..Extension::default() };
            Summary { extension: Some(extension.into()), ..node(1, Role::Follower, &[terms]) }
        };
        let second = Leadership { index: 10, term: 2, leader: 1, id: 7 };
        let own = with(&[second], (50, 60, 2));
        for (peer, has_diverged) in [
            (with(&[second], (10, 55, 2)), false),
            (with(&[Leadership { id: 8, ..second }], (10, 55, 2)), true),
            (with(&[Leadership { index: 20, id: 8, ..second }], (20, 55, 2)), true),
            (with(&[Leadership { index: 20, leader: 3, id: 8, ..second }], (10, 55, 2)), false),
            (with(&[Leadership { index: UNCOMMITTED, ..second }], (1, 9, 1)), false),
            (with(&[Leadership { index: UNCOMMITTED, id: 8, ..second }], (1, 9, 1)), true),
            (with(&[Leadership { index: UNCOMMITTED, term: 3, id: 8, ..second }], (1, 9, 1)), false),
            (with(&[], (1, 9, 1)), false),
            (with(&[], (1, 10, 1)), true),
        ] {
            assert_eq!(
                [own.has_diverged_from(&peer), peer.conflicts_with(&own)],
                [has_diverged; 2],
                "{peer:?}"
            );
        }
    }

    #[test]
    fn a_log_that_ends_in_a_forgotten_term_is_not_taken_for_the_same_history() {
        let with = |forgotten_to, terms: &[Run]| {
            let extension = Extension { forgotten_to, ..Extension::default() };
            Summary { extension: Some(extension.into()), ..node(1, Role::Follower, terms) }
        };
        let ahead = Summary { purged: 89, ..with(Some(80), &[(90, 99, 9), (20, 29, 2)]) };
        let uncompacted = Summary { purged: 0, ..ahead.clone() };
        assert_eq!(uncompacted.compare(&with(Some(0), &[(2, 19, 1)])), Agreement::LeftToLog);
        for (behind, agreement) in [
            (with(Some(0), &[(2, 25, 2)]), Agreement::Same),
            (with(Some(0), &[(2, 19, 1)]), Agreement::Unknown),
            (with(Some(0), &[(2, 30, 2)]), Agreement::Unknown),
            (with(Some(0), &[(2, 20, 1)]), Agreement::Different),
            (with(Some(0), &[(15, 15, 3)]), Agreement::Different),
            (with(Some(0), &[(81, 85, 8)]), Agreement::Same),
            (with(Some(0), &[]), Agreement::Same),
            (with(None, &[(2, 19, 1)]), Agreement::Same),
            (Summary { is_recovering: true, ..with(Some(0), &[(2, 19, 1)]) }, Agreement::Same),
        ] {
            assert_eq!([ahead.compare(&behind), behind.compare(&ahead)], [agreement; 2], "{behind:?}");
        }
    }

    #[test]
    fn an_old_copy_that_had_other_voters_needs_a_proof_too() {
        let with = |is_barred, terms: &[Run]| {
            let extension = Extension { forgotten_to: Some(80), is_barred, ..Extension::default() };
            Summary { extension: Some(extension.into()), ..node(1, Role::Stopped, terms) }
        };
        let ahead = Summary { purged: 89, ..with(false, &[(90, 99, 9)]) };
        for (is_stale, voters, agreement) in [
            (true, &[1, 2, 3][..], Agreement::Same),
            (true, &[1], Agreement::Unknown),
            (false, &[1], Agreement::Same),
        ] {
            let mut behind = Summary { is_recovering: true, ..with(is_stale, &[(2, 19, 1)]) };
            behind.members.voters = voters.iter().copied().collect();
            assert_eq!(behind.compare(&ahead), agreement, "{behind:?}");
        }
    }

    #[test]
    fn the_snapshot_of_a_stale_peer_must_be_known_to_cover_this_log() {
        let leader = Leadership { index: 2, term: 1, leader: 0, id: 7 };
        let with = |is_barred, terms: &[Run]| {
            let (_, index, term) = terms[0];
            let last = EntryId { index, term, leader: 0 };
            let extension = Extension { leaderships: vec![leader], last, is_barred, ..Extension::default() };
            Summary { last: index, extension: Some(extension.into()), ..node(1, Role::Stopped, terms) }
        };
        let own = with(false, &[(2, 17, 1)]);
        for (end_of_term, may_take_it) in [(5, false), (17, true)] {
            let peer = Summary { purged: 36, ..with(true, &[(36, 36, 2), (2, end_of_term, 1)]) };
            assert_eq!(own.may_take_log_of(&peer), may_take_it);
        }
    }

    #[test]
    fn a_peer_has_a_write_only_if_its_term_and_its_leadership_show_that() {
        let with = |history, leaderships: &[Leadership], terms| {
            let extension = Extension { leaderships: leaderships.into(), ..Extension::default() };
            Summary { history, extension: Some(extension.into()), ..node(1, Role::Follower, &[terms]) }
        };
        let leader = Leadership { index: 2, term: 2, leader: 1, id: 7 };
        let own = with(Some(1), &[leader], (2, 9, 2));
        for (peer, has_it) in [
            (with(Some(1), &[leader], (2, 9, 2)), true),
            (with(Some(1), &[leader], (2, 8, 2)), false),
            (with(Some(1), &[leader], (2, 9, 3)), false),
            (with(Some(1), &[Leadership { id: 8, ..leader }], (2, 9, 2)), false),
            (with(Some(1), &[], (2, 9, 2)), false),
            (with(Some(2), &[leader], (2, 9, 2)), false),
        ] {
            assert_eq!(own.shares_writes_with(&peer, (9, 2)), has_it, "{peer:?}");
            assert!(own.shares_writes_with(&peer, (1, 1)));
            assert!(!with(Some(1), &[], (2, 9, 2)).shares_writes_with(&peer, (9, 2)));
        }
    }

    #[test]
    fn a_node_that_has_begun_alone_does_not_take_the_history_of_a_cluster_that_calls() {
        let caller = Summary { history: Some(7), ..node(1, Role::Leader, &[(2, 9, 1)]) };
        let mut alone = node(4, Role::Leader, &[(2, 2, 1)]);
        assert!(alone.may_adopt_from(&caller));
        alone.members.voters = [4].into();
        assert!(alone.conflicts_with(&caller) && caller.conflicts_with(&alone));
    }

    #[test]
    fn logs_conflict_if_a_committed_index_has_two_terms() {
        let leader = node(1, Role::Leader, &[(31, 50, 2), (10, 30, 1)]);
        for (terms, conflicts, adopts) in [
            (&[][..], false, true),
            (&[(1, 25, 1)], false, true),
            (&[(1, 9, 1)], false, false),
            (&[(1, 31, 1)], true, false),
            (&[(41, 50, 2), (1, 40, 1)], true, false),
        ] {
            let other = node(2, Role::Follower, terms);
            assert_eq!(other.conflicts_with(&leader), conflicts, "{terms:?}");
            assert_eq!(leader.conflicts_with(&other), conflicts, "{terms:?}");
            assert_eq!(other.may_adopt_from(&leader), adopts, "{terms:?}");
        }
    }

    #[test]
    fn a_founder_refuses_the_followers_of_another_leader_and_has_not_diverged_from_them() {
        let founder = node(1, Role::Follower, &[(4, 4, 2)]);
        let founder = Summary { history: Some(7), founded_at: Some(4), purged: 4, last: 4, ..founder };
        let check = |other: Summary, conflicts| {
            let found = [founder.conflicts_with(&other), other.conflicts_with(&founder)];
            assert_eq!((found, founder.has_diverged_from(&other)), ([conflicts; 2], false), "{other:?}");
        };
        for (history, last) in (0..7).flat_map(|last| [(None, last), (Some(7), last)]) {
            for (commit, term) in (0..=last).flat_map(|commit| [(commit, 1), (commit, 2)]) {
                let terms = Vec::from_iter((commit > 0).then_some((1, commit, term)));
                check(Summary { history, last, ..node(2, Role::Follower, &terms) }, last >= 2);
            }
        }
        let compacted = |at| Summary { purged: at, last: at, ..node(2, Role::Follower, &[(at, at, 2)]) };
        check(compacted(4), false);
        check(compacted(9), true);
        check(Summary { history: Some(7), ..compacted(9) }, false);
        check(Summary { node: 2, purged: 0, ..founder.clone() }, false);
    }
}
