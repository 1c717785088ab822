//! Follows a node that has lost durable entries above the watermark, and decides whether it could have known.
//!
//! A node whose open cuts a damaged frame waits some time for its peers. If the open saw no tear, it asks them only once.

use std::time::Duration;

use seawall::{GroupId, Index};

use super::copies::{Census, Holding};
use crate::application::{Context, Process};
use crate::env::{Env, lock};
use crate::report::{Excuse, Kind};
use crate::state::Nodes;

/// The error of a clock that counts steps.
const CLOCK_ERROR: Duration = Duration::from_secs(2);
/// A peer that is reachable for this long must have been asked.
const CONTACT: Duration = Duration::from_secs(3);
const SLOW_CONTACT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub(crate) struct LostTail {
    pub(crate) node: u64,
    pub(crate) group: u64,
    /// The newest lost entry that was acknowledged, or else the first lost entry.
    pub(crate) index: u64,
    /// The newest entry that the group had acknowledged at that time.
    pub(crate) acknowledged: u64,
    /// The newest term in which it may have acknowledged an entry.
    pub(crate) term: u64,
    pub(crate) saw_tear: bool,
    pub(crate) opened_at: Duration,
    /// The last time at which no holder of the entry could be asked.
    pub(crate) alone_at: Duration,
    /// The peers that could be asked at some time, and did not have the entry.
    pub(crate) lacking: Nodes,
    /// Whether the node may go on without the entry, once that is decided.
    pub(crate) is_excused: Option<bool>,
}

impl LostTail {
    /// Whether the forgotten entry explains a failure of a group, or of one of its nodes.
    pub(crate) fn excuses(&self, group: u64, node: Option<u64>, kind: Kind) -> bool {
        let follows = match kind {
            // The node may elect one that lacks the entry, and the others then follow that or refuse it.
            Kind::LostWrite | Kind::StaleRead | Kind::OtherHistory => true,
            // A leader never sends again what a follower has acknowledged.
            Kind::Unavailable | Kind::ReplicaStuck | Kind::NotRepaired | Kind::LastCopyDiscarded => true,
            // Its state machine may be ahead of its log.
            Kind::Unexplained => node == Some(self.node),
            _ => false,
        };
        self.is_excused == Some(true) && group == self.group && follows
    }

    /// Whether the node has applied that index again. The oracle has then compared the entry with what was acknowledged.
    fn is_made_up(&self, env: &Env) -> bool {
        let view = env.process(self.node).and_then(|own| own.application.view(self.group));
        view.is_some_and(|view| view.is_running && view.applied > self.index.max(self.acknowledged))
    }

    fn is_held_by(&self, peer: &Process) -> bool {
        let acknowledged = peer.context.env.history(self.group, |history| history.term(self.index));
        let stored = peer.application.engine().term(GroupId(self.group), Index(self.index));
        stored.is_ok_and(|term| acknowledged.is_none_or(|it| it == term.0))
            || peer.stored(self.group).is_some_and(|status| status.purged.index.0 >= self.index)
    }

    /// Without a tear, a node asks only once, so it does not wait for a peer's own repair.
    fn must_get_it_from(&self, peer: &Process) -> bool {
        self.is_held_by(peer) && (self.saw_tear || !self.holding_of(peer).is_damaged())
    }

    fn is_corrupt_on(&self, peer: &Process) -> bool {
        self.holding_of(peer).corrupt_entries().any(|index| index == self.index)
    }

    fn holding_of(&self, peer: &Process) -> Holding {
        let Context { env, node, disk, .. } = &*peer.context;
        let census = Census::take(env, &[self.group], [(*node, disk)].into_iter());
        census.holdings(env, self.group, &[*node].into()).remove(node).unwrap_or_default()
    }

    fn update(&mut self, env: &Env) {
        let own = env.process(self.node);
        let mut peers = env.members(self.group).all();
        peers.remove(&self.node);
        let reached: Vec<_> = peers.iter().filter_map(|peer| own.as_ref()?.context.reach(*peer)).collect();
        let answers =
            |peer: &Process| peer.context.is_supervised && peer.application.view(self.group).is_some();
        let has_holder = reached.iter().any(|peer| answers(peer) && self.must_get_it_from(peer));
        let faults = lock(&env.network).faults;
        let contact = if faults.slow == 0 { CONTACT } else { SLOW_CONTACT };
        let now = env.now();
        let is_unsupervised = own.is_some_and(|own| !own.context.is_supervised);
        if is_unsupervised {
            self.is_excused = Some(true);
        } else if has_holder && faults.lost == 0 {
            // The node must wait while a corrupt holder answers, but cannot get the entry from it.
            let can_supply =
                |peer: &Process| answers(peer) && self.is_held_by(peer) && !self.is_corrupt_on(peer);
            if now >= self.alone_at + contact && !reached.iter().any(can_supply) {
                self.alone_at = now;
            }
            self.is_excused = (now >= self.alone_at + contact).then_some(false);
        } else {
            self.alone_at = now;
            self.lacking.extend(reached.iter().filter(|_| !has_holder).map(|peer| peer.context.node));
            let has_nobody_to_wait_for = !has_holder && peers.is_subset(&self.lacking);
            let may_go_on = !self.saw_tear
                || has_nobody_to_wait_for
                || now + CLOCK_ERROR >= self.opened_at + env.config.peer_wait;
            self.is_excused = may_go_on.then_some(true);
        }
        // Both libraries assert that a follower has what it has acknowledged. After a cut, a supervisor leaves that leader's term.
        let has_same_leader = |process: &Process| {
            let term = process.application.view(self.group).and_then(|view| view.leads);
            term.is_some_and(|term| term <= self.term) && process.context.node != self.node
        };
        let stays_in_term = !self.saw_tear || is_unsupervised;
        if self.is_excused == Some(true) && stays_in_term && env.processes().iter().any(has_same_leader) {
            env.excuse(
                Excuse::AboveWatermark,
                format_args!("node {} lacks what its leader has counted", self.node),
            );
            env.end();
        }
    }
}

/// Called at each tick.
pub(crate) fn update(env: &Env) {
    // A panic takes the lock, so it is not held while the nodes are called.
    let mut tails = lock(&env.lost_tails).clone();
    tails.retain(|tail| !tail.is_made_up(env));
    tails.iter_mut().filter(|tail| tail.is_excused.is_none()).for_each(|tail| tail.update(env));
    *lock(&env.lost_tails) = tails;
}

/// Called when a disk is lost. A node that is still waiting may no longer have a holder to ask.
pub(crate) fn reconsider(env: &Env) {
    let mut tails = lock(&env.lost_tails).clone();
    for tail in tails.iter_mut().filter(|tail| tail.is_excused == Some(false)) {
        if env.history(tail.group, |history| history.in_doubt.contains(&tail.node)) {
            tail.is_excused = None;
        }
    }
    *lock(&env.lost_tails) = tails;
}
