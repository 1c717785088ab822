//! What the supervisor needs of either version of openraft. Indexes are the engine's, so 0 stands for none.
#![expect(private_bounds, private_interfaces, reason = "only this crate can name the trait")]

use std::fmt::Debug;
use std::io;

use seawall::replica::Members;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::entries::Types;
use crate::node_number;

/// The `Raft` of openraft 0.9 or 0.10.
pub trait Handle: Clone {
    /// Its node id.
    type NodeId: Clone + Eq + Debug + Serialize + DeserializeOwned;
    /// What it stores about a node, such as its address.
    type Node: Clone + Eq + Debug + Serialize + DeserializeOwned;
    /// The application's command.
    type Command;
    /// openraft's `Config`.
    type Config: Clone;
    #[doc(hidden)]
    type Types: Types;

    /// Turns openraft's own purges off, and its elections and snapshots unless they are allowed. Returns what the application
    /// had chosen.
    fn take_over(config: &mut Self::Config, may_elect: bool, may_snapshot: bool) -> Policy;
    fn roster_of_entry(entry: &<Self::Types as Types>::Entry) -> Option<RosterOf<Self>>;
    fn roster_of_snapshot(meta: &[u8]) -> Option<RosterOf<Self>>;

    fn view(&self) -> View<Self::NodeId, Self::Node>;
    fn allow_elections(&self, is_allowed: bool);
    /// Returns openraft's index of the entry.
    fn commit(&self, command: Self::Command) -> impl Future<Output = io::Result<u64>>;
    /// A task that has panicked cannot report that in its metrics.
    fn has_panicked(&self) -> impl Future<Output = bool>;

    // These only queue a request. If Raft has stopped, the next view says so.
    fn take_snapshot(&self) -> impl Future<Output = ()>;
    fn purge(&self, upto: u64) -> impl Future<Output = ()>;
    /// Does nothing in a version that cannot transfer its leadership.
    fn hand_over(&self, to: Self::NodeId) -> impl Future<Output = ()>;
    fn stop(&self) -> impl Future<Output = ()>;
}

/// The parts of the application's `Config` that the supervisor carries out.
#[derive(Clone, Copy, Default)]
pub(crate) struct Policy {
    /// The number of entries to keep behind a snapshot.
    pub(crate) keep: u64,
    pub(crate) takes_snapshots: bool,
    /// The number of entries after which a snapshot is due, if openraft does not take it.
    pub(crate) deferred_snapshots: Option<u64>,
    pub(crate) elects: bool,
}

/// Why Raft is not running.
pub(crate) enum Stop {
    /// The application has shut it down.
    Requested,
    Panicked,
    Failed(String),
    /// The supervisor stops it, for a repair.
    Corrupt(String),
    /// The supervisor stops it, so that a node with more space is elected.
    StepDown,
}

/// Raft's metrics.
pub(crate) struct View<I, N> {
    pub(crate) stop: Option<Stop>,
    pub(crate) leads: bool,
    pub(crate) applied: u64,
    pub(crate) snapshot: u64,
    pub(crate) purged: u64,
    pub(crate) roster: Roster<I, N>,
}

/// A membership, with the addresses of its nodes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Roster<I, N> {
    /// The index of its entry.
    pub(crate) index: u64,
    /// Each node, and whether it votes.
    pub(crate) nodes: Vec<(I, N, bool)>,
}

pub(crate) type RosterOf<R> = Roster<<R as Handle>::NodeId, <R as Handle>::Node>;

impl<I, N> Default for Roster<I, N> {
    fn default() -> Self {
        Self { index: 0, nodes: Vec::new() }
    }
}

impl<I: Clone + Eq + Serialize, N: Clone> Roster<I, N> {
    pub(crate) fn new<'a>(
        index: u64,
        nodes: impl Iterator<Item = (&'a I, &'a N)>,
        voters: impl Iterator<Item = I>,
    ) -> Self
    where
        I: 'a,
        N: 'a,
    {
        let voters: Vec<I> = voters.collect();
        Self {
            index,
            nodes: nodes.map(|(id, node)| (id.clone(), node.clone(), voters.contains(id))).collect(),
        }
    }

    pub(crate) fn members(&self) -> Members {
        let numbers =
            |votes| self.nodes.iter().filter(|it| it.2 == votes).map(|it| node_number(&it.0)).collect();
        Members { index: self.index, voters: numbers(true), learners: numbers(false) }
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = (I, N)> {
        self.nodes.iter().map(|(id, node, _)| (id.clone(), node.clone()))
    }
}
