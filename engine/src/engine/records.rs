//! Application records of an open store: reading them, and enabling their format feature on first use.

use seawall_format::types::GroupId;

use super::RawEngine;
use crate::commit::State;
use crate::metadata::identity::Feature;
use crate::state::submit::WriteBatch;
use crate::types::error::{Error, Result};

impl RawEngine {
    pub(crate) fn record(&self, group: GroupId, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let find = |state: &State| Some(state.groups.get(group)?.state.records.get(key).cloned());
        let value = self.shared.queue.read(find).ok_or(Error::UnknownGroup { group })?;
        Ok(value.map(|value| value.to_vec()))
    }

    pub(crate) fn records(&self, group: GroupId, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let find = |state: &State| {
            let found = state.groups.get(group)?.state.records.with_prefix(prefix);
            Some(found.map(|(key, value)| (key.to_vec(), value.to_vec())).collect())
        };
        self.shared.queue.read(find).ok_or(Error::UnknownGroup { group })
    }

    /// Enables the feature again if the identity file is older than the records, which earlier releases would misread.
    pub(super) fn restore_records_feature(&self) -> Result<()> {
        let has_records =
            |state: &State| state.groups.iter().any(|(_, group)| group.state.records.weight() > 0);
        match self.shared.queue.read(has_records).then(|| self.enable_feature(Feature::ApplicationRecords)) {
            // The next open or record tries again.
            None | Some(Err(Error::NoSpace { .. })) => Ok(()),
            Some(enabled) => enabled,
        }
    }

    /// Enables the format feature before the store's first record is queued. That cannot be undone, so a copy of the batch
    /// is validated first: a batch that is invalid or writes no record must leave the store readable by older releases.
    #[cold]
    pub(super) fn enable_records_for(&self, batch: &WriteBatch) -> Result<()> {
        failpoint!(RecordWithoutFeature, return Ok(()));
        let mut copy = batch.clone();
        let records = self.shared.queue.dry_run(|validation| self.validate(&mut copy, validation))?;
        if records.iter().any(|record| record.name.is_application()) {
            self.make_feature_durable(Feature::ApplicationRecords)?;
        }
        Ok(())
    }
}
