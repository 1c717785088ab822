//! openraft 0.9's ids and snapshot metadata, with or without its feature `single-term-leader`.
//!
//! That feature changes the fields of `LeaderId` and removes the node from log ids. Any crate in the build can enable
//! it, and `cfg` cannot test a dependency's features, so this module uses only what both variants have.

use std::any::{Any, TypeId};
use std::io;

use openraft_0_9::{CommittedLeaderId, LeaderId, LogId, Membership, Node, SnapshotMeta, StoredMembership};
use seawall::Engine;
use seawall::vfs::Vfs;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::group::Id;

/// Whether `single-term-leader` is enabled. Without it, `CommittedLeaderId` is an alias of `LeaderId`.
pub(super) fn is_single_term_leader() -> bool {
    TypeId::of::<CommittedLeaderId<u64>>() != TypeId::of::<LeaderId<u64>>()
}

pub(super) fn numbers(id: &LogId<u64>) -> Id {
    let leader = (&id.leader_id as &dyn Any).downcast_ref::<LeaderId<u64>>();
    Id { index: id.index, term: id.leader_id.term, node: leader.and_then(LeaderId::voted_for).unwrap_or(0) }
}

pub(super) fn log_id(id: Id) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(id.term, id.node), id.index)
}

/// `SnapshotMeta` as openraft serializes it without `single-term-leader`. Both variants store this form.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Meta<N: Node> {
    last_log_id: Option<MetaLogId>,
    last_membership: MetaMembership<N>,
    snapshot_id: String,
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct MetaMembership<N: Node> {
    log_id: Option<MetaLogId>,
    membership: Membership<u64, N>,
}

#[derive(Serialize, Deserialize)]
struct MetaLogId {
    leader_id: MetaLeaderId,
    index: u64,
}

#[derive(Serialize, Deserialize)]
struct MetaLeaderId {
    term: u64,
    node_id: u64,
}

pub(super) fn encode_meta<N: Node, V: Vfs>(
    engine: &Engine<V>,
    meta: &SnapshotMeta<u64, N>,
) -> io::Result<Vec<u8>> {
    let stored = |id: &Option<LogId<u64>>| {
        let Id { index, term, node } = numbers(id.as_ref()?);
        Some(MetaLogId { leader_id: MetaLeaderId { term, node_id: node }, index })
    };
    let members = &meta.last_membership;
    let last_membership =
        MetaMembership { log_id: stored(members.log_id()), membership: members.membership().clone() };
    let meta = Meta {
        last_log_id: stored(&meta.last_log_id),
        last_membership,
        snapshot_id: meta.snapshot_id.clone(),
    };
    codec::encode_portable(engine, &meta)
}

pub(super) fn decode_meta<N: Node>(bytes: &[u8]) -> io::Result<SnapshotMeta<u64, N>> {
    let id =
        |MetaLogId { leader_id, index }| log_id(Id { index, term: leader_id.term, node: leader_id.node_id });
    let Meta { last_log_id, last_membership: members, snapshot_id } = codec::decode(bytes)?;
    let last_membership = StoredMembership::new(members.log_id.map(id), members.membership);
    Ok(SnapshotMeta { last_log_id: last_log_id.map(id), last_membership, snapshot_id })
}
