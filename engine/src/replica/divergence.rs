//! Decides whether two summaries describe the same history. Does no I/O.
//!
//! The recorded history ids and leaderships decide. Release 8781872 records no leaderships, so the committed terms and the start
//! of a founder's log are compared as well.

use super::history::FIRST_ENTRY;
use super::leaderships::Leadership;
use super::summary::Summary;

impl Summary {
    pub(super) fn leaderships(&self) -> &[Leadership] {
        self.extension.as_ref().map_or(&[], |extension| &extension.leaderships)
    }

    /// Whether one of its leaderships rules out something that the other has committed.
    fn rules_out(&self, other: &Self) -> bool {
        self.leaderships().iter().any(|own| {
            other.leaderships().iter().any(|theirs| own.contradicts(theirs))
                || other.terms.iter().any(|&(first, last, term)| own.excludes(first, last, term))
        })
    }

    fn contradicts(&self, peer: &Self) -> bool {
        self.rules_out(peer) || peer.rules_out(self) || self.overlaps(peer).any(|is_same| !is_same)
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

    /// For each range of indexes that both describe, whether they have the same term there.
    fn overlaps<'a>(&'a self, peer: &'a Self) -> impl Iterator<Item = bool> {
        let pairs = self.terms.iter().flat_map(|own| peer.terms.iter().map(move |other| (own, other)));
        pairs.filter(|(a, b)| a.0.max(b.0) <= a.1.min(b.1)).map(|(a, b)| a.2 == b.2)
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
        let is_unrelated = || other.history.is_none() && self.overlaps(other).next().is_none();
        has_followed && self.founded_at.is_some_and(|founded_at| other.purged < founded_at || is_unrelated())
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
    }

    /// A replica takes a peer's history id if it has committed no leader's entry, or has some committed entry in common with it.
    pub(super) fn may_adopt_from(&self, peer: &Self) -> bool {
        !self.conflicts_with(peer)
            && (self.commit < FIRST_ENTRY.0
                || self.overlaps(peer).next().is_some()
                || self.shares_leadership(peer))
    }

    pub(super) fn shares_leadership(&self, peer: &Self) -> bool {
        let is_shared = |own: &Leadership| {
            peer.leaderships().iter().any(|it| it.is_of(own.term, own.leader) && it.id == own.id)
        };
        self.leaderships().iter().any(is_shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Role;
    use crate::replica::extension::Extension;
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
