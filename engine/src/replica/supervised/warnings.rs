//! Warns of the mistakes of an application or its transport. All groups tend to share one, so each is logged once for a store.

use std::io;
use std::sync::Once;
use std::time::Duration;

use super::{Configuration, Supervised};
use crate::replica::history::History;
use crate::replica::{RawReplica, Summary};
use crate::sync::lock;

/// How long an application may take to start Raft before it is reminded of the next step.
const START_TIME: Duration = Duration::from_secs(10);

pub(super) struct Warnings {
    bad_request: Once,
    routing: Once,
    unattended: Once,
    other_id: Once,
    full_state: Once,
    outgrown: Once,
    unheard: Once,
    no_members: Once,
    failed_record: Once,
    pub(super) unsaved_peers: Once,
}

impl Default for Warnings {
    fn default() -> Self {
        Self {
            bad_request: Once::new(),
            routing: Once::new(),
            unattended: Once::new(),
            other_id: Once::new(),
            full_state: Once::new(),
            outgrown: Once::new(),
            unheard: Once::new(),
            no_members: Once::new(),
            failed_record: Once::new(),
            unsaved_peers: Once::new(),
        }
    }
}

impl Supervised {
    fn warn(&self, once: &Once, text: std::fmt::Arguments<'_>) {
        once.call_once(|| tracing::warn!(group = self.replica.log.0, "{text}"));
    }

    pub(super) fn warn_of_full_state(&self) {
        let text = format_args!(
            "the state of all groups is near its limit, so no further leaderships and replicas are recorded, and a fork or a \
             recreated group may go unnoticed; remove groups or records, or migrate to a store with larger segments"
        );
        self.warn(&self.store.warnings.full_state, text);
    }

    pub(super) fn warn_of_failed_record(&self) {
        let text = format_args!(
            "the catch-up waits, because a write to the store has failed: check for a full disk"
        );
        self.warn(&self.store.warnings.failed_record, text);
    }

    /// If the listed members lose their volumes while the others are down, they begin a second cluster.
    pub fn warn_if_outgrown(&self, listed: &[u64]) {
        let voters = self.configuration().members().voters;
        if listed.contains(&self.node) && voters.iter().any(|voter| !listed.contains(voter)) {
            let text = format_args!(
                "the voters are {voters:?}, but this node's list of members has only {listed:?}. Add the others to it, or the \
                 listed nodes may begin a second cluster if they all lose their volumes"
            );
            self.warn(&self.store.warnings.outgrown, text);
        }
    }

    /// For a raft-rs group that runs without a configuration. That is normal only while it joins others.
    pub fn warn_if_without_members(&self) {
        if self.seconds() > START_TIME.as_secs() && self.peers().iter().all(|peer| peer.commit == 0) {
            let text = format_args!(
                "Raft has no members, and no peer has reported any. A node that joins a running or founded cluster must wait for it. \
                 Only the first members of any other new cluster call `Group::bootstrap`"
            );
            self.warn(&self.store.warnings.no_members, text);
        }
    }

    pub(super) fn log_unheard(&self) {
        let nodes = lock(&self.state).core.unheard();
        if !nodes.is_empty() {
            self.store.warnings.unheard.call_once(|| {
                tracing::info!(
                    group = self.replica.log.0,
                    "starting without nodes {nodes:?}. If one of them has seen a later state of this store, this node stops when it returns"
                );
            });
        }
    }

    /// Logs a malformed request. Its sender cannot be identified, but logs the failure with this node's name.
    pub fn log_bad_request(&self, cause: &io::Error) {
        if cause.kind() == io::ErrorKind::InvalidData {
            self.warn(
                &self.store.warnings.bad_request,
                format_args!("refusing a request to the supervisor: {cause}"),
            );
        }
    }

    pub(super) fn warn_of_routing(&self, Summary { node, scope: (_, group), .. }: &Summary) {
        self.warn(
            &self.store.warnings.routing,
            format_args!("refusing a request of node {node} for group {group}: check the routing"),
        );
    }

    pub(super) fn warn_if_unattended(&self) {
        if lock(&self.state).unattended.is_some_and(|since| since.elapsed() > START_TIME) {
            self.warn(&self.store.warnings.unattended, format_args!(
                    "the supervisor has not seen Raft since it allowed the start, so it can neither repair this node nor admit a \
                     replacement. If Raft is running, call `Supervisor::watch` (openraft) or `Supervisor::step` (raft-rs)"
            ));
        }
    }

    /// A store may have another id than its Raft, but hardly that of another member.
    pub(super) fn warn_of_other_id(&self, configuration: &Configuration) {
        let own = self.node;
        let stored = self.replica.engine.identity().node;
        if stored != own && configuration.nodes().any(|node| node == stored) {
            self.warn(&self.store.warnings.other_id, format_args!("the supervisor was given id {own}, but the store belongs to member {stored}: pass it this node's Raft id"));
        }
    }
}

pub(super) fn warn_if_founding_is_incomplete(replica: &RawReplica, last: u64) {
    if let Some(founded_at) = History::founded_at(&replica.engine, replica.log).filter(|it| it.0 > last) {
        tracing::warn!(
            group = replica.log.0,
            "this store has lost entries {} to {founded_at}, with which it founded the cluster, and waits for a member that \
             has them. If none has, found another cluster from the same sources",
            last + 1
        );
    }
}
