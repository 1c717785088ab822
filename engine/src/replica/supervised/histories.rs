//! Records a group's history id and leaderships, and compares them with a peer's.

use std::fmt::Debug;

use seawall_format::checksum::mix;

use super::Supervised;
use crate::replica::core::{Admission, Facts};
use crate::replica::history::FIRST_ENTRY;
use crate::replica::leaderships::{self, Leadership, UNCOMMITTED};
use crate::replica::{Fault, Role, Summary};
use crate::sync::lock;

impl Supervised {
    fn leaderships(&self) -> Vec<Leadership> {
        let record = self.replica.engine.record(self.replica.log, leaderships::KEY);
        leaderships::decode(&record.ok().flatten().unwrap_or_default())
    }

    /// Returns whether the record has as many of the newest as fit.
    fn add_leaderships(&self, new: &[Leadership]) -> bool {
        let known = self.leaderships();
        let mut all = leaderships::merge(&known, new);
        if all.len() > known.len() && !self.may_record_more() {
            all.drain(..all.len() - known.len());
        }
        all == known || self.submit_record(leaderships::KEY, leaderships::encode(&all))
    }

    /// The recorded leaderships, after noting that the one which wrote the last committed entry has committed.
    pub(super) fn updated_leaderships(&self, facts: &Facts) -> Vec<Leadership> {
        let known = self.leaderships();
        let mut pending = known.iter().filter(|it| !it.has_committed() && it.term == facts.commit_term);
        let with_index = |it: &Leadership| {
            Some(Leadership { index: self.first_committed_by(facts, it.term, it.leader)?, ..*it })
        };
        let Some(committed) = pending.find_map(with_index) else { return known };
        self.add_leaderships(&[committed]);
        leaderships::merge(&known, &[committed])
    }

    /// Whether the leadership of an entry should be recorded before the entry is stored.
    pub fn lacks_leadership(&self, term: u64, leader: u64) -> bool {
        !self.leaderships().iter().any(|it| it.is_of(term, leader))
    }

    /// Records that this node leads, and is about to store its first entry.
    pub fn begin_leadership(&self, term: u64, leader: u64) {
        self.record_own_leadership(UNCOMMITTED, term, leader);
    }

    fn record_own_leadership(&self, index: u64, term: u64, leader: u64) -> bool {
        let open = lock(&self.store.core).registry.own.open();
        let id = mix(open, self.incarnation.0) as u32;
        self.add_leaderships(&[Leadership { index, term, leader, id }])
    }

    /// Records what this node has begun as the leader.
    pub(super) fn record_history(&self, facts: &mut Facts) {
        let state = lock(&self.state);
        let tag = state.core.leader_tag(facts);
        let is_recorded = state.recorded_term == facts.term;
        let may_choose = facts.history.is_none() && state.core.do_all_lack_history(facts);
        drop(state);
        if facts.history.is_none() {
            let replica = &self.replica;
            let is_first =
                tag.is_some_and(|tag| self.first_committed_by(facts, facts.term, tag) == Some(FIRST_ENTRY.0));
            let chooses = is_first || (tag.is_some() && may_choose);
            facts.history = replica.history.settle(&replica.engine, replica.log, chooses);
        }
        if let Some(leader) = tag.filter(|_| !is_recorded)
            && let Some(index) = self.first_committed_by(facts, facts.term, leader)
            && self.record_own_leadership(index, facts.term, leader)
        {
            lock(&self.state).recorded_term = facts.term;
        }
    }

    /// The first known entry of a leadership, if that has written the last committed one.
    fn first_committed_by(&self, facts: &Facts, term: u64, tag: u64) -> Option<u64> {
        let is_own = |index| {
            let id = if index == facts.purged {
                Some(self.purged_id())
            } else {
                self.entry_id(index).ok().flatten()
            };
            id.is_some_and(|id| id.index == index && id.term == term && id.leader == tag)
        };
        let mut low = facts.purged.max(FIRST_ENTRY.0);
        let mut high = Some(facts.commit).filter(|commit| *commit >= low && is_own(*commit))?;
        while low < high {
            let middle = low.midpoint(high);
            if is_own(middle) { high = middle } else { low = middle + 1 }
        }
        Some(high)
    }

    /// Compares the histories. From a peer with the same one, it takes what that has recorded.
    pub(super) fn admit(&self, own: &Summary, peer: &Summary) -> Admission {
        if own.conflicts_with(peer) {
            return Admission::Refused;
        }
        let may_be_foreign = self.may_be_foreign(own, peer);
        if !may_be_foreign {
            self.check_for_earlier_replica(own, peer);
        }
        if lock(&self.state).core.should_await_history(own, peer) {
            return Admission::Undecided;
        } else if may_be_foreign {
            return Admission::Admitted;
        } else if self.replica.admit(own, peer).is_err() {
            return Admission::Refused;
        }
        self.record_sighting(own, peer);
        // A node that is starting has not compared its last entries yet.
        let has_compared = |summary: &Summary| summary.role != Role::Stopped;
        if has_compared(peer)
            && (has_compared(own) || own.is_recovering)
            && own.leaderships() != peer.leaderships()
        {
            self.add_leaderships(peer.leaderships());
        }
        Admission::Admitted
    }

    /// An empty store may have been given a seed of another cluster. It takes nothing from a peer that has not reached it as a member.
    fn may_be_foreign(&self, own: &Summary, peer: &Summary) -> bool {
        let is_reached = || lock(&self.store.core).registry.was_introduced(peer.node);
        own.is_recovering
            && own.last < FIRST_ENTRY.0
            && peer.greeting().is_some()
            && !(peer.members.contains(self.node) && is_reached())
    }

    /// Reports that a peer has other contents in this entry, which stops the group for good. Touches the disk.
    pub fn on_other_entry(&self, peer: u64, index: u64) {
        if let (Ok(own), Some(other)) = (self.summary(), self.summary_of(peer)) {
            self.log_refusal(&peer, &own, &other);
        }
        tracing::warn!(
            peer,
            group = self.replica.log.0,
            "the two nodes have different contents in entry {index}"
        );
        self.replica.mark_diverged();
    }

    pub(super) fn log_refusal(&self, name: &dyn Debug, own: &Summary, peer: &Summary) {
        tracing::warn!(
            peer = ?name,
            group = self.replica.log.0,
            "refusing a peer: {}. This node has {}. The peer has {}",
            Fault::OtherHistory,
            own.describe_history(),
            peer.describe_history()
        );
    }
}
