//! The proof with which a node that may have lost its last write passes the gate. `SeawallRepair.tla` models the rules.
//!
//! Above the durable watermark, recovery cannot distinguish a torn write from an acknowledged one that was damaged later. Whoever
//! received that acknowledgement has the entry. So the node takes the log of each peer that is more up to date than its own, as it
//! would from that log's leader. A quorum of answers is not enough, because this node may be all that two quorums share.
//!
//! A node does the same for a corrupt peer that knows more to be committed, if no leader can tell it. It can then apply those
//! entries, and supply the snapshot that the peer needs.

use std::collections::BTreeSet;

use super::contacts::Contact;
use super::gate::Proof;
use super::lost_commit::{lost_commit, witnesses};
use super::repair::{Trouble, wait};
use super::review::Answer;
use super::waits::Wait;
use super::{Facts, GroupCore, Hold, Obstacle, Remedy, Step, StoreCore, Task};
use crate::failpoints::capacity;
use crate::replica::configuration::Configuration;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::{Role, Summary};

/// A leader gets this long to bring a node up to a corrupt peer's commit index.
const LAG_SECONDS: usize = 10;
/// After an attempt that has failed, Raft runs for this long before the next.
const LAG_RETRY_SECONDS: u32 = 60;

/// Whether a stopped, corrupt peer has committed more than this node.
#[derive(Clone, Copy)]
pub(super) enum Lag {
    None,
    /// Raft is stopped in second `due`, if the peer is still asking then, and this node has not committed anything meanwhile.
    Noted {
        own_commit: u64,
        peer_purged: u64,
        due: u32,
        asked_at: u32,
    },
    /// Raft has been stopped for it.
    Adopting,
}

impl Lag {
    pub(super) fn hold(self) -> Option<Hold> {
        matches!(self, Self::Adopting).then_some(Hold::Behind)
    }
}

pub(super) fn is_corrupt(peer: &Summary) -> bool {
    peer.extension.as_ref().is_some_and(|extension| extension.is_corrupt)
}

/// A node that had only a part of a founder's old log would follow the old membership.
fn has_old_log(peer: &Summary) -> bool {
    peer.founded_at.is_some_and(|founded_at| peer.purged < founded_at)
}

/// Whether a peer waits for a repair that this node may be able to help with.
pub(super) fn needs_help(peer: &Summary) -> bool {
    peer.role == Role::Stopped && is_corrupt(peer) && !has_old_log(peer)
}

/// What to take from a peer, unless its log is known to be no more up to date than this one.
pub(super) fn adoption(answer: &Answer, facts: &Facts, wants_commit: bool) -> Option<Remedy> {
    let peer = answer.node;
    let Some(summary) = &answer.summary else {
        return Some(Remedy::Ask(peer, Task::AdoptLog { last: u64::MAX, is_newer: false }));
    };
    let own = facts.last;
    let theirs = summary.extension.as_ref().map(|extension| extension.retained.unwrap_or(extension.last));
    let last = theirs.map_or(0, |theirs| theirs.index).max(summary.last);
    let may_be_ahead = theirs.is_none_or(|theirs| {
        (theirs.term, theirs.index) > (own.term, own.index)
            || (theirs.term == own.term && theirs.leader != own.leader)
    });
    let has_committed_more = wants_commit && summary.commit > facts.commit;
    // A founder's members must stay empty. With the first state of one that was bootstrapped, they could elect a leader without it.
    let is_only_bootstrapped = summary.is_recovering && last < FIRST_ENTRY.0;
    if !(may_be_ahead || has_committed_more)
        || last <= facts.commit
        || has_old_log(summary)
        || is_only_bootstrapped
    {
        None
    } else if summary.purged > facts.commit {
        Some(Remedy::FetchSnapshot { peer, min_index: summary.purged })
    } else {
        let is_newer = theirs.is_some_and(|theirs| theirs.term > own.term);
        Some(Remedy::Ask(peer, Task::AdoptLog { last, is_newer }))
    }
}

impl GroupCore {
    /// Whether the group must not vote before it has heard the voters. An application that waits without limit also does that
    /// for a write that may have been destroyed without a trace.
    pub(crate) fn must_await_voters(&self, store: &StoreCore) -> bool {
        store.doubt(self.group).is_some_and(|doubt| doubt == Hold::Cut || self.peer_wait == u32::MAX)
    }

    pub(super) fn note_lag(&mut self, peer: &Summary) {
        if !needs_help(peer) || peer.commit <= self.commit {
            return;
        }
        let due = match self.lag {
            Lag::Adopting => return,
            Lag::Noted { own_commit, due, .. } if own_commit == self.commit => due,
            _ => self.seconds + capacity("wait for a leader", 2..=LAG_SECONDS) as u32,
        };
        // Several peers may ask in one second, and one that still has the entries is enough.
        let peer_purged = match self.lag {
            Lag::Noted { peer_purged, asked_at, .. } if asked_at == self.seconds => {
                peer_purged.min(peer.purged)
            }
            _ => peer.purged,
        };
        self.lag = Lag::Noted { own_commit: self.commit, peer_purged, due, asked_at: self.seconds };
    }

    /// Makes the next step of a stopped group take whatever its peers' logs have beyond its own.
    pub(crate) fn compare_again(&mut self) {
        self.lag = Lag::Adopting;
    }

    /// Whether Raft must stop, so that this node can take a corrupt peer's committed entries.
    pub(super) fn must_adopt(&mut self, facts: &Facts) -> bool {
        if let Lag::Noted { own_commit, peer_purged, due, asked_at } = self.lag
            && own_commit == facts.commit
            && asked_at >= due
            && peer_purged <= facts.last.index
        {
            self.lag = Lag::Adopting;
        }
        self.lag.hold().is_some()
    }

    /// An application that keeps its Raft restarts the process to help a peer, which forgets the peer's request. So its start
    /// does whatever a corrupt peer could ask for, unless there is a leader. A higher term and a longer log are always safe.
    pub(super) fn anticipate_requests(&mut self, trouble: &Trouble, facts: &Facts) -> Option<Step> {
        let is_due = self.keeps_raft && !trouble.has_leader();
        for peer in trouble.summaries().filter(|peer| is_due && needs_help(peer)) {
            if let Some(extension) = peer.extension.as_ref().filter(|_| peer.last > peer.commit) {
                self.fence = self.fence.max(extension.last.term.saturating_add(1));
            }
            if peer.commit > facts.commit && peer.purged <= facts.last.index {
                self.lag = Lag::Adopting;
            }
        }
        (self.fence > facts.term).then(|| trouble.require(Remedy::RaiseTerm(self.fence)))
    }

    /// The proof of a group that has forgotten at most its last write, or its next step.
    pub(super) fn prove_tail(
        &mut self,
        hold: Hold,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
    ) -> Result<Proof, Step> {
        // The wait begins again for as long as the log grows.
        if std::mem::replace(&mut trouble.attempt.last, facts.last.index) != facts.last.index {
            self.waits.logs = None;
        }
        let pending = trouble.peers().filter(|peer| !trouble.attempt.finished.contains(&peer.node));
        let mut remedies = Vec::new();
        let mut absent = Vec::new();
        let mut finished = Vec::new();
        for answer in pending {
            let suspect = answer.admitted().filter(|peer| !trouble.own.may_take_log_of(peer));
            match adoption(answer, facts, self.lag.hold().is_some()) {
                // A stale peer counts like one that has lost its disk.
                Some(_) if suspect.is_some_and(|peer| peer.is_recovering) => finished.push(answer.node),
                Some(remedy) => {
                    absent.push(answer.node);
                    remedies.extend(suspect.is_none().then_some(remedy));
                }
                None => finished.push(answer.node),
            }
        }
        finished.into_iter().for_each(|node| trouble.finish(node));
        remedies.sort_by_key(|remedy| matches!(remedy, Remedy::FetchSnapshot { .. }));
        if let Some(step) = trouble.untried(remedies) {
            return Err(step);
        }
        if hold != Hold::Behind {
            self.await_lost_commit(trouble, store, facts)?;
            let witnesses = witnesses(trouble, facts).map(|witness| witness.node);
            absent.extend(witnesses.filter(|node| !trouble.attempt.finished.contains(node)));
            absent.sort_unstable();
            absent.dedup();
        }
        if self.must_await_voters(store) {
            self.await_voters(trouble, store, facts).map_err(wait)
        } else if !absent.is_empty() && self.awaits(Wait::Transfer, store) {
            Err(wait(Obstacle::CutWrite { absent }))
        } else if !absent.is_empty() && hold == Hold::Crash {
            // This node may have acknowledged the entries that it could not take. A new term makes their leader forget that.
            let term = trouble.summaries().map(|peer| peer.term).fold(facts.term, u64::max);
            Ok(Proof::Logs { next_term: term.saturating_add(1) })
        } else {
            Ok(Proof::Logs { next_term: 0 })
        }
    }

    fn await_lost_commit(
        &self,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
    ) -> Result<(), Step> {
        let Some((peer, index)) = lost_commit(trouble, facts).map(|witness| (witness.node, witness.commit))
        else {
            store.lost_commits.remove(&self.group);
            return Ok(());
        };
        if store.lost_commits.insert(self.group) {
            tracing::warn!(
                peer,
                index,
                group = self.group.0,
                "a peer has committed an entry that the nodes which could elect a leader lack, and has not supplied it. If \
                 this persists, let that peer supply a snapshot, or found a new cluster from it"
            );
        }
        // A peer that has had nothing to give may get the entry, or a snapshot of it.
        for node in trouble.answered() {
            trouble.attempt.finished.remove(&node);
            trouble.attempt.compared.remove(&node);
        }
        Err(wait(Obstacle::CutWrite { absent: vec![peer] }))
    }

    pub(super) fn end_comparison(&mut self, store: &mut StoreCore, facts: &Facts) {
        store.confirm_tail(self.group);
        self.waits.logs = None;
        if self.lag.hold().is_some() {
            let due = self.seconds + LAG_RETRY_SECONDS;
            self.lag = Lag::Noted { own_commit: facts.commit, peer_purged: 0, due, asked_at: self.seconds };
        }
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        self.configuration.voters == [[self.node]]
    }

    /// Learners count unless a leader has answered. One has the last copy if the voters have crashed together, and all have cut
    /// the entry.
    fn possible_members(
        &self,
        stored: &[Configuration],
        facts: &Facts,
        has_leaders_log: bool,
    ) -> BTreeSet<u64> {
        let possible = stored.iter().filter(|it| it.index > facts.commit).chain([&self.configuration]);
        possible
            .flat_map(|it| if has_leaders_log { it.voters.concat() } else { it.nodes().collect() })
            .collect()
    }

    /// The membership may be in a snapshot that only the application can read. And the cut entry of a sole voter may have added a
    /// peer, which no other voter can report.
    fn awaited_seeds(&self, facts: &Facts) -> impl Iterator<Item = u64> {
        let may_be_members =
            (self.configuration.voters.is_empty() && facts.purged > 0) || self.is_sole_voter();
        self.contacts.iter().map(Contact::node).filter(move |_| may_be_members)
    }

    /// Chooses the next term once the log has been compared with all voters', or the wait is over.
    fn await_voters(
        &mut self,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
    ) -> Result<Proof, Obstacle> {
        let stored = trouble.configurations.as_ref().ok_or(Obstacle::Failed)?;
        let finished = &trouble.attempt.finished;
        let terms = trouble.summaries().map(|peer| peer.term);
        let term = terms.fold(trouble.attempt.highest_term.max(facts.term), u64::max);
        let has_leaders_log = trouble
            .summaries()
            .any(|it| it.role == Role::Leader && it.term == term && finished.contains(&it.node));
        let members = self.possible_members(stored, facts, has_leaders_log);
        let mut awaited: BTreeSet<_> =
            self.awaited_seeds(facts).chain(trouble.peers().map(|peer| peer.node)).collect();
        awaited.extend(&members);
        let absent: Vec<_> =
            awaited.into_iter().filter(|node| *node != self.node && !finished.contains(node)).collect();
        // Such a peer may have the only other copy. If this node went on, it would answer that it lacks the entry.
        let awaits_repair = trouble.summaries().any(|peer| is_corrupt(peer) && absent.contains(&peer.node));
        let knows_no_member = facts.purged > 0 && self.contacts.is_empty() && !self.is_listed;
        trouble.attempt.highest_term = term;
        if awaits_repair {
            self.waits.logs = None;
        }
        let is_incomplete = knows_no_member || !absent.is_empty();
        let awaits_only_seeds = self.is_sole_voter() && absent.iter().all(|node| !members.contains(node));
        let pause = if awaits_only_seeds { Wait::Seeds } else { Wait::Voters };
        if awaits_repair || (is_incomplete && self.awaits(pause, store)) {
            return Err(Obstacle::CutWrite { absent });
        }
        // The cut write may have been a vote in an open election, and an absent leader may remember a longer log.
        let may_stay = facts.last.term == term && (!is_incomplete || has_leaders_log);
        // A replacement may have lost the other copy. It cannot be waited for, because it needs a leader to catch up.
        let replaced = trouble.summaries().filter(|peer| peer.is_recovering && !has_leaders_log);
        let unknown: BTreeSet<_> = replaced.map(|peer| peer.node).chain(absent).collect();
        if is_incomplete || !unknown.is_empty() {
            store.went_on.get_or_insert((self.group, Vec::from_iter(unknown)));
        }
        Ok(Proof::Logs { next_term: term.saturating_add(u64::from(!may_stay)) })
    }
}
