//! When the supervisor takes a snapshot and purges the log, in place of openraft.
//!
//! No purge goes beyond the durable snapshot. openraft's own figure is not enough for that: at its start, it reports whatever
//! `get_current_snapshot` returns, which may be the live state. So the figure comes from `Snapshots` or `OwnSnapshots`. If the
//! application uses neither, only a snapshot that openraft has built or installed since its start counts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::vfs::Vfs;
use tokio::time::Instant;

use super::handle::{Handle, Policy, View};
use super::state::Shared;
use crate::group::{Group, MIN_SNAPSHOT_SPACE};

/// openraft takes snapshots by the number of entries. One is also due once the log has grown by this many bytes, and by more
/// than the size of the last snapshot.
const LARGE_LOG_BYTES: u64 = 64 << 20;
/// A snapshot that has not appeared is requested again after this time. openraft ignores a request while it builds one.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

/// The wait after Raft has stopped on a full disk. It ends early if the free space doubles.
#[derive(Clone, Copy)]
pub(super) struct Pause {
    until: Instant,
    enough_bytes: u64,
}

impl Pause {
    pub(super) fn none() -> Self {
        Self { until: Instant::now(), enough_bytes: 0 }
    }

    pub(super) fn new<V: Vfs>(length: Duration, group: &Group<V>) -> Self {
        Self {
            until: Instant::now() + length,
            enough_bytes: free_bytes(group).max(MIN_SNAPSHOT_SPACE).saturating_mul(2),
        }
    }

    pub(super) fn lasts<V: Vfs>(self, group: &Group<V>) -> bool {
        Instant::now() < self.until && free_bytes(group) < self.enough_bytes
    }
}

fn free_bytes<V: Vfs>(group: &Group<V>) -> u64 {
    group.engine.space().map_or(0, |space| space.available_bytes)
}

/// The snapshots and purges of one run of Raft.
pub(super) struct Compactor {
    /// `None` if the application purges the log while there is space.
    policy: Option<Policy>,
    /// No snapshot is requested for space while it lasts.
    pub(super) pause: Pause,
    /// openraft's last figure, and the last index that a durable snapshot covers.
    reported: Option<u64>,
    pub(super) durable: u64,
    /// The size of that snapshot, once it is needed.
    durable_bytes: Option<u64>,
    /// The last applied index for which a snapshot was requested, and when.
    requested: Option<(u64, Instant)>,
    /// The log is so large that the next purge keeps nothing behind the snapshot.
    is_log_large: bool,
}

impl Compactor {
    pub(super) fn new(policy: Option<Policy>, pause: Pause) -> Self {
        Self {
            policy,
            pause,
            reported: None,
            durable: 0,
            durable_bytes: None,
            requested: None,
            is_log_large: false,
        }
    }

    pub(super) fn awaits_snapshot(&self) -> bool {
        self.requested.is_some_and(|(applied, _)| applied > self.durable)
    }

    /// Returns whether there is a new durable snapshot.
    pub(super) async fn observe<R: Handle, V: Vfs>(&mut self, shared: &Shared<R, V>, view: &View) -> bool {
        let group = &shared.group;
        let earlier = self.reported.replace(view.snapshot);
        if earlier == self.reported && !self.awaits_snapshot() {
            return false;
        }
        let durable = if group.own_snapshots.get().is_some() {
            let last = shared.unless_failed(group.snapshot_last::<R::Types>()).await;
            last.flatten().ok().flatten().map_or(0, |last| last.stored().index.0)
        } else if group.stores_snapshots() {
            group.snapshot_index()
        } else if earlier.is_some_and(|earlier| earlier < view.snapshot) {
            view.snapshot
        } else {
            shared.state().snapshot
        };
        let durable = durable.min(view.snapshot);
        if durable <= self.durable {
            return false;
        }
        // Raft may now be stopped for a repair, after which this snapshot must stand in for the state machine.
        if !group.lost().is_empty() && shared.unless_failed(group.damaged_chunks()).await.flatten().is_err() {
            return false;
        }
        self.requested.take_if(|(applied, _)| *applied <= durable);
        self.durable = durable;
        self.durable_bytes = None;
        shared.state().snapshot = durable;
        group.appended_bytes.store(0, Ordering::Relaxed);
        true
    }

    pub(super) async fn request_snapshot<V: Vfs>(
        &mut self,
        group: &Group<V>,
        raft: &impl Handle,
        view: &View,
    ) {
        if self
            .requested
            .is_none_or(|(applied, at)| applied < view.applied || at.elapsed() >= REQUEST_INTERVAL)
        {
            self.requested = Some((view.applied, Instant::now()));
            if !group.is_snapshot_too_risky() {
                Box::pin(raft.take_snapshot()).await;
            }
        }
    }

    /// Requests the snapshot or the purge that cannot wait for a step. Returns whether either is still to come.
    pub(super) async fn compact_if_due<R: Handle, V: Vfs>(
        &mut self,
        shared: &Shared<R, V>,
        raft: &R,
        view: &View,
    ) -> bool {
        let group = &shared.group;
        let is_low = self.save_if_due(group, raft, view).await;
        let must_purge = (is_low || group.has_released_entries()) && self.durable > view.purged;
        if must_purge {
            Box::pin(raft.purge(self.durable)).await;
        }
        must_purge || self.awaits_snapshot()
    }

    /// Requests a snapshot if one is due. Returns whether the disk is low on space.
    pub(super) async fn save_if_due<V: Vfs>(
        &mut self,
        group: &Group<V>,
        raft: &impl Handle,
        view: &View,
    ) -> bool {
        let lacks_space = group.lacks_space.load(Ordering::Relaxed);
        let low = group.engine.space().ok().filter(|space| space.is_low || lacks_space);
        let appended = group.appended_bytes.load(Ordering::Relaxed);
        let is_large = appended > LARGE_LOG_BYTES
            && self.policy.is_some_and(|policy| policy.takes_snapshots)
            && appended > *self.durable_bytes.get_or_insert_with(|| group.snapshot_bytes());
        let is_long = self
            .policy
            .and_then(|policy| policy.deferred_snapshots)
            .is_some_and(|entries| view.applied.saturating_sub(self.durable) >= entries);
        let is_due = low.map_or(is_large || is_long, |space| space.available_bytes >= MIN_SNAPSHOT_SPACE);
        let requested = self.requested.map_or(0, |(applied, _)| applied);
        // Release 8781872 would take the pointer of a dropped snapshot for a snapshot.
        let is_due = is_due || (self.durable == 0 && low.is_none() && group.has_dropped_snapshot());
        if is_due && !self.pause.lasts(group) && view.applied > self.durable.max(requested) {
            self.is_log_large |= is_large;
            self.request_snapshot(group, raft, view).await;
        }
        low.is_some()
    }

    /// Whether a snapshot may become due without any new entry.
    pub(super) fn has_deferred_snapshots(&self) -> bool {
        self.policy.is_some_and(|policy| policy.deferred_snapshots.is_some())
    }

    /// Purges what the application's policy allows, and no member still needs.
    pub(super) async fn purge<R: Handle, V: Vfs>(&mut self, shared: &Shared<R, V>, raft: &R, view: &View) {
        let group = &shared.group;
        if self.policy.is_none() {
            group.watch.is_log_needed.store(view.leads && shared.core.is_log_fetched(), Ordering::Relaxed);
        }
        if group.watch.skipped_purge.load(Ordering::Relaxed) > 0
            && let Err(error) = shared.unless_failed(group.resume_purge()).await.flatten()
        {
            tracing::debug!(%error, "the log will be purged later");
        }
        let Some(policy) = self.policy else { return };
        let wanted = self.durable.saturating_sub(if self.is_log_large { 0 } else { policy.keep });
        let limit = if wanted > view.purged { shared.core.compaction_limit(wanted) } else { 0 };
        if limit > view.purged {
            Box::pin(raft.purge(limit)).await;
            self.is_log_large &=
                limit < wanted || shared.group.appended_bytes.load(Ordering::Relaxed) > LARGE_LOG_BYTES;
        }
    }
}
