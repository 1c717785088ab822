//! Application records, as a read-only handle sees them.

use seawall_format::application::{Change, DELETE, PUT};
use seawall_format::record::Name;
use seawall_format::types::{GroupId, LogId};

use super::{DumpRecord, Proof, RawStore};
use crate::types::error::Result;

impl RawStore {
    pub(crate) fn record(&self, group: GroupId, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.known(group)?.records.get(key).map(|value| value.to_vec()))
    }

    pub(crate) fn group_records(&self, group: GroupId, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let found = self.known(group)?.records.with_prefix(prefix);
        Ok(found.map(|(key, value)| (key.to_vec(), value.to_vec())).collect())
    }
}

/// The index and term to list for a record. A put or delete is stored with an index that only encodes its kind.
pub(super) fn listed_id(name: &Name) -> LogId {
    if name.is_application() { LogId::default() } else { name.id }
}

impl DumpRecord {
    /// For a `put_record`, the key and the value. For a `delete_record`, the key and `None`. Returns `None` for other
    /// kinds, and if the payload is corrupt.
    #[must_use]
    pub fn application_record(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let id = match self.kind {
            _ if self.state == Proof::Damaged => return None,
            "put_record" => PUT,
            "delete_record" => DELETE,
            _ => return None,
        };
        let change = Change::decode(id, &self.data)?;
        Some((change.key, change.value))
    }
}
