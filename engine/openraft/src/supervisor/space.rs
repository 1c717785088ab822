//! When the supervisor takes a snapshot, purges the log, and hands over the leadership.

use std::sync::atomic::Ordering;

use seawall::Index;
use seawall::vfs::Vfs;

use super::handle::{Handle, View};
use super::state::{Round, Shared};
use crate::node_number;

/// openraft takes snapshots by the number of entries. One is also due once the log has grown by this many bytes, and by more
/// than the size of the last snapshot.
const LARGE_LOG_BYTES: u64 = 64 << 20;
/// No snapshot fits in less free space than this, and one that fails stops Raft.
const MIN_SNAPSHOT_SPACE: u64 = 16 << 10;
/// A leader on a full disk transfers its leadership in the second round, so that a purge has had its chance. If it still leads
/// in this round, it stops.
pub(super) const ROUNDS_UNTIL_STEP_DOWN: u32 = 4;

/// What one run of Raft has asked for so far.
#[derive(Default)]
pub(super) struct Requests {
    /// The last applied index for which a snapshot was requested.
    applied: u64,
    /// The last snapshot that was seen, and its size once that is needed.
    snapshot: u64,
    snapshot_bytes: Option<u64>,
}

impl<R: Handle, V: Vfs> Shared<R, V> {
    /// Requests the snapshot or the purge that cannot wait for a round. Returns whether either is still to come.
    pub(super) async fn compact_if_due(
        &self,
        raft: &R,
        view: &View<R::NodeId, R::Node>,
        requests: &mut Requests,
        may_snapshot: bool,
    ) -> bool {
        if view.snapshot != requests.snapshot {
            (requests.snapshot, requests.snapshot_bytes) = (view.snapshot, None);
            self.group.appended_bytes.store(0, Ordering::Relaxed);
            self.hurry.notify_one();
        }
        let lacks_space = self.group.lacks_space.load(Ordering::Relaxed);
        let low = self.group.engine.space().ok().filter(|space| space.is_low || lacks_space);
        let appended = self.group.appended_bytes.load(Ordering::Relaxed);
        let is_large = appended > LARGE_LOG_BYTES
            && self.state().policy.takes_snapshots
            && appended > *requests.snapshot_bytes.get_or_insert_with(|| self.group.snapshot_bytes());
        let deferred = self.state().policy.deferred_snapshots;
        let is_long = deferred.is_some_and(|entries| view.applied.saturating_sub(view.snapshot) >= entries);
        let is_due = low.map_or(is_large || is_long, |space| space.available_bytes >= MIN_SNAPSHOT_SPACE);
        if is_due && may_snapshot && view.applied > view.snapshot.max(requests.applied) {
            requests.applied = view.applied;
            self.state().is_log_large |= is_large;
            raft.take_snapshot().await;
        }
        let must_purge = (low.is_some() || self.group.has_released_entries()) && view.snapshot > view.purged;
        if must_purge {
            raft.purge(view.snapshot).await;
        }
        must_purge || requests.applied > view.snapshot
    }

    /// The index up to which the application's policy would purge the log now.
    pub(super) fn wanted_purge(&self) -> u64 {
        let (view, state) = (self.raft().map(|raft| raft.view()), self.state());
        let keep = if state.is_log_large { 0 } else { state.policy.keep };
        view.map_or(0, |view| view.snapshot.saturating_sub(keep))
    }

    /// Purges what no member still needs, and hands over the leadership if the disk stays full.
    pub(super) async fn manage_space(&self, round: &Round<R>, wanted_purge: u64) {
        let Some(raft) = self.raft() else { return };
        let summaries: Vec<_> = round.peers.iter().filter_map(|peer| peer.summary.clone()).collect();
        let Index(limit) = self.group.replica.compaction_limit(Index(wanted_purge), &round.own, &summaries);
        if limit > raft.view().purged {
            raft.purge(limit).await;
            self.state().is_log_large &= self.group.appended_bytes.load(Ordering::Relaxed) > LARGE_LOG_BYTES;
        }
        let successor = round.own.successor(&summaries);
        let rounds = {
            let mut state = self.state();
            state.rounds_leading_full = if successor.is_some() { state.rounds_leading_full + 1 } else { 0 };
            state.rounds_leading_full
        };
        if let Some(peer) =
            round.peers.iter().find(|peer| rounds == 2 && successor == Some(node_number(&peer.id)))
        {
            tracing::warn!(to = ?peer.id, "the disk is nearly full: handing over the leadership");
            raft.hand_over(peer.id.clone()).await;
        }
    }
}
