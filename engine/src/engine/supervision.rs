//! What the supervisor of a group needs from the store, beyond the public methods. `crate::replica` is the only caller.

use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_format::record::Kind;
use seawall_format::timeline::Lineage;
use seawall_format::types::{Digest, GroupId, Incarnation, Index, LogId, Position};

use super::RawEngine;
use crate::commit::{RawTicket, State};
use crate::failpoints::capacity;
use crate::metadata::audit_log::{Act, CRASH_UNCONFIRMED, CUT_CONFIRMED, CUT_POSSIBLE, Event, TailDoubt};
use crate::metadata::peer_files::PeerFiles;
use crate::recovery::HISTORY_KEY;
use crate::snapshot::wire;
use crate::state::generation::GENERATION_KEY;
use crate::state::submit::WriteBatch;
use crate::sync::{MutexGuard, lock};
use crate::types::error::{Error, Result};
use crate::types::options::Driver;
use crate::types::report::Lost;
use crate::vfs::DynVfs;

/// The scrub rate of a supervised store that has none of its own, in bytes per second.
const SCRUB_RATE: u64 = 1 << 20;
/// Its pause between passes. A pass over many small groups reads few bytes, but makes several system calls for each group.
const SCRUB_REST_PER_GROUP: Duration = Duration::from_millis(250);
/// Up to this many groups, an fsync for each is affordable.
const FEW_GROUPS: usize = 16;
/// The smallest snapshot takes some blocks for its directory, its manifest and its chunks.
const MIN_SNAPSHOT_BYTES: u64 = 32 << 10;

/// What a supervisor reads about a group in each step.
pub(crate) struct Vitals {
    pub incarnation: Incarnation,
    pub term: u64,
    pub commit: u64,
    pub purged: u64,
    pub last: LogId,
    pub history: Option<u64>,
    pub generation: Option<Arc<[u8]>>,
    pub is_recovering: bool,
    pub is_poisoned: bool,
    pub lost: Vec<Lost>,
}

fn lost_in(state: &State, log: GroupId, snapshots: GroupId) -> Vec<Lost> {
    if state.losses.all().is_empty() {
        return Vec::new();
    }
    state.losses.of(log).chain(state.losses.of(snapshots).filter(|_| snapshots != log)).cloned().collect()
}

impl RawEngine {
    /// The state that the supervisors of all groups share.
    pub(crate) fn supervision<T: Any + Send + Sync>(&self, create: impl FnOnce() -> T) -> Arc<T> {
        let shared = lock(&self.supervision).get_or_insert_with(|| Arc::new(create())).clone();
        shared.downcast().expect("it has one type")
    }

    pub(crate) fn vitals(&self, log: GroupId, snapshots: GroupId) -> Result<Vitals> {
        let read = |state: &State| {
            let group = &state.groups.get(log)?.state;
            let history = group.records.get(HISTORY_KEY).and_then(|value| value.first_chunk());
            Some(Vitals {
                incarnation: group.incarnation,
                term: group.vote.as_ref().map_or(0, |(_, vote)| vote.key.term.0),
                commit: group.commit.0,
                purged: group.purged.index.0,
                last: group.last,
                history: history.map(|bytes| u64::from_le_bytes(*bytes)),
                generation: group.records.get(GENERATION_KEY).cloned(),
                is_recovering: self.replacement.is_some() && group.vote.is_none(),
                is_poisoned: state.poison.is_some(),
                lost: lost_in(state, log, snapshots),
            })
        };
        self.shared.queue.read(read).ok_or(Error::UnknownGroup { group: log })
    }

    pub(crate) fn lost_of(&self, log: GroupId, snapshots: GroupId) -> Vec<Lost> {
        self.shared.queue.read(|state| lost_in(state, log, snapshots))
    }

    pub(crate) fn tolerate_damage(&self, group: GroupId, is_tolerated: bool) {
        self.shared.queue.update_losses(|losses, _, _| losses.tolerate(group, is_tolerated));
    }

    /// Waits until all that has been submitted is durable.
    pub(crate) fn sync_submitted(&self) -> Result<()> {
        self.await_durable(&self.write_timeout(WriteBatch::new(), Duration::MAX)?)
    }

    /// Whether a group exists, and its entries and the snapshot that they continue are durable.
    pub(crate) fn is_log_durable(&self, group: GroupId) -> bool {
        self.shared.queue.read(|state| {
            let durable = state.frames.durable;
            state.groups.get(group).is_some_and(|group| {
                group.durable_last(durable) == group.state.last.index
                    && group.state.snapshot.is_none_or(|(position, _)| position <= durable)
            })
        })
    }

    pub(crate) fn is_driven_by_caller(&self) -> bool {
        self.shared.options.driver == Driver::Caller
    }

    pub(crate) fn is_state_nearly_full(&self) -> bool {
        self.shared.queue.read(|state| state.admission.is_state_nearly_full())
    }

    pub(crate) fn has_few_groups(&self) -> bool {
        self.shared.queue.read(|state| state.groups.len()) <= capacity("few groups", 0..=FEW_GROUPS)
    }

    /// Waits for a write, unless it can share its fsync with the same write of many other groups.
    pub(crate) fn await_or_defer(&self, ticket: RawTicket) -> Result<()> {
        if self.is_driven_by_caller() || self.has_few_groups() {
            return self.await_durable(&ticket);
        }
        ticket.defer();
        Ok(())
    }

    /// Extends the scrub to the active segment's frames, and keeps space for the snapshot that a full disk will need.
    pub(crate) fn set_supervised(&self) {
        self.shared.is_supervised.store(true, Ordering::Relaxed);
        self.shared.segments.headroom.set_min_estimate(MIN_SNAPSHOT_BYTES);
    }

    pub(crate) fn is_replacement(&self) -> bool {
        self.replacement.is_some()
    }

    pub(crate) fn is_automatic(&self) -> bool {
        self.is_automatic
    }

    pub(crate) fn is_of_this_open(&self, incarnation: Incarnation) -> bool {
        incarnation.0 > self.opened_at.0
    }

    /// The groups in which this node may have dealt with another.
    pub(crate) fn used_groups(&self, counts_recovering: bool) -> Vec<u64> {
        let is_used =
            |it: Vitals| it.term > 0 || it.last.index.0 > 1 || (counts_recovering && it.is_recovering);
        let groups = self.groups().into_iter().filter(|id| self.vitals(*id, *id).is_ok_and(is_used));
        groups.map(|id| id.0).collect()
    }

    pub(crate) fn lineage(&self) -> Lineage {
        self.shared.segments.catalog().lineage.without_segments()
    }

    /// The random id of this open.
    pub(crate) fn timeline(&self) -> u64 {
        self.shared.segments.catalog().lineage.timeline(self.epoch).expect("the open has a timeline").id
    }

    pub(crate) fn watermark(&self) -> Position {
        self.shared.queue.read(State::watermark)
    }

    pub(crate) fn peer_files(&self) -> MutexGuard<'_, PeerFiles> {
        lock(&self.peer_files)
    }

    /// An error does not poison the handle, because no acknowledgement depends on these files.
    pub(crate) fn update_peer_files(
        &self,
        update: impl FnOnce(&DynVfs, &mut PeerFiles) -> Result<()>,
    ) -> Result<()> {
        let _metadata = self.shared.store_lock.guard_metadata();
        self.shared.check_writable()?;
        update(&self.shared.segments.vfs, &mut self.peer_files())
    }

    pub(crate) fn is_supervised(&self) -> bool {
        self.shared.is_supervised.load(Ordering::Relaxed)
    }

    /// Whether the index shows that none of these entries changes the membership. The kind of a lost entry may be a guess.
    pub(crate) fn has_only_commands(&self, group: GroupId, range: RangeInclusive<u64>) -> bool {
        let (mut next, last) = range.into_inner();
        let is_in_range = |lost: &Lost| matches!(lost, Lost::Entries { from, .. } if from.0 <= last);
        if self.lost_of(group, group).iter().any(is_in_range) {
            return false;
        }
        while next <= last {
            let index = &self.shared.segments.catalog().index;
            if index.locate(group, Index(next)).is_none_or(|found| found.name().kind != Kind::Command) {
                return false;
            }
            next = index.end_of_run(group, Index(next)).map_or(next, |end| end.0) + 1;
        }
        true
    }

    /// The doubt from this open or an earlier one, until all groups have compared their logs with their peers'.
    pub(crate) fn tail_doubt(&self) -> TailDoubt {
        let has_crashed = self.has_unconfirmed_crash.load(Ordering::Relaxed);
        self.shared.audit_log.tail_doubt().max(if has_crashed { TailDoubt::Crash } else { TailDoubt::None })
    }

    /// Makes this store count as crashed, because it is a copy of one that may have.
    pub(crate) fn inherit_crash(&self) {
        self.has_unconfirmed_crash.store(true, Ordering::Relaxed);
    }

    /// A node crashes, and a tool or a start that fails closes its store before a supervisor has called the peers. The next
    /// open finds a closed store, so only this record makes it ask them for a last write that was destroyed.
    pub(super) fn record_unconfirmed_crash(&self) -> Result<()> {
        if self.tail_doubt() > self.shared.audit_log.tail_doubt() && self.has_had_supervisor() {
            self.shared.audit_log.note(Event::new(Act::Cut, CRASH_UNCONFIRMED, 0..0))?;
        }
        Ok(())
    }

    /// Release 8781872 has left only the groups' history ids.
    fn has_had_supervisor(&self) -> bool {
        let has_history = |id| self.vitals(id, id).is_ok_and(|group| group.history.is_some());
        let has_met_peers = !self.peer_files().stores.content.is_empty();
        self.is_supervised() || has_met_peers || self.groups().into_iter().any(has_history)
    }

    pub(crate) fn record_possible_cut(&self) -> Result<()> {
        self.audit(Event::new(Act::Cut, CUT_POSSIBLE, 0..0))
    }

    pub(crate) fn confirm_tail(&self) -> Result<()> {
        if self.shared.audit_log.tail_doubt() != TailDoubt::None {
            self.audit(Event::new(Act::Mended, CUT_CONFIRMED, 0..0))?;
        }
        self.has_unconfirmed_crash.store(false, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn record_unconfirmed_start(&self, group: GroupId, absent: &[u64]) -> Result<()> {
        let text = format!(
            "group {group} went on without comparing its log with nodes {absent:?}, and other groups may follow; if the cut \
             write was acknowledged, it may be lost"
        );
        self.audit(Event { group, ..Event::new(Act::Cut, text, 0..0) })
    }

    fn audit(&self, event: Event) -> Result<()> {
        self.shared.check_writable()?;
        self.shared.audit_log.note(event).inspect_err(|e| self.shared.poison_on(e))
    }

    /// Starts the scrub and the stall watchdog. All groups share them, so only the first call has an effect.
    pub(crate) fn watch(
        &self,
        stall_timeout: Duration,
        on_stall: Box<dyn FnOnce(Duration) + Send>,
    ) -> Result<()> {
        if self.shared.options.driver == Driver::Caller || self.is_watched.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        self.scrub_in_background(SCRUB_RATE, SCRUB_REST_PER_GROUP)?;
        self.abandon_on_stall(stall_timeout, on_stall)
    }

    /// Does about a second's share of the scrub, unless a thread does that.
    pub(crate) fn scrub_unless_threaded(&self) {
        if self.shared.options.driver == Driver::Caller
            && let Err(e) = self.scrub(SCRUB_RATE)
        {
            tracing::warn!(%e, "a scrub failed");
        }
    }

    /// The first error, if the handle is poisoned. This does not touch the disk.
    pub(crate) fn poison(&self) -> Option<String> {
        self.shared.queue.read(|state| state.poison.clone())
    }

    pub(crate) fn snapshots_without_space(&self) -> usize {
        self.snapshots_without_space.load(Ordering::Relaxed)
    }

    /// Without its identity file, the store would not open again.
    pub(crate) fn restore_identity(&self) -> Result<()> {
        let store_lock = &self.shared.store_lock;
        let _metadata = store_lock.guard_metadata();
        let is_restored = self.shared.check_writable().is_ok()
            && store_lock.restore_identity().inspect_err(|e| self.shared.poison_on(e))?;
        if is_restored { self.audit(Event::new(Act::Mended, "IDENTITY: from memory", 0..0)) } else { Ok(()) }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.shared.store_lock.is_removed()
    }

    /// The bytes of all entries that are not compacted.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.shared.segments.catalog().index.live_bytes()
    }

    /// Like [`Engine::repair_chunk`](crate::Engine::repair_chunk), for a chunk as [`SnapshotSender::chunk`](crate::SnapshotSender::chunk) returns it.
    pub(crate) fn repair_sent_chunk(&self, group: GroupId, sent: &[u8]) -> Result<bool> {
        let reader = self.shared.open_snapshot(group)?;
        let listed = |hash: Digest| reader.chunks().iter().find(|part| part.hash == hash).copied();
        let raw = wire::raw_chunk(sent, listed).map_err(|refusal| Error::Transfer { group, refusal })?;
        self.repair_chunk(group, &raw)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;
    use crate::{CreateOptions, Engine, Entry, Options};

    #[test]
    fn a_log_is_not_durable_before_its_snapshot_and_its_entries() {
        let vfs = MemVfs::new();
        let group = GroupId(1);
        Engine::create_in(&vfs, &CreateOptions::new(1, 1)).unwrap();
        let (engine, _) =
            Engine::open_in(vfs, Options { driver: Driver::Caller, ..Options::default() }).unwrap();
        assert!(!engine.raw.is_log_durable(group));
        engine.create_group(group).unwrap();
        let mut snapshot = WriteBatch::new();
        snapshot.external_snapshot(group, LogId::new(5, 1), Digest([1; 32])).compact_prefix(group, Index(5));
        let mut entry = WriteBatch::new();
        entry.append(group, Entry::command(6, 1, *b"six"));
        for batch in [snapshot, entry] {
            engine.write(batch).unwrap().defer();
            assert!(!engine.raw.is_log_durable(group));
            engine.raw.sync_submitted().unwrap();
            assert!(engine.raw.is_log_durable(group));
        }
    }
}
