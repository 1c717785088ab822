//! The remedies that need neither a peer nor the Raft library.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use seawall_format::types::{Entry, GroupId, Index};

use super::{Change, Configuration, Supervised};
use crate::engine::{RawEngine, Stopwatch};
use crate::metadata::audit_log::TailDoubt;
use crate::replica::RawReplica;
use crate::state::submit::WriteBatch;
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

/// Copies are stored at once when this many bytes of them are waiting.
const MAX_COPY_BYTES: usize = 64 << 20;

/// Lets the groups that share a corrupt segment repair it together.
#[derive(Default)]
pub(super) struct SharedRepair {
    copies: Mutex<BTreeMap<(GroupId, Index), Entry>>,
    /// What the last local repair of the store has left. It is held during any repair of several groups.
    left: Mutex<BTreeSet<Lost>>,
}

impl SharedRepair {
    /// The corrupt entries of a group of which no copy is waiting to be stored.
    pub(super) fn wanted(&self, replica: &RawReplica) -> Vec<RangeInclusive<u64>> {
        let lost = replica.lost_entries();
        let copies = lock(&self.copies);
        let wanted = |mut range: RangeInclusive<u64>| {
            let last = *range.end();
            Some(range.find(|index| !copies.contains_key(&(replica.log, Index(*index))))?..=last)
        };
        lost.into_iter().filter_map(wanted).collect()
    }

    /// Keeps a peer's copies until all groups have theirs, or there are too many.
    pub(super) fn keep(&self, replica: &RawReplica, entries: Vec<Entry>) -> Result<()> {
        let mut copies = lock(&self.copies);
        copies.extend(entries.into_iter().map(|entry| ((replica.log, entry.id.index), entry)));
        let is_full = copies.values().map(|entry| entry.data.len()).sum::<usize>() >= MAX_COPY_BYTES;
        drop(copies);
        if is_full { self.store(&replica.engine) } else { Ok(()) }
    }

    /// Stores the copies of all groups. A group whose copy is refused is left to repair itself.
    fn store(&self, engine: &RawEngine) -> Result<()> {
        let _excludes_other_repairs = lock(&self.left);
        let mut copies = std::mem::take(&mut *lock(&self.copies));
        copies.retain(|(group, index), entry| {
            engine.entry_id(*group, *index).is_ok_and(|(id, _)| id == entry.id)
        });
        while !copies.is_empty() {
            match engine.repair_all(&Vec::from_iter(copies.iter().map(|((group, _), entry)| (*group, entry))))
            {
                Err(
                    Error::RepairMismatch { group: refused, .. } | Error::Conflict { group: refused, .. },
                ) if copies.keys().any(|(group, _)| *group == refused) => {
                    copies.retain(|(group, _), _| *group != refused);
                }
                repaired => return repaired.map(drop),
            }
        }
        Ok(())
    }
}

impl Supervised {
    /// Reports the result of `Remedy::ReadLog`, and an index that is known to be committed.
    pub fn on_log_read(&self, configurations: Vec<Configuration>, applied: u64) {
        configurations.last().inspect(|newest| self.warn_of_other_id(newest));
        let core = &mut lock(&self.state).core;
        core.raise_commit(applied);
        core.on_log_read(configurations);
    }

    /// Reports the last index that the durable snapshot covers, as a part of `Remedy::RepairLocally`.
    pub fn on_snapshot_read(&self, index: u64) {
        lock(&self.state).core.on_snapshot_read(index);
    }

    /// Repairs what needs no peer. The segments are examined once for all groups. Touches the disk.
    pub fn repair_locally(&self) -> Result<()> {
        let engine = &self.replica.engine;
        let mut left = lock(&self.store.repair.left);
        let lost = self.replica.lost();
        let is_new = |lost: &Lost| !left.contains(lost);
        let repaired = if lost.iter().any(is_new) {
            engine.repair_locally().map(|still_lost| {
                *left = still_lost.into_iter().filter(|_| !engine.is_low_on_space()).collect();
            })
        } else if lost.iter().all(|lost| matches!(lost, Lost::Entries { .. })) {
            engine.compact_corrupt_entries(self.replica.log)
        } else {
            Ok(())
        };
        if matches!(repaired, Err(Error::NoSpace { .. })) { Ok(()) } else { repaired }
    }

    /// Carries out `Remedy::Record`. Touches the disk.
    pub fn record(&self, change: Change) -> Result<()> {
        match change {
            Change::StoreCopies => self.store.repair.store(&self.replica.engine),
            Change::MarkRetractedEnd => self.mark_retracted_end(),
            Change::EndRetraction => self.replica.history.resume(&self.replica.engine, self.replica.log),
            Change::MakeStale => self.make_stale(),
            Change::MakeCurrent { generation } => self.make_current(generation),
        }
    }

    /// Lets the group store votes and entries although it is corrupt. That is safe for Raft, which needs only the ids of the
    /// corrupt entries, provided that a read of one does not end it.
    pub fn tolerate_damage(&self, is_tolerated: bool) {
        self.replica.engine.tolerate_damage(self.replica.log, is_tolerated);
    }

    /// Makes a wait that has no cut as its cause outlast a clean restart. Touches the disk.
    ///
    /// If the disk is full or has failed, the store's close does not count as clean.
    pub(super) fn record_wait(&self) {
        let engine = &self.replica.engine;
        let _excludes_confirmation = lock(&self.store.has_recorded_going_on);
        let is_due = engine.tail_doubt() != TailDoubt::Cut
            && self.with(|core, store| core.must_await_voters(store) || store.awaits_lost_commit());
        if is_due && let Err(error) = engine.record_possible_cut() {
            tracing::warn!(%error, "the wait for the peers will be recorded later");
        }
    }

    /// Ends the doubt after a crash for an application that starts Raft without waiting for a step. May touch the disk.
    pub(super) fn confirm_crashed_tail(&self) {
        let engine = &self.replica.engine;
        let _excludes_waits = lock(&self.store.has_recorded_going_on);
        let is_due = engine.tail_doubt() == TailDoubt::Crash && lock(&self.store.core).has_confirmed_all();
        if is_due && let Err(error) = engine.confirm_tail() {
            tracing::warn!(%error, "the end of the comparison with the peers will be recorded later");
        }
    }

    /// Whether the group's entries and its snapshot are durable.
    pub fn is_log_durable(&self) -> bool {
        self.replica.engine.is_log_durable(self.replica.log)
    }

    /// Makes the log durable, stores what the peers have shown to be committed, and records in the audit log what has become of a
    /// cut write. Call it before Raft starts. Touches the disk.
    pub fn record_start(&self) -> Result<()> {
        let engine = &self.replica.engine;
        lock(&self.state).unattended = Some(Stopwatch::start());
        self.log_unheard();
        let status = engine.group(self.replica.log)?;
        // A catch-up may have deferred its fsync, and Raft acknowledges the log that it starts with without another write.
        if !self.is_log_durable() {
            engine.sync_submitted()?;
        }
        let commit = Index(lock(&self.state).core.raise_commit(0)).min(status.last.index);
        if commit > status.commit.max(status.purged.index) {
            let mut batch = WriteBatch::new();
            batch.commit(self.replica.log, commit);
            engine.write_timeout(batch, Duration::MAX)?.defer();
        }
        if !status.recovering {
            engine.release_guard()?;
        }
        let mut has_recorded = lock(&self.store.has_recorded_going_on);
        let went_on = lock(&self.store.core).went_on.clone();
        if let Some((group, absent)) = went_on.filter(|_| !*has_recorded) {
            engine.record_unconfirmed_start(group, &absent)?;
            *has_recorded = true;
        }
        let has_confirmed_all = lock(&self.store.core).has_confirmed_all();
        if has_confirmed_all { engine.confirm_tail() } else { Ok(()) }
    }
}
