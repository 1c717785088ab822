//! The record that says how a group's log is encoded, so that it is never opened with another codec or kind of node id.
//!
//! A log with the default codec and `u64` node ids has no such record, and stays readable by releases without records.

use std::time::Duration;

use seawall::vfs::Vfs;
use seawall::{Entry, Error, Index, Result, WriteBatch};

use super::vote::real_vote;
use super::{Group, Id};
use crate::entries::Types;

const KEY: &str = "seawall/openraft/encoding";
const MAX_CODEC_ID_BYTES: usize = 128;

/// The record's value. It is part of the stored format, and also appears in errors.
fn describe(codec: Option<&str>, u64_ids: bool) -> String {
    let codec = codec.map_or_else(|| "the default codec".to_owned(), |id| format!("codec \"{id}\""));
    format!("{codec} and {} node ids", if u64_ids { "u64" } else { "serialized" })
}

impl<V: Vfs> Group<V> {
    /// The entry with which to try a codec's key. A repair under a wrong key would leave a log that no key can read.
    pub(crate) fn last_intact_entry(&self) -> Result<Option<Entry>> {
        let status = self.engine.group(self.id)?;
        let mut index = status.last.index;
        while index >= status.first {
            match self.engine.read_present(self.id, index..index.next(), u64::MAX) {
                Err(Error::Damaged { .. }) => {}
                read => return Ok(read.unwrap_or_default().pop()),
            }
            // These ranges have openraft's indexes, which are one lower than the engine's.
            let lost = self.lost_entries().into_iter().find(|range| range.contains(&(index.0 - 1)));
            index = Index(lost.map_or(index.0 - 1, |range| range.start));
        }
        Ok(None)
    }

    /// Whether only the custom codec decodes the last entry, so that a salvage must have lost the record.
    fn is_codec_evident<T: Types>(&self) -> Result<bool> {
        let is_evident = |entry: Entry| {
            self.decode_with::<T>(None, Id::of(&entry), &entry.data).is_err()
                && self.decode::<T>(&entry).is_ok()
        };
        Ok(!self.node_ids.in_records && self.last_intact_entry()?.is_some_and(is_evident))
    }

    /// Fails, without a write, if the log has another encoding. Stores the encoding of a log that is empty or has lost it.
    pub(crate) fn check_encoding<T: Types>(&self, codec: Option<&str>) -> Result<()> {
        if codec.is_some_and(|id| !(1..=MAX_CODEC_ID_BYTES).contains(&id.len())) {
            return Err(Error::InvalidOption { option: "codec", why: "must have an id of 1 to 128 bytes" });
        }
        let (offered, default) = (describe(codec, !self.node_ids.in_records), describe(None, true));
        let status = self.engine.group(self.id)?;
        let is_empty = real_vote(&status).is_none() && status.last.index == Index(0);
        let stored = match self.engine.record(self.id, KEY)? {
            Some(stored) => String::from_utf8_lossy(&stored).into_owned(),
            None if offered != default && (is_empty || self.is_codec_evident::<T>()?) => {
                let mut batch = WriteBatch::new();
                batch.put_record(self.id, KEY, offered);
                // It is durable before anything that depends on it.
                return self.engine.write_timeout(batch, Duration::MAX).map(drop);
            }
            None => default,
        };
        if stored == offered { Ok(()) } else { Err(Error::WrongEncoding { group: self.id, stored, offered }) }
    }
}
