//! Writes that many groups make one after the other, and that need no fsync each.
//!
//! They are durable before any later write, and within 20 ms if the store has threads. A store with few groups makes them durable at once.

use std::time::Duration;

use seawall_format::types::{Entry, GroupId, Vote};

#[cfg(doc)]
use crate::Engine;
use crate::engine::RawEngine;
use crate::state::submit::WriteBatch;
use crate::types::error::Result;

/// Whether the store has so many groups that they should share their fsyncs, even if each must then wait a little.
pub fn has_many_groups(engine: &RawEngine) -> bool {
    !engine.has_few_groups()
}

/// Like [`Engine::create_group`]. Without threads, it is durable on return.
pub fn create_group(engine: &RawEngine, group: GroupId) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.create_group(group);
    engine.await_or_defer(engine.write_timeout(batch, Duration::MAX)?)
}

/// Like [`Engine::create_new_group`]. Without threads, it is durable on return.
pub fn create_new_group(engine: &RawEngine, group: GroupId) -> Result<()> {
    engine.await_or_defer(engine.write_timeout(engine.new_group_batch(group), Duration::MAX)?)
}

/// Like [`Engine::catch_up_encoded`]. Without threads, it is durable on return.
pub fn catch_up<'a>(
    engine: &RawEngine,
    group: GroupId,
    committed: &[Entry],
    plain: &dyn Fn(usize) -> &'a [u8],
    vote: &dyn Fn(&Entry) -> Vote,
) -> Result<()> {
    let ticket = engine.submit_catch_up(group, committed, plain, vote)?;
    ticket.map_or(Ok(()), |ticket| engine.await_or_defer(ticket))
}

/// Like [`catch_up`], but also defers without threads. The caller makes the log durable, with a blocking call, before Raft starts.
pub fn catch_up_before_start<'a>(
    engine: &RawEngine,
    group: GroupId,
    committed: &[Entry],
    plain: &dyn Fn(usize) -> &'a [u8],
    vote: &dyn Fn(&Entry) -> Vote,
) -> Result<()> {
    let Some(ticket) = engine.submit_catch_up(group, committed, plain, vote)? else { return Ok(()) };
    if engine.has_few_groups() {
        return engine.await_durable(&ticket);
    }
    ticket.defer();
    Ok(())
}
