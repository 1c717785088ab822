//! The two calls that copying a group to or from another store needs, and that a running node does not.

use raft::eraftpb::SnapshotMetadata;
use raft::{Result, StorageError};
use seawall::vfs::Vfs;
use seawall::{Digest, Error, LogId, WriteBatch};

use crate::convert::found_configuration;
use crate::error::failed;
use crate::group::Group;
use crate::writer::check_durable;

impl<V: Vfs> Group<V> {
    /// Makes an empty log start after the entry with this index and term, as if it had been compacted. Durable on return.
    ///
    /// This is for `seawall-migrate`. Before raft starts, the group also needs a snapshot or a stored applied index.
    ///
    /// # Errors
    /// [`StorageError::SnapshotOutOfDate`] if the log is not empty, or a write error.
    #[doc(hidden)]
    pub fn start_log_after(&self, index: u64, term: u64) -> Result<()> {
        if self.status()?.last.index.0 > 0 {
            return Err(StorageError::SnapshotOutOfDate.into());
        }
        // Only a snapshot allows compaction. This pointer stands for the application's, until the group gets another.
        let (last, mut batch) = (LogId::new(index, term), WriteBatch::new());
        batch.expect_incarnation(self.id, self.incarnation);
        batch.external_snapshot(self.id, last, Digest([0; 32])).compact_prefix(self.id, last.index);
        check_durable(self.engine.write(batch).map_err(failed)?.wait())
    }

    /// The index, term and configuration of the snapshot that [`Group::snapshot_reader`] reads, if the store holds one.
    ///
    /// # Errors
    /// If the snapshot's manifest cannot be read.
    #[doc(hidden)]
    pub fn snapshot_metadata(&self) -> Result<Option<SnapshotMetadata>> {
        self.status()?;
        let reader = match self.engine.snapshot_reader(self.id) {
            Err(Error::NoSnapshot { .. }) => return Ok(None),
            reader => reader.map_err(failed)?,
        };
        let mut metadata = SnapshotMetadata::default();
        (metadata.index, metadata.term) = (reader.id().index.0, reader.id().term.0);
        metadata.set_conf_state(found_configuration(reader.membership())?);
        Ok(Some(metadata))
    }
}
