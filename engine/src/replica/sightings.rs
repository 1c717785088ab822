//! The replicas of a group that a member has seen take part. Does no I/O.
//!
//! The marks of stores cannot show that a store has removed a group and created it again, or that an application has declared a
//! lost group new. So each summary lists these sightings, and an empty replica that finds its node there must catch up.

use seawall_format::checksum::mix;
use seawall_format::record::{put_varint, take_varint};
use seawall_format::types::Incarnation;

use super::configuration::Configuration;
use super::summary::Summary;

/// The record that holds them: the id of its own replica, and then three varints each.
pub(super) const KEY: &[u8] = b"seawall/history/replicas";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sighting {
    pub node: u64,
    /// A hash of the store and the group's incarnation.
    pub replica: u32,
    /// The index of a configuration that had the node.
    pub member_at: u64,
}

impl Sighting {
    /// A node that has left may return with a new replica. An older configuration, as in a replay, shows no departure.
    pub(super) fn holds_in(&self, configuration: &Configuration) -> bool {
        configuration.index <= self.member_at || configuration.nodes().any(|node| node == self.node)
    }
}

impl Summary {
    /// The replica of a node that the sender has seen.
    pub(super) fn sighting_of(&self, node: u64) -> Option<u32> {
        self.extension.as_ref()?.sightings.iter().find(|(of, _)| *of == node).map(|(_, replica)| *replica)
    }

    pub(super) fn had_earlier_replica(&self) -> bool {
        self.extension.as_ref().is_some_and(|extension| extension.had_earlier_replica)
    }
}

pub(super) fn replica_id(store: u64, incarnation: Incarnation) -> u32 {
    mix(store, incarnation.0) as u32
}

pub(super) fn encode(owner: u32, all: &[Sighting]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_varint(&mut bytes, owner.into());
    for number in all.iter().flat_map(|it| [it.node, it.replica.into(), it.member_at]) {
        put_varint(&mut bytes, number);
    }
    bytes
}

/// A record that was copied from another store counts as empty, because the copy may have begun another cluster.
pub(super) fn decode(owner: u32, mut bytes: &[u8]) -> Vec<Sighting> {
    let mut number = || take_varint(&mut bytes);
    if number() != Some(owner.into()) {
        return Vec::new();
    }
    let next = || Some(Sighting { node: number()?, replica: number()? as u32, member_at: number()? });
    std::iter::from_fn(next).collect()
}
