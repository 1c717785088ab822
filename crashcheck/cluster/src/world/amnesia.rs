//! The mistakes of an application that takes a member's empty replica for a new one.
//!
//! They are made only in a cluster of one group, where a witness of the store is also a witness of the replica.

use std::time::Duration;

use super::{Placement, World};
use crate::config::{Framework, Launch};
use crate::oracle::tail;
use crate::report::Event;

const DELETION_TIMEOUT: Duration = Duration::from_secs(1);

impl World {
    /// The node's replica, if the cluster can do without it.
    fn dispensable_replica(&self, id: u64) -> Option<&Placement> {
        let replica = self.nodes[&id].groups.get(&self.group);
        replica.filter(|_| self.groups.len() == 1 && self.can_spare(id) && !self.witnesses.is_unaware(id))
    }

    pub(super) async fn delete_replica(&mut self, id: u64) {
        let group = self.group;
        let since = self.dispensable_replica(id).and_then(|replica| replica.established_at);
        let Some(since) = since.filter(|_| self.env.process(id).is_some()) else {
            return;
        };
        let config = &self.env.config;
        let mut successor = Placement::default();
        successor.vouches = self.env.percent(30);
        if config.framework == Framework::RaftRs && config.habits(id).always_bootstraps {
            successor.first_voters = self.nodes[&id].groups[&group].first_voters.clone();
        }
        self.node(id).groups.entry(group).and_modify(|placement| {
            placement.is_deleted = true;
            placement.successor = Some((successor.into(), since));
        });
        self.until(DELETION_TIMEOUT, |world| !world.nodes[&id].groups[&group].is_deleted).await;
    }

    /// Puts an empty replica in the place of one that was established at this time, and has just been deleted.
    pub(super) fn recreate_replica(&mut self, id: u64, group: u64, placement: Placement, since: Duration) {
        self.env.count(Event::ReplicaRecreated);
        self.node(id).groups.insert(group, placement);
        self.nodes[&id].disk.expose(|exposure| exposure.amnesia = true);
        self.witnesses.note_lost_replica(&self.env, id, since);
        tail::reconsider(&self.env);
    }

    pub(super) fn lose_disk_and_vouch(&mut self, id: u64) {
        let group = self.group;
        let Some(since) = self.dispensable_replica(id).map(|replica| replica.established_at) else { return };
        let has_first_members =
            self.env.history(group, |it| it.proposed.is_empty() && it.memberships_from(0).len() == 1);
        // Only a replacement asks for the peers' lists of groups.
        let is_listed = has_first_members && self.env.config.launch == Launch::Auto;
        if since.is_none() && !is_listed {
            return;
        }
        self.env.count(Event::DiskLost);
        self.replace_store(id);
        self.node(id).groups.entry(group).and_modify(|placement| placement.vouches = true);
        self.witnesses.note_lost_replica(&self.env, id, since.unwrap_or(Duration::MAX));
        if is_listed {
            self.witnesses.note_listed(id, group);
        }
    }
}
