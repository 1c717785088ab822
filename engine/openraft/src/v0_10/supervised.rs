//! The supervisor and the founding, in openraft 0.10's types.
//!
//! Both need openraft's own membership type. The alpha has no other, and no name for it in a type configuration, so it is
//! recognized at run time.
#![expect(private_interfaces, reason = "only this crate can name the trait")]

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft_0_10::async_runtime::watch::WatchReceiver;
use openraft_0_10::entry::RaftEntry;
use openraft_0_10::errors::Fatal;
use openraft_0_10::storage::RaftStateMachine;
use openraft_0_10::type_config::alias::{LogIdOf, StoredMembershipOf};
use openraft_0_10::{Config, Instant, Membership, Raft, ServerState, SnapshotPolicy};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Founding, MembershipSource, SalvageReport};

use super::types::{Of, log_id, position};
use super::{AnyConfig, Log, Meta, decode_meta, header};
use crate::group::{Id, NodeIds, cast};
use crate::own_snapshots::Hook;
use crate::supervisor::handle::{Handle, Policy, QUORUM_ACK_MILLIS, REQUEST_TIMEOUT, Roster, Stop, View};
use crate::{Node, OwnSnapshots, Supervisor, codec, found, node_number, shared};

shared::define_supervised_methods!(AnyConfig);

impl<C: AnyConfig> Log<C> {
    /// The voters in one of [`seawall::Store::memberships`]. Before a founding, ask whether they still serve.
    ///
    /// # Errors
    /// If the membership is corrupt, or is in an entry of a custom type or codec.
    pub fn voters_in(stored: &seawall::Membership) -> io::Result<BTreeMap<C::NodeId, C::Node>> {
        /// Deserializes like openraft's `EntryPayload::Membership`.
        #[derive(serde::Deserialize)]
        enum Payload<M> {
            Membership(M),
        }
        let membership: Membership<C::NodeId, C::Node> = match stored.source {
            MembershipSource::Entry => codec::decode(&stored.data).map(|Payload::Membership(it)| it)?,
            MembershipSource::Snapshot => {
                let meta: Meta<C> = decode_meta(&stored.data)?;
                cast(meta.last_membership.membership().clone())
                    .ok_or_else(|| io::Error::other("it is not openraft's own membership type"))?
            }
        };
        Ok(membership
            .voter_ids()
            .filter_map(|id| Some((id.clone(), membership.get_node(&id)?.clone())))
            .collect())
    }
}

impl<C: AnyConfig, V: Vfs> Log<C, V> {
    /// The supervisor of this group on node `id`. `command` must build a command that contains the given string, and changes
    /// nothing that matters: a replacement has two of them committed.
    #[doc(hidden)]
    #[must_use]
    pub fn supervisor<SM: RaftStateMachine<C>>(
        &self,
        id: C::NodeId,
        command: fn(String) -> C::D,
    ) -> Supervisor<Raft<C, SM>, V> {
        Supervisor::new(self.group.clone(), id, command)
    }
}

fn membership_entry<C: AnyConfig>(
    node_ids: &NodeIds,
    id: Id,
    members: &BTreeMap<C::NodeId, C::Node>,
) -> io::Result<C::Entry> {
    let voters = vec![members.keys().cloned().collect()];
    let membership = Membership::<C::NodeId, C::Node>::new(voters, members.clone()).ok().and_then(cast);
    let membership =
        membership.ok_or_else(|| io::Error::other("it is not openraft's own membership type"))?;
    Ok(C::Entry::new_membership(log_id::<C>(node_ids, id)?, membership))
}

fn next_index<C: AnyConfig>(id: Option<&LogIdOf<C>>) -> u64 {
    id.map_or(0, |id| id.index() + 1)
}

fn roster<C: AnyConfig>(index: u64, membership: &dyn Any) -> Option<Roster<C::NodeId, C::Node>> {
    let membership = membership.downcast_ref::<Membership<C::NodeId, C::Node>>()?;
    Some(Roster::new(index, membership.nodes(), membership.get_joint_config()))
}

fn stored_roster<C: AnyConfig>(stored: &StoredMembershipOf<C>) -> Option<Roster<C::NodeId, C::Node>> {
    roster::<C>(next_index::<C>(stored.log_id().as_ref()), stored.membership())
}

impl<C: AnyConfig, SM: RaftStateMachine<C>> Handle for Raft<C, SM> {
    shared::handle_items!();

    fn roster_of_entry(entry: &C::Entry) -> Option<Roster<C::NodeId, C::Node>> {
        roster::<C>(entry.index() + 1, &entry.get_membership()?)
    }

    fn roster_of_snapshot(meta: &[u8]) -> Option<Roster<C::NodeId, C::Node>> {
        stored_roster::<C>(&decode_meta::<Meta<C>>(meta).ok()?.last_membership)
    }

    fn view(&self) -> View {
        let receiver = self.metrics();
        let metrics = receiver.borrow_watched();
        let stop = |fatal: &Fatal<C>| match fatal {
            Fatal::Stopped => Stop::Requested,
            Fatal::Panicked => Stop::Panicked,
            failure => Stop::Failed(failure.to_string()),
        };
        let leads = metrics.state == ServerState::Leader;
        View {
            stop: metrics.running_state.as_ref().err().map(stop),
            leads,
            has_leader: if leads {
                metrics
                    .last_quorum_acked
                    .as_ref()
                    .is_some_and(|at| at.elapsed().as_millis() < u128::from(QUORUM_ACK_MILLIS))
            } else {
                metrics.current_leader.is_some()
            },
            term: metrics.current_term,
            applied: next_index::<C>(metrics.last_applied.as_ref()),
            snapshot: next_index::<C>(metrics.snapshot.as_ref()),
            purged: next_index::<C>(metrics.purged.as_ref()),
            membership: metrics.membership_config.log_id().as_ref().map(position::<C>),
        }
    }

    fn roster(&self) -> Roster<C::NodeId, C::Node> {
        stored_roster::<C>(&self.metrics().borrow_watched().membership_config).unwrap_or_default()
    }

    fn replicas_of(&self, index: u64) -> Vec<u64> {
        let replication = self.metrics().borrow_watched().replication.clone().unwrap_or_default();
        let replicas = replication.iter().filter(|(_, matched)| next_index::<C>(matched.as_ref()) > index);
        replicas.map(|(id, _)| node_number(id)).collect()
    }

    async fn commit(&self, command: C::D) -> io::Result<u64> {
        let written = self.client_write(command).await.map_err(|e| io::Error::other(e.to_string()))?;
        Ok(written.log_id.index())
    }

    async fn hand_over(&self, to: C::NodeId) {
        drop(tokio::time::timeout(REQUEST_TIMEOUT, self.trigger().transfer_leader(to)).await);
    }
}
