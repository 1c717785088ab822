//! What the supervisor needs of either version of openraft. Indexes are the engine's, so 0 stands for none.
#![expect(private_bounds, private_interfaces, reason = "only this crate can name the trait")]

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::time::Duration;

use seawall::replica::supervised::Configuration;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::entries::Types;
use crate::group::Id;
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

    fn view(&self) -> View;
    fn roster(&self) -> RosterOf<Self>;
    /// On a leader, the numbers of the nodes that have acknowledged the entry with this index of openraft.
    fn replicas_of(&self, index: u64) -> Vec<u64>;
    /// A task that has panicked cannot report that in its metrics, but closes their channel.
    fn has_ended(&self) -> bool;
    fn allow_elections(&self, is_allowed: bool);
    /// Returns openraft's index of the entry.
    fn commit(&self, command: Self::Command) -> impl Future<Output = io::Result<u64>>;
    /// Returns once Raft's main task answers calls, or has ended.
    fn await_start(&self) -> impl Future<Output = ()>;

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
    /// The supervisor stops it, for its own repair or a peer's.
    Repair,
    /// The supervisor stops it, so that a node with more space is elected.
    StepDown,
}

/// Raft's metrics.
pub(crate) struct View {
    pub(crate) stop: Option<Stop>,
    pub(crate) leads: bool,
    /// It follows a leader, or leads a quorum.
    pub(crate) has_leader: bool,
    pub(crate) term: u64,
    pub(crate) applied: u64,
    /// This may not be durable: see `space`.
    pub(crate) snapshot: u64,
    pub(crate) purged: u64,
    /// The entry that its membership comes from.
    pub(crate) membership: Option<Id>,
}

/// Raft's queue of requests can be full for as long as an append waits for space. The supervisor asks again later.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A leader has a quorum if one has acknowledged it within this time.
pub(crate) const QUORUM_ACK_MILLIS: u64 = 5000;

/// A membership, with the addresses of its nodes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Roster<I, N> {
    /// The index of its entry.
    pub(crate) index: u64,
    /// Each node, and whether it votes.
    pub(crate) nodes: Vec<(I, N, bool)>,
    /// The numbers of each set of voters. Peers find them in the summary.
    #[serde(skip)]
    voters: Vec<Vec<u64>>,
}

pub(crate) type RosterOf<R> = Roster<<R as Handle>::NodeId, <R as Handle>::Node>;

impl<I, N> Default for Roster<I, N> {
    fn default() -> Self {
        Self { index: 0, nodes: Vec::new(), voters: Vec::new() }
    }
}

impl<I: Clone + Eq + Serialize, N: Clone> Roster<I, N> {
    pub(crate) fn new<'a>(
        index: u64,
        nodes: impl Iterator<Item = (&'a I, &'a N)>,
        voters: &[BTreeSet<I>],
    ) -> Self
    where
        I: 'a,
        N: 'a,
    {
        let votes = |id| voters.iter().flatten().any(|voter| voter == id);
        let sets = voters.iter().filter(|set| !set.is_empty());
        Self {
            index,
            nodes: nodes.map(|(id, node)| (id.clone(), node.clone(), votes(id))).collect(),
            voters: sets.map(|set| set.iter().map(node_number).collect()).collect(),
        }
    }

    pub(crate) fn configuration(&self) -> Configuration {
        let learners = self.nodes.iter().filter(|(.., votes)| !votes).map(|(id, ..)| node_number(id));
        Configuration { index: self.index, voters: self.voters.clone(), learners: learners.collect() }
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = (I, N)> {
        self.nodes.iter().map(|(id, node, _)| (id.clone(), node.clone()))
    }
}
