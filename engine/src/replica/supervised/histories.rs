//! Records a group's history id, leaderships and terms, and compares them with a peer's.

use std::fmt::Debug;

use seawall_format::checksum::mix;
use seawall_format::types::Index;

use super::Supervised;
use crate::replica::core::{Admission, Facts, Hold, Origin};
use crate::replica::divergence::Agreement;
use crate::replica::history::{DIVERGED, FIRST_ENTRY, History};
use crate::replica::leaderships::{self, Leadership, UNCOMMITTED};
use crate::replica::terms::{self, Run, Terms};
use crate::replica::{Fault, RawReplica, Role, Summary};
use crate::state::generation::{GENERATION_KEY, Generation};
use crate::sync::lock;
use crate::types::error::Result;

const UNKNOWN_HISTORY: &str = "the node that is behind has been away for too long to compare their histories. Keep its \
                               directory if it may have the only copy of some writes, and start it with an empty one";

impl Supervised {
    fn leaderships(&self) -> Vec<Leadership> {
        let record = self.replica.engine.record(self.replica.log, leaderships::KEY);
        leaderships::decode(&record.ok().flatten().unwrap_or_default())
    }

    /// Returns whether the record has as many of the newest as fit.
    fn add_leaderships(&self, new: &[Leadership]) -> bool {
        let known = self.leaderships();
        let mut all = leaderships::merge(&known, new, &self.replica.recorded_terms());
        if all.len() > known.len() && !self.may_record_more() {
            all.drain(..all.len() - known.len());
        }
        all == known
            || self.replica.is_retracted()
            || self.submit_record(leaderships::KEY, leaderships::encode(&all))
    }

    /// Records a peer's leaderships before an empty log becomes a copy of that peer's. Without them, the log could never show where
    /// its entries came from. Returns `false` if the write has failed. A state that is near its limit goes without them.
    pub(super) fn take_leaderships(&self, node: u64) -> bool {
        let is_done = self.summary_of(node).is_none_or(|peer| self.add_leaderships(peer.leaderships()));
        if !is_done {
            self.warn_of_failed_record();
        }
        is_done
    }

    /// The recorded leaderships, after noting that the one which wrote the last committed entry has committed.
    pub(super) fn updated_leaderships(&self, facts: &Facts) -> Vec<Leadership> {
        let known = self.leaderships();
        let mut pending = known
            .iter()
            .filter(|it| !it.has_committed() && it.term == facts.commit_term && !facts.is_retracted());
        let with_index = |it: &Leadership| {
            Some(Leadership { index: self.first_committed_by(facts, it.term, it.leader)?, ..*it })
        };
        let Some(committed) = pending.find_map(with_index) else { return known };
        self.add_leaderships(&[committed]);
        leaderships::merge(&known, &[committed], &self.replica.recorded_terms())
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

    /// Records those of a log's committed runs that have ended in this one too, and where the present one has begun. Returns whether
    /// the record is up to date.
    ///
    /// A reverted node elects itself, and compacts its log at once. Only that beginning contradicts a witness that has gone on in
    /// the earlier term: a recorded end may come from a lagging peer, and so proves nothing about later entries.
    fn add_terms(&self, own: &Summary, runs: &[Run], forgotten_to: u64) -> bool {
        let Some((.., commit_term)) = own.terms.first() else { return false };
        let has_ended = |(_, last, term): &&Run| term < commit_term && *last < own.commit;
        let is_present =
            |(first, _, term): &&Run| term == commit_term && (FIRST_ENTRY.0 + 1..=own.commit).contains(first);
        let mut new: Vec<_> = runs.iter().filter(has_ended).copied().collect();
        new.extend(runs.iter().find(is_present).map(|&(first, _, term)| (first, first, term)));
        let known = self.replica.recorded_terms();
        let mut all = known.with(&new, lock(&self.state).core.lowest_commit());
        all.forgotten_to = all.forgotten_to.max(forgotten_to.min(own.commit));
        let has_room = || all.runs.len() <= known.runs.len() || self.may_record_more();
        all == known || (has_room() && self.submit_record(terms::KEY, all.encode(own.history)))
    }

    /// Records where the previous term has ended, before a compaction can hide that.
    fn record_terms(&self, facts: &Facts) {
        if !facts.is_retracted()
            && lock(&self.state).recorded_commit_term != facts.commit_term
            && let Ok(own) = self.replica.complete(Summary { commit: facts.commit, ..Summary::default() })
            && self.add_terms(&own, &own.terms, 0)
        {
            lock(&self.state).recorded_commit_term = facts.commit_term;
        }
    }

    /// The same before a compaction up to this committed index. The application may snapshot a new leader's first entry before a
    /// step has seen it committed.
    pub fn record_terms_before(&self, index: u64) {
        let Ok(mut facts) = self.current_facts() else { return };
        if let Ok(term) = self.replica.engine.term(self.replica.log, Index(index.max(facts.commit))) {
            facts.commit = index.max(facts.commit);
            facts.commit_term = term.0;
        }
        self.record_terms(&facts);
    }

    /// Records what this node has begun as the leader, and the terms that have ended.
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
        self.record_terms(facts);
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
    pub(super) fn admit(&self, own: &Summary, peer: &Summary, origin: Origin) -> Admission {
        if !self.has_same_history(own, peer) {
            return Admission::Refused;
        }
        let may_be_foreign = self.may_be_foreign(own, peer, origin);
        if !may_be_foreign {
            self.check_for_earlier_replica(own, peer);
        }
        let has_started = lock(&self.state).unattended.is_some();
        if self.with(|core, store| core.should_await_history(store, own, peer, has_started)) {
            return Admission::Undecided;
        } else if may_be_foreign || self.replica.is_retracted() {
            return Admission::Admitted;
        } else if self.replica.admit(own, peer).is_err() {
            return Admission::Refused;
        }
        self.record_sighting(own, peer);
        // A snapshot may have taken this node past the end of some terms.
        if own.history == peer.history {
            self.add_terms(own, &peer.terms, peer.forgotten_to().unwrap_or(0));
        }
        // A node that is starting or stale has not compared its last entries yet, and would skip that if it had the peer's record.
        let has_compared = |summary: &Summary| summary.role != Role::Stopped;
        let is_catching_up = own.is_recovering && (!own.is_barred() || own.shares_end_with(peer));
        if has_compared(peer)
            && (has_compared(own) || is_catching_up)
            && own.leaderships() != peer.leaderships()
        {
            self.add_leaderships(peer.leaderships());
        }
        Admission::Admitted
    }

    pub(super) fn has_same_history(&self, own: &Summary, peer: &Summary) -> bool {
        match own.compare(peer) {
            Agreement::Same => true,
            Agreement::LeftToLog => !self.has_other_term_than(own, peer),
            Agreement::Different | Agreement::Unknown => false,
        }
    }

    /// Whether this log is ahead, and has committed another term where the peer's committed entries end.
    fn has_other_term_than(&self, own: &Summary, peer: &Summary) -> bool {
        peer.terms.first().is_some_and(|&(_, last, term)| {
            last <= own.commit
                && self.replica.engine.term(self.replica.log, Index(last)).is_ok_and(|it| it.0 != term)
        })
    }

    /// An empty store may have been given a seed of another cluster, or the address of that cluster's member. It takes nothing from a
    /// peer until each has reached the other, and the peer has this node as a member.
    fn may_be_foreign(&self, own: &Summary, peer: &Summary, origin: Origin) -> bool {
        let is_reached = || lock(&self.store.core).registry.was_introduced(peer.node);
        own.is_recovering
            && own.last < FIRST_ENTRY.0
            && peer.greeting().is_some()
            && !(origin == Origin::Reply && peer.members.contains(self.node) && is_reached())
    }

    /// Gives up the log for the peer's history, if the group is stale and has left that with nothing but blank entries. Returns
    /// whether the log is retracted.
    ///
    /// A sole voter is reverted, and elects itself before the members that it has forgotten call. If it has taken no write, it may
    /// catch up like any other old copy.
    pub(super) fn retract(&self, own: &Summary, peer: &Summary) -> bool {
        let RawReplica { engine, log, history, .. } = &*self.replica;
        // The gate is closed or Raft is stopped, so no write can follow this check.
        let Ok(facts) = self.current_facts() else { return false };
        let Some(id) = peer.history.filter(|_| facts.hold == Some(Hold::Stale) && !peer.is_recovering) else {
            return facts.is_retracted();
        };
        let in_log = self.replica.term_runs(Index(facts.purged.max(1)), Index(facts.last.index));
        let runs = [in_log, self.replica.recorded_terms().runs].concat();
        let mut ends = terms::since_last_write(&runs, (facts.last.index, facts.last.term));
        if !ends.any(|end| own.shares_writes_with(peer, end)) {
            return false;
        }
        tracing::warn!(
            peer = peer.node,
            group = log.0,
            "this node has gone on without the peer, but has taken no write, so a peer's snapshot will replace its log"
        );
        lock(&self.store.core).registry.forget_marks();
        let mut batch = History::batch(*log, &[DIVERGED, id, 0]);
        batch.put_record(*log, GENERATION_KEY, Generation::new(facts.store_generation, true).encode());
        // Without the peer's leaderships and terms, it would take the snapshot of a member that has followed it into the fork.
        let terms = Terms { forgotten_to: 0, runs: peer.terms.clone() };
        batch.put_record(*log, leaderships::KEY, leaderships::encode(peer.leaderships()));
        batch.put_record(*log, terms::KEY, terms.encode(Some(id))).expect_incarnation(*log, self.incarnation);
        history
            .submit(engine, batch)
            .inspect_err(|error| tracing::warn!(%error, "that could not be recorded"))
            .is_ok()
    }

    pub(super) fn mark_retracted_end(&self) -> Result<()> {
        let RawReplica { engine, log, history, .. } = &*self.replica;
        let Some(id) = history.id(engine, *log).filter(|id| *id != DIVERGED) else { return Ok(()) };
        History::store(engine, *log, &[DIVERGED, id, engine.group(*log)?.last.index.0.max(1)])
    }

    /// Stops the group for good, because a witness has shown that it has lost a part of its history. Touches the disk.
    pub(super) fn yield_to(&self, witness: &Summary) {
        tracing::error!(
            peer = witness.node,
            group = self.replica.log.0,
            "this node, {}, was reverted or has lost its store, and has gone on without what the peer has seen. It does not take \
             part again. Keep its directory, which may have the only copy of later writes",
            self.node
        );
        lock(&self.state).core.current_in = None;
        self.withdraw();
        self.replica.mark_diverged();
    }

    pub(super) fn log_refusal(&self, name: &dyn Debug, own: &Summary, peer: &Summary) {
        let reason = match own.compare(peer) {
            Agreement::Unknown => UNKNOWN_HISTORY.into(),
            _ if peer.yields() => {
                format!("it was reverted or has lost its store, so {}", Fault::OtherHistory)
            }
            _ => Fault::OtherHistory.to_string(),
        };
        tracing::warn!(
            peer = ?name,
            group = self.replica.log.0,
            "refusing a peer: {reason}. This node has {}. The peer has {}",
            own.describe_history(),
            peer.describe_history()
        );
    }
}
