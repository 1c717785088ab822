//! openraft 0.9's ids, entries and snapshot metadata, with or without its feature `single-term-leader`.
//!
//! That feature changes the fields of `LeaderId` and removes the node from log ids. Any crate in the build can enable
//! it, and `cfg` cannot test a dependency's features, so this module uses only what both variants have.

use std::any::{Any, TypeId};
use std::io;
use std::marker::PhantomData;

use openraft_0_9::entry::RaftPayload;
use openraft_0_9::{
    CommittedLeaderId, Entry, EntryPayload, LeaderId, LogId, Membership, Node, NodeId, RaftLogId,
    RaftTypeConfig, SnapshotMeta, StoredMembership,
};
use seawall::Engine;
use seawall::vfs::Vfs;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::entries::Types;
use crate::group::{Id, NodeIds, cast};

/// Whether `single-term-leader` is enabled. Without it, `CommittedLeaderId` is an alias of `LeaderId`.
fn is_single_term_leader() -> bool {
    TypeId::of::<CommittedLeaderId<u64>>() != TypeId::of::<LeaderId<u64>>()
}

/// The node in a log id, or the default id if log ids have none.
pub(super) fn leader<N: NodeId>(id: &LogId<N>) -> N {
    let leader = (&id.leader_id as &dyn Any).downcast_ref::<LeaderId<N>>();
    leader.and_then(LeaderId::voted_for).unwrap_or_default()
}

/// The index and the term, for calls that ignore the node.
pub(super) fn position<N: NodeId>(id: &LogId<N>) -> Id {
    Id { index: id.index, term: id.leader_id.term, node: 0 }
}

pub(super) fn numbers<N: NodeId>(node_ids: &NodeIds, id: &LogId<N>) -> io::Result<Id> {
    Ok(Id { node: node_ids.number(&leader(id))?, ..position(id) })
}

pub(super) fn log_id<N: NodeId>(node_ids: &NodeIds, id: Id) -> io::Result<LogId<N>> {
    Ok(LogId::new(CommittedLeaderId::new(id.term, node_ids.id(id.node)?), id.index))
}

/// The types of a configuration.
pub struct Of<C>(PhantomData<C>);

impl<C: RaftTypeConfig> Types for Of<C> {
    type NodeId = C::NodeId;
    type Entry = C::Entry;
    type Payload = EntryPayload<C>;

    fn has_standard_entries() -> bool {
        TypeId::of::<C::Entry>() == TypeId::of::<Entry<C>>()
    }

    fn payload(entry: &C::Entry) -> Option<&EntryPayload<C>> {
        (entry as &dyn Any).downcast_ref::<Entry<C>>().map(|entry| &entry.payload)
    }

    fn assemble(node_ids: &NodeIds, id: Id, payload: EntryPayload<C>) -> io::Result<C::Entry> {
        Ok(cast(Entry { log_id: log_id(node_ids, id)?, payload }).expect("the entry type is openraft's own"))
    }

    fn id(node_ids: &NodeIds, entry: &C::Entry) -> io::Result<Id> {
        numbers(node_ids, entry.get_log_id())
    }

    fn is_membership(entry: &C::Entry) -> bool {
        entry.get_membership().is_some()
    }

    fn snapshot_id(node_ids: &NodeIds, meta: &[u8]) -> io::Result<Option<Id>> {
        let meta = decode_meta::<C::NodeId, C::Node>(meta)?;
        meta.last_log_id.map(|id| numbers(node_ids, &id)).transpose()
    }

    fn has_one_leader_per_term() -> bool {
        is_single_term_leader()
    }

    fn leader_resumes_term() -> bool {
        true
    }

    /// An entry may have been stored before the feature was enabled.
    fn may_have_dropped_nodes() -> bool {
        is_single_term_leader()
    }
}

/// `SnapshotMeta` as openraft serializes it without `single-term-leader`. Both variants store this form.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Meta<I: NodeId, N: Node> {
    last_log_id: Option<MetaLogId<I>>,
    last_membership: MetaMembership<I, N>,
    snapshot_id: String,
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct MetaMembership<I: NodeId, N: Node> {
    log_id: Option<MetaLogId<I>>,
    membership: Membership<I, N>,
}

#[derive(Serialize, Deserialize)]
struct MetaLogId<I> {
    leader_id: MetaLeaderId<I>,
    index: u64,
}

#[derive(Serialize, Deserialize)]
struct MetaLeaderId<I> {
    term: u64,
    node_id: I,
}

pub(super) fn encode_meta<I: NodeId, N: Node, V: Vfs>(
    engine: &Engine<V>,
    meta: &SnapshotMeta<I, N>,
) -> io::Result<Vec<u8>> {
    let stored = |id: &Option<LogId<I>>| {
        let id = id.as_ref()?;
        Some(MetaLogId {
            leader_id: MetaLeaderId { term: id.leader_id.term, node_id: leader(id) },
            index: id.index,
        })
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

pub(super) fn decode_meta<I: NodeId, N: Node>(bytes: &[u8]) -> io::Result<SnapshotMeta<I, N>> {
    let id = |MetaLogId::<I> { leader_id, index }| {
        LogId::new(CommittedLeaderId::new(leader_id.term, leader_id.node_id), index)
    };
    let Meta { last_log_id, last_membership: members, snapshot_id } = codec::decode(bytes)?;
    let last_membership = StoredMembership::new(members.log_id.map(id), members.membership);
    Ok(SnapshotMeta { last_log_id: last_log_id.map(id), last_membership, snapshot_id })
}
