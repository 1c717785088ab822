//! Remembers across compactions that a group's membership has never changed.
//!
//! A leader of raft-rs may commit with the previous membership, which no snapshot records. Half of the voters can prove an entry
//! uncommitted only if there was none. The record holds the id of the last compacted entry, so any other compaction voids it.

use seawall_format::types::{GroupId, Index, LogId};

use crate::engine::RawEngine;
use crate::state::submit::WriteBatch;
use crate::types::error::Result;

/// The index of the first membership.
pub const INDEX: u64 = 1;
const KEY: &[u8] = b"seawall/history/first-members";

fn encode(id: LogId) -> Vec<u8> {
    [id.index.0.to_le_bytes(), id.term.0.to_le_bytes()].concat()
}

/// Whether a group of a supervised store is known to have its first membership at an index.
pub fn hold_at(engine: &RawEngine, group: GroupId, index: u64) -> bool {
    let Ok(status) = engine.group(group) else { return false };
    let purged = status.purged;
    let is_recorded = || engine.record(group, KEY).is_ok_and(|value| value == Some(encode(purged)));
    engine.is_supervised()
        && (purged.index.0 <= INDEX || is_recorded())
        && engine.has_only_commands(group, purged.index.0.max(INDEX) + 1..=index)
}

/// Compacts the log up to an index at which the first membership [holds](hold_at), and records that. Durable on return.
pub fn compact(engine: &RawEngine, group: GroupId, upto: Index) -> Result<()> {
    let last = LogId { index: upto, term: engine.term(group, upto)? };
    let mut batch = WriteBatch::new();
    batch.compact_prefix(group, upto).put_record(group, KEY, encode(last));
    engine.await_durable(&engine.write(batch)?)
}
