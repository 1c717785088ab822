//! The supervisor and the founding, in openraft 0.9's types.
#![expect(private_interfaces, reason = "only this crate can name the trait")]

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft_0_9::entry::{RaftEntry, RaftPayload};
use openraft_0_9::error::Fatal;
use openraft_0_9::impls::OneshotResponder;
use openraft_0_9::{
    Config, LogIdOptionExt, Membership, Raft, RaftLogId, RaftTypeConfig, ServerState, SnapshotPolicy,
    StoredMembership,
};
use seawall::vfs::Vfs;
use seawall::vfs::os::OsVfs;
use seawall::{Founding, SalvageReport};

use super::ids::{Of, decode_meta, log_id, position};
use super::{Log, Meta, header};
use crate::group::{Id, NodeIds};
use crate::own_snapshots::Hook;
use crate::supervisor::handle::{Handle, Policy, QUORUM_ACK_MILLIS, REQUEST_TIMEOUT, Roster, Stop, View};
use crate::{Node, OwnSnapshots, Supervisor, found, node_number, shared};

shared::define_supervised_methods!(RaftTypeConfig);

impl<C: RaftTypeConfig, V: Vfs> Log<C, V> {
    /// The supervisor of this group on node `id`. `command` must build a command that contains the given string, and changes
    /// nothing that matters: a replacement has two of them committed.
    #[doc(hidden)]
    #[must_use]
    pub fn supervisor(&self, id: C::NodeId, command: fn(String) -> C::D) -> Supervisor<Raft<C>, V>
    where
        C: RaftTypeConfig<Responder = OneshotResponder<C>>,
    {
        Supervisor::new(self.group.clone(), id, command)
    }
}

fn membership_entry<C: RaftTypeConfig>(
    node_ids: &NodeIds,
    id: Id,
    members: &BTreeMap<C::NodeId, C::Node>,
) -> io::Result<C::Entry> {
    let membership = Membership::new(vec![members.keys().cloned().collect()], members.clone());
    Ok(C::Entry::new_membership(log_id(node_ids, id)?, membership))
}

fn stored_roster<C: RaftTypeConfig>(
    stored: &StoredMembership<C::NodeId, C::Node>,
) -> Roster<C::NodeId, C::Node> {
    Roster::new(stored.log_id().next_index(), stored.nodes(), stored.membership().get_joint_config())
}

impl<C: RaftTypeConfig<Responder = OneshotResponder<C>>> Handle for Raft<C> {
    shared::handle_items!();

    fn roster_of_entry(entry: &C::Entry) -> Option<Roster<C::NodeId, C::Node>> {
        let membership = entry.get_membership()?;
        Some(Roster::new(entry.get_log_id().index + 1, membership.nodes(), membership.get_joint_config()))
    }

    fn roster_of_snapshot(meta: &[u8]) -> Option<Roster<C::NodeId, C::Node>> {
        Some(stored_roster::<C>(&decode_meta(meta).ok()?.last_membership))
    }

    fn view(&self) -> View {
        let receiver = self.metrics();
        let metrics = receiver.borrow();
        let stop = |fatal: &Fatal<C::NodeId>| match fatal {
            Fatal::Stopped => Stop::Requested,
            Fatal::Panicked => Stop::Panicked,
            failure => Stop::Failed(failure.to_string()),
        };
        let leads = metrics.state == ServerState::Leader;
        View {
            stop: metrics.running_state.as_ref().err().map(stop),
            leads,
            has_leader: if leads {
                metrics.millis_since_quorum_ack.is_some_and(|millis| millis < QUORUM_ACK_MILLIS)
            } else {
                metrics.current_leader.is_some()
            },
            term: metrics.current_term,
            applied: metrics.last_applied.next_index(),
            snapshot: metrics.snapshot.next_index(),
            purged: metrics.purged.next_index(),
            membership: metrics.membership_config.log_id().as_ref().map(position),
        }
    }

    fn roster(&self) -> Roster<C::NodeId, C::Node> {
        stored_roster::<C>(&self.metrics().borrow().membership_config)
    }

    fn replicas_of(&self, index: u64) -> Vec<u64> {
        let replication = self.metrics().borrow().replication.clone().unwrap_or_default();
        let replicas = replication.iter().filter(|(_, matched)| matched.next_index() > index);
        replicas.map(|(id, _)| node_number(id)).collect()
    }

    async fn commit(&self, command: C::D) -> io::Result<u64> {
        let written = self.client_write(command).await.map_err(|e| io::Error::other(e.to_string()))?;
        Ok(written.log_id.index)
    }

    async fn hand_over(&self, _: C::NodeId) {}
}
