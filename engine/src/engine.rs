//! [`Engine`], the writable handle of a store: create, open, write, inspect and close.
//!
//! An accepted write is readable at once, and durable when its ticket reports it. A rejected write changes nothing. The
//! rules for a valid batch are in `submit`, group commit is in `commit`, and the files are managed by `log`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::time::{Duration, Instant};

use crate::commit::{Flush, Front, Lack, Shared, Ticket};
use crate::error::{Error, OverloadReason, Result};
use crate::facts::gather;
use crate::identity;
use crate::log::Priority;
use crate::log::spares::{self, SHARED_BLOCKS};
use crate::mirror::Tended;
use crate::options::{CreateOptions, Driver, Options};
use crate::planted::Bug;
use crate::recovery::{self, Recovered};
use crate::report::{Lost, Misread, RecoveryReport};
use crate::segment::Seal;
use crate::space::{Content, Space};
use crate::status::{GroupStatus, Status};
use crate::submit::{Op, SubmittedGroup, Weight, WriteBatch, examine};
use crate::sync::{Mutex, MutexGuard};
use crate::types::{
    Digest, Entry, Epoch, GroupId, Identity, Index, LogId, Outcome, Position, SegmentId, Shape,
    SnapshotOwner, SnapshotPointer, Vote,
};
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

mod backup;
mod builder;
mod claim;
mod damage;
mod features;
mod mirror;
mod pinned;
mod reads;
mod repair;
mod replacement;
mod restore;
mod snapshots;
mod space;
mod submitted;
mod transfer;

pub use builder::Builder;
pub use claim::Claim;
pub use damage::Scrubbed;
pub use snapshots::SnapshotWriter;
use submitted::Written;
pub use transfer::{Received, SnapshotReceiver, SnapshotSender};

/// A store that is open for writing: one write-ahead log and one snapshot store, shared by any number of Raft groups.
///
/// Share the handle between threads by reference or in an `Arc`. The first failed write or fsync *poisons* it: all later
/// writes fail with [`Error::Poisoned`] until the store is reopened.
pub struct Engine<V: Vfs = OsVfs> {
    shared: Arc<Shared<V>>,
    shape: Shape,
    epoch: Epoch,
    /// The bits of the store's format features.
    features: AtomicU32,
    /// Where the last scrub stopped. The lock is held for the duration of a scrub.
    scrubbed: Mutex<Option<damage::Scrub>>,
    /// Corrupt entries that a read has found and the next scrub has yet to report.
    found_by_reads: Mutex<BTreeMap<(GroupId, Index), Lost>>,
    /// The number of unfinished snapshot writers.
    writers: Arc<AtomicUsize>,
    transfers: transfer::Transfers<V>,
    claims: claim::Claims,
    /// Set if this store replaces a lost one.
    replacement: Option<replacement::Replacement>,
    mirror: Option<Arc<dyn Tended>>,
}

impl Engine<OsVfs> {
    /// Creates an empty store in a directory that is missing or empty. Durable on return.
    ///
    /// If the node had a store before, set [`CreateOptions::replacement`]. Otherwise it may vote twice in one term.
    pub fn create(dir: impl AsRef<Path>, options: &CreateOptions) -> Result<Identity> {
        Self::builder().create(dir, options)
    }

    /// Locks a store, runs crash recovery and opens it for writing. The recovered state is durable on return.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<(Self, RecoveryReport)> {
        match options.mirror.as_ref().map(|mirror| mirror.dir.clone()) {
            None => Self::open_in(OsVfs::at(dir), options),
            Some(second) => Self::open_both([dir.as_ref(), &second], options),
        }
    }
}

impl<V: Vfs> Engine<V> {
    /// Like [`Engine::create`], on any file system.
    ///
    /// The identity file is written under a temporary name, and renamed once the segments and the snapshot directory exist.
    /// That rename is the commit point: after an earlier crash, opening fails with [`Error::CreationIncomplete`].
    pub fn create_in(vfs: &V, options: &CreateOptions) -> Result<Identity> {
        Builder::default().create_in(vfs, options)
    }

    /// Like [`Engine::open`], on any file system.
    pub fn open_in(vfs: V, options: Options) -> Result<(Self, RecoveryReport)> {
        options.check()?;
        let _span = tracing::info_span!("open").entered();
        let (lock, found) = identity::lock(&vfs)?;
        Self::open_locked(vfs, lock, &found, options)
    }

    /// Opens a store whose identity file has already been locked and read.
    fn open_locked(
        vfs: V,
        lock: V::File,
        found: &identity::Identified,
        options: Options,
    ) -> Result<(Self, RecoveryReport)> {
        let shape = found.shape;
        options.check_expected(&shape.identity)?;
        let space = Space::of(&shape, shape.longest(), u64::from(options.max_batch_bytes));
        let (Recovered { log, mut report, blocking, usage }, suspects) = recovery::again_if_vanished(|| {
            let look = gather(&vfs, &shape, found.checksums())?;
            if look.facts.is_side {
                return Err(Error::OneSide);
            }
            if look.facts.is_backup {
                return Err(Error::IsBackup);
            }
            let mut verdict = recovery::decide::<V>(&look.facts, &shape)?;
            let state = verdict.state_weight();
            let misread = &mut verdict.report.misread;
            misread.extend(Misread::all(identity::NAME, &found.misread));
            let has_snapshots = look.facts.has_snapshots;
            let mut snapshots =
                recovery::check_snapshots(&vfs, &shape, &verdict.after, has_snapshots, misread)?;
            let suspects =
                recovery::check_suspects(&vfs, &look.facts, &shape, &verdict.after, &mut snapshots)?;
            let plan = recovery::accept(verdict, &look.facts, snapshots, &options)?;
            check_state(state, &space)?;
            let is_unshared = spares::unshare(&vfs, look.facts.spares.iter().map(|(name, _)| name.clone()));
            let mut recovered = recovery::apply(&vfs, (&lock, found), &look, plan, &options)?;
            recovered.report.caveat = (!is_unshared).then_some(SHARED_BLOCKS).or(recovered.report.caveat);
            Ok((recovered, suspects))
        })?;
        metrics::gauge!("commit_index_monotonic").set(1.0);
        metrics::counter!("seawall_invariant_violations").absolute(0);
        tracing::info!(epoch = report.epoch.0, position = report.position.0, "opened");
        let epoch = report.epoch;
        let mut front = Front::new(&log, &space);
        front.blocked = blocking;
        let shared = Arc::new(Shared::new(front, log, options, space, usage, lock));
        *crate::sync::lock(&shared.suspect_chunks) = suspects;
        shared.note_snapshot_sizes();
        shared.attend_reserve().inspect_err(|_| shared.shut())?;
        let caveat = shared.segments.vfs.caveat().map_err(Error::io("inspect", "the file system"))?;
        report.caveat = caveat.or(report.caveat);
        let (scrubbed, found_by_reads, writers, claims) = Default::default();
        let replacement = found.is_replacement.then(Mutex::default);
        let transfers = transfer::Transfers::new(&shared);
        let (features, mirror) = (found.features.into(), None);
        Ok((
            Self {
                shared,
                shape,
                epoch,
                features,
                scrubbed,
                found_by_reads,
                writers,
                transfers,
                claims,
                replacement,
                mirror,
            },
            report,
        ))
    }

    /// The cluster, node and unique id of this store.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.shape.identity
    }

    /// The epoch of this handle. It increases with every writable open.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Submits a batch without waiting for an fsync. It is readable on return, and durable when the ticket reports it.
    ///
    /// A batch that is invalid, too large or over the in-flight limit ([`Error::Overloaded`]) is rejected as a whole.
    pub fn write(&self, mut batch: WriteBatch) -> Result<Ticket<V>> {
        self.try_write(&mut batch)
    }

    /// Whether a batch is within the size limits. If not, writing it always fails with [`Error::TooLarge`].
    #[must_use]
    pub fn fits(&self, batch: &WriteBatch) -> bool {
        self.check_sizes(batch, batch.weight()).is_ok()
    }

    /// Combines [`Engine::write`] and [`Ticket::on_durable`], which is cheaper when many small batches are in flight.
    /// Returns the position of the batch's last record. The callback is not called if the batch is rejected.
    pub fn write_then(
        &self,
        mut batch: WriteBatch,
        callback: impl FnOnce(Outcome) + Send + 'static,
    ) -> Result<Position> {
        let front = self.submit(&mut batch)?;
        let position = front.submitted;
        self.shared.on_durable(front, position, callback, false);
        Ok(position)
    }

    /// Like [`Engine::write`], but waits up to `timeout` for the in-flight limit, and then fails with [`Error::TimedOut`].
    pub fn write_timeout(&self, mut batch: WriteBatch, timeout: Duration) -> Result<Ticket<V>> {
        // `None` if the deadline overflows, which means no timeout.
        let deadline = Instant::now().checked_add(timeout);
        loop {
            match self.try_write(&mut batch) {
                Err(Error::Overloaded { .. }) => {}
                other => return other,
            }
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Err(Error::TimedOut { waited: timeout });
            }
            self.shared.attend();
            let front = self.shared.front();
            if front.in_flight() > 0 {
                drop(self.shared.pause(front, left));
            } else {
                let last = front.submitted;
                drop(front);
                // The fsync may hang, so leave it to a background thread if there is one.
                let _ = match self.shared.options.driver {
                    Driver::Caller => Some(self.shared.wait(last)),
                    Driver::Threads => self.shared.wait_for(last, left.unwrap_or(Duration::MAX)),
                };
            }
        }
    }

    /// Submits the batch, or leaves it untouched if admission rejects it.
    fn try_write(&self, batch: &mut WriteBatch) -> Result<Ticket<V>> {
        let mut front = self.submit(batch)?;
        Ok(Ticket::new(self.shared.clone(), &mut front))
    }

    fn submit(&self, batch: &mut WriteBatch) -> Result<MutexGuard<'_, Front>> {
        let weight = batch.weight();
        self.check_sizes(batch, weight)?;
        let group = batch.ops().first().map(|(group, _)| *group).unwrap_or_default();
        let mut guard = self.admitted(group, weight)?;
        let front = &mut *guard;
        if self.replacement.is_some() {
            replacement::check_recovering::<V>(&front.groups, batch)?;
        }
        let written = Written { shared: &self.shared, frames: &front.frames };
        let Front { groups, draft, durable, submitted, .. } = front;
        let examined = examine::<V, _>(groups, &written, *durable, *submitted, batch, draft);
        examined.inspect_err(count_regression)?;
        if !front.blocked.is_empty() || front.draft.growth > 0 {
            let left = damage::still_lost::<V>(front).and_then(|left| self.check_state(front).map(|()| left));
            front.blocked = left.inspect_err(|_| front.draft.take_back(&mut front.groups))?;
        }
        self.shared.accept(front);
        Ok(guard)
    }

    fn check_sizes(&self, batch: &WriteBatch, weight: &Weight) -> Result<()> {
        let limit = self.shared.space.record(u64::from(self.shared.options.max_entry_bytes));
        if weight.largest > limit {
            let (size, what) = batch.largest();
            return Err(Error::TooLarge { what, size, limit });
        }
        let space = &self.shared.space;
        if !space.fits(&weight.content) {
            let (size, limit) = space.excess(&weight.content);
            return Err(Error::TooLarge { what: "batch", size, limit });
        }
        Ok(())
    }

    /// Admits a batch and returns the queue's lock. Fails at once on the in-flight limit, but waits, with the lock
    /// released, for segments to be preallocated.
    fn admitted(&self, group: GroupId, weight: &Weight) -> Result<MutexGuard<'_, Front>> {
        let mut weight = *weight;
        loop {
            let mut front = self.shared.front();
            let Some(lack) = self.admit(&mut front, group, &weight)? else { return Ok(front) };
            match (self.shared.make_room(front, lack, priority(&weight)), lack) {
                // `growth` is an upper bound: a long vote may only replace another. Check again after validation.
                (Err(Error::NoSpace { .. }), Lack::Floor(_)) if weight.growth > 0 => weight.growth = 0,
                (Err(Error::NoSpace { .. }), _) if self.try_end_stale_offers() => {}
                (made, _) => made?,
            }
        }
    }

    /// Checks the handle, the in-flight limits and the preallocated space, in this order. Returns the space that is
    /// missing.
    fn admit(&self, front: &mut Front, group: GroupId, weight: &Weight) -> Result<Option<Lack>> {
        if let Some(cause) = &front.poison {
            return Err(Error::Poisoned { cause: cause.clone() });
        }
        if front.closed {
            return Err(Error::Closed);
        }
        let Content { payload: bytes, entries, .. } = weight.content;
        let options = &self.shared.options;
        let reserve = if weight.content.is_control() { 4 } else { 0 };
        let widen = |limit: u64| limit.saturating_add(limit.checked_div(reserve).unwrap_or(0));
        let load = &front.load;
        let max = widen(options.max_in_flight_bytes);
        let overloaded = |reason, until_admission| {
            metrics::counter!("rejected_requests_due_to_admission_control").increment(1);
            Err(Error::Overloaded { reason, in_flight: load.bytes, until_admission })
        };
        if load.bytes + bytes > max && load.bytes > 0 {
            return overloaded(OverloadReason::Bytes, load.bytes + bytes - max);
        }
        if load.entries + entries > widen(options.max_in_flight_entries) && load.entries > 0 {
            return overloaded(OverloadReason::Entries, 1);
        }
        let several = front.groups.len() > 1 && entries > 0;
        let share = if several { front.groups.get(group).map_or(0, |line| line.share) } else { 0 };
        if share > 0 && share + bytes > options.max_in_flight_bytes / 2 {
            return overloaded(OverloadReason::GroupShare, share + bytes - options.max_in_flight_bytes / 2);
        }
        if front.is_in_headroom && priority(weight) == Priority::Normal {
            return Ok(Some(Lack::Headroom));
        }
        Ok(self.shared.missing_room(front, &weight.content, weight.growth))
    }

    /// Checks that the state of all groups still fits in the state header of a segment.
    fn check_state(&self, front: &Front) -> Result<()> {
        if front.draft.growth <= 0 {
            return Ok(());
        }
        let state = front.state.saturating_add_signed(front.draft.growth);
        check_state(state, &self.shared.space)?;
        if state > front.space.state() && !V::planted(Bug::StateOutgrowsReserve) {
            return Err(Error::NoSpace { doing: "enlarging the reserved segments for the groups' state" });
        }
        Ok(())
    }

    fn durably(&self, group: GroupId, op: Op) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.push(group, op);
        self.commit_batch(batch)
    }

    fn commit_batch(&self, batch: WriteBatch) -> Result<()> {
        self.await_durable(&self.write(batch)?)
    }

    fn await_durable(&self, ticket: &Ticket<V>) -> Result<()> {
        let outcome = ticket.wait();
        if outcome == Outcome::Durable {
            self.tidy(ticket.position());
            return Ok(());
        }
        let front = self.shared.front();
        let cause = front.poison.clone().unwrap_or_else(|| "the handle was closed".into());
        Err(Error::NotAcknowledged { outcome, cause })
    }

    /// Reclaims the space that an acknowledged batch has freed. An error here does not fail the batch: it poisons the
    /// handle, and the next call reports it. Replaced snapshots, which may have thousands of files, and segments freed by
    /// other batches are left to the background thread if there is one.
    fn tidy(&self, position: Position) {
        let durable = self.shared.front().durable;
        let (dead, retired, has_dropped) = {
            let catalog = self.shared.segments.catalog();
            (catalog.has_dead(durable), catalog.has_retired(durable), catalog.dropped == position)
        };
        let retired = retired && !self.shared.ask_for_upkeep();
        let dead =
            dead && (has_dropped || !(self.shared.ask_for_upkeep() || self.shared.segments.is_tended()));
        let recycled = if dead { self.shared.recycle() } else { Ok(()) };
        let dropped = recycled.and_then(|()| if retired { self.shared.drop_retired() } else { Ok(()) });
        if let Err(e) = dropped {
            self.shared.poison_on(&e);
            metrics::counter!("seawall_reclaim_failures").increment(1);
            tracing::warn!(%e, "failed to reclaim disk space");
        }
    }

    /// Creates a group. Durable on return. In a [replacement](CreateOptions::replacement), it starts out as recovering.
    pub fn create_group(&self, group: GroupId) -> Result<()> {
        self.durably(group, Op::Create)
    }

    /// Removes a group with its log, vote and snapshot. Durable on return.
    pub fn remove_group(&self, group: GroupId) -> Result<()> {
        self.durably(group, Op::Remove).inspect(|()| self.end_stale_offers())
    }

    /// Appends entries as one atomic batch: see [`WriteBatch::append`]. Durable on return.
    pub fn append(&self, group: GroupId, entries: &[Entry]) -> Result<()> {
        let mut batch = WriteBatch::with_capacity(entries.len());
        for entry in entries {
            batch.append(group, entry.clone());
        }
        self.commit_batch(batch)
    }

    /// Stores a vote: see [`WriteBatch::vote`]. Durable on return.
    pub fn save_vote(&self, group: GroupId, vote: Vote) -> Result<()> {
        self.durably(group, Op::Vote(vote.into()))
    }

    /// Advances the commit index. Durable on return.
    pub fn commit(&self, group: GroupId, index: Index) -> Result<()> {
        self.durably(group, Op::Commit(index))
    }

    /// Removes the entries at `from` and above, which must be uncommitted. Durable on return.
    pub fn truncate_suffix(&self, group: GroupId, from: Index) -> Result<()> {
        self.durably(group, Op::Truncate(from))
    }

    /// Removes the entries up to and including `upto`, which a snapshot must cover, and recycles the segments that are no
    /// longer needed. Durable on return.
    pub fn compact_prefix(&self, group: GroupId, upto: Index) -> Result<()> {
        let _span = tracing::debug_span!("compact", group = group.0, upto = upto.0).entered();
        self.durably(group, Op::Compact(upto))
    }

    /// Records a snapshot that the application stores itself, so that the log can be compacted. Durable on return.
    pub fn record_external_snapshot(&self, group: GroupId, id: LogId, digest: Digest) -> Result<()> {
        self.durably(group, Op::Snapshot(SnapshotPointer { id, owner: SnapshotOwner::External, digest }))
    }

    /// The ids of all groups, in ascending order.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = self.shared.front().groups.iter().map(|(id, _)| *id).collect();
        groups.sort_unstable();
        groups
    }

    /// The state of a group, including writes that are not durable yet.
    pub fn group(&self, group: GroupId) -> Result<GroupStatus> {
        let front = self.shared.front();
        let line = front.groups.get(group).ok_or(Error::UnknownGroup { group })?;
        Ok(self.group_status(&front, group, line))
    }

    fn group_status(&self, front: &Front, id: GroupId, line: &SubmittedGroup) -> GroupStatus {
        let g = &line.state;
        GroupStatus {
            incarnation: g.incarnation,
            first: g.first(),
            last: g.last,
            purged: g.purged,
            vote: g.vote.as_ref().map(|(_, v)| v.clone()),
            commit: g.commit,
            snapshot: g.snapshot.map(|(_, p)| p),
            durable_last: line.durable_last(front.durable),
            recovering: self.replacement.is_some() && g.vote.is_none(),
            lost: front.blocked.iter().filter(|lost| lost.group() == Some(id)).cloned().collect(),
        }
    }

    /// Writes all queued batches as one frame, which the caller must then sync. Returns `None` if nothing is queued or
    /// [`Options::max_syncs_in_flight`] flushes are already in progress.
    pub fn begin_flush(&self) -> Result<Option<Flush<V>>> {
        self.shared.begin()
    }

    /// Runs maintenance: recycles unused segments, refills the reserve, deletes unreferenced snapshots and, if no write is
    /// in flight, persists the durable watermark. With [`Driver::Caller`], it also does one segment rewrite if one is due,
    /// and one step of a mirror's repair or resync. [`Error::NoSpace`] changes nothing; an I/O error poisons the handle.
    pub fn maintain(&self) -> Result<()> {
        if let (Some(mirror), Driver::Caller) = (&self.mirror, self.shared.options.driver) {
            mirror.maintain();
        }
        self.end_stale_offers();
        self.try_recheck_snapshots();
        if self.shared.check_writable().is_ok() && !self.shared.segments.unshare() {
            tracing::warn!("{SHARED_BLOCKS}");
        }
        // Rewrite first, because that frees space on a full disk.
        let policy = self.shared.options.merge.filter(|_| self.shared.options.driver == Driver::Caller);
        let merged = policy.map_or(Ok(false), |policy| self.shared.merge(&policy));
        self.shared.maintain().and(merged.map(drop))
    }

    /// The current status of the store. This also works on a poisoned handle.
    #[must_use]
    pub fn status(&self) -> Status {
        let front = self.shared.front();
        let groups: Vec<_> =
            front.groups.iter().map(|(id, g)| (*id, self.group_status(&front, *id, g))).collect();
        let (segments, reserve) = {
            let catalog = self.shared.segments.catalog();
            (catalog.sealed.len() + 1, catalog.prepared().0)
        };
        let mut status = Status {
            identity: self.shape.identity,
            epoch: self.epoch,
            format: seawall_format::FORMAT_VERSION,
            unit: self.shape.unit,
            segment_bytes: self.shape.size,
            segments,
            reserve,
            merge: self.shared.merger.status(),
            submitted: front.submitted,
            durable: front.durable,
            in_flight_bytes: front.load.bytes,
            in_flight_age: front.frames.age(),
            stalled: self.shared.stalled(&front),
            removed: false,
            poison: front.poison.clone(),
            mirror: None,
            groups: BTreeMap::new(),
        };
        drop(front);
        // The system call and the sorting happen without the lock.
        status.removed = !self.shared.lock_is_named(identity::NAME);
        status.mirror = self.mirror.as_deref().map(Tended::status);
        status.groups = groups.into_iter().collect();
        status
    }

    /// Calls `callback` from a watchdog thread, once for each stall, with the duration of the stall so far.
    ///
    /// A stall is a write and fsync of a frame that takes `limit` or longer, or a batch that waits that long while
    /// preallocation makes no progress. `limit` is at least 1 ms, and time during which the process was paused does not
    /// count. A typical callback steps down as leader and calls [`Engine::abandon`]. It lives as long as the engine, so it
    /// must hold at most a `Weak` reference to it.
    ///
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn on_stall(&self, limit: Duration, callback: impl FnMut(Duration) + Send + 'static) -> Result<()> {
        self.shared.on_stall(limit, callback).map_err(Error::io("start", "the stall watchdog thread"))
    }

    /// Poisons the handle without waiting for the disk, which may never respond. Dropping the handle then does not block.
    ///
    /// Unacknowledged batches complete at once as `Unknown` or `NotDurable`, and writers that wait for space get an error.
    /// Only a thread that is stuck in a system call stays blocked. The store stays locked until that call returns and the
    /// last ticket is dropped, or until the process exits, so a late write cannot reach a reopened store.
    pub fn abandon(&self) {
        self.shared.abandon();
        self.mirror.as_deref().inspect(|mirror| mirror.abandon());
    }

    /// Calls [`Engine::abandon`] on the first [stall](Engine::on_stall) of `limit`, and then `callback` with its duration.
    ///
    /// The Raft library then sees a storage error and stops leading. The watchdog also covers [`Engine::close`]. It does
    /// not cover dropping the handle, which waits for the disk.
    ///
    /// # Errors
    /// Fails if the watchdog thread cannot be started.
    pub fn abandon_on_stall(
        &self,
        limit: Duration,
        callback: impl FnOnce(Duration) + Send + 'static,
    ) -> Result<()> {
        let (shared, mirror, mut callback) = (self.shared.clone(), self.mirror.clone(), Some(callback));
        self.on_stall(limit, move |since| {
            if let Some(callback) = callback.take() {
                shared.abandon();
                mirror.as_deref().inspect(|mirror| mirror.abandon());
                callback(since);
            }
        })
    }

    /// Makes all submitted writes durable, seals the active segment and releases the lock. After an error, the next open
    /// recovers the store as it does after a crash.
    pub fn close(self) -> Result<()> {
        // On a live handle, only `abandon` sets `closed`. In that case we must not wait for the disk.
        let (last, given_up) = {
            let front = self.shared.front();
            (front.submitted, front.closed)
        };
        if given_up || self.shared.wait(last) != Outcome::Durable || self.shared.log().in_doubt {
            if V::planted(Bug::CloseErrorLost) {
                return Ok(());
            }
            let front = self.shared.front();
            let cause = front.poison.clone().unwrap_or_else(|| "the handle was closed".into());
            return Err(Error::Poisoned { cause });
        }
        self.shared.drop_retired()?;
        self.shared.front().closed = true;
        let mut log = self.shared.log();
        log.seal(Seal::Closed, SegmentId(0))?;
        log.raise_high_water()?;
        drop(log);
        self.shared.trim()?;
        self.mirror.as_deref().inspect(|mirror| mirror.closed());
        Ok(())
    }
}

impl<V: Vfs> Drop for Engine<V> {
    fn drop(&mut self) {
        self.transfers.close();
        self.shared.shut();
        self.mirror.as_deref().inspect(|mirror| mirror.end());
    }
}

/// Whether a batch may use the segment that is reserved for urgent batches.
fn priority(weight: &Weight) -> Priority {
    if weight.is_urgent || weight.content.is_control() { Priority::Urgent } else { Priority::Normal }
}

/// Checks that `size` bytes of group state fit in the state header of a segment.
fn check_state(size: u64, space: &Space) -> Result<()> {
    let limit = space.state();
    if size > limit { Err(Error::StateFull { size, limit }) } else { Ok(()) }
}

/// Counts an attempt to lower the commit index, which means that the application has violated a Raft invariant.
fn count_regression(error: &Error) {
    if let Error::CommitOutOfRange { offered, present, .. } = error
        && offered < present
    {
        metrics::gauge!("commit_index_monotonic").set(0.0);
        metrics::counter!("seawall_invariant_violations").increment(1);
    }
}
