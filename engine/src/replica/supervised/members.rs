//! Records the [sightings](crate::replica::sightings) of the other members, and acts on theirs.

use super::Supervised;
use super::stores::{Unrecorded, generation_of};
use crate::replica::Summary;
use crate::replica::history::FIRST_ENTRY;
use crate::replica::sightings::{self, Sighting};
use crate::sync::lock;

impl Supervised {
    pub(super) fn replica_id(&self) -> u32 {
        sightings::replica_id(lock(&self.store.core).registry.own.store, self.incarnation)
    }

    fn stored_sightings(&self) -> Vec<Sighting> {
        let record = self.replica.engine.record(self.replica.log, sightings::KEY);
        sightings::decode(self.replica_id(), &record.ok().flatten().unwrap_or_default())
    }

    /// The sightings of the nodes that are still members.
    pub(super) fn sightings(&self) -> Vec<Sighting> {
        let mut all = self.stored_sightings();
        let core = &lock(&self.state).core;
        all.retain(|sighting| sighting.holds_in(core.configuration()));
        all
    }

    /// Drops the sightings of nodes that have left, and adds one. Returns whether the record is up to date.
    pub(super) fn update_sightings(&self, new: Option<Sighting>) -> bool {
        // Two peers may call at once. The one that comes second is probed again.
        let Ok(_turn) = self.sightings_turn.try_lock() else { return false };
        let mut all = self.sightings();
        if let Some(new) = new {
            all.retain(|old| old.node != new.node);
            all.push(new);
        }
        all == self.stored_sightings()
            || self.submit_record(sightings::KEY, sightings::encode(self.replica_id(), &all))
    }

    /// Records a member with the same history that has committed an entry.
    pub(super) fn record_sighting(&self, own: &Summary, peer: &Summary) {
        let Some(replica) = peer.extension.as_ref().and_then(|extension| extension.replica) else { return };
        let takes_part = peer.history.is_some() && peer.commit >= FIRST_ENTRY.0 && !peer.is_recovering;
        if !takes_part || !own.members.contains(peer.node) || own.sighting_of(peer.node) == Some(replica) {
            return;
        }
        let has_room = own.sighting_of(peer.node).is_some() || self.may_record_more();
        if has_room
            && !self.update_sightings(Some(Sighting {
                node: peer.node,
                replica,
                member_at: own.members.index,
            }))
        {
            lock(&self.state).core.probe_again(peer.node);
        }
    }

    /// Keeps this replica from voting if it has just begun, and the peer shows that the node may have had another.
    pub(super) fn check_for_earlier_replica(&self, own: &Summary, peer: &Summary) {
        // The application may have begun the log with a snapshot. A migration to another group id can leave the same.
        let has_only_first_snapshot = own.history.is_none()
            && own.purged == own.last
            && own.last == self.initial_last
            && lock(&self.store.core).registry.stores.predecessors.is_empty();
        let has_just_begun = own.last < FIRST_ENTRY.0 || has_only_first_snapshot;
        if !has_just_begun {
            return;
        }
        let finding = if peer.sighting_of(self.node).is_some_and(|seen| seen != self.replica_id()) {
            let was_known = std::mem::replace(&mut lock(&self.state).core.had_earlier_replica, true);
            (!was_known).then_some("a peer has seen this node with an earlier replica of the group")
        } else {
            let is_wrong = self.is_declared(generation_of(&self.replica.engine, self.replica.log))
                && self.with(|core, store| core.predates_store(store, own, peer));
            is_wrong.then_some("the group was created as new, but a peer had it before it met this store")
        };
        if let Some(finding) = finding.filter(|_| !own.is_recovering) {
            let mut state = lock(&self.state);
            state.unrecorded = Some(Unrecorded::Forgotten);
            state.core.current_in = None;
            tracing::warn!(
                peer = peer.node,
                group = self.replica.log.0,
                "{finding}, so this replica must catch up before it votes"
            );
        }
    }
}
