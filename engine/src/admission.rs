//! Admission control: every limit and space rule that decides whether a batch may enter the commit queue.
//!
//! A batch that is admitted can always be written: the segments that it may need are already preallocated and open.
//! [`Admission`] is stored under the queue's mutex, because its counters change atomically with the queue. It never
//! blocks or calls the file system. When disk space is missing it returns a [`MissingSpace`] for the caller to resolve.

use seawall_format::space::{Content, Space};
use seawall_format::types::GroupId;

use crate::log::{Log, LogTail, Priority, Segments};
use crate::state::submit::{BatchSize, SubmittedGroups, ValidatedBatch, WriteBatch};
use crate::types::error::{Error, OverloadReason, Result};
use crate::types::options::Options;

mod losses;
mod space;

pub(crate) use losses::Losses;
pub(crate) use space::{Backlog, MissingSpace};

/// Payload bytes and entries that count against the in-flight limits.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

/// The limits, and the counters that are compared with them.
pub(crate) struct Admission {
    max_in_flight: Load,
    /// Admitted and not yet durable.
    in_flight: Load,
    /// Admitted and not yet written.
    unwritten: Content,
    /// The size of the state of all groups, which every segment's state header must hold.
    state_bytes: u64,
    /// The largest `state_bytes` since the open, if segments grow. Recovery then chooses its segment by that size.
    peak_state_bytes: Option<u64>,
    /// The capacity of the longest segment that this store may ever have.
    longest: Space,
    /// The capacity of the shortest preallocated segment.
    space: Space,
    /// The active segment as of the last write. More segments may have been preallocated since.
    tail: LogTail,
    /// The batch being admitted may need a reserve segment, so it must not share a frame with entries.
    needs_reserve: bool,
    /// An urgent batch took the segment that is kept for such batches. Ordinary entries must not use the rest of it.
    is_in_headroom: bool,
}

impl Admission {
    pub(crate) fn new(log: &Log, longest: Space, options: &Options) -> Self {
        let state_bytes = log.groups.iter().map(|(_, group)| group.weight()).sum();
        let tail = log.tail();
        let (bytes, entries) = (options.max_in_flight_bytes, options.max_in_flight_entries);
        Self {
            max_in_flight: Load { bytes, entries },
            in_flight: Load::default(),
            unwritten: Content::default(),
            state_bytes,
            peak_state_bytes: log.shape.grows().then_some(state_bytes),
            longest,
            space: Space::of(&log.shape, log.segments.catalog().policy.min_segment_len, longest.frame),
            tail,
            needs_reserve: false,
            is_in_headroom: false,
        }
    }

    /// Checks the in-flight limits, then disk space, for a batch whose first operation is on `group`.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        segments: &Segments,
        backlog: &impl Backlog,
        groups: &SubmittedGroups,
        group: GroupId,
        weight: &BatchSize,
    ) -> Result<Option<MissingSpace>> {
        let Content { payload: bytes, entries, .. } = weight.content;
        let (load, limit) = (self.in_flight, self.max_in_flight);
        // Control records may exceed the limits by a quarter, so that a flood of entries cannot block a vote. Application
        // records get only half of that, so that a flood of them cannot either.
        let extra = |max: u64| if weight.has_records { max / 8 } else { max / 4 };
        let widen = |max: u64| max.saturating_add(if weight.content.is_control() { extra(max) } else { 0 });
        let overloaded = |reason, until_admission| {
            metrics::counter!("rejected_requests_due_to_admission_control").increment(1);
            Err(Error::Overloaded { reason, in_flight: load.bytes, until_admission })
        };
        if load.bytes + bytes > widen(limit.bytes) && load.bytes > 0 {
            return overloaded(OverloadReason::Bytes, load.bytes + bytes - widen(limit.bytes));
        }
        if load.entries + entries > widen(limit.entries) && load.entries > 0 {
            return overloaded(OverloadReason::Entries, 1);
        }
        // One of several groups may use only half of the byte limit.
        let is_shared = groups.len() > 1 && entries > 0;
        let share = if is_shared { groups.get(group).map_or(0, |group| group.share) } else { 0 };
        if share > 0 && share + bytes > limit.bytes / 2 {
            return overloaded(OverloadReason::GroupShare, share + bytes - limit.bytes / 2);
        }
        if self.is_in_headroom && priority(weight) == Priority::Normal {
            return Ok(Some(MissingSpace::Headroom));
        }
        Ok(self.shortage(segments, backlog, &weight.content, weight.growth))
    }

    /// Checks that the state of all groups still fits a state header after it has grown by `growth` bytes.
    pub(crate) fn check_growth(&self, growth: i64) -> Result<()> {
        if growth <= 0 {
            return Ok(());
        }
        let state_bytes = self.state_bytes.saturating_add_signed(growth);
        check_state_size(state_bytes, &self.longest)?;
        failpoint!(StateOutgrowsReserve, return Ok(()));
        if state_bytes > self.space.state() {
            return Err(Error::NoSpace { doing: "enlarging the reserved segments for the groups' state" });
        }
        Ok(())
    }

    /// Like [`Admission::check_growth`], but assumes that the segments can grow to their full length.
    pub(crate) fn check_growth_limit(&self, growth: i64) -> Result<()> {
        check_state_size(self.state_bytes.saturating_add_signed(growth), &self.longest)
    }

    /// Whether the state of all groups has taken three quarters of its limit.
    pub(crate) fn is_state_nearly_full(&self) -> bool {
        self.state_bytes > self.longest.state() / 4 * 3
    }

    /// Counts a validated batch against the limits, until [`Admission::release`].
    #[inline(always)]
    pub(crate) fn charge(&mut self, groups: &mut SubmittedGroups, group: GroupId, draft: &ValidatedBatch) {
        self.state_bytes = self.state_bytes.checked_add_signed(draft.growth).expect("a size is not negative");
        self.peak_state_bytes = self.peak_state_bytes.map(|peak| peak.max(self.state_bytes));
        self.in_flight.bytes += draft.bytes;
        self.in_flight.entries += draft.entries;
        self.unwritten = self.unwritten.and(&draft.content());
        // The batch may have removed its first group.
        if let Some(group) = groups.get_mut(group) {
            group.share += draft.bytes;
        }
    }

    /// Returns the load of batches that have become durable.
    pub(crate) fn release(&mut self, groups: &mut SubmittedGroups, group: GroupId, load: Load) {
        self.in_flight.bytes = self.in_flight.bytes.checked_sub(load.bytes).expect("counted earlier");
        self.in_flight.entries = self.in_flight.entries.checked_sub(load.entries).expect("counted earlier");
        if let Some(group) = groups.get_mut(group) {
            // The group may have been removed and created again.
            group.share = group.share.saturating_sub(load.bytes);
        }
    }

    pub(crate) fn in_flight_bytes(&self) -> u64 {
        self.in_flight.bytes
    }
}

/// Refuses a batch that is too large for this store, whatever else is in flight.
#[inline]
pub(crate) fn check_size(batch: &WriteBatch, longest: &Space, options: &Options) -> Result<()> {
    let (weight, limit) = (batch.weight(), longest.record(options.max_entry_bytes.into()));
    if weight.has_records {
        batch.check_record_sizes()?;
    }
    if weight.largest > limit {
        let (size, what) = batch.largest();
        return Err(Error::TooLarge { what, size, limit });
    }
    if !longest.fits(&weight.content) {
        let (size, limit) = longest.excess(&weight.content);
        return Err(Error::TooLarge { what: "batch", size, limit });
    }
    Ok(())
}

/// Checks that the state of all groups fits the state header of the longest segment.
pub(crate) fn check_state_size(size: u64, longest: &Space) -> Result<()> {
    let limit = longest.state();
    if size > limit { Err(Error::StateFull { size, limit }) } else { Ok(()) }
}

/// Whether a batch may take the segment that is kept for urgent batches.
pub(crate) fn priority(weight: &BatchSize) -> Priority {
    if weight.is_urgent || weight.content.is_control() { Priority::Urgent } else { Priority::Normal }
}
