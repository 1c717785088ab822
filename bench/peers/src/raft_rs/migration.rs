//! Lets `seawall-migrate` read and write a raft-engine.

use std::io::{Cursor, Read};

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft_engine::env::FileSystem;
use seawall_migrate::BoxError;
use seawall_migrate::raft_rs::{Export, Import, StoredSnapshot};

use super::{APPLIED, GROUP, HARD_STATE, MEMBERS, RaftEngine, SNAPSHOT, START};

impl<F: FileSystem> Export for RaftEngine<F> {
    fn applied_index(&self) -> Result<u64, BoxError> {
        let Some(bytes) = self.engine.get(GROUP, APPLIED) else { return Ok(0) };
        Ok(u64::from_le_bytes(bytes[..].try_into()?))
    }

    fn stored_snapshot(&self) -> Result<Option<StoredSnapshot<'_>>, BoxError> {
        let Some(mut snapshot) = self.engine.get_message::<Snapshot>(GROUP, SNAPSHOT)? else {
            return Ok(None);
        };
        Ok(Some((snapshot.take_metadata(), Box::new(Cursor::new(snapshot.data)))))
    }
}

impl<F: FileSystem> Import for RaftEngine<F> {
    fn start_after(&mut self, index: u64, term: u64) -> Result<(), BoxError> {
        self.start = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
        Ok(self.write(false, |batch| batch.put_message(GROUP, START.into(), &self.start))?)
    }

    fn append_entries(&mut self, entries: &[Entry]) -> Result<(), BoxError> {
        Ok(self.append(entries, false, false)?)
    }

    fn store_snapshot(&mut self, metadata: &SnapshotMetadata, data: &mut dyn Read) -> Result<(), BoxError> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        let mut snapshot = Snapshot { data: bytes.into(), ..Snapshot::default() };
        snapshot.set_metadata(metadata.clone());
        Ok(self.write(false, |batch| batch.put_message(GROUP, SNAPSHOT.into(), &snapshot))?)
    }

    fn store_state(&mut self, hard: &HardState, conf: &ConfState, applied: u64) -> Result<(), BoxError> {
        (self.hard, self.members) = (hard.clone().into(), conf.clone());
        Ok(self.write(true, |batch| {
            batch.put_message(GROUP, HARD_STATE.into(), hard)?;
            batch.put_message(GROUP, MEMBERS.into(), conf)?;
            batch.put(GROUP, APPLIED.into(), applied.to_le_bytes().into())
        })?)
    }
}
