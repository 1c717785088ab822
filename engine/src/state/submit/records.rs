//! The limits on application records, and the validation of a change to one.

use std::sync::Arc;

use seawall_format::application::Change;
use seawall_format::record::{Kind, Name, Record};
use seawall_format::types::{GroupId, LeaderTag, LogId};

use super::{BatchValidation, Op, RecordLookup, UndoEntry, WriteBatch};
use crate::types::error::{Error, GROUP_RECORDS, RECORD_KEY, RECORD_VALUE, Result};

/// The maximum length of an [application record](WriteBatch::put_record)'s key.
pub const MAX_RECORD_KEY_BYTES: u64 = 256;
/// The maximum length of an [application record](WriteBatch::put_record)'s value.
pub const MAX_RECORD_VALUE_BYTES: u64 = 16 << 10;
/// The maximum size of one group's [application records](WriteBatch::put_record). Each counts as its key and value plus
/// 20 bytes.
pub const MAX_GROUP_RECORD_BYTES: u64 = 64 << 10;

/// A change to an application record, encoded as it will be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedChange {
    id: LogId,
    pub(super) payload: Arc<[u8]>,
}

impl EncodedChange {
    pub(crate) fn new(key: &[u8], value: Option<&[u8]>) -> Self {
        let (id, payload) = Change::new(key, value).encode();
        Self { id, payload }
    }

    pub(super) fn decode(&self) -> Change<'_> {
        Change::decode(self.id, &self.payload).expect("`new` encoded it")
    }
}

fn check_limit(what: &'static str, size: u64, limit: u64) -> Result<()> {
    if size > limit { Err(Error::TooLarge { what, size, limit }) } else { Ok(()) }
}

impl WriteBatch {
    /// Refuses a key or a value that is too long.
    pub(crate) fn check_record_sizes(&self) -> Result<()> {
        for (_, op) in self.ops() {
            let Op::Record(encoded) = op else { continue };
            let Change { key, value, .. } = encoded.decode();
            check_limit(RECORD_KEY, key.len() as u64, MAX_RECORD_KEY_BYTES)?;
            check_limit(RECORD_VALUE, value.map_or(0, <[u8]>::len) as u64, MAX_RECORD_VALUE_BYTES)?;
        }
        Ok(())
    }
}

impl<P: RecordLookup> BatchValidation<'_, P> {
    /// Sets or deletes an application record. The undo log keeps only the previous value, not a copy of the map.
    pub(super) fn change_record(&mut self, group: GroupId, encoded: &EncodedChange) -> Result<()> {
        let state = &mut self.groups.get_mut(group).ok_or(Error::UnknownGroup { group })?.state;
        let change = encoded.decode();
        let stored = Change::new(change.key, state.records.get(change.key).map(|value| &value[..]));
        if stored == change {
            return Ok(());
        }
        let growth = change.weight().cast_signed() - stored.weight().cast_signed();
        if growth > 0 {
            check_limit(
                GROUP_RECORDS,
                state.records.weight() + growth.cast_unsigned(),
                MAX_GROUP_RECORD_BYTES,
            )?;
        }
        let old = state.records.apply(change);
        let (incarnation, leader) = (state.incarnation, LeaderTag::NONE);
        let name = Name { kind: Kind::Vote, group, incarnation, id: encoded.id, leader };
        self.next = self.next.next();
        self.draft.growth += growth;
        self.draft.push_control(
            Record { name, data: encoded.payload.clone() },
            UndoEntry::Record(change.key.into(), old),
        );
        Ok(())
    }
}
