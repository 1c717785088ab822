//! The free space that the log leaves for the next snapshot.
//!
//! Only a snapshot allows compaction, so a log that filled its disk could never shrink. The log therefore treats the
//! disk as full while the headroom is still free: it preallocates no segment there, entries are refused, and control
//! records continue in the reserve. This is policy. Nothing that is stored depends on it.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use seawall_format::layout::Field;
use seawall_format::segment::TrailerBytes;

use super::{Catalog, Segments};
use crate::types::error::{Error, Result};
use crate::types::options::RESERVED_SEGMENTS;
use crate::types::status::SpaceStatus;

/// The next snapshot may be larger than the last by this fraction of it,
const SNAPSHOT_GROWTH: u64 = 4;
/// and by this fraction of the log that was written since.
const LOG_GROWTH: u64 = 8;
/// The estimate never exceeds this multiple of the live log. Without the cap, a store whose snapshot is too large to fit
/// twice would refuse all entries, although its next snapshot may share most chunks with the last.
const MOST_PER_LOG_BYTE: u64 = 16;
/// The margin for growth shrinks so that the log keeps this fraction of the space that it shares with the next snapshot,
const LOG_SHARE: u64 = 4;
/// but not below this fraction of the snapshot.
const LEAST_GROWTH: u64 = 64;
/// Space is low when the log can grow by less than this fraction of its size.
const LOW: u64 = 4;

/// Whether a new segment may take the space that is kept for one urgent segment. None may take the snapshot's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// For ordinary entries: no.
    Normal,
    /// For control records, repairs and urgent batches: yes, with a segment of the minimum length.
    Urgent,
}

/// What is known about the size of the next snapshot.
pub(crate) struct Headroom {
    /// Bytes on disk of the largest snapshot, or an upper bound.
    largest_snapshot: AtomicU64,
    /// Whether that snapshot reused most chunks of its predecessor.
    is_incremental: AtomicBool,
    /// The most space that was free or in the log since that snapshot. Writing the next one must not lower the headroom.
    shared: AtomicU64,
    /// What the application asked for.
    requested: AtomicU64,
    /// The application's cap on the estimate.
    limit: AtomicU64,
    min_estimate: AtomicU64,
}

impl Default for Headroom {
    fn default() -> Self {
        Self {
            largest_snapshot: 0.into(),
            is_incremental: false.into(),
            shared: 0.into(),
            requested: 0.into(),
            limit: u64::MAX.into(),
            min_estimate: 0.into(),
        }
    }
}

/// The space that the log takes.
#[derive(Clone, Copy)]
struct LogSize {
    live: u64,
    /// The length of the active segment, if it has had an entry.
    active: u64,
    preallocated: u64,
    min_segment_len: u64,
}

impl Headroom {
    pub(crate) fn request(&self, bytes: u64) {
        self.requested.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_min_estimate(&self, bytes: u64) {
        self.min_estimate.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_largest_snapshot(&self, bytes: u64) {
        if self.largest_snapshot.swap(bytes, Ordering::Relaxed) != bytes {
            self.shared.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_incremental(&self, is_incremental: bool) {
        self.is_incremental.store(is_incremental, Ordering::Relaxed);
    }

    /// The bytes to leave free, with so many live bytes in the log.
    fn wanted(&self, log: u64) -> u64 {
        let last = self.largest_snapshot.load(Ordering::Relaxed);
        last.saturating_add(last / SNAPSHOT_GROWTH + log / LOG_GROWTH)
            .max(self.min_estimate.load(Ordering::Relaxed))
            .min(self.limit.load(Ordering::Relaxed))
            .max(self.requested.load(Ordering::Relaxed))
    }

    /// The bytes that even a segment of the minimum length must leave free.
    fn required(&self, log: LogSize, free: u64) -> u64 {
        let shared = free.saturating_add(log.live + log.preallocated);
        let shared = self.shared.fetch_max(shared, Ordering::Relaxed).max(shared);
        let last = self.largest_snapshot.load(Ordering::Relaxed);
        let (copy, most) = (last + last / LEAST_GROWTH, shared - shared / LOG_SHARE);
        // Refusing entries is pointless if a full copy cannot fit anyway, and too costly if it barely fits and is not needed.
        let fits = copy + 2 * log.min_segment_len <= shared;
        let keeps_copy = copy <= most || (fits && !self.is_incremental.load(Ordering::Relaxed));
        let most = if keeps_copy { most.max(copy) } else { shared / 2 };
        self.wanted(log.live)
            .min(most)
            .min(
                (log.live + log.active)
                    .saturating_mul(MOST_PER_LOG_BYTE)
                    .max(self.min_estimate.load(Ordering::Relaxed)),
            )
            .max(self.requested.load(Ordering::Relaxed))
    }
}

/// Ordinary entries also leave room for one segment of the minimum length. A segment is often larger than the snapshot,
/// so a single urgent entry would otherwise use up the headroom, and the log could never be compacted.
fn with_urgent_segment(headroom: u64, min_segment_len: u64) -> u64 {
    if headroom == 0 { 0 } else { headroom.saturating_add(min_segment_len) }
}

impl Catalog {
    fn log_size(&self) -> LogSize {
        let active = self.taken.map_or(0, |(_, len)| len);
        let surplus: u64 =
            self.spare_lengths().take(self.spares.len().saturating_sub(RESERVED_SEGMENTS)).sum();
        LogSize {
            live: self.index.live_bytes(),
            active: if self.index.begun > 0 { active } else { 0 },
            preallocated: active + surplus,
            min_segment_len: self.policy.min_segment_len,
        }
    }
}

impl Segments {
    /// Refuses a new segment of `len` bytes that would take the headroom.
    pub(crate) fn check_headroom(&self, len: u64, priority: Priority) -> Result<()> {
        let log = self.catalog().log_size();
        let wanted = self.headroom.wanted(log.live);
        // If the free space is unknown, the write finds out.
        let Some(Ok(free)) = (wanted > 0).then(|| self.vfs.available_space()) else { return Ok(()) };
        let keep = match priority {
            Priority::Urgent => self.headroom.required(log, free),
            Priority::Normal if len > log.min_segment_len => with_urgent_segment(wanted, log.min_segment_len),
            Priority::Normal => with_urgent_segment(self.headroom.required(log, free), log.min_segment_len),
        };
        if keep > 0 && free < keep.saturating_add(len) {
            return Err(Error::NoSpace {
                doing: "keeping room for the next snapshot (take one and compact the log)",
            });
        }
        Ok(())
    }

    /// Whether any space is kept for a snapshot.
    pub(crate) fn has_headroom(&self) -> bool {
        self.headroom.wanted(self.catalog().index.live_bytes()) > 0
    }

    /// The free bytes of the disk that the log may take.
    pub(crate) fn free_for_log(&self) -> io::Result<u64> {
        let (free, log) = (self.vfs.available_space()?, self.catalog().log_size());
        Ok(free.saturating_sub(with_urgent_segment(self.headroom.required(log, free), log.min_segment_len)))
    }

    /// How much room the log has, with so many bytes unused in the active segment.
    pub(crate) fn space(&self, unused: u64) -> io::Result<SpaceStatus> {
        let available_bytes = self.vfs.available_space()?;
        let catalog = self.catalog();
        let (log, spares) = (catalog.log_size(), catalog.spares.len());
        let min_segment_len = log.min_segment_len;
        let surplus: u64 = catalog.spare_lengths().take(spares.saturating_sub(RESERVED_SEGMENTS)).sum();
        let dead = catalog.dead.keys().filter_map(|id| catalog.sealed.get(id)?.trailer);
        let recyclable: u64 = dead.map(|trailer| trailer.parts()[2].end + TrailerBytes::LEN as u64).sum();
        drop(catalog);
        let snapshot_headroom_bytes = self.headroom.required(log, available_bytes);
        let free =
            available_bytes.saturating_sub(with_urgent_segment(snapshot_headroom_bytes, min_segment_len));
        // The log grows by whole segments, so a remainder is of no use to it.
        let free = (free - free % min_segment_len).saturating_add(recyclable);
        // No entry is accepted before the reserve is complete.
        let missing = RESERVED_SEGMENTS.saturating_sub(spares) as u64 * min_segment_len;
        let appendable_bytes =
            free.checked_sub(missing).map_or(0, |free| free.saturating_add(surplus + unused));
        let is_low = appendable_bytes < min_segment_len.max(log.live / LOW);
        Ok(SpaceStatus { available_bytes, snapshot_headroom_bytes, appendable_bytes, is_low })
    }
}
