//! Decides what the peers' histories and memberships mean for this node.

use super::repair::Trouble;
use super::waits::Wait;
use super::{Facts, GroupCore, Library, Remedy, Step, StoreCore, Task};
use crate::replica::Fault;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::leaderships::Leadership;
use crate::replica::summary::{Role, Summary};

pub(super) const COMPARED_ENTRIES: u64 = 16;

/// A peer's reply to a probe.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub node: u64,
    /// `None` if the peer serves its log without a supervisor.
    pub summary: Option<Summary>,
    /// It has the same history.
    pub is_admitted: bool,
    /// The peer's step count, if its summary describes Raft as of its last step.
    pub steps: Option<u64>,
}

impl Answer {
    pub(super) fn admitted(&self) -> Option<&Summary> {
        self.summary.as_ref().filter(|_| self.is_admitted)
    }

    pub(super) fn yields(&self) -> bool {
        self.summary.as_ref().is_some_and(Summary::yields)
    }

    /// Whether its refusal would count. That of an old copy does not.
    fn may_outvote(&self) -> bool {
        self.summary.as_ref().is_some_and(|peer| !peer.yields() && !peer.is_recovering)
    }

    /// Whether it may mean that this node must stop.
    pub(super) fn is_suspicious(&self, own: &Summary) -> bool {
        !self.is_admitted || self.admitted().is_some_and(|peer| peer.may_have_removed(own))
    }
}

/// What other entries on a peer mean for this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dispute {
    /// It waits, and the operator should learn why.
    Begins,
    Continues,
    /// It must stop for good.
    Lost,
}

impl GroupCore {
    /// A leadership may be recorded later than its first entry. If this node's last one is not recorded on both sides, only
    /// the entries can show a fork. With openraft, the comparison is inexact, so it is skipped if neither side has a record.
    ///
    /// A leader that was reverted together with its memory continues a leadership that both sides have recorded. So a stale
    /// group compares its entries in that case too.
    pub(super) fn compare_last_entries(&self, trouble: &Trouble, facts: &Facts) -> Option<Step> {
        if facts.is_recovering() || facts.is_retracted() {
            return None;
        }
        let knows_last = |summary: &Summary| {
            summary.leaderships().iter().any(|it| it.is_of(facts.last.term, facts.last.leader))
        };
        let comparison = |peer: &Summary| {
            if let Some(&index) = trouble.disputes.get(&peer.node) {
                let task = Task::CompareEntries { first: index, last: index };
                return (peer.purged < index && index <= peer.last).then_some(Remedy::Ask(peer.node, task));
            }
            let is_due = match [knows_last(&trouble.own), knows_last(peer)] {
                [true, true] => facts.is_stale(),
                [false, false] => self.library == Library::RaftRs,
                _ => true,
            };
            let last = facts.last.index.min(peer.last);
            let before = [facts.purged, peer.purged, FIRST_ENTRY.0 - 1]
                .into_iter()
                .fold(last.saturating_sub(COMPARED_ENTRIES), u64::max);
            (is_due && before < last)
                .then_some(Remedy::Ask(peer.node, Task::CompareEntries { first: before + 1, last }))
        };
        // An old copy that has gone on alone must not stop a node that starts.
        let is_current = |peer: &&Summary| peer.greeting().is_some() && !peer.is_recovering;
        let peers = trouble.summaries().filter(is_current).filter(|peer| !trouble.has_compared(peer.node));
        trouble.untried(peers.filter_map(comparison))
    }

    /// Whether the peer has recorded a history id or a leadership that this node's own leader may be about to contradict.
    ///
    /// `has_started` means that Raft was allowed to start in the last step. It may have followed a leader since, if the next is late.
    pub(crate) fn should_await_history(
        &mut self,
        store: &StoreCore,
        own: &Summary,
        peer: &Summary,
        has_started: bool,
    ) -> bool {
        let knows_term = |summary: &Summary| {
            summary.leaderships().iter().any(|it| it.term == own.term && it.has_committed())
        };
        let is_related = (peer.role == Role::Leader && peer.term >= own.term) || own.shares_leadership(peer);
        let offers_id =
            own.history.is_none() && peer.history.is_some() && peer.greeting().is_some() && !is_related;
        let offers_leadership = peer.role == Role::Stopped && knows_term(peer) && !knows_term(own);
        let may_follow = self.is_running() || has_started;
        if may_follow && self.contradicts_first_offer(own, peer) {
            return true;
        }
        if !(offers_id || offers_leadership) || !may_follow || own.last < FIRST_ENTRY.0 {
            self.waits.leader.take_if(|_| knows_term(own) && own.history.is_some());
            return false;
        }
        self.awaits(Wait::Leader, store)
    }

    /// Whether two peers name different leaderships for this log's last entry, and this peer is the second.
    ///
    /// The leader has crashed before this node learnt its id, and a member of another history returns. At most one of the two is
    /// right, and no timeout shows which. The first has kept its place, and gives this node its record once it runs.
    fn contradicts_first_offer(&mut self, own: &Summary, peer: &Summary) -> bool {
        let last = own.extension.as_ref().map(|extension| extension.last).unwrap_or_default();
        let is_of_last = |it: &Leadership| it.is_of(last.term, last.leader);
        if last.index < FIRST_ENTRY.0 || own.leaderships().iter().any(is_of_last) {
            return false;
        }
        let Some(offer) = peer.leaderships().iter().copied().find(is_of_last) else { return false };
        let earlier = self.first_offer.filter(is_of_last);
        self.has_second_offer &= earlier.is_some();
        let first = *self.first_offer.insert(earlier.unwrap_or(offer));
        let is_own_leader = peer.role == Role::Leader && peer.term == last.term;
        let contradicts = first.id != offer.id && !is_own_leader;
        if contradicts && !std::mem::replace(&mut self.has_second_offer, true) {
            tracing::warn!(
                peer = peer.node,
                group = self.group.0,
                "two peers report different histories for this node's last entry, and it accepts only the first. If that has \
                 the wrong one, stop it, and then restart this node"
            );
        }
        contradicts
    }

    /// Reports that a peer has another entry at this index.
    ///
    /// The peer may never have been reverted, but have followed a node that was, and that is down now. This node may be the only
    /// witness of that, so it waits, and stops only if it is stale itself or a quorum has other entries.
    pub(crate) fn on_other_entry(&mut self, node: u64, index: u64) -> Dispute {
        let is_peer_barred = self.summary_of(node).is_some_and(Summary::is_barred);
        let trouble = self.trouble.get_or_insert_default();
        if is_peer_barred {
            trouble.awaits_yield = true;
            return Dispute::Continues;
        } else if trouble.own.is_barred() {
            return Dispute::Lost;
        }
        trouble.confirmed_disputes.push(node);
        if trouble.disputes.insert(node, index).is_none() { Dispute::Begins } else { Dispute::Continues }
    }

    /// Reports that a peer's entry at this index shows no fork.
    pub(crate) fn on_compatible_entry(&mut self, node: u64, index: u64) {
        if let Some(trouble) = self.trouble.as_mut().filter(|it| it.disputes.get(&node) == Some(&index)) {
            trouble.disputes.remove(&node);
        }
    }

    /// Whether a peer that this step has refused began with the same history.
    pub(crate) fn has_diverged(&self) -> bool {
        self.trouble.as_ref().is_some_and(|trouble| {
            let mut peers = trouble.answers().flat_map(|it| &it.summary);
            !trouble.confirmed_disputes.is_empty() || peers.any(|peer| trouble.own.has_diverged_from(peer))
        })
    }

    /// Fails if the peers show that this node must stop.
    pub(super) fn review(&self, trouble: &mut Trouble) -> Result<(), Fault> {
        let own = &trouble.own;
        // No terms are kept for a node that was removed, so a peer that has yet to read its membership cannot compare their
        // histories. The node must wait to learn of its removal.
        let is_left_out = !own.members.voters.is_empty() && !own.members.contains(own.node);
        let conflicts =
            |answer: &Answer| answer.summary.as_ref().is_some_and(|peer| own.conflicts_with(peer));
        let refuses = |answer: &Answer| match answer.admitted() {
            Some(peer) => trouble.confirmed_disputes.contains(&peer.node),
            None => !answer.is_admitted && (!is_left_out || conflicts(answer)),
        };
        let refusals = trouble.answers().filter(|answer| answer.may_outvote() && refuses(answer));
        if own.is_quorum(refusals.map(|answer| answer.node)) {
            return Err(Fault::OtherHistory);
        }
        let earlier = trouble.removed_by.take();
        let peers: Vec<_> = trouble.summaries().collect();
        // A node that was only bootstrapped may still be waiting to be added.
        let is_bootstrapped = self.library == Library::RaftRs && own.commit <= 1;
        let Some(leader) = own.remover(&peers).filter(|_| !is_bootstrapped).map(|leader| leader.node) else {
            return Ok(());
        };
        let Some(steps) = trouble.peers().find(|peer| peer.node == leader).and_then(|peer| peer.steps) else {
            return Err(Fault::Removed);
        };
        // The leader reports the membership of its last step, which may be from just before it added this node. Its second
        // step from now is the first that is certain to have observed Raft after this reply.
        let first = earlier.filter(|(node, first)| *node == leader && *first <= steps);
        let (_, first) = *trouble.removed_by.insert(first.unwrap_or((leader, steps)));
        if steps - first >= 2 { Err(Fault::Removed) } else { Ok(()) }
    }
}
