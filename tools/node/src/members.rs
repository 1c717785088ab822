//! Membership changes. A new member starts as a learner, and the leader promotes it once it has caught up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::{BasicNode, ChangeMembers, RaftMetrics};
use serde::{Deserialize, Serialize};

use crate::consensus::{self, Failure};
use crate::machine::{CLIENT_ADDRESS, State};
use crate::settings::UNKNOWN;
use crate::{Node, Raft, Types};

/// A learner is promoted when it lacks at most this many entries.
const PROMOTION_LAG: u64 = 100;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Change {
    Add(u64, String),
    Remove(u64),
    Update(u64, String),
}

/// Makes a change on the leader, and returns the index of its last entry.
pub(crate) async fn change(node: &Node, raft: &Raft, change: Change) -> Result<u64, Failure> {
    let stored = raft.with_raft_state(|state| state.membership_state.effective().clone()).await;
    let stored = stored.map_err(|_| Failure::Refused(crate::Refusal::NoLeader))?;
    let members = stored.membership();
    let unhealthy = |e| Failure::Invalid(format!("etcdserver: unhealthy cluster: {e}"));
    let written = match change {
        Change::Add(id, address) | Change::Update(id, address)
            if members.nodes().any(|(other, node)| *other != id && node.addr == address) =>
        {
            return Err(Failure::Invalid("etcdserver: Peer URLs already exists".into()));
        }
        Change::Add(id, address) => raft.add_learner(id, BasicNode::new(address), false).await?,
        Change::Remove(id) | Change::Update(id, _) if members.get_node(&id).is_none() => {
            return Err(Failure::Invalid("etcdserver: member not found".into()));
        }
        Change::Update(id, address) => {
            // The new address may be wrong, and the cluster must then be able to correct it.
            if members.voter_ids().count() > 1 {
                node.supervisor.check_removal(&id).await.map_err(unhealthy)?;
            }
            raft.change_membership(ChangeMembers::SetNodes([(id, BasicNode::new(address))].into()), true)
                .await?
        }
        Change::Remove(id) if members.voter_ids().all(|voter| voter != id) => {
            raft.change_membership(ChangeMembers::RemoveNodes([id].into()), false).await?
        }
        Change::Remove(_) if members.voter_ids().count() == 1 => {
            return Err(Failure::Invalid("the last voter cannot be removed".into()));
        }
        Change::Remove(id) => {
            node.supervisor.check_removal(&id).await.map_err(unhealthy)?;
            // This takes two entries, and an error may come after the first.
            let removed = raft.change_membership(ChangeMembers::RemoveVoters([id].into()), false).await;
            removed.map_err(|_| Failure::Unknown)?
        }
    };
    Ok(written.log_id.index)
}

/// While this node leads, promotes learners, and finishes a change that an earlier leader left in a joint configuration.
pub(crate) async fn complete_changes(node: Arc<Node>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let (Some(raft), Some(Some(promoted))) = (node.raft(), node.observe(pending_promotion)) {
            // After an error, the next round tries again.
            drop(raft.change_membership(ChangeMembers::AddVoterIds(promoted), false).await);
        }
    }
}

/// While this node leads, gives a new member the id with which its node was started. A platform may derive that from a pod's
/// number, while `member add` draws a random one.
pub(crate) async fn adopt_ids(node: Arc<Node>) {
    loop {
        tokio::time::sleep(10 * CHECK_INTERVAL).await;
        let Some(raft) = node.raft() else { continue };
        for (drawn, address) in node.observe(unreached_learners).flatten().unwrap_or_default() {
            let Ok(found) = node.peers.inquire(&address).await else { continue };
            let may_join = !found.has_data && [node.settings.cluster, UNKNOWN].contains(&found.cluster);
            let known = node.observe(|raft| raft.membership_config.membership().get_node(&found.id).cloned());
            if !may_join || found.id == drawn || known.flatten().is_some_and(|other| other.addr != address) {
                continue;
            }
            // After an error, the next round tries again.
            if raft.add_learner(found.id, BasicNode::new(&address), false).await.is_ok() {
                tracing::info!(
                    "the new member {drawn:x} at {address} has been started as node {:x}",
                    found.id
                );
                drop(raft.change_membership(ChangeMembers::RemoveNodes([drawn].into()), false).await);
            }
        }
    }
}

/// If this node leads, the learners that have acknowledged nothing, with their addresses.
fn unreached_learners(raft: &RaftMetrics<Types>) -> Option<Vec<(u64, String)>> {
    let matched = raft.replication.as_ref()?;
    let members = raft.membership_config.membership();
    let unreached = members.non_write_voter_ids().filter(|id| matched.get(id).copied().flatten().is_none());
    unreached.map(|id| Some((id, members.get_node(&id)?.addr.clone()))).collect()
}

/// This node's address for clients, if it is a member.
pub(crate) fn client_address(node: &Node, state: &State) -> Option<String> {
    let listening = node.settings.listen_client;
    let own = state.meta.last_membership.membership().get_node(&node.settings.id)?;
    Some(match own.addr.rsplit_once(':') {
        Some((host, _)) if listening.ip().is_unspecified() => format!("{host}:{}", listening.port()),
        _ => listening.to_string(),
    })
}

/// Makes that address known to the other members, so that each can list it.
///
/// A node that is alone writes nothing. It may have lost its volume and the other members, and only without a write can it rejoin them.
pub(crate) async fn publish_client_address(node: Arc<Node>) {
    let id = node.settings.id;
    loop {
        let unpublished = {
            let state = node.machine.state();
            let has_peers = state.meta.last_membership.nodes().count() > 1;
            client_address(&node, &state)
                .filter(|address| has_peers && state.client_addresses.get(&id) != Some(address))
        };
        if let Some(address) = unpublished
            && consensus::commit_token(&node, format!("{CLIENT_ADDRESS}{id} {address}")).await.is_err()
        {
            tokio::time::sleep(10 * CHECK_INTERVAL).await;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// The learner to promote. An empty set only leaves the joint configuration.
fn pending_promotion(raft: &RaftMetrics<Types>) -> Option<BTreeSet<u64>> {
    let (matched, members) = (raft.replication.as_ref()?, raft.membership_config.membership());
    if members.get_joint_config().len() > 1 {
        return Some(BTreeSet::new());
    }
    let has_caught_up = |id: &u64| {
        matched
            .get(id)
            .copied()
            .flatten()
            .is_some_and(|last| Some(last.index + PROMOTION_LAG) >= raft.last_log_index)
    };
    members.non_write_voter_ids().find(has_caught_up).map(|id| [id].into())
}
