//! The newest snapshot of one state machine.
//!
//! It is kept in an engine group that has no log. A new snapshot replaces the old one in one step, and the old one's
//! files are removed once the new one is durable.

use std::fmt::Display;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall::vfs::Vfs;
use seawall::{Digest, Error, Index, LogId, SnapshotOwner};

use super::{Group, Id, MESSAGE_BYTES, io_error};
use crate::retry::retry_blocking;
use crate::store_state::StoreState;

/// No snapshot fits in less free space than this.
pub(crate) const MIN_SNAPSHOT_SPACE: u64 = 16 << 10;
pub(crate) const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl<V: Vfs> Group<V> {
    /// Stores a snapshot. Durable on return. Returns `false`, and changes nothing, if a newer one is stored.
    pub(crate) fn save_snapshot(
        &self,
        last: Option<Id>,
        meta: &[u8],
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<bool> {
        // A snapshot of the empty state sorts below all others.
        let id = last.map_or(LogId::new(1, 0), Id::of_snapshot);
        let mut writer = retry_blocking(&self.engine, || {
            self.engine.snapshot_writer(self.snapshot_group(), id, meta).map_err(io_error)
        })?;
        self.status()?;
        write(&mut writer)?;
        match writer.install() {
            Ok(_) => Ok(true),
            Err(Error::StaleSnapshot { .. }) => Ok(false),
            Err(e) => Err(io_error(e)),
        }
    }

    /// Like [`Self::save_snapshot`]. With the content in memory, it can start again after a temporary error.
    pub(crate) fn save_snapshot_bytes(
        &self,
        last: Option<Id>,
        meta: &[u8],
        content: &[u8],
    ) -> io::Result<bool> {
        retry_blocking(&self.engine, || self.save_snapshot(last, meta, |out| out.write_all(content)))
    }

    /// Whether the group is corrupt, and a snapshot may not fit. Its failure would end a state machine that may be the last copy.
    /// The state is assumed to have grown by all entries since the last snapshot.
    pub(crate) fn is_snapshot_too_risky(&self) -> bool {
        let Some(Ok(space)) = (!self.lost().is_empty()).then(|| self.engine.space()) else { return false };
        let last = if self.stores_snapshots() { self.snapshot_bytes() } else { 0 };
        let needed_bytes = (MIN_SNAPSHOT_SPACE + last + self.appended_bytes.load(Ordering::Relaxed))
            .max(space.snapshot_headroom_bytes);
        if space.available_bytes < needed_bytes {
            tracing::warn!(
                needed_bytes,
                "the snapshot that a repair needs may not fit: free some space, and keep this node running"
            );
        }
        space.available_bytes < needed_bytes
    }

    /// Gives an operator some time to free space. Returns `false` at once if the store has failed or is being closed.
    pub(crate) async fn await_space(&self) -> bool {
        if self.replica.check().is_err() || StoreState::of(&self.engine).is_closing() {
            return false;
        }
        tokio::time::sleep(SPACE_POLL_INTERVAL).await;
        true
    }

    /// Runs `rebuild` after a read has failed, if the reason is corruption. The next read shows whether that has helped.
    pub(crate) async fn rebuild_corrupt_snapshot<T, E: Display>(
        &self,
        rebuild: impl Future<Output = Result<T, E>>,
    ) {
        while !self.is_snapshot_intact() && self.is_snapshot_too_risky() {
            if !self.await_space().await {
                return;
            }
        }
        if !self.is_snapshot_intact()
            && let Err(error) = rebuild.await
        {
            tracing::warn!(%error, "the state machine could not replace its corrupt snapshot");
        }
    }

    /// The last entry of the stored snapshot, if the log has it too. It is committed, although the commit index may not show that yet.
    pub(crate) fn snapshot_in_log(&self) -> Option<Id> {
        let snapshot = self.snapshot_id().ok()??;
        let index = Some(Index(snapshot.index.0 - 1)).filter(|index| index.0 > 0)?;
        self.id_at(index).ok().filter(|last| last.of_snapshot() == snapshot)
    }

    /// Replaces the snapshot with a pointer that has no data, if the log has all its entries from the first on. They are
    /// committed, so Raft applies them at its start. Durable on return.
    pub(crate) async fn drop_replayable_snapshot(self: &Arc<Self>) -> io::Result<()> {
        let Ok(Some(snapshot)) = self.snapshot_id() else { return Ok(()) };
        let end = snapshot.index;
        let last = self.snapshot_in_log();
        // A snapshot of the empty state covers no entry.
        if self.status()?.first != Index(1) || (last.is_none() && end > Index(1)) {
            return Ok(());
        }
        self.blocking(move |group| group.verify_entries(end)).await??;
        if let Some(last) = last {
            self.save_committed(last).await?;
        }
        tracing::warn!(group = self.id.0, "dropping a corrupt snapshot, because the log has all its entries");
        let mut batch = self.batch()?;
        batch.external_snapshot(self.snapshot_group(), snapshot, Digest([0; 32]));
        self.write_durably(batch).await
    }

    fn verify_entries(&self, end: Index) -> io::Result<()> {
        let mut next = Index(1);
        while let Some(last) = self.read_stored(next, end, MESSAGE_BYTES)?.last() {
            next = last.id.index.next();
        }
        Ok(())
    }

    pub(crate) fn has_dropped_snapshot(&self) -> bool {
        let pointer = self.engine.snapshot(self.snapshot_group()).ok().flatten();
        pointer.is_some_and(|pointer| pointer.owner == SnapshotOwner::External)
    }

    /// The metadata and the content of the stored snapshot, if there is one.
    pub(crate) fn load_snapshot(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        retry_blocking(&self.engine, || {
            let mut reader = match self.engine.snapshot_reader(self.id) {
                Err(Error::NoSnapshot { .. }) => return Ok(None),
                other => other.map_err(io_error)?,
            };
            self.status()?;
            let mut content = Vec::new();
            reader.read_to_end(&mut content)?;
            Ok(Some((reader.membership().to_vec(), content)))
        })
    }
}
