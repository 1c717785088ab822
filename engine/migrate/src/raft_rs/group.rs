//! A seawall group as the source and as the target of a migration.

use std::io::{self, Read};

use raft::Storage;
use raft::eraftpb::{ConfState, Entry, HardState, SnapshotMetadata};
use seawall::vfs::Vfs;
use seawall_raft::{Group, Writer};

use super::{Export, Import, StoredSnapshot};
use crate::BoxError;

/// Application records are not exported.
impl<V: Vfs> Export for Group<V> {
    fn applied_index(&self) -> Result<u64, BoxError> {
        Ok(self.applied()?)
    }

    fn stored_snapshot(&self) -> Result<Option<StoredSnapshot<'_>>, BoxError> {
        let Some(metadata) = self.snapshot_metadata()? else { return Ok(None) };
        Ok(Some((metadata, Box::new(self.snapshot_reader()?))))
    }
}

/// The applied index is stored with `Writer::applied`, unless the snapshot already has it and the configuration.
impl<V: Vfs> Import for Group<V> {
    fn start_after(&mut self, index: u64, term: u64) -> Result<(), BoxError> {
        Ok(self.start_log_after(index, term)?)
    }

    fn append_entries(&mut self, entries: &[Entry]) -> Result<(), BoxError> {
        let mut writer = Writer::new(self.engine());
        writer.entries(self, entries)?;
        Ok(writer.submit()?.wait()?)
    }

    fn store_snapshot(&mut self, metadata: &SnapshotMetadata, data: &mut dyn Read) -> Result<(), BoxError> {
        let mut writer = self.snapshot_writer(metadata.index, metadata.get_conf_state())?;
        io::copy(data, &mut writer)?;
        writer.publish()?;
        Ok(())
    }

    fn store_state(&mut self, hard: &HardState, conf: &ConfState, applied: u64) -> Result<(), BoxError> {
        let mut writer = Writer::new(self.engine());
        writer.hard_state(self, hard)?;
        writer.commit(self, hard.commit)?;
        if self.applied()? != applied || self.initial_state()?.conf_state != *conf {
            writer.applied(self, applied, conf)?;
        }
        Ok(writer.submit()?.wait()?)
    }
}
