//! openraft 0.10's log ids and entries, for any type of node id and either kind of leader id.
//!
//! The parameters of openraft's types changed after 0.10.0-alpha.37, so this crate names them only through aliases.

use std::any::{Any, TypeId};
use std::io;
use std::marker::PhantomData;

use openraft_0_10::entry::RaftEntry;
use openraft_0_10::type_config::alias::{DefaultEntryOf, LogIdOf, SnapshotMetaOf};
use openraft_0_10::vote::{RaftLeaderId, leader_id_adv, leader_id_std};
use openraft_0_10::{LogId, NodeId};

use super::{AnyConfig, Committed};
use crate::entries::Types;
use crate::group::{Id, NodeIds};
use crate::{codec, node_number};

/// The leader in a log id. It is implemented for both of openraft's own kinds.
#[doc(hidden)]
pub trait Leader {
    /// Whether a term has one leader at most.
    const ONE_A_TERM: bool;

    /// The term, and the [number](node_number) of the node id, or 0 if this kind has none.
    fn numbers(&self) -> (u64, u64);

    /// The node id, if this kind has one. It is needed unless node ids are `u64`.
    fn node_as_any(&self) -> Option<&dyn Any> {
        None
    }

    /// The leader of a term, if this kind has no node id. It is needed unless node ids are `u64`.
    #[must_use]
    fn of_term(_term: u64) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
}

impl<N: NodeId> Leader for leader_id_adv::LeaderId<u64, N> {
    const ONE_A_TERM: bool = false;

    fn numbers(&self) -> (u64, u64) {
        let number = (&self.node_id as &dyn Any).downcast_ref().copied();
        (self.term, number.unwrap_or_else(|| node_number(&self.node_id)))
    }

    fn node_as_any(&self) -> Option<&dyn Any> {
        Some(&self.node_id)
    }
}

impl Leader for leader_id_std::CommittedLeaderId<u64> {
    const ONE_A_TERM: bool = true;

    fn numbers(&self) -> (u64, u64) {
        (self.term, 0)
    }

    fn of_term(term: u64) -> Option<Self> {
        Some(Self::new(term))
    }
}

/// A log id for calls that do not store its node.
pub(super) fn position<C: AnyConfig>(id: &LogIdOf<C>) -> Id {
    let (term, node) = id.committed_leader_id().numbers();
    Id { index: id.index(), term, node }
}

pub(super) fn numbers<C: AnyConfig>(node_ids: &NodeIds, id: &LogIdOf<C>) -> io::Result<Id> {
    let node = id.committed_leader_id().node_as_any().and_then(|node| node.downcast_ref::<C::NodeId>());
    node.map(|node| node_ids.number(node)).transpose()?;
    Ok(position::<C>(id))
}

pub(super) fn log_id<C: AnyConfig>(node_ids: &NodeIds, id: Id) -> io::Result<LogIdOf<C>> {
    let leader = match Committed::<C>::of_term(id.term) {
        Some(leader) => leader,
        None => C::LeaderId::new(id.term, node_ids.id(id.node)?).to_committed(),
    };
    Ok(LogId::new(leader, id.index))
}

/// The types of a configuration.
pub struct Of<C>(PhantomData<C>);

impl<C: AnyConfig> Types for Of<C> {
    type NodeId = C::NodeId;
    type Entry = C::Entry;
    type Payload = C::Payload;

    fn has_standard_entries() -> bool {
        TypeId::of::<C::Entry>() == TypeId::of::<DefaultEntryOf<C>>()
    }

    fn payload(entry: &C::Entry) -> Option<&C::Payload> {
        (entry as &dyn Any).downcast_ref::<DefaultEntryOf<C>>().map(|entry| &entry.payload)
    }

    fn assemble(node_ids: &NodeIds, id: Id, payload: C::Payload) -> io::Result<C::Entry> {
        Ok(C::Entry::new(log_id::<C>(node_ids, id)?, payload))
    }

    fn id(node_ids: &NodeIds, entry: &C::Entry) -> io::Result<Id> {
        numbers::<C>(node_ids, &entry.log_id())
    }

    fn is_membership(entry: &C::Entry) -> bool {
        entry.get_membership().is_some()
    }

    fn has_one_leader_per_term() -> bool {
        Committed::<C>::ONE_A_TERM
    }

    /// Only the alpha does. `cfg` cannot test a dependency's version, so this tests for a type that came with the release:
    /// if openraft has it, the glob import shadows the local alias.
    fn leader_resumes_term() -> bool {
        type AppendError<C> = PhantomData<C>;
        let local = TypeId::of::<AppendError<C>>();
        {
            use openraft_0_10::raft::*;
            TypeId::of::<AppendError<C>>() == local
        }
    }

    fn snapshot_id(node_ids: &NodeIds, meta: &[u8]) -> io::Result<Option<Id>> {
        let meta: SnapshotMetaOf<C> = codec::decode(meta)?;
        meta.last_log_id.map(|id| numbers::<C>(node_ids, &id)).transpose()
    }
}
