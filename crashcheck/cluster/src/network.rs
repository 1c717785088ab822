//! The simulated network: who can reach whom, and what becomes of each message. It never reads a message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::application::{Context, Process};
use crate::env::{Env, lock};
use crate::report::Event;
use crate::step::MessageFaults;

/// The limit for a supervisor's requests and replies.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Network {
    pub(crate) processes: BTreeMap<u64, Process>,
    /// A second process of some node, which no call reaches.
    pub(crate) clone: Option<Process>,
    /// When each node that is down has stopped.
    pub(crate) down_since: BTreeMap<u64, Duration>,
    pub(crate) faults: MessageFaults,
    /// The ends of each link that is cut, in ascending order.
    cuts: BTreeSet<[u64; 2]>,
}

impl Network {
    pub(crate) fn cut(&mut self, one: u64, other: u64) {
        self.cuts.insert([one.min(other), one.max(other)]);
    }

    pub(crate) fn reconnect(&mut self) {
        self.cuts.clear();
    }
}

/// What becomes of one call of a supervisor.
pub(crate) struct CallFate {
    pub(crate) loses_request: bool,
    pub(crate) loses_reply: bool,
    pub(crate) delay: Duration,
    /// When the request arrives a second time.
    pub(crate) repeats_after: Option<Duration>,
}

impl Env {
    /// The node's process, if it is alive.
    pub(crate) fn process(&self, node: u64) -> Option<Process> {
        lock(&self.network).processes.get(&node).filter(|process| process.context.is_alive()).cloned()
    }

    pub(crate) fn processes(&self) -> Vec<Process> {
        self.config.node_ids().filter_map(|node| self.process(node)).collect()
    }

    /// The delay of one of Raft's messages, or `None` if it is lost.
    pub(crate) fn raft_delay(&self) -> Option<Duration> {
        let chance = lock(&self.network).faults.raft;
        (!self.percent(chance)).then(|| self.millis(if self.percent(chance) { 30..600 } else { 1..4 }))
    }

    pub(crate) fn call_fate(&self) -> CallFate {
        let faults = lock(&self.network).faults;
        let happens = |chance, event| self.percent(chance).then(|| self.count(event)).is_some();
        CallFate {
            loses_request: happens(faults.lost, Event::CallLost),
            loses_reply: happens(faults.lost, Event::CallLost),
            delay: self.millis(if happens(faults.slow, Event::CallSlow) { 1100..2500 } else { 1..4 }),
            repeats_after: happens(faults.repeated, Event::CallRepeated).then(|| self.millis(100..8000)),
        }
    }

    /// Whether a supervisor's message is small enough to be delivered.
    pub(crate) fn fits(&self, message: &[u8]) -> bool {
        let fits = message.len() <= MAX_MESSAGE_BYTES;
        if !fits {
            self.count(Event::CallTooLarge);
            self.trace(format_args!("the network refuses a message of {} bytes", message.len()));
        }
        fits
    }
}

impl Context {
    pub(crate) fn process(&self) -> Option<Process> {
        let clone = lock(&self.env.network).clone.clone();
        clone.into_iter().chain(self.env.process(self.node)).find(|it| std::ptr::eq(&*it.context, self))
    }

    /// The peer's process, if both are alive and their link is not cut.
    pub(crate) fn reach(&self, peer: u64) -> Option<Process> {
        let is_cut = lock(&self.env.network).cuts.contains(&[self.node.min(peer), self.node.max(peer)]);
        self.env.process(peer).filter(|_| !is_cut && self.is_alive())
    }
}
