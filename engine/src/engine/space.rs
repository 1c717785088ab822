//! Size limits and free space, for applications that refuse a proposal before the log would have to.

use seawall_format::space::{Content, Space};

use super::Engine;
use crate::types::error::{Error, Result};
use crate::types::options::RESERVED_SEGMENTS;
use crate::types::status::SpaceStatus;
use crate::vfs::Vfs;

/// What an adapter may put into a batch along with one entry: a vote, a commit index, a truncation, a snapshot pointer.
const COMPANIONS: Content = Content { records: 8, entries: 0, payload: 256 };

impl<V: Vfs> Engine<V> {
    /// The largest [`Entry::data`](crate::Entry::data) that this store accepts, in a batch with a few control records.
    /// It depends only on the options and the segment size.
    #[must_use]
    pub fn max_entry_bytes(&self) -> u64 {
        let space = &self.shared.space;
        let fits = |payload| space.fits(&COMPANIONS.and(&Content { records: 1, entries: 1, payload }));
        let (mut least, mut most) = (0, space.record(self.shared.options.max_entry_bytes.into()));
        if fits(most) {
            return most;
        }
        while least < most {
            let middle = most - (most - least) / 2;
            if fits(middle) { least = middle } else { most = middle - 1 }
        }
        least
    }

    /// How much room the log has left. Costs one `statvfs` call.
    ///
    /// # Errors
    /// The file system does not report its free space.
    pub fn space(&self) -> Result<SpaceStatus> {
        let tail = self.shared.queue.read(|state| state.admission.tail());
        let unused = tail.size.saturating_sub(tail.taken);
        self.shared.segments.space(unused).map_err(Error::io("read the free space of", "the file system"))
    }

    /// The early warning of a full disk: see [`SpaceStatus::is_low`]. While it is true, refuse new proposals, take a
    /// snapshot and compact the log. Cheap enough to call for each proposal.
    #[must_use]
    pub fn is_low_on_space(&self) -> bool {
        self.space().is_ok_and(|space| space.is_low)
    }

    /// Whether an entry of this size can be appended without getting near a full disk. Unlike [`Engine::is_low_on_space`],
    /// this counts the longer reserve segments that the first large entry needs.
    #[must_use]
    pub fn has_room_for(&self, entry_bytes: u64) -> bool {
        let content =
            COMPANIONS.and(&Content { records: 1, entries: 1, payload: entry_bytes.min(u32::MAX.into()) });
        let holds = |len| Space::of(&self.shape, len, self.shared.space.frame).fits(&content);
        let min_segment_len = self.shared.segments.catalog().policy.min_segment_len;
        let needed = if holds(min_segment_len) {
            entry_bytes
        } else {
            self.shape.shortest(holds) * (RESERVED_SEGMENTS as u64 + 1)
        };
        self.space().ok().is_none_or(|space| !space.is_low && space.appendable_bytes >= needed)
    }

    /// Keeps at least this many bytes free for the next snapshot, until the store is closed.
    ///
    /// The store estimates the next snapshot from those that it holds. Call this if your snapshots are stored elsewhere
    /// on the same disk, or if the first one will be large.
    pub fn set_snapshot_headroom(&self, bytes: u64) {
        self.shared.segments.headroom.request(bytes);
    }

    /// Caps the store's estimate of the next snapshot, until the store is closed. Call this if each snapshot shares most of
    /// its chunks with the last. The minimum of [`Engine::set_snapshot_headroom`] takes precedence.
    pub fn set_max_snapshot_headroom(&self, bytes: u64) {
        self.shared.segments.headroom.set_limit(bytes);
    }
}
