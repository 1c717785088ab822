//! The proofs with which a group of an empty or stale store passes the gate. `SeawallRejoin.tla` models the last three of these proofs.
//!
//! - The group is new: no peer had it when it first met this generation of the store, and none has seen an earlier replica.
//! - The others have committed a token of this node, and its log has that commit.
//! - All voters answer, the log has all that the current ones have, and the others are no quorum.
//! - All first members are empty, and none is known to have had a store.
//!
//! A stale group keeps its log, and replaces only entries that conflict with a newer one.

use std::collections::BTreeSet;

use super::contacts::Contact;
use super::gate::Proof;
use super::repair::{Trouble, wait};
use super::review::{Answer, COMPARED_ENTRIES};
use super::tail::{adoption, is_corrupt};
use super::waits::Wait;
use super::{Change, Facts, GroupCore, Library, Obstacle, Remedy, Step, StoreCore, Task};
use crate::replica::Objection;
use crate::replica::configuration::is_majority;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::summary::{Role, Summary};

pub(super) fn object(objection: Objection) -> Step {
    wait(Obstacle::Objection(objection))
}

/// The peers that have answered, and have forgotten nothing.
fn current(trouble: &Trouble) -> impl Iterator<Item = &Summary> {
    trouble.summaries().filter(|peer| !peer.is_recovering)
}

fn founded_at(trouble: &Trouble) -> Option<u64> {
    trouble.summaries().filter_map(|peer| peer.founded_at).max()
}

/// Whether no node that has answered has an entry that a leader of this cluster wrote.
fn is_unwritten(trouble: &Trouble, facts: &Facts) -> bool {
    let end = founded_at(trouble).unwrap_or(FIRST_ENTRY.0 - 1);
    let is_blank = |peer: &Summary| peer.last <= end && !peer.retains_entries();
    facts.last.index <= end
        && !facts.retains_entries
        && trouble.answers().all(|it| it.admitted().is_some_and(is_blank))
}

/// The voters that must still answer. Until a founded cluster has written an entry, that excludes those that its founder has never
/// met, because they cannot have received any data.
fn absent(trouble: &Trouble, facts: &Facts, own: u64, voters: &[Vec<u64>]) -> Vec<u64> {
    let mut nodes: BTreeSet<_> = voters.concat().into_iter().collect();
    nodes.retain(|node| *node != own && trouble.summaries().all(|peer| peer.node != *node));
    for founder in
        trouble.summaries().filter(|_| is_unwritten(trouble, facts)).flat_map(|peer| &peer.extension)
    {
        nodes.retain(|node| !founder.unmet.contains(node));
    }
    nodes.into_iter().collect()
}

impl GroupCore {
    /// Where to look for the token that [`Remedy::CommitToken`] has proposed.
    pub(crate) fn token_from(&self) -> Option<u64> {
        self.trouble.as_ref()?.attempt.token_from
    }

    pub(crate) fn has_heard_leader(&self) -> bool {
        self.trouble.as_ref().is_some_and(|trouble| trouble.has_leader())
    }

    pub(crate) fn on_token_committed(&mut self, commit: u64) {
        self.trouble.get_or_insert_default().attempt.committed_at = Some(commit);
    }

    /// The members that this node would begin a cluster with.
    pub(crate) fn first_members(&self) -> Vec<u64> {
        let mut members: BTreeSet<_> = self.configuration.voters.concat().into_iter().collect();
        if members.is_empty() {
            members.extend(self.seeds());
        }
        members.into_iter().collect()
    }

    /// Whether this node was bootstrapped, and a peer has other voters. The log may never mention the first ones.
    pub(crate) fn has_other_voters(&self, peer: &Summary) -> bool {
        self.library == Library::RaftRs
            && !(self.configuration.voters.is_empty() || peer.members.voters.is_empty())
            && self.configuration.members().voters != peer.members.voters
    }

    /// Whether a peer's first summary shows that an earlier store of this node may have been a member of the group.
    pub(crate) fn predates_store(&self, store: &StoreCore, own: &Summary, peer: &Summary) -> bool {
        let registry = &store.registry;
        // Earlier releases send no lists.
        let will_list_it = peer.greeting().is_some()
            && registry.had_group(peer.node, self.group.0).is_none()
            && peer.last >= FIRST_ENTRY.0.max(own.last + 1);
        // A peer that this replica has met may list the group because of that meeting.
        let is_in_a_list = registry
            .groups
            .lists
            .iter()
            .any(|(node, list)| !self.has_met(*node) && list.contains(self.group.0));
        let may_be_member =
            peer.members.contains(self.node) || (peer.members.voters.is_empty() && self.is_listed);
        !self.has_met(peer.node) && may_be_member && (will_list_it || is_in_a_list)
    }

    /// A group that was declared new may know no peer to ask. If one lists the group, its members get time to call.
    pub(super) fn await_callers(&mut self, store: &StoreCore, facts: &Facts) -> Option<Step> {
        let is_due = facts.generation.is_declared
            && facts.is_empty()
            && self.contacts.is_empty()
            && store.registry.is_listed(self.group.0)
            && self.awaits(Wait::Members, store);
        is_due.then(|| object(Objection::Empty { absent: Vec::new() }))
    }

    /// The proof of a recovering group, or its next step. The engine itself ends the hold once it has seen the tokens committed.
    pub(super) fn prove_recovered(
        &mut self,
        trouble: &mut Trouble,
        store: &StoreCore,
        facts: &Facts,
    ) -> Result<Proof, Step> {
        // A restore drops the records of the application's first state, which only a peer's snapshot can replace.
        let lacks_first_state =
            self.library == Library::RaftRs && facts.purged > 0 && self.configuration.voters.is_empty();
        let is_automatic = store.registry.is_automatic;
        let voters = self.reported_voters(trouble);
        let can_compare = self.can_compare(trouble, store, facts, &voters);
        let logs = Proof::Logs { next_term: 0 };
        if lacks_first_state || !facts.is_empty() {
            // A stale group neither keeps retained entries nor replays its log, and a corrupt peer may need either.
            let may_be_needed = facts.retains_entries || trouble.summaries().any(is_corrupt);
            let is_due = is_automatic && can_compare && !may_be_needed && !lacks_first_state;
            return if is_due { Ok(logs) } else { Err(self.catch_up(trouble, store, facts)) };
        } else if self.is_new(trouble, store, facts) {
            return Ok(Proof::New);
        }
        let is_unwritten = is_unwritten(trouble, facts);
        if let Some(peer) =
            current(trouble).find(|peer| peer.last < FIRST_ENTRY.0 && self.has_other_voters(peer))
            && is_unwritten
            && founded_at(trouble).is_none()
        {
            return Err(object(Objection::OtherMembers {
                peer: peer.node,
                members: peer.voter_sets().concat(),
            }));
        }
        let may_begin = is_automatic && is_unwritten && !self.has_any_past(trouble, store);
        if may_begin && let Some(objection) = self.object_to_beginning(trouble, store, facts) {
            return Err(object(objection));
        }
        if (is_automatic || is_unwritten) && can_compare {
            // Nothing is left to compare if no node has voted.
            let is_untouched = is_unwritten && trouble.summaries().all(|peer| peer.term == 0);
            return Ok(if is_untouched { Proof::New } else { logs });
        }
        let may_have_leader = trouble.has_leader() || trouble.peers().any(|peer| peer.summary.is_none());
        if is_automatic && !may_have_leader {
            return Err(self.await_peers(trouble, store));
        }
        Err(self.catch_up(trouble, store, facts))
    }

    /// A peer that does not have this node as a member may be a deposed leader, and its log would look like a removal.
    fn catch_up(&mut self, trouble: &mut Trouble, store: &StoreCore, facts: &Facts) -> Step {
        // Another copy may still be acknowledging entries.
        let leader =
            trouble.summaries().find(|peer| peer.role == Role::Leader && peer.members.contains(self.node));
        if leader.is_some_and(|leader| !store.registry.is_introduced(leader.node)) {
            return self.await_peers(trouble, store);
        }
        let may_know_node = |peer: &Summary| {
            peer.members.contains(self.node) || (is_corrupt(peer) && peer.members.voters.is_empty())
        };
        let sources = trouble.peers().filter(|peer| peer.admitted().is_none_or(may_know_node));
        let sources: Vec<_> = sources.map(|peer| Remedy::CatchUp { peer: peer.node }).collect();
        if sources.is_empty() && trouble.has_leader() {
            return wait(Obstacle::NotAMember);
        }
        let step = trouble.untried(sources).or_else(|| self.begin_replay(trouble, facts));
        step.unwrap_or_else(|| wait(Obstacle::CatchingUp { answered: trouble.answered() }))
    }

    /// The proof of a stale group, or its next step.
    pub(super) fn prove_current(
        &self,
        trouble: &mut Trouble,
        store: &StoreCore,
        facts: &Facts,
    ) -> Result<Proof, Step> {
        if trouble.attempt.committed_at.is_some_and(|at| at <= facts.commit) {
            return Ok(Proof::Token);
        } else if self.is_new(trouble, store, facts) {
            return Ok(Proof::New);
        }
        let sources = trouble.peers().filter(|peer| peer.admitted().is_some_and(|it| self.is_source(it)));
        let fetch = |answer: &Answer| match answer.admitted() {
            Some(peer) if facts.commit < FIRST_ENTRY.0 && self.has_other_voters(peer) => {
                Some(Remedy::FetchSnapshot { peer: peer.node, min_index: peer.purged.max(FIRST_ENTRY.0) })
            }
            _ => adoption(answer, facts, true),
        };
        if let Some(step) = trouble.untried(sources.filter_map(fetch)) {
            return Err(step);
        }
        if self.has_compared_all(trouble, store, facts) {
            let highest = trouble.summaries().map(|peer| peer.term).fold(facts.term, u64::max);
            return Ok(Proof::Logs { next_term: highest.saturating_add(u64::from(highest > 0)) });
        }
        Err(self.request_token(trouble.attempt.committed_at.is_none(), trouble, store))
    }

    /// Committed entries cannot be truncated, so a retracted log gives way to a snapshot that ends after it.
    pub(super) fn replace_log(
        &self,
        last: Option<u64>,
        trouble: &mut Trouble,
        store: &StoreCore,
        facts: &Facts,
    ) -> Result<Proof, Step> {
        // Until it stopped, Raft may have installed a snapshot of the fork.
        let last = last.ok_or_else(|| trouble.require(Remedy::Record(Change::MarkRetractedEnd)))?;
        if facts.purged > last {
            return Ok(Proof::Snapshot);
        }
        let is_ahead = |peer: &&Summary| self.is_source(peer) && peer.commit > last;
        // A node that was reverted together with its memory has continued its leadership, so only the contents show its writes.
        let first = last.saturating_sub(COMPARED_ENTRIES).max(facts.purged).max(FIRST_ENTRY.0 - 1) + 1;
        let remedies = |peer: &Summary| {
            let first = first.max(peer.purged + 1);
            let comparison = Remedy::Ask(peer.node, Task::CompareEntries { first, last });
            let fetch = Remedy::FetchSnapshot { peer: peer.node, min_index: last + 1 };
            (first <= last).then_some(comparison).into_iter().chain([fetch])
        };
        let step = trouble.untried(trouble.summaries().filter(is_ahead).flat_map(remedies));
        // An idle cluster may have committed less than this node has. Each token adds an entry.
        let is_due = !trouble.summaries().any(|peer| is_ahead(&peer));
        Err(step.unwrap_or_else(|| self.request_token(is_due, trouble, store)))
    }

    /// The log of a peer that does not have this node as a member would look like a removal.
    fn is_source(&self, peer: &Summary) -> bool {
        !peer.is_recovering && peer.members.contains(self.node)
    }

    fn request_token(&self, is_due: bool, trouble: &mut Trouble, store: &StoreCore) -> Step {
        let Some(leader) = current(trouble).find(|peer| peer.role == Role::Leader) else {
            return self.await_peers(trouble, store);
        };
        let Summary { node: peer, commit, .. } = *leader;
        if !self.is_source(leader) {
            return wait(Obstacle::NotAMember);
        }
        trouble.attempt.token_from.get_or_insert(commit + 1);
        let remedy = (is_due && store.registry.is_introduced(peer)).then_some(Remedy::CommitToken { peer });
        trouble.untried(remedy).unwrap_or_else(|| self.await_peers(trouble, store))
    }

    /// Returns `None` once the peers that answer have reached and recorded this copy, or cannot be waited for.
    pub(super) fn introduce(&mut self, trouble: &Trouble, store: &StoreCore) -> Option<Step> {
        let is_unannounced = trouble.peers().any(|peer| !store.registry.is_recorded_by(peer.node));
        if is_unannounced && trouble.own.is_recovering {
            return Some(wait(Obstacle::InProgress));
        }
        // With raft-rs, each message is checked.
        let peers = self.unreached(trouble, store).filter(|_| self.library == Library::Openraft)?;
        self.awaits(Wait::CallBack, store).then(|| object(Objection::Unreached { peers }))
    }

    fn unreached(&self, trouble: &Trouble, store: &StoreCore) -> Option<Vec<u64>> {
        let mut peers = trouble.answered();
        peers.retain(|peer| !store.registry.is_introduced(*peer));
        (!peers.is_empty()).then_some(peers)
    }

    fn await_peers(&self, trouble: &Trouble, store: &StoreCore) -> Step {
        object(match self.unreached(trouble, store) {
            Some(peers) => Objection::Unreached { peers },
            None => Objection::Stale { current: current(trouble).map(|peer| peer.node).collect() },
        })
    }

    /// A sole voter commits without any peer knowing of the group, so a replacement does not take that for new.
    fn is_new(&self, trouble: &Trouble, store: &StoreCore, facts: &Facts) -> bool {
        let registry = &store.registry;
        let was_seen = registry.is_listed(self.group.0)
            || self.had_earlier_replica
            || trouble.summaries().any(|peer| peer.sighting_of(self.node).is_some());
        // A stale store that restarts knows no peer yet, and has not saved their lists of groups.
        let lacks_lists =
            self.contacts.is_empty() && (facts.is_recovering() || registry.has_unknown_groups());
        let has_witnesses = !(lacks_lists || (facts.is_recovering() && self.is_sole_voter()));
        facts.is_empty()
            && facts.term == 0
            && !was_seen
            && !facts.lacks_founding(facts.last.index)
            && !current(trouble).any(|peer| self.has_other_voters(peer))
            && has_witnesses
            && self.contacts.iter().map(Contact::node).all(|node| registry.groups.lists.contains_key(&node))
    }

    /// Whether a peer that cannot vote yet has never had the group. Its list may be old, or from a store that it has lost since, so
    /// its present state must agree.
    fn is_new_to(&self, peer: &Summary, store: &StoreCore) -> bool {
        store.registry.had_group(peer.node, self.group.0) == Some(false)
            && peer
                .greeting()
                .is_some_and(|greeting| !store.registry.knows_other_store(peer.node, &greeting.mark))
            && peer.last < FIRST_ENTRY.0
            && !peer.had_earlier_replica()
    }

    fn has_any_past(&self, trouble: &Trouble, store: &StoreCore) -> bool {
        let has_past = |peer: &Summary| {
            peer.is_recovering
                && peer.greeting().is_none_or(|greeting| greeting.has_past)
                && !self.is_new_to(peer, store)
        };
        self.had_earlier_replica
            || store.registry.has_past()
            || trouble.summaries().any(|peer| has_past(peer) || peer.had_earlier_replica())
    }

    fn object_to_beginning(
        &mut self,
        trouble: &Trouble,
        store: &StoreCore,
        facts: &Facts,
    ) -> Option<Objection> {
        let voters = self.reported_voters(trouble);
        if !voters.concat().contains(&self.node) {
            return Some(Objection::Unlisted);
        }
        let own = self.first_members();
        for peer in trouble.summaries().filter(|_| founded_at(trouble).is_none()) {
            let members = peer.extension.as_ref().map_or(&[][..], |it| &it.first_members);
            if members.contains(&peer.node) && members != own {
                return Some(Objection::OtherMembers { peer: peer.node, members: members.into() });
            }
        }
        let absent = absent(trouble, facts, self.node, &voters);
        (!absent.is_empty() || self.awaits(Wait::Cluster, store)).then_some(Objection::Empty { absent })
    }

    /// The sets of voters of the newest membership that a current peer has, or else the first members.
    fn reported_voters(&self, trouble: &Trouble) -> Vec<Vec<u64>> {
        let peers = current(trouble).filter(|peer| !peer.members.voters.is_empty());
        peers
            .max_by_key(|peer| peer.members.index)
            .map_or_else(|| vec![self.first_members()], Summary::voter_sets)
    }

    /// Whether the voters' answers make up for all that this node may have forgotten, and no token can be committed instead.
    fn can_compare(&self, trouble: &Trouble, store: &StoreCore, facts: &Facts, voters: &[Vec<u64>]) -> bool {
        let is_current = |node: &u64| current(trouble).any(|peer| peer.node == *node);
        let may_have_had_group = |node: u64| {
            !trouble.summaries().any(|peer| peer.node == node && self.is_new_to(peer, store))
                || trouble.summaries().any(|peer| peer.sighting_of(node).is_some())
        };
        let may_have_forgotten = |node: &u64| !is_current(node) && may_have_had_group(*node);
        let is_unwritten = is_unwritten(trouble, facts);
        let is_complete = (is_unwritten && !self.has_any_past(trouble, store))
            || voters.iter().all(|set| !is_majority(set, may_have_forgotten));
        let can_elect = !is_unwritten && voters.iter().all(|set| is_majority(set, is_current));
        // No quorum has acknowledged a founder's data, so the voters may all lack it.
        let longest = current(trouble).map(|peer| peer.last).fold(facts.last.index, u64::max);
        is_complete
            && !can_elect
            && !facts.lacks_founding(longest)
            && voters.concat().contains(&self.node)
            && absent(trouble, facts, self.node, voters).is_empty()
            && self.unreached(trouble, store).is_none()
    }

    fn has_compared_all(&self, trouble: &Trouble, store: &StoreCore, facts: &Facts) -> bool {
        let Some(stored) = &trouble.configurations else { return false };
        let in_use = stored.iter().rposition(|it| it.index <= facts.commit).unwrap_or(0);
        let mut voters = self.reported_voters(trouble);
        voters.extend(stored[in_use..].iter().flat_map(|configuration| configuration.voters.clone()));
        let mut peers = trouble.peers().filter(|peer| peer.admitted().is_none_or(|it| !it.is_recovering));
        let has_all = if is_unwritten(trouble, facts) {
            // Two members that were bootstrapped could elect a leader that lacks a founder's data.
            facts.last.index == 0 || founded_at(trouble).is_none_or(|index| index <= facts.last.index)
        } else {
            peers.all(|peer| adoption(peer, facts, false).is_none() || trouble.has_adopted(peer.node))
        };
        let may_be_more = voters.iter().flatten().any(|node| trouble.reports.may_hide_entries(*node));
        has_all && !may_be_more && self.can_compare(trouble, store, facts, &voters)
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::types::GroupId;

    use super::*;
    use crate::replica::core::{Directive, Outcome};
    use crate::replica::greeting::GroupList;
    use crate::state::generation::Generation;

    #[test]
    fn a_declared_group_without_peers_waits_for_a_call_if_it_is_listed() {
        for (listed, seconds, starts) in [(1, 1, false), (1, 7, true), (2, 1, true)] {
            let mut store = StoreCore::default();
            store.registry.groups.lists.insert(2, GroupList::union(vec![listed], [].iter()));
            let mut core = GroupCore { seconds, ..GroupCore::new(GroupId(1), 1, Library::Openraft) };
            core.on_outcome(Remedy::ReadLog, Outcome::Finished);
            let generation = Generation { is_declared: true, ..Generation::default() };
            let step = core.next(&mut store, &Facts { generation, ..Facts::default() }).unwrap();
            assert_eq!(step == Step::Done(Directive::Start), starts, "{step:?}");
        }
    }
}
