//! The history id, which distinguishes two clusters that were given the same cluster id.
//!
//! One node chooses the id, and the others take it from any peer. In a founded cluster, the founding chooses it. In any
//! other, the leader that wrote the committed entry at [`FIRST_ENTRY`] does, so there is never more than one. If that leader
//! fails at once, or the cluster is older than this mechanism, a later one chooses it after all members have reported having none.
//!
//! The id is an application record: eight little-endian bytes and, on a founder, eight more with the index of its first
//! membership entry.
//!
//! A replica that has left the others' history with only blank entries *retracts* its log. Until a snapshot has replaced that, its
//! record is [`DIVERGED`], followed by the others' id and the log's last index, or 0 while Raft may still be running. So an earlier release does not use the log either.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_format::checksum::mix;
use seawall_format::types::{Digest, GroupId, Identity, Index};

use crate::engine::RawEngine;
use crate::recovery::HISTORY_KEY;
use crate::state::submit::WriteBatch;
use crate::sync::{Mutex, lock};
use crate::types::error::Result;

/// The first leader's first entry. Both Raft libraries use index 1 for the initial membership.
pub(super) const FIRST_ENTRY: Index = Index(2);
/// The id of a replica that has committed entries which its peers do not have.
pub(super) const DIVERGED: u64 = 0;

#[derive(Default)]
pub(crate) struct History {
    /// The id that this handle has chosen or taken. It counts even if the disk has no room for the record yet.
    id: Mutex<Option<u64>>,
    is_on_runtime: AtomicBool,
}

impl History {
    /// Reports that the id may be adopted on a thread of an async runtime.
    pub(super) fn never_block(&self) {
        self.is_on_runtime.store(true, Ordering::Relaxed);
    }

    /// A hash of the store's id. A founding gives it to the history that it begins.
    pub(crate) fn id_of(identity: Identity) -> u64 {
        let hash = Digest::of(&[&identity.store[..], &identity.node.to_le_bytes()].concat());
        hash.0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)).max(DIVERGED + 1)
    }

    fn fields(engine: &RawEngine, group: GroupId) -> Vec<u64> {
        let value = engine.record(group, HISTORY_KEY).ok().flatten().unwrap_or_default();
        value.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
    }

    pub(super) fn founded_at(engine: &RawEngine, group: GroupId) -> Option<Index> {
        match Self::fields(engine, group)[..] {
            [id, index, ..] if id != DIVERGED => Some(Index(index)),
            _ => None,
        }
    }

    /// The recorded end of a log that is retracted.
    pub(super) fn retracted_to(engine: &RawEngine, group: GroupId) -> Option<u64> {
        match Self::fields(engine, group)[..] {
            [DIVERGED, _, last] => Some(last),
            _ => None,
        }
    }

    pub(super) fn id(&self, engine: &RawEngine, group: GroupId) -> Option<u64> {
        match (self.in_memory(), &Self::fields(engine, group)[..]) {
            (Some(DIVERGED), _) => Some(DIVERGED),
            (_, [DIVERGED, id, _]) => Some(*id),
            (in_memory, stored) => in_memory.or(stored.first().copied()),
        }
    }

    pub(super) fn in_memory(&self) -> Option<u64> {
        *lock(&self.id)
    }

    pub(super) fn has_diverged(&self, engine: &RawEngine, group: GroupId) -> bool {
        self.id(engine, group) == Some(DIVERGED)
    }

    /// Takes `offered` unless the replica has an id, and returns the id. Submits its record if that has not succeeded yet,
    /// which is then durable before any later entry.
    pub(super) fn adopt(&self, engine: &RawEngine, group: GroupId, offered: Option<u64>) -> Option<u64> {
        let stored = match Self::fields(engine, group)[..] {
            [DIVERGED, _, _] => return self.id(engine, group),
            ref fields => fields.first().copied(),
        };
        let id = {
            let mut own = lock(&self.id);
            *own = own.or(stored).or(offered.filter(|id| *id != DIVERGED));
            *own
        };
        if let Some(id) = id.filter(|_| id != stored)
            && let Err(e) = self.submit(engine, Self::batch(group, &[id]))
        {
            tracing::debug!(%e, "the history id will be stored later");
        }
        id
    }

    /// Returns the id. If the replica has none and `chooses`, it draws one.
    pub(super) fn settle(&self, engine: &RawEngine, group: GroupId, chooses: bool) -> Option<u64> {
        let draw = || {
            let open = mix(Self::id_of(engine.identity()), engine.timeline());
            Some(mix(open, engine.group(group).ok()?.incarnation.0).max(DIVERGED + 1))
        };
        let id = self.in_memory().or_else(|| chooses.then(draw)?)?;
        self.adopt(engine, group, Some(id))
    }

    pub(super) fn mark_diverged(&self, engine: &RawEngine, group: GroupId) {
        *lock(&self.id) = Some(DIVERGED);
        if let Err(e) = Self::store(engine, group, &[DIVERGED]) {
            tracing::warn!(%e, "the store could not record that its history has diverged");
        }
    }

    /// Ends a retraction. Durable on return.
    pub(super) fn resume(&self, engine: &RawEngine, group: GroupId) -> Result<()> {
        let Some(id) = self.id(engine, group) else { return Ok(()) };
        *lock(&self.id) = Some(id);
        Self::store(engine, group, &[id])
    }

    /// Writes the record. Durable on return.
    pub(crate) fn store(engine: &RawEngine, group: GroupId, fields: &[u64]) -> Result<()> {
        engine.await_durable(&engine.write_timeout(Self::batch(group, fields), Duration::MAX)?)
    }

    /// Submits records that are then durable before any later entry.
    pub(super) fn submit(&self, engine: &RawEngine, batch: WriteBatch) -> Result<()> {
        let ticket = engine.write(batch)?;
        if self.is_on_runtime.load(Ordering::Relaxed) && !engine.is_driven_by_caller() {
            ticket.defer();
            return Ok(());
        }
        engine.await_or_defer(ticket)
    }

    pub(super) fn batch(group: GroupId, fields: &[u64]) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put_record(
            group,
            HISTORY_KEY,
            fields.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>(),
        );
        batch
    }
}
