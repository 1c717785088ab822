//! What the supervisor of a group needs from the store, beyond the public methods. `crate::replica` is the only caller.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_format::types::{Digest, GroupId};

use super::Engine;
use crate::snapshot::wire;
use crate::types::error::{Error, Result};
use crate::types::options::Driver;
use crate::vfs::Vfs;

/// The scrub rate of a supervised store that has none of its own, in bytes per second.
const SCRUB_RATE: u64 = 1 << 20;

impl<V: Vfs> Engine<V> {
    /// Starts the scrub and the stall watchdog. All groups share them, so only the first call has an effect.
    pub(crate) fn watch(
        &self,
        stall_timeout: Duration,
        on_stall: impl FnOnce(Duration) + Send + 'static,
    ) -> Result<()> {
        if self.shared.options.driver == Driver::Caller || self.is_watched.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        self.scrub_in_background(SCRUB_RATE)?;
        self.abandon_on_stall(stall_timeout, on_stall)
    }

    /// Does about a second's share of the scrub, unless a thread does that.
    pub(crate) fn scrub_unless_threaded(&self) {
        if self.shared.options.driver == Driver::Caller
            && let Err(e) = self.scrub(SCRUB_RATE)
        {
            tracing::warn!(%e, "a scrub failed");
        }
    }

    /// The first error, if the handle is poisoned. This does not touch the disk.
    pub(crate) fn poison(&self) -> Option<String> {
        self.shared.queue.read(|state| state.poison.clone())
    }

    pub(crate) fn snapshots_without_space(&self) -> usize {
        self.snapshots_without_space.load(Ordering::Relaxed)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        !self.shared.store_lock.is_in_place()
    }

    /// The bytes of all entries that are not compacted.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.shared.segments.catalog().index.live_bytes()
    }

    /// Like [`Engine::repair_chunk`], for a chunk as [`SnapshotSender::chunk`](crate::SnapshotSender::chunk) returns it.
    pub(crate) fn repair_sent_chunk(&self, group: GroupId, sent: &[u8]) -> Result<bool> {
        let reader = self.shared.open_snapshot(group)?;
        let listed = |hash: Digest| reader.chunks().iter().find(|part| part.hash == hash).copied();
        let raw = wire::raw_chunk(sent, listed).map_err(|refusal| Error::Transfer { group, refusal })?;
        self.repair_chunk(group, &raw)
    }
}
