//! How a group behaves while a supervisor watches its Raft.
//!
//! openraft stops at its first storage error and drops the state machine, which may be the last intact copy of a corrupt
//! entry. So a *shielded* group hides corruption from it: a read of a corrupt entry waits for the supervisor, and votes and
//! appends go on.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use seawall::vfs::Vfs;
use seawall::{Entry, Index};
use tokio::sync::Notify;

use super::probes::ProbeQueue;
use super::{Group, MESSAGE_BYTES};
use crate::blocking::{self, Lane};
use crate::retry::retry;
use crate::store_state::StoreState;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Watch {
    /// Grows whenever the shield is raised or lowered, and is odd while it is raised.
    shield: AtomicU64,
    /// The number of the node's Raft id, which need not be the store's.
    pub(crate) raft_id: OnceLock<u64>,
    /// The supervisor sleeps until its next step, unless it is woken.
    pub(crate) is_idle: AtomicBool,
    pub(crate) wake: Notify,
    pub(crate) probes: ProbeQueue,
    /// The last committed entry that Raft has read to apply it. A busy Raft reports its applied index late.
    pub(crate) delivered: AtomicU64,
    /// A member is fetching the log, which openraft does not know.
    pub(crate) is_log_needed: AtomicBool,
    /// The last entry that openraft believes to be purged, if the log still has it. Otherwise 0.
    pub(crate) skipped_purge: AtomicU64,
    /// The application starts a founder's Raft itself, so the supervisor cannot turn its elections off beforehand.
    pub(crate) awaits_founding: AtomicBool,
    /// The supervisor lets Raft apply the log, although the group is recovering.
    pub(crate) is_replaying: AtomicBool,
    /// Nothing would start Raft again, so a write that does not fit waits for space without a limit.
    pub(crate) outlasts_full_disk: AtomicBool,
    /// A call of openraft's core is waiting for that reason, so Raft answers nothing.
    pub(crate) is_core_waiting: AtomicBool,
    /// Each snapshot that waits for that reason holds a clone.
    pub(crate) waiting_snapshots: Arc<()>,
}

impl Watch {
    pub(crate) fn set_shield(&self, is_raised: bool) {
        if self.is_shielded() != is_raised {
            self.shield.fetch_add(1, Ordering::SeqCst);
        }
    }

    pub(crate) fn is_shielded(&self) -> bool {
        self.shield.load(Ordering::SeqCst) % 2 == 1
    }

    pub(crate) fn note_activity(&self) {
        if self.is_idle.load(Ordering::Relaxed) && self.is_idle.swap(false, Ordering::Relaxed) {
            self.wake.notify_one();
        }
    }
}

impl<V: Vfs> Group<V> {
    pub(super) async fn read_for_raft(
        &self,
        from: Index,
        to: Index,
        max_bytes: u64,
    ) -> io::Result<Vec<Entry>> {
        let shield = self.watch.shield.load(Ordering::SeqCst);
        let is_shielded = || shield % 2 == 1 && self.watch.shield.load(Ordering::SeqCst) == shield;
        loop {
            let error = match retry(|| self.read_stored(from, to, max_bytes)).await {
                Err(e) if e.kind() == io::ErrorKind::InvalidData && is_shielded() => e,
                Err(_) if is_shielded() && self.must_outlast_error().await => continue,
                read => return read,
            };
            self.watch.wake.notify_one();
            let lost = self.lost_entries();
            if lost.is_empty() {
                return self.read_stored(from, to, max_bytes);
            }
            while is_shielded() && self.lost_entries() == lost {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            if !is_shielded() {
                return Err(error);
            }
        }
    }

    /// Whether a failed call must be tried again, because the state machine may be needed for a repair. It first looks for corruption
    /// that the scrub has not found yet.
    pub(super) async fn must_outlast_error(&self) -> bool {
        if !self.watch.is_shielded() || self.replica.check().is_err() || self.status().is_err() {
            return false;
        }
        if self.lost().is_empty() {
            self.find_corruption().await;
        } else {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.watch.is_shielded() && !self.lost().is_empty()
    }

    /// Whether a write that does not fit must wait, instead of stopping Raft.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.watch.outlasts_full_disk.load(Ordering::Relaxed)
            && self.watch.is_shielded()
            && self.replica.check().is_ok()
            && !StoreState::of(&self.engine).is_closing()
    }

    /// Reads what a new state machine would be loaded from, up to the first error. The engine records what is corrupt.
    /// Returns whether all of it could be read.
    pub(crate) async fn find_corruption(&self) -> bool {
        let engine = self.engine.clone();
        let replica = self.replica.clone();
        let group = self.id;
        let mut next = Index(self.snapshot_index() + 1);
        let read = move || {
            replica.damaged_chunks()?;
            while let Some(last) = engine.read_present(group, next..Index(u64::MAX), MESSAGE_BYTES)?.last() {
                next = last.id.index.next();
            }
            seawall::Result::Ok(())
        };
        matches!(blocking::run(&self.engine, Lane::Maintenance, read).await, Ok(Ok(())))
    }

    /// A founder must compact the old cluster's log before it can lead.
    pub(super) fn check_founding(&self) -> io::Result<()> {
        if self.watch.awaits_founding.load(Ordering::Relaxed) && self.replica.must_compact_to().is_some() {
            return Err(io::Error::other(
                "a founded store cannot vote yet: call `Supervisor::watch` right after `Raft::new`",
            ));
        }
        Ok(())
    }
}
