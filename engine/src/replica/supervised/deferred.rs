//! Writes that many groups make one after the other, and that need no fsync each.
//!
//! They are durable before any later write, and within 20 ms. A store with few groups, or without threads, makes them durable at once.

use std::time::Duration;

use seawall_format::types::{Entry, GroupId, Vote};

#[cfg(doc)]
use crate::Engine;
use crate::engine::RawEngine;
use crate::state::submit::WriteBatch;
use crate::types::error::Result;

/// Like [`Engine::create_group`].
pub fn create_group(engine: &RawEngine, group: GroupId) -> Result<()> {
    let mut batch = WriteBatch::new();
    batch.create_group(group);
    engine.await_or_defer(engine.write_timeout(batch, Duration::MAX)?)
}

/// Like [`Engine::create_new_group`].
pub fn create_new_group(engine: &RawEngine, group: GroupId) -> Result<()> {
    engine.await_or_defer(engine.write_timeout(engine.new_group_batch(group), Duration::MAX)?)
}

/// Like [`Engine::catch_up_encoded`].
pub fn catch_up<'a>(
    engine: &RawEngine,
    group: GroupId,
    committed: &[Entry],
    plain: &dyn Fn(usize) -> &'a [u8],
    vote: &dyn Fn(&Entry) -> Vote,
) -> Result<()> {
    engine
        .submit_catch_up(group, committed, plain, vote)?
        .map_or(Ok(()), |ticket| engine.await_or_defer(ticket))
}
