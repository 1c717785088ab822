//! The policy of the segment pool: how long the next segments are, and how many unused ones are kept.
//!
//! This module does no I/O and reads no clock. Its answers affect only speed and disk use, because the reserve and the
//! minimum segment size are enforced where spares are taken and replaced.
//!
//! Segments grow until rotations are rare and the live log takes only a few of them. A log that is compacted then reuses
//! the same files: the pool keeps as many dead segments as the log fills between two compactions.

use std::time::Duration;

use seawall_format::types::Shape;

use crate::types::options::{RESERVED_SEGMENTS, SEGMENTS_KEPT};

/// A reserve segment is at least `1 / RESERVE_SHARE` as long as a segment for entries. Its length limits the unsynced
/// bytes, because recovery must be able to copy them all into one reserve segment.
const RESERVE_SHARE: u64 = 8;
/// Segments grow until one holds this many frames, so that rotations do not reach the 99th percentile of latency,
const MIN_FRAMES: u64 = 192;
/// until it holds this many frames or bytes, so that they take little of the time,
const ENOUGH_FRAMES: u64 = 768;
const ENOUGH_BYTES: u64 = 4 << 20;
/// until the live log fits this many of them,
const LIVE_SEGMENTS: u64 = 4;
/// and until the state header takes at most this fraction of one.
const STATE_SHARE: u64 = 32;
/// A store is quiet after this multiple of its longest recent time between rotations,
const QUIET_GAPS: u32 = 3;
/// but at the latest after this multiple of [`MergePolicy::age`](crate::MergePolicy::age), which is a day by default.
const QUIET_AGES: u32 = 8640;
/// A store is idle after this multiple of that age without a write,
const IDLE_AGES: u32 = 3;
/// or with at most this many records in that time, if it is also quiet. A lease or a heartbeat then keeps no long segments.
pub(crate) const TRICKLE_RECORDS: u64 = 64;

/// How long the log has done little.
#[derive(Clone, Copy)]
pub(crate) struct Lull {
    pub since_write: Duration,
    /// The time in which it has written at most [`TRICKLE_RECORDS`].
    pub since_load: Duration,
    pub since_rotation: Duration,
}

/// The spares that the pool has, including the reserve.
#[derive(Clone, Copy)]
pub(super) struct Spares {
    pub count: usize,
    pub longest: u64,
}

/// A segment that entries have sealed.
#[derive(Clone, Copy)]
pub(crate) struct Filled {
    pub len: u64,
    pub used: u64,
    pub frames: u64,
    /// The length of its header and state header.
    pub state_bytes: u64,
    /// The bytes that live entries take in the segments before it.
    pub live_bytes: u64,
    /// The archive's backlog is limited to a number of segments, so shorter ones would cover less of the log.
    pub is_archived: bool,
}

/// The lengths of spares, and the recent history that decides how many are kept.
pub(crate) struct PoolPolicy {
    shape: Shape,
    /// The minimum length of a spare.
    pub min_segment_len: u64,
    /// The target length of the next segments for entries.
    ahead: u64,
    /// The segments that entries have filled since dead ones were last recycled.
    filled: usize,
    /// The earlier values of `filled`, oldest first. Each is one cycle of filling and compacting the log.
    cycles: [usize; 8],
    /// The log rotates, and a thread will trim the pool when that stops.
    is_busy: bool,
    longest_gap: Duration,
    /// The segment length that the last log manifest needed, and the changes of leader that the log had then.
    manifest_len: u64,
    leader_changes: usize,
}

impl PoolPolicy {
    pub(super) fn new(shape: Shape) -> Self {
        let (len, longest_gap) = (shape.at_least(0), Duration::ZERO);
        Self {
            shape,
            min_segment_len: len,
            ahead: len,
            filled: 0,
            cycles: [0; 8],
            is_busy: false,
            longest_gap,
            manifest_len: 0,
            leader_changes: 0,
        }
    }

    pub(super) fn note_manifest(&mut self, len: u64, leader_changes: usize) {
        self.manifest_len = len;
        self.leader_changes = leader_changes;
    }

    /// The segment length that the next log manifest is likely to need. It is 0 once most of the leaders are compacted away.
    #[must_use]
    pub(super) fn len_for_manifest(&self, leader_changes: usize) -> u64 {
        if 2 * leader_changes < self.leader_changes { 0 } else { self.manifest_len }
    }

    /// Raises the target length to at least `bytes`, up to the full segment size.
    pub(crate) fn ask_for(&mut self, bytes: u64) {
        self.ahead = self.ahead.max(self.shape.at_least(bytes.min(self.shape.size)));
    }

    /// Lowers the target length to the minimum segment size.
    pub(crate) fn forget_growth(&mut self) {
        self.ahead = self.min_segment_len;
    }

    /// Records a rotation into a segment of `next` bytes. Lengths double at most, so that no more is preallocated than
    /// has been written so far.
    pub(crate) fn note_rotation(&mut self, old: Filled, next: u64) {
        self.filled += 1;
        let frames = if next < ENOUGH_BYTES { ENOUGH_FRAMES } else { MIN_FRAMES };
        let is_short = old.frames * next < frames * old.used
            || next * LIVE_SEGMENTS < old.live_bytes
            || next < STATE_SHARE * old.state_bytes;
        if old.used > old.len / 2 && (is_short || old.is_archived) {
            self.ask_for(next + 1);
        }
    }

    /// Records the time between the last two rotations, in a store whose pool is trimmed when it becomes quiet.
    pub(crate) fn note_gap(&mut self, gap: Duration) {
        self.is_busy = true;
        self.longest_gap = gap.max(self.longest_gap - self.longest_gap / 8);
    }

    /// Records that dead segments are about to be recycled.
    pub(super) fn note_reclaim(&mut self) {
        if self.filled > 0 {
            self.cycles[0] = std::mem::take(&mut self.filled);
            self.cycles.rotate_left(1);
        }
    }

    /// Forgets the demand for segments, so that only one is kept besides the reserve.
    pub(super) fn note_quiet(&mut self) {
        (self.is_busy, self.filled, self.cycles) = (false, 0, [0; 8]);
    }

    /// Whether the log has stopped rotating, judged by its own pace: a slow log needs its pool as much as a fast one.
    #[must_use]
    pub(crate) fn is_quiet(&self, since_rotation: Duration, age: Duration) -> bool {
        since_rotation >= (self.longest_gap * QUIET_GAPS).clamp(age, age.saturating_mul(QUIET_AGES))
    }

    /// Whether the store should go back to the shortest segments. A log that has always been slow is not quiet, so it keeps
    /// the segments that it has settled on.
    #[must_use]
    pub(crate) fn is_idle(&self, lull: Lull, age: Duration) -> bool {
        let is_quiet = self.is_quiet(lull.since_rotation, age);
        let time = if is_quiet { lull.since_write.max(lull.since_load) } else { lull.since_write };
        time >= age.saturating_mul(IDLE_AGES).max(Duration::from_secs(1))
    }

    /// The segments that a cycle fills. The longest cycle is ignored, so that a single backlog returns its space.
    fn demand(&self) -> usize {
        let mut cycles = self.cycles;
        cycles.sort_unstable();
        cycles[cycles.len() - 2]
    }

    /// How many spares are kept. One more than a cycle fills is needed, because a successor is prepared early.
    fn capacity(&self) -> usize {
        match (self.shape.grows(), RESERVED_SEGMENTS + 1 + self.demand()) {
            (false, _) => SEGMENTS_KEPT,
            (true, needed) if self.is_busy => needed.max(SEGMENTS_KEPT),
            (true, needed) => needed,
        }
    }

    /// Whether the log is compacted regularly and the pool has room for `dead` more segments, so that recycling them
    /// would return no disk space.
    #[must_use]
    pub(super) fn will_reuse(&self, dead: usize, spares: Spares) -> bool {
        self.demand() > 0 && spares.count + dead <= self.capacity()
    }

    /// The target length of reserve segments, to which the minimum segment size will be raised.
    #[must_use]
    pub(super) fn reserve(&self) -> u64 {
        self.min_segment_len.max(self.shape.at_least(self.ahead / RESERVE_SHARE))
    }

    fn target(&self) -> u64 {
        self.reserve().max(self.ahead)
    }

    /// The length of the next spare to create. The reserve is filled first.
    #[must_use]
    pub(super) fn next_length(&self, spares: Spares) -> u64 {
        let is_reserve = spares.count < RESERVED_SEGMENTS + usize::from(spares.longest > self.reserve());
        if is_reserve { self.reserve() } else { self.target() }
    }

    /// Whether an unused file of this length should become a spare.
    #[must_use]
    pub(super) fn keeps(&self, len: u64, spares: Spares) -> bool {
        let has_room_for_more = self.capacity() > RESERVED_SEGMENTS + 1;
        let is_useful = len == self.next_length(spares) || (len == self.target() && has_room_for_more);
        spares.count < RESERVED_SEGMENTS || (spares.count < self.capacity() && is_useful)
    }

    /// Whether there are more spares than a quiet store keeps.
    #[must_use]
    pub(super) fn has_surplus(&self, spares: Spares) -> bool {
        self.shape.grows() && spares.count > RESERVED_SEGMENTS + 1
    }

    /// The free disk space below which no surplus is kept.
    #[must_use]
    pub(super) fn min_free_space(&self, spares: Spares) -> u64 {
        spares.count.max(SEGMENTS_KEPT) as u64 * self.target()
    }
}

#[cfg(test)]
mod tests;
