//! The supervisor's decisions. Does no I/O, and has no clock: time is the number of steps that a group has taken.
//!
//! A store has one [`StoreCore`], and each of its groups a [`GroupCore`]. A step of a group begins with [`GroupCore::begin`].
//! The caller then carries out what [`GroupCore::next`] returns and reports the result, until it gets a [`Directive`].
//!
//! | module | decides |
//! | --- | --- |
//! | `link`, `store` | which group may call a node, and what one call reports about all groups |
//! | `contacts` | which peers a group probes, and whose messages it uses |
//! | `registry`, `known` | whether this store is the node's current one, and its only running copy |
//! | `witness` | what a peer's memory of this store shows, and whether to believe it |
//! | `gate` | whether a group may vote |
//! | `rejoin`, `tail` | the proofs for an empty or stale store, and for one that may have lost its last write |
//! | `lost_commit` | which commits such a store must never go on without |
//! | `unstored` | when a raft-rs leader's answer shows all that it has sent |
//! | `waits` | how long a silent witness is waited for |
//! | `review` | whether the peers' histories and memberships let the node go on |
//! | `repair` | the order of the remedies for corruption, and for a replacement |
//! | `saving` | when a corrupt group saves its state machine, and when it may give that up |
//! | `discard` | whether a corrupt entry can never be committed |
//! | `replay` | when a replacement applies its log for a corrupt peer |

mod contacts;
mod discard;
mod gate;
mod known;
mod link;
mod lost_commit;
mod registry;
mod rejoin;
mod repair;
mod replay;
mod review;
mod saving;
mod store;
mod tail;
mod unstored;
mod waits;
mod witness;

mod types;

use std::hash::BuildHasher;

use rustc_hash::FxBuildHasher;
use seawall_format::types::GroupId;

use super::Fault;
use super::configuration::Configuration;
use super::extension::{Extension, Notice};
use super::leaderships::Leadership;
use super::summary::{Role, Summary};
use contacts::Contact;
pub(super) use gate::Hold;
pub(super) use known::{KnownGroups, KnownStores, Predecessor};
pub(super) use registry::{Registry, Urgency};
use repair::Trouble;
pub(super) use review::{Answer, Dispute};
pub(super) use store::StoreCore;
use tail::Lag;
pub(super) use types::{Admission, Damage, Facts};
pub use types::{Change, Directive, Library, Obstacle, Outcome, RaftState, Remedy, Step, Task};
use waits::{DEFAULT_PEER_WAIT, Waits};
pub(super) use witness::{Origin, Testimony};

/// The lack of a quorum is logged once it has lasted for this many seconds.
const QUORUM_SECONDS: u32 = 10;
const GROUPS_PER_SKIPPED_STEP: usize = 200;
const MAX_SKIPPED_STEPS: usize = 4;

/// The supervisor's state for one group.
pub(super) struct GroupCore {
    group: GroupId,
    node: u64,
    library: Library,
    /// `None` while Raft is stopped.
    raft: Option<RaftState>,
    /// Until the next step, Raft may lead in any term above this one.
    may_lead_after: Option<u64>,
    configuration: Configuration,
    /// The highest index that is known to be committed. The stored commit index may be lower.
    commit: u64,
    /// The last index that the state machine is known to have applied, if it outlives Raft and has been loaded.
    kept_applied: Option<u64>,
    seconds: u32,
    /// The store's round in which the current second began.
    round: Option<u32>,
    /// Its last second has begun that round.
    is_pacing: bool,
    seconds_without_quorum: u32,
    /// For how many seconds it waits for absent voters after a cut write.
    pub(super) peer_wait: u32,
    waits: Waits,
    /// The application creates its Raft instance only once.
    pub(super) keeps_raft: bool,
    /// The application is waiting for Raft to be stopped for good.
    pub(super) is_shutting_down: bool,
    /// What the store's bulletins report about this group.
    published: Notice,
    /// The term to which this node must rise, so that a peer can discard a corrupt entry.
    fence: u64,
    lag: Lag,
    /// The index that this replacement's snapshot must reach for a corrupt peer, or 0.
    replays_to: u64,
    contacts: Vec<Contact>,
    /// The seeds or a membership have included this node.
    is_listed: bool,
    /// The generation of the store in which the group was last seen to be able to vote.
    pub(super) current_in: Option<u64>,
    /// A peer has seen this node take part with another replica of the group.
    pub(super) had_earlier_replica: bool,
    /// The first leadership that a peer has reported for this log's last entry, while this node has recorded none.
    first_offer: Option<Leadership>,
    /// Another peer has contradicted it, which has been logged.
    has_second_offer: bool,
    /// The next step must hear all peers, even if the group is healthy.
    must_inquire: bool,
    /// The last remedy has read all that a new state machine would be loaded from.
    has_just_verified: bool,
    /// Absent while the group is healthy, which keeps idle groups small.
    trouble: Option<Box<Trouble>>,
}

impl GroupCore {
    pub(super) fn new(group: GroupId, node: u64, library: Library) -> Self {
        Self {
            group,
            node,
            library,
            raft: None,
            may_lead_after: None,
            configuration: Configuration::default(),
            commit: 0,
            kept_applied: None,
            seconds: 0,
            round: None,
            is_pacing: false,
            seconds_without_quorum: 0,
            peer_wait: DEFAULT_PEER_WAIT,
            waits: Waits::default(),
            keeps_raft: false,
            is_shutting_down: false,
            published: Notice::GONE,
            fence: 0,
            lag: Lag::None,
            replays_to: 0,
            contacts: Vec::new(),
            is_listed: false,
            had_earlier_replica: false,
            first_offer: None,
            has_second_offer: false,
            current_in: None,
            must_inquire: false,
            has_just_verified: false,
            trouble: None,
        }
    }

    /// Begins a step. Returns whether that also begins a round of the store.
    pub(super) fn begin(
        &mut self,
        store: &mut StoreCore,
        raft: Option<RaftState>,
        is_new_second: bool,
    ) -> bool {
        self.observe(raft);
        let follows = |raft: RaftState| raft.role != Role::Leader && raft.has_leader;
        self.may_lead_after = raft.map(|raft| if follows(raft) { raft.term } else { 0 });
        self.contacts.iter_mut().for_each(Contact::begin_step);
        if let Some(trouble) = &mut self.trouble {
            trouble.begin_step();
        }
        if !is_new_second {
            return false;
        }
        self.seconds += 1;
        self.age_contacts(store);
        self.check_quorum(store);
        let begins_round = store.round() == 0 || self.round == Some(store.round());
        if begins_round {
            store.begin_round();
        }
        self.round = Some(store.round());
        self.is_pacing = begins_round;
        begins_round
    }

    /// How many of its next steps a group that is not writing may leave out. The group that paces the rounds leaves out none.
    pub(super) fn skippable_steps(&self, store: &StoreCore) -> u32 {
        let is_healthy = self.trouble.is_none()
            && !self.must_inquire
            && !store.is_low_on_space
            && self.raft.is_some_and(|raft| raft.has_leader);
        if is_healthy && !self.is_pacing {
            (store.groups() / GROUPS_PER_SKIPPED_STEP).min(MAX_SKIPPED_STEPS) as u32
        } else {
            0
        }
    }

    pub(super) fn observe(&mut self, raft: Option<RaftState>) {
        if raft.is_some() != self.raft.is_some()
            && let Some(trouble) = &mut self.trouble
        {
            trouble.on_start_or_stop();
            trouble.reports = lost_commit::Reports::default();
        }
        self.raft = raft;
        if let Some(raft) = raft {
            self.raise_commit(raft.commit);
            self.kept_applied = self.library.keeps_state_machine().then_some(raft.applied);
        }
    }

    /// Reports the index of a state that exists without a running Raft, and that the store does not have.
    pub(super) fn observe_unsaved(&mut self, index: Option<u64>) {
        let is_new = std::mem::replace(&mut self.kept_applied, index) < index;
        if let Some(trouble) = self.trouble.as_mut().filter(|_| is_new) {
            trouble.on_start_or_stop();
        }
        self.raise_commit(index.unwrap_or(0));
    }

    pub(super) fn is_running(&self) -> bool {
        self.raft.is_some()
    }

    pub(super) fn seconds(&self) -> u32 {
        self.seconds
    }

    pub(super) fn skip_seconds(&mut self, seconds: u32) {
        self.seconds = self.seconds.saturating_add(seconds);
        if let Some(trouble) = &mut self.trouble {
            trouble.fruitless_steps = trouble.fruitless_steps.saturating_add(seconds);
        }
    }

    pub(super) fn raise_commit(&mut self, index: u64) -> u64 {
        self.commit = self.commit.max(index);
        self.commit
    }

    pub(super) fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    pub(super) fn set_configuration(&mut self, configuration: Configuration) {
        configuration.nodes().for_each(|node| self.add_contact(node));
        self.configuration = configuration;
    }

    /// Makes the next step hear all peers.
    pub(super) fn inquire(&mut self) {
        self.must_inquire = true;
    }

    /// A leader's role holds only for the term in which it was observed.
    pub(super) fn role(&self, facts: &Facts) -> Role {
        match self.raft {
            None => Role::Stopped,
            Some(_) if self.is_replaying() => Role::Stopped,
            Some(raft) if raft.role == Role::Leader && raft.term != facts.term => Role::Follower,
            Some(raft) => raft.role,
        }
    }

    /// Reports whether Raft may have sent entries that the store lacks. openraft sends only what it reads from the store.
    pub(super) fn report_unstored_entries(&self, facts: &Facts, reply: &mut Extension) {
        reply.may_lead =
            self.library == Library::RaftRs && self.may_lead_after.is_some_and(|term| term < facts.term);
        reply.has_unstored_entries =
            reply.may_lead && self.raft.is_some_and(|raft| raft.has_unstored_entries);
    }

    /// If this node leads, the leader in the ids of its entries.
    pub(super) fn leader_tag(&self, facts: &Facts) -> Option<u64> {
        self.raft.filter(|_| self.role(facts) == Role::Leader).map(|raft| raft.leader_tag)
    }

    /// Updates what the store's bulletins report about this group, and returns it.
    pub(super) fn publish(&mut self, store: &mut StoreCore, facts: &Facts) -> Notice {
        let Configuration { voters, learners, .. } = &self.configuration;
        let state =
            (self.role(facts) as u8, facts.term, facts.commit_term, facts.history, facts.must_catch_up());
        let hash = FxBuildHasher.hash_one((store.boot(), state, voters, learners));
        let notice = Notice { commit: facts.commit, digest: hash.max(Notice::GONE.digest + 1) };
        if notice != self.published {
            if notice.digest != self.published.digest {
                self.contacts.iter_mut().for_each(Contact::expire);
            }
            self.published = notice;
            store.publish(self.group, notice);
        }
        notice
    }

    /// Lets the peers know that this group no longer answers.
    pub(super) fn withdraw(&mut self, store: &mut StoreCore) {
        if std::mem::replace(&mut self.published, Notice::GONE) != Notice::GONE {
            store.publish(self.group, Notice::GONE);
        }
    }

    /// What to do next in this step.
    pub(super) fn next(&mut self, store: &mut StoreCore, facts: &Facts) -> Result<Step, Fault> {
        self.publish(store, facts);
        let is_healthy = self.raft.is_some() && facts.damage.is_none() && !self.is_replaying();
        let step = if is_healthy && !self.must_inquire {
            self.end_trouble();
            let nodes = self.due_probes(store, false);
            if nodes.is_empty() { self.run(store, facts) } else { Step::Probe { nodes, must_wait: false } }
        } else {
            let mut trouble = self.trouble.take().unwrap_or_default();
            let step = self.next_in_trouble(&mut trouble, store, facts);
            self.trouble = Some(trouble);
            // The application must drop Raft after a fault, and may go on answering without further steps.
            step.inspect_err(|_| self.may_lead_after = None)?
        };
        let has_verified = std::mem::take(&mut self.has_just_verified);
        let ends_state_machine = self.keeps_raft || !self.library.keeps_state_machine();
        match step {
            // The state machine may be the last copy of data whose corruption has not been found yet.
            Step::Done(Directive::Stop) if ends_state_machine && !has_verified => {
                self.has_just_verified = true;
                return Ok(Step::Try(Remedy::ReadLog));
            }
            Step::Done(Directive::Stop) => self.observe(None),
            // The application may run Raft and drop it again before the next step.
            Step::Done(Directive::Start) if self.library.keeps_state_machine() => {
                self.end_trouble();
                self.kept_applied.get_or_insert(0);
                self.may_lead_after = Some(facts.term);
            }
            _ => {}
        }
        Ok(step)
    }

    fn end_trouble(&mut self) {
        self.trouble = None;
        self.waits = Waits { leader: self.waits.leader, ..Waits::default() };
    }

    /// The directive for a group that runs on an intact store.
    fn run(&mut self, store: &mut StoreCore, facts: &Facts) -> Step {
        // The application may have started Raft without waiting for the directive.
        let is_premature =
            self.must_await_voters(store) || facts.is_stale() || store.registry.objection().is_some();
        if is_premature || self.is_shutting_down || self.fence > facts.term || self.must_adopt(facts) {
            return Step::Done(Directive::Stop);
        }
        store.confirm_tail(self.group);
        let should_hand_over = store.is_low_on_space && self.role(facts) == Role::Leader;
        let successor = should_hand_over.then(|| self.outline(store).successor(&self.peer_outlines(store)));
        Step::Done(Directive::Run { successor: successor.flatten() })
    }

    /// This node, with only the fields that quorums and compaction depend on.
    pub(super) fn outline(&self, store: &StoreCore) -> Summary {
        let role = self.raft.map_or(Role::Stopped, |raft| raft.role);
        let own =
            Summary { node: self.node, role, is_low_on_space: store.is_low_on_space, ..Summary::default() };
        own.with_configuration(&self.configuration)
    }

    /// Whether a peer leads, and can commit without this node.
    pub(super) fn is_dispensable(&self, store: &StoreCore) -> bool {
        let peers = self.peer_outlines(store);
        let can_write = |peer: &&Summary| peer.role != Role::Stopped && !peer.is_low_on_space;
        peers.iter().any(|peer| peer.role == Role::Leader)
            && self.outline(store).is_quorum(peers.iter().filter(can_write).map(|peer| peer.node))
    }

    fn check_quorum(&mut self, store: &mut StoreCore) {
        // Peers without a supervisor do not answer, so only Raft knows of them.
        let has_quorum = self.raft.is_none_or(|raft| raft.has_leader || self.is_replaying())
            || self.configuration.voters.is_empty()
            || {
                let peers = self.peer_outlines(store).into_iter().filter(|peer| !peer.is_recovering);
                self.outline(store).is_quorum(peers.map(|peer| peer.node).chain([self.node]))
            };
        self.seconds_without_quorum = if has_quorum { 0 } else { self.seconds_without_quorum + 1 };
        if self.seconds_without_quorum == QUORUM_SECONDS && store.may_warn_of_quorum() {
            tracing::warn!(
                group = self.group.0,
                "no majority of the voters answers; if they are lost for good, found a new cluster"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_that_ends_the_state_machine_follows_a_verification() {
        let mut store = StoreCore::default();
        let mut core = GroupCore { fence: 1, ..GroupCore::new(GroupId(1), 1, Library::Openraft) };
        core.begin(&mut store, Some(RaftState::default()), true);
        let steps = [(); 2].map(|()| core.next(&mut store, &Facts::default()).unwrap());
        assert_eq!(steps, [Step::Try(Remedy::ReadLog), Step::Done(Directive::Stop)]);
    }
}
