//! Decides whether a node that has returned to an earlier state could have learnt that from a peer.
//!
//! A peer is a *witness* if it was in contact with the node for some seconds after the node had left that state. The run ends
//! with an excuse if the node meets another peer while it can ask no witness.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::application::Process;
use crate::env::{Env, lock};
use crate::report::Excuse;
use crate::state::Nodes;

/// Two nodes that are in contact for this long have exchanged and stored all that they knew before.
const CONTACT: Duration = Duration::from_millis(2500);
/// A store reports its progress without its last write, which damage could remove.
const WRITES_TO_OUTDATE: u32 = 3;

/// For each peer, the newest time of which a node's disk knows that peer's state.
pub(crate) type Sightings = BTreeMap<u64, Duration>;

/// How far a node has moved on from its image.
#[derive(Default)]
struct Departure {
    /// The epoch and the sum of the durable last indexes, as last seen.
    progress: Option<(u64, u64)>,
    writes: u32,
    outdated_at: Option<Duration>,
}

#[derive(Clone, Copy, Default)]
struct Rollback {
    /// A witness has seen the node at this time or later.
    outdated_at: Duration,
    /// The last time at which the node could ask no witness.
    alone_at: Option<Duration>,
    /// Each peer that has an entry of this group is a witness too.
    listed: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Witnesses {
    sightings: BTreeMap<u64, Sightings>,
    /// Since when the first node has been watching the second.
    contacts: BTreeMap<[u64; 2], Duration>,
    departures: BTreeMap<u64, Departure>,
    rollbacks: BTreeMap<u64, Rollback>,
    /// When each node has last lost a store that was itself a replacement.
    second_losses: BTreeMap<u64, Duration>,
}

fn progress(process: &Process) -> (u64, u64) {
    let engine = process.application.engine();
    let groups = engine.groups().into_iter().filter_map(|group| engine.group(group).ok());
    (engine.epoch().0, groups.map(|status| status.durable_last.0).sum())
}

fn can_call(from: &Process, to: &Process) -> bool {
    let faults = lock(&from.context.env.network).faults;
    faults.lost + faults.slow == 0 && from.context.reach(to.context.node).is_some()
}

fn is_member(process: &Process, group: u64) -> bool {
    process.context.env.members(group).contains(process.context.node)
        && process.application.view(group).is_some_and(|view| view.end.is_none())
}

impl Witnesses {
    /// Returns what the imaged disk knows.
    pub(crate) fn note_image(&mut self, env: &Env, node: u64) -> Sightings {
        let progress = env.process(node).as_ref().map(progress);
        self.departures.insert(node, Departure { progress, ..Departure::default() });
        self.sightings.get(&node).cloned().unwrap_or_default()
    }

    pub(crate) fn set_sightings(&mut self, node: u64, sightings: Sightings) {
        self.sightings.insert(node, sightings);
    }

    pub(crate) fn note_revert(&mut self, node: u64) {
        let outdated_at = self.departures[&node].outdated_at.unwrap_or(Duration::MAX);
        self.rollbacks.insert(node, Rollback { outdated_at, ..Rollback::default() });
    }

    /// The node starts with an empty store that claims to be its first.
    pub(crate) fn note_wipe(&mut self, node: u64) {
        self.rollbacks.insert(node, Rollback::default());
    }

    pub(crate) fn note_second_loss(&mut self, env: &Env, node: u64) {
        self.second_losses.insert(node, env.now());
    }

    /// Whether a peer may still report a lost store that the node does not know of, and which may have had any group.
    pub(crate) fn may_learn_of_other_store(&self, env: &Env, node: u64) -> bool {
        self.second_losses.get(&node).is_some_and(|since| !self.have_all_seen(env, node, *since))
    }

    /// The node has an empty replica in the place of one that its peers have been able to see since this time.
    pub(crate) fn note_lost_replica(&mut self, env: &Env, node: u64, since: Duration) {
        self.sightings.remove(&node);
        self.rollbacks.insert(node, Rollback { outdated_at: since, alone_at: Some(env.now()), listed: None });
    }

    /// That replica is in a new store, and the node has always been a member of the group.
    pub(crate) fn note_listed(&mut self, node: u64, group: u64) {
        self.rollbacks.entry(node).or_default().listed = Some(group);
    }

    /// Whether the node may not know yet that it has forgotten something.
    pub(crate) fn is_unaware(&self, node: u64) -> bool {
        self.rollbacks.contains_key(&node)
    }

    fn has_seen(&self, peer: u64, node: u64, since: Duration) -> bool {
        self.sightings.get(&peer).and_then(|seen| seen.get(&node)).is_some_and(|at| *at >= since)
    }

    pub(crate) fn is_known_to_all(&self, env: &Env, node: u64) -> bool {
        self.have_all_seen(env, node, Duration::ZERO)
    }

    fn have_all_seen(&self, env: &Env, node: u64, since: Duration) -> bool {
        env.config.node_ids().all(|peer| peer == node || self.has_seen(peer, node, since))
    }

    /// Called at each tick.
    pub(crate) fn update(&mut self, env: &Env, groups: &[u64]) {
        let processes = env.processes();
        self.update_contacts(env, &processes, groups);
        for process in &processes {
            self.update_departure(process);
        }
        for node in Vec::from_iter(self.rollbacks.keys().copied()) {
            self.update_rollback(env, node, groups);
        }
    }

    fn update_contacts(&mut self, env: &Env, processes: &[Process], groups: &[u64]) {
        let earlier = std::mem::take(&mut self.contacts);
        for peer in processes {
            let exposure = peer.context.disk.exposure();
            for seen in processes.iter().filter(|_| !exposure.no_space && !exposure.no_descriptors) {
                let pair = [peer.context.node, seen.context.node];
                let takes_part = |group: &u64| {
                    is_member(peer, *group)
                        && is_member(seen, *group)
                        && [peer, seen]
                            .iter()
                            .all(|it| it.application.view(*group).is_some_and(|view| view.is_running))
                };
                if pair[0] == pair[1] || !can_call(peer, seen) || !groups.iter().any(takes_part) {
                    continue;
                }
                let since = earlier.get(&pair).copied().unwrap_or(env.now());
                self.contacts.insert(pair, since);
                if env.now() >= since + CONTACT {
                    self.sightings.entry(pair[0]).or_default().insert(pair[1], env.now() - CONTACT);
                }
            }
        }
    }

    fn update_departure(&mut self, process: &Process) {
        let departure = self.departures.get_mut(&process.context.node);
        let Some(departure) = departure.filter(|it| it.outdated_at.is_none()) else { return };
        let now = progress(process);
        let before = departure.progress.replace(now);
        departure.writes += u32::from(before != Some(now));
        if departure.writes >= WRITES_TO_OUTDATE || before.is_none_or(|(epoch, _)| epoch != now.0) {
            departure.outdated_at = Some(process.context.env.now());
        }
    }

    fn update_rollback(&mut self, env: &Env, node: u64, groups: &[u64]) {
        let Rollback { outdated_at, alone_at, listed } = self.rollbacks[&node];
        let alone = Rollback { outdated_at, alone_at: Some(env.now()), listed };
        let Some(own) = env.process(node) else {
            self.rollbacks.insert(node, alone);
            return;
        };
        let peers = env.config.node_ids().filter(|peer| *peer != node).filter_map(|it| own.context.reach(it));
        let lists_it = |peer: &Process| {
            listed.and_then(|group| peer.stored(group)).is_some_and(|it| it.last.index.0 > 1)
        };
        let (witnesses, others): (Vec<_>, Vec<_>) =
            peers.partition(|peer| lists_it(peer) || self.has_seen(peer.context.node, node, outdated_at));
        let answers = |peer: &Process| can_call(&own, peer) && groups.iter().all(|it| is_member(peer, *it));
        let could_act_alone = |group: &u64| {
            let memberships = env.history(*group, |history| history.memberships_from(0));
            memberships.iter().any(|members| members.is_quorum(&Nodes::from([node])))
        };
        if witnesses.iter().any(answers) && groups.iter().any(|group| is_member(&own, *group)) {
            if alone_at.is_some_and(|at| env.now() >= at + CONTACT) {
                self.rollbacks.remove(&node);
            }
        } else if others.is_empty() && !groups.iter().any(could_act_alone) {
            self.rollbacks.insert(node, alone);
        } else {
            env.excuse(Excuse::Unwitnessed, format_args!("node {node} cannot know that its store is old"));
            env.end();
        }
    }
}
