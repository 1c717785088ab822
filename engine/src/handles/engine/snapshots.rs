//! The methods of [`Engine`] that write, read and transfer snapshots.

use seawall_format::types::{Digest, GroupId, LogId, SnapshotPointer};

use super::Engine;
#[cfg(doc)]
use crate::Error;
use crate::handles::{SnapshotReader, SnapshotReceiver, SnapshotSender, SnapshotWriter};
use crate::snapshot::SnapshotSpec;
use crate::types::error::Result;
use crate::vfs::Vfs;

/// # Snapshots
impl<V: Vfs> Engine<V> {
    /// Starts a snapshot of a group whose last included entry is `id`. It has no effect until it is published or installed,
    /// which fails with [`Error::StaleHandle`] if the group was removed and created again meanwhile.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if 64 writers are unfinished. (Only the first four get worker threads.)
    pub fn snapshot_writer(
        &self,
        group: GroupId,
        id: LogId,
        membership: &[u8],
    ) -> Result<SnapshotWriter<'_, V>> {
        self.raw.snapshot_writer(group, id, membership).map(SnapshotWriter::new)
    }

    /// Records a snapshot that the application stores itself, so that the log can be compacted. Durable on return.
    pub fn record_external_snapshot(&self, group: GroupId, id: LogId, digest: Digest) -> Result<()> {
        self.raw.record_external_snapshot(group, id, digest)
    }

    /// The pointer to a group's snapshot.
    #[doc(hidden)]
    pub fn snapshot(&self, group: GroupId) -> Result<Option<SnapshotPointer>> {
        self.raw.snapshot(group)
    }

    /// A reader of a group's owned snapshot. It keeps returning that snapshot, even if the snapshot is replaced or the
    /// group removed meanwhile. Corruption that it finds is added to [`Engine::lost`] and blocks the group.
    pub fn snapshot_reader(&self, group: GroupId) -> Result<SnapshotReader<V>> {
        self.raw.snapshot_reader(group).map(SnapshotReader::new)
    }

    /// Creates a sender for a group's snapshot. Its files are kept while the sender exists, even if a newer one is
    /// published.
    pub fn snapshot_sender(&self, group: GroupId) -> Result<SnapshotSender<V>> {
        self.raw.snapshot_sender(group).map(SnapshotSender::new)
    }

    /// Creates a receiver for a peer's snapshot of a group.
    #[must_use]
    pub fn snapshot_receiver(&self, group: GroupId) -> SnapshotReceiver<'_, V> {
        SnapshotReceiver::new(self.raw.snapshot_receiver(group))
    }

    /// The snapshots that have been offered but neither installed nor cancelled, ordered by group.
    #[must_use]
    #[doc(hidden)]
    pub fn incoming_snapshots(&self) -> Vec<SnapshotSpec> {
        self.raw.incoming_snapshots()
    }
}
