//! Size limits and free space, for applications that refuse a proposal before the log would have to.

use seawall_format::space::{Content, Space};

use super::RawEngine;
use crate::types::error::{Error, Result};
use crate::types::options::RESERVED_SEGMENTS;
use crate::types::status::SpaceStatus;

/// What an adapter may put into a batch along with one entry: a vote, a commit index, a truncation, a snapshot pointer.
const COMPANIONS: Content = Content { records: 8, entries: 0, payload: 256 };

impl RawEngine {
    pub(crate) fn max_entry_bytes(&self) -> u64 {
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

    pub(crate) fn space(&self) -> Result<SpaceStatus> {
        let tail = self.shared.queue.read(|state| state.admission.tail());
        let unused = tail.size.saturating_sub(tail.taken);
        self.shared.segments.space(unused).map_err(Error::io("read the free space of", "the file system"))
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.space().is_ok_and(|space| space.is_low)
    }

    pub(crate) fn has_room_for(&self, entry_bytes: u64) -> bool {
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

    pub(crate) fn set_snapshot_headroom(&self, bytes: u64) {
        self.shared.segments.headroom.request(bytes);
    }

    pub(crate) fn set_max_snapshot_headroom(&self, bytes: u64) {
        self.shared.segments.headroom.set_limit(bytes);
    }
}
