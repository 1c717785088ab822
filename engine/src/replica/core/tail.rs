//! Decides when a node that may have lost its last write can take part in Raft again. `SeawallRepair.tla` models the rules.
//!
//! Above the durable watermark, recovery cannot distinguish a torn write from an acknowledged one that was damaged later. Whoever
//! received that acknowledgement has the entry. So the node takes the log of each peer that is more up to date than its own, as it
//! would from that log's leader. A quorum of answers is not enough, because this node may be all that two quorums share.

use std::collections::BTreeSet;

use super::repair::{Answer, Trouble, wait};
use super::{Doubt, Facts, GroupCore, Obstacle, Remedy, Step, StoreCore};
use crate::replica::summary::Role;

#[derive(Default)]
pub(super) struct Comparison {
    /// The peers whose logs had nothing that this one lacks.
    finished: BTreeSet<u64>,
    highest_term: u64,
    /// The second in which the wait began, or the log last grew, and the last index then.
    since: Option<(u32, u64)>,
    /// The term that the node must store before it starts.
    next_term: Option<u64>,
}

impl Comparison {
    pub(super) fn finish(&mut self, peer: u64) {
        self.finished.insert(peer);
    }
}

/// What to take from a peer, unless its log is known to be no more up to date than this one.
fn adoption(answer: &Answer, facts: &Facts) -> Option<Remedy> {
    let peer = answer.node;
    let Some(summary) = &answer.summary else {
        return Some(Remedy::AdoptLog { peer, last: u64::MAX, is_newer: false });
    };
    let own = facts.last;
    let theirs = summary.extension.as_ref().map(|extension| extension.last);
    let may_be_ahead = theirs.is_none_or(|theirs| {
        (theirs.term, theirs.index) > (own.term, own.index)
            || (theirs.term == own.term && theirs.leader != own.leader)
    });
    if !may_be_ahead || summary.last <= facts.commit {
        None
    } else if summary.purged > facts.commit {
        Some(Remedy::FetchSnapshot { peer, min_index: summary.purged })
    } else {
        let is_newer = theirs.is_some_and(|theirs| theirs.term > own.term);
        Some(Remedy::AdoptLog { peer, last: summary.last, is_newer })
    }
}

impl GroupCore {
    /// Returns `None` once Raft may start.
    pub(super) fn compare_tail(
        &self,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
    ) -> Option<Step> {
        let doubt = store.doubt(self.group)?;
        let pending = trouble.peers().filter(|peer| !trouble.comparison.finished.contains(&peer.node));
        for (peer, remedy) in pending.map(|it| (it.node, adoption(it, facts))).collect::<Vec<_>>() {
            match remedy {
                None => trouble.comparison.finish(peer),
                // Nothing suggests a loss, so a node that is far behind is left to Raft.
                Some(Remedy::FetchSnapshot { .. }) if doubt == Doubt::Crash => {}
                Some(_) if trouble.untried(remedy).is_some() => return trouble.untried(remedy),
                Some(_) => {}
            }
        }
        if doubt == Doubt::Cut {
            if trouble.comparison.next_term.is_none()
                && let Err(obstacle) = self.await_voters(trouble, store, facts)
            {
                return Some(wait(obstacle));
            }
            if let Some(term) = trouble.comparison.next_term.filter(|term| *term > facts.term) {
                return Some(trouble.untried([Remedy::RaiseTerm(term)]).unwrap_or(wait(Obstacle::Failed)));
            }
        }
        store.confirm_tail(self.group);
        None
    }

    /// Chooses the next term once the log has been compared with all voters', or the wait is over.
    fn await_voters(
        &self,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
    ) -> Result<(), Obstacle> {
        let stored = trouble.configurations.as_ref().ok_or(Obstacle::Failed)?;
        let possible = stored.iter().filter(|it| it.index > facts.commit).chain([&self.configuration]);
        let voters: BTreeSet<_> = possible.flat_map(|it| it.voters.concat()).collect();
        let finished = &trouble.comparison.finished;
        let answered = trouble.peers().map(|peer| peer.node).collect();
        let absent = voters.union(&answered).filter(|node| **node != self.node && !finished.contains(node));
        let absent: Vec<_> = absent.copied().collect();

        let terms = trouble.summaries().map(|peer| peer.term);
        let term = terms.fold(trouble.comparison.highest_term.max(facts.term), u64::max);
        let has_leaders_log = trouble
            .summaries()
            .any(|it| it.role == Role::Leader && it.term == term && finished.contains(&it.node));
        let comparison = &mut trouble.comparison;
        comparison.highest_term = term;
        comparison.since.take_if(|(_, last)| *last != facts.last.index);
        let (since, _) = *comparison.since.get_or_insert((self.seconds, facts.last.index));
        if !absent.is_empty() && self.seconds - since < self.tail_seconds {
            return Err(Obstacle::CutWrite { absent });
        }
        // The cut write may have been a vote in an open election, and an absent leader may remember a longer log.
        let may_stay = facts.last.term == term && (absent.is_empty() || has_leaders_log);
        comparison.next_term = Some(term.saturating_add(u64::from(!may_stay)));
        if !absent.is_empty() {
            store.went_on.get_or_insert((self.group, absent));
        }
        Ok(())
    }
}
