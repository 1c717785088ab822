//! The steps of a group that is stopped, corrupt or in doubt about its membership. The cheapest remedy comes first:
//!
//! 1. What the store itself has: a duplicate frame, or a snapshot that covers the corrupt entries.
//! 2. A peer's copy of an entry or a chunk. The id or the hash identifies it, so no quorum is needed.
//! 3. A snapshot of the node's own state machine. Raft is stopped only after this, because that may drop the state machine: see `saving`.
//! 4. Truncation, if the corrupt entry can never be committed: see `discard`.
//! 5. A peer's snapshot.
//! 6. A peer's copy of an entry that does not encode to the stored checksum.
//! 7. A whole log, or a durable state machine, in place of the snapshot.
//!
//! A step tries each remedy at most once.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::gate::Attempt;
use super::lost_commit::Reports;
use super::rejoin::object;
use super::review::Answer;
use super::store::Batch;
use super::tail::is_corrupt;
use super::waits::Wait;
use super::{
    Change, Damage, Directive, Facts, GroupCore, Library, Obstacle, Outcome, Remedy, Step, StoreCore, Task,
};
use crate::replica::configuration::Configuration;
use crate::replica::summary::{Role, Summary};
use crate::replica::{Fault, Objection};
use crate::types::report::Lost;

/// A corrupt entry may be the one that added the other members, so they get this many steps to call.
const STEPS_BEFORE_UNREPAIRABLE: u32 = 10;
/// A peer's snapshot gets this many steps before the remedies after it are tried.
const STEPS_BEFORE_REPLACING: u32 = 8;
/// Copies wait for those of the other corrupt groups until this many rounds have begun.
const BATCH_ROUNDS: u32 = 2;

/// How far a group has come with a repair that it shares with others.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Sharing {
    #[default]
    NotBegun,
    /// Its copies are in the batch with this number.
    Waiting(u32),
    /// It repairs whatever is left by itself.
    Over,
}

#[derive(Default)]
pub(super) struct Trouble {
    /// The replies in this step. The newest leader comes first, and then the highest commit index.
    answers: Vec<Answer>,
    /// This node as of the last of them.
    pub(super) own: Summary,
    pub(super) reports: Reports,
    pub(super) tried: Vec<Remedy>,
    /// The peers whose whole logs this step has taken.
    adopted: Vec<u64>,
    /// The peers whose entries this step could not compare. They count as absent, so nothing is taken from them.
    uncompared: Vec<u64>,
    /// The remedy that this step has left unfinished, and that of the last step.
    unfinished: Option<Remedy>,
    resumed: Option<Remedy>,
    /// The corruption that was seen last, and for how many steps it has not changed. A slow step counts once for each second.
    lost: Vec<Lost>,
    pub(super) fruitless_steps: u32,
    /// The configuration at the applied index, and those in the log after it. `None` until the log has been read.
    pub(super) configurations: Option<Vec<Configuration>>,
    /// The last index that the durable snapshot covers.
    pub(super) snapshot: u64,
    has_fetched_snapshot: bool,
    sharing: Sharing,
    /// The second in which the state machine was asked for a snapshot.
    pub(super) saved_at: Option<u32>,
    /// In the last step no copy has helped, although a peer had all the corrupt data.
    pub(super) may_give_up: bool,
    /// The second in which a peer first needed this replacement to apply its log.
    pub(super) replay_needed_at: Option<u32>,
    /// The end of the missing entries that prevent that, once they have been logged.
    pub(super) reported_gap: Option<u64>,
    pub(super) needs_fence: bool,
    /// This step has found other entries on a peer that may be about to yield.
    pub(super) awaits_yield: bool,
    /// The current peers on which any step has found another entry, with its index. A compaction or an absence only hides that.
    pub(super) disputes: BTreeMap<u64, u64>,
    /// Those on which this step has. Only they count as refusals, because the others may have their right volumes back.
    pub(super) confirmed_disputes: Vec<u64>,
    pub(super) attempt: Attempt,
    /// The leader that has reported this node's removal, and its step count at that time.
    pub(super) removed_by: Option<(u64, u64)>,
}

impl Trouble {
    pub(super) fn begin_step(&mut self) {
        self.answers.clear();
        self.reports.begin_step();
        self.tried.clear();
        self.adopted.clear();
        self.uncompared.clear();
        self.awaits_yield = false;
        self.confirmed_disputes.clear();
        self.resumed = self.unfinished.take();
        self.fruitless_steps = self.fruitless_steps.saturating_add(1);
    }

    pub(super) fn on_start_or_stop(&mut self) {
        self.forget_log();
        self.saved_at = None;
        self.may_give_up = false;
    }

    fn forget_log(&mut self) {
        self.configurations = None;
    }

    pub(super) fn add_answer(&mut self, own: &Summary, answer: Answer) {
        self.own.clone_from(own);
        self.reports.add(own, &answer);
        // A replacement has lost that entry, and a stale peer compares its own before it votes again.
        if answer.summary.as_ref().is_some_and(|peer| peer.is_recovering) {
            self.disputes.remove(&answer.node);
        }
        if self.uncompared.contains(&answer.node) {
            return;
        }
        self.answers.retain(|other| other.node != answer.node);
        self.answers.push(answer);
        let rank = |peer: &Summary| ((peer.role == Role::Leader).then_some(peer.term), peer.commit);
        self.answers.sort_by_key(|answer| (Reverse(answer.admitted().map(rank)), answer.node));
    }

    /// The peers that have answered in this step, and have the same history.
    pub(super) fn peers(&self) -> impl Iterator<Item = &Answer> {
        self.answers.iter().filter(|answer| answer.is_admitted)
    }

    pub(super) fn summaries(&self) -> impl Iterator<Item = &Summary> {
        self.answers.iter().filter_map(Answer::admitted)
    }

    pub(super) fn has_leader(&self) -> bool {
        self.summaries().any(|peer| peer.role == Role::Leader)
    }

    pub(super) fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.answers.iter()
    }

    pub(super) fn has_compared(&self, node: u64) -> bool {
        self.tried
            .iter()
            .any(|remedy| matches!(remedy, Remedy::Ask(peer, Task::CompareEntries { .. }) if *peer == node))
    }

    /// Whether the step has made no call since its probes.
    pub(super) fn has_fresh_answers(&self) -> bool {
        self.resumed.is_none() && !self.tried.iter().any(|remedy| matches!(remedy, Remedy::Ask(..)))
    }

    pub(super) fn note_tried(&mut self, remedy: Remedy) {
        self.tried.push(remedy);
    }

    pub(super) fn has_adopted(&self, peer: u64) -> bool {
        self.adopted.contains(&peer)
    }

    /// Notes that there is nothing more to take from a peer, unless a later answer may show more of its log.
    pub(super) fn finish(&mut self, node: u64) {
        if !(self.attempt.needs_complete_answers && self.reports.may_hide_entries(node)) {
            self.attempt.finished.insert(node);
        }
    }

    /// A remedy without which the step cannot go on.
    pub(super) fn require(&self, remedy: Remedy) -> Step {
        self.untried([remedy]).unwrap_or(wait(Obstacle::Failed))
    }

    pub(super) fn answered(&self) -> Vec<u64> {
        self.peers().map(|peer| peer.node).collect()
    }

    /// The first of the remedies that this step has not tried.
    pub(super) fn untried(&self, remedies: impl IntoIterator<Item = Remedy>) -> Option<Step> {
        remedies.into_iter().find(|remedy| !self.tried.contains(remedy)).map(Step::Try)
    }

    fn note_damage(&mut self, facts: &Facts) {
        let lost = facts.damage.as_ref().map_or(&[][..], |damage| &damage.lost);
        if self.lost == lost {
            return;
        }
        // A repaired entry may be a configuration, and a repaired snapshot may cover other entries.
        if !self.lost.is_empty() {
            self.forget_log();
            self.tried.retain(|remedy| !matches!(remedy, Remedy::ReadLog | Remedy::RepairLocally));
        }
        if lost.is_empty() {
            self.sharing = Sharing::NotBegun;
        }
        self.lost = lost.to_vec();
        self.fruitless_steps = 0;
        self.saved_at = None;
        self.may_give_up = false;
        self.resumed = None;
        self.unfinished.take_if(|remedy| matches!(remedy, Remedy::FetchSnapshot { .. }));
    }

    /// The remedies that only replace corrupt bytes with a peer's, and so may run concurrently with Raft.
    fn copy(&mut self, store: &mut StoreCore, damage: &Damage) -> Option<Step> {
        let mut peers = self.answered();
        peers.retain(|peer| !self.disputes.contains_key(peer));
        let with_entries = || peers.iter().filter(|_| damage.first_entry().is_some());
        let entries =
            |is_shared| with_entries().map(move |&peer| Remedy::Ask(peer, Task::CopyEntries { is_shared }));
        if self.sharing == Sharing::NotBegun && damage.groups > 1 && with_entries().next().is_some() {
            if let Some(step) = self.untried(entries(true)) {
                return Some(step);
            }
            if store.batch.groups == 0 {
                store.batch.first_round = store.round();
            }
            store.batch.groups += 1;
            self.sharing = Sharing::Waiting(store.batch.number);
        }
        if let Sharing::Waiting(number) = self.sharing {
            let batch = store.batch;
            if batch.number == number {
                if batch.groups < damage.groups && store.round() < batch.first_round + BATCH_ROUNDS {
                    return Some(wait(Obstacle::SharedRepair));
                }
                store.batch = Batch { number: number + 1, ..Batch::default() };
            }
            self.sharing = Sharing::Over;
            return Some(Step::Try(Remedy::Record(Change::StoreCopies)));
        }
        let chunks =
            peers.iter().filter(|_| damage.has_snapshot()).map(|&peer| Remedy::Ask(peer, Task::CopyChunks));
        self.untried(entries(false).chain(chunks))
    }

    /// Whether a repair may replace this node's data with the peer's.
    fn may_repair_from(&self, peer: &Summary) -> bool {
        self.own.may_take_log_of(peer) && !self.disputes.contains_key(&peer.node)
    }

    fn replacements(&self, damage: &Damage) -> impl Iterator<Item = Remedy> {
        let is_due = damage.first_entry().is_some() && self.fruitless_steps >= STEPS_BEFORE_REPLACING;
        // A retracted log passes for an empty one, but may have a blank entry under the id of a write.
        let is_source =
            |peer: &Summary| (peer.last > 0 || peer.retains_entries()) && self.may_repair_from(peer);
        let sources = self.summaries().filter(move |peer| is_due && is_source(peer));
        sources.map(|peer| Remedy::Ask(peer.node, Task::ReplaceEntries))
    }

    /// The peers that have committed enough for a snapshot that repairs the first corruption.
    fn snapshot_sources(&self, damage: &Damage) -> impl Iterator<Item = Remedy> {
        let min_index =
            damage.first_entry().filter(|_| !damage.has_snapshot()).unwrap_or(0).max(self.snapshot);
        let is_source = move |peer: &Summary| peer.commit >= min_index && self.may_repair_from(peer);
        let ahead = self.peers().filter(move |peer| peer.admitted().is_none_or(is_source));
        ahead.map(move |peer| {
            // A founder may still have a snapshot of the old cluster, with which this node would follow the old membership.
            let founded_at = peer.admitted().and_then(|it| it.founded_at).unwrap_or(0);
            Remedy::FetchSnapshot { peer: peer.node, min_index: min_index.max(founded_at) }
        })
    }
}

/// Whether a peer's store has all that the state at this index depends on.
pub(super) fn has_intact_state(peer: &Summary, index: u64) -> bool {
    let is_intact =
        !is_corrupt(peer) || peer.extension.as_ref().is_some_and(|it| it.first_corrupt > Some(index));
    is_intact && !peer.is_recovering && peer.commit >= index
}

pub(super) fn wait(obstacle: Obstacle) -> Step {
    Step::Done(Directive::Wait(obstacle))
}

impl GroupCore {
    pub(crate) fn on_outcome(&mut self, remedy: Remedy, outcome: Outcome) {
        let trouble = self.trouble.get_or_insert_default();
        trouble.note_tried(remedy);
        if let (Remedy::Discard { from, .. }, Outcome::Finished) = (remedy, outcome) {
            tracing::info!(group = self.group.0, from, "truncated corrupt entries that were never committed");
        }
        trouble.has_fetched_snapshot |=
            matches!(remedy, Remedy::FetchSnapshot { .. }) && outcome != Outcome::Failed;
        match (remedy, outcome) {
            // With raft-rs, this is also the outcome of an install, which may change the configuration.
            (Remedy::FetchSnapshot { .. }, Outcome::Unfinished) if trouble.lost.is_empty() => {
                trouble.unfinished = Some(remedy);
                trouble.forget_log();
            }
            (_, Outcome::Unfinished) => trouble.unfinished = Some(remedy),
            // The answers of this step were compared with another summary of this node.
            (Remedy::Record(Change::EndRetraction), Outcome::Finished) => trouble.answers.clear(),
            (Remedy::Ask(peer, Task::CompareEntries { .. }), Outcome::Failed) => {
                trouble.answers.retain(|answer| answer.node != peer);
                trouble.uncompared.push(peer);
            }
            (Remedy::Ask(peer, Task::AdoptLog { .. }), Outcome::Finished) => {
                trouble.finish(peer);
                trouble.attempt.compared.insert(peer);
                trouble.adopted.push(peer);
                trouble.forget_log();
                trouble.tried.retain(|remedy| *remedy != Remedy::ReadLog);
            }
            (Remedy::FetchSnapshot { .. }, Outcome::Finished) if trouble.lost.is_empty() => {
                trouble.forget_log();
                trouble.tried.retain(|remedy| *remedy != Remedy::ReadLog);
            }
            _ => {}
        }
    }

    /// Takes the result of [`Remedy::ReadLog`].
    pub(crate) fn on_log_read(&mut self, configurations: Vec<Configuration>) {
        let in_effect = |it: &&Configuration| self.library == Library::Openraft || it.index <= self.commit;
        let current = configurations.iter().rfind(in_effect).filter(|it| !it.voters.is_empty());
        if let Some(current) = current.filter(|_| self.raft.is_none()) {
            let index = if self.library == Library::RaftRs { self.commit } else { current.index };
            self.set_configuration(Configuration { index, ..current.clone() });
        }
        let in_use = configurations.iter().rposition(|it| it.index <= self.commit).unwrap_or(0);
        configurations[in_use..]
            .iter()
            .flat_map(Configuration::nodes)
            .for_each(|node| self.add_contact(node));
        self.trouble.get_or_insert_default().configurations = Some(configurations);
    }

    /// Takes the result of [`Remedy::RepairLocally`].
    pub(crate) fn on_snapshot_read(&mut self, index: u64) {
        self.trouble.get_or_insert_default().snapshot = index;
    }

    /// The last index that the snapshot covers, if it is corrupt.
    pub(crate) fn corrupt_snapshot(&self, facts: &Facts) -> Option<u64> {
        let is_corrupt = facts.damage.as_ref().is_some_and(Damage::has_snapshot);
        self.trouble.as_ref().filter(|_| is_corrupt).map(|trouble| trouble.snapshot)
    }

    /// The summary that an admitted peer has sent in this step.
    pub(crate) fn summary_of(&self, node: u64) -> Option<&Summary> {
        self.trouble.as_ref()?.summaries().find(|peer| peer.node == node)
    }

    pub(super) fn next_in_trouble(
        &mut self,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
    ) -> Result<Step, Fault> {
        trouble.note_damage(facts);
        // A state machine that is older than a peer's snapshot must not be saved over it.
        self.kept_applied.take_if(|applied| trouble.has_fetched_snapshot && *applied < facts.purged);
        let is_damaged = facts.damage.is_some();
        let must_read = trouble.configurations.is_none() && (is_damaged || self.raft.is_none());
        let local = [
            must_read.then_some(Remedy::ReadLog),
            (is_damaged && trouble.resumed.is_none()).then_some(Remedy::RepairLocally),
            (self.raft.is_none() && self.fence > facts.term).then_some(Remedy::RaiseTerm(self.fence)),
        ];
        if let Some(step) = trouble.untried(local.into_iter().flatten()) {
            return Ok(step);
        }
        let nodes = self.due_probes(store, true);
        if !nodes.is_empty() {
            return Ok(Step::Probe { nodes, must_wait: true });
        }
        self.must_inquire = trouble.answers.iter().any(|answer| answer.is_suspicious(&trouble.own));
        self.review(trouble).inspect_err(|_| self.withdraw(store))?;

        // The snapshot that replaces a retracted log also repairs it.
        let step = match facts.damage.as_ref().filter(|_| !facts.is_retracted()) {
            _ if trouble.unfinished.is_some() => wait(Obstacle::InProgress),
            Some(damage) => self.repair(trouble, store, facts, damage)?,
            None if self.is_replaying() => self.replay(trouble).unwrap_or(wait(Obstacle::InProgress)),
            None if self.raft.is_some() => self.run(store, facts),
            None => self.prepare(trouble, store, facts),
        };
        Ok(match step {
            Step::Done(Directive::Wait(_)) if self.raft.is_some() => {
                Step::Done(Directive::Run { successor: None })
            }
            step => step,
        })
    }

    /// The steps of an intact group that is stopped.
    fn prepare(&mut self, trouble: &mut Trouble, store: &mut StoreCore, facts: &Facts) -> Step {
        if let Some(objection) = store.registry.objection() {
            return object(objection.clone());
        } else if trouble.awaits_yield || trouble.answers().any(Answer::yields) {
            return object(Objection::SecondCluster);
        }
        if let Some(step) = self.compare_last_entries(trouble, facts) {
            return step;
        } else if !trouble.disputes.is_empty() {
            return object(Objection::OtherEntries { peers: trouble.disputes.keys().copied().collect() });
        } else if !trouble.uncompared.is_empty() && self.awaits(Wait::Comparison, store) {
            return wait(Obstacle::CutWrite { absent: trouble.uncompared.clone() });
        }
        if facts.must_catch_up() {
            // The proof of a catch-up covers the last write too.
            store.confirm_tail(self.group);
        } else if let Some(step) =
            self.await_callers(store, facts).or_else(|| self.anticipate_requests(trouble, facts))
        {
            return step;
        }
        let step =
            facts.hold.or(self.lag.hold()).and_then(|hold| self.pass_gate(hold, trouble, store, facts));
        step.or_else(|| self.introduce(trouble, store)).unwrap_or(Step::Done(Directive::Start))
    }

    pub(super) fn repair(
        &self,
        trouble: &mut Trouble,
        store: &mut StoreCore,
        facts: &Facts,
        damage: &Damage,
    ) -> Result<Step, Fault> {
        if self.should_give_up_saving(trouble, damage) {
            return Ok(Step::Done(Directive::Stop));
        }
        // A peer may have followed a reverted node, and have other entries under the same ids. Even a single copy can be wrong then,
        // because the damage may have destroyed the checksum too.
        if self.raft.is_none() {
            if trouble.awaits_yield {
                return Ok(object(Objection::SecondCluster));
            } else if let Some(step) = self.compare_last_entries(trouble, facts) {
                return Ok(step);
            }
        }
        if let Some(step) = trouble.untried(trouble.resumed).or_else(|| trouble.copy(store, damage)) {
            return Ok(step);
        }
        if self.should_save(trouble, damage) {
            trouble.may_give_up = self.may_rely_on_peer(trouble, damage);
            // openraft cannot build the snapshot while it waits to read a corrupt entry.
            let replacement = trouble.untried(trouble.replacements(damage).filter(|_| self.raft.is_some()));
            return Ok(replacement.unwrap_or(Step::Done(Directive::Save)));
        } else if self.raft.is_some() {
            return Ok(Step::Done(Directive::Stop));
        }
        let discard = self.discard(trouble, facts, damage);
        // One failed call is no reason to fetch a whole snapshot.
        let snapshots = trouble.snapshot_sources(damage).filter(|_| trouble.fruitless_steps > 0);
        let may_drop = trouble.fruitless_steps >= STEPS_BEFORE_REPLACING;
        let last_resorts = trouble.replacements(damage).chain(may_drop.then_some(Remedy::DropSnapshot));
        if let Some(step) = trouble.untried(discard.into_iter().chain(snapshots).chain(last_resorts)) {
            return Ok(step);
        }
        let lost = damage.lost.clone();
        let may_be_saved = self.kept_applied.is_some_and(|applied| trouble.is_held_by(applied, damage));
        let is_final =
            trouble.fruitless_steps > STEPS_BEFORE_UNREPAIRABLE && !store.is_low_on_space && !may_be_saved;
        if is_final && self.is_alone() {
            // The fault ends a state machine that has outlived Raft, and a founding needs what only that may have.
            return trouble
                .untried(self.kept_applied.map(|_| Remedy::ReadLog))
                .ok_or(Fault::Unrepairable { lost });
        }
        Ok(wait(Obstacle::NoIntactCopy { lost, answered: trouble.answered() }))
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::types::GroupId;

    use super::*;

    #[test]
    fn a_peer_whose_entries_could_not_be_compared_is_no_source() {
        for (outcome, sources) in [(Outcome::Finished, &[2][..]), (Outcome::Failed, &[])] {
            let mut core = GroupCore::new(GroupId(1), 1, Library::Openraft);
            let summary = Some(Summary { node: 2, ..Summary::default() });
            let answer = Answer { node: 2, summary, is_admitted: true, steps: None };
            core.trouble.get_or_insert_default().add_answer(&Summary::default(), answer);
            core.on_outcome(Remedy::Ask(2, Task::CompareEntries { first: 2, last: 5 }), outcome);
            assert_eq!(core.trouble.unwrap().answered(), sources, "{outcome:?}");
        }
    }
}
