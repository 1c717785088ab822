//! Upper bounds on the space that records take in a segment, shared by admission and the writer.
//!
//! A frame that [`Space::fits`] accepts always fits a fresh segment, together with a state of up to
//! [`Space::state`] bytes in the state header and in the footer. The writer asserts that it stays within each
//! bound.

use crate::frame;
use crate::layout::Field;
use crate::record::{Directory, Kind, Record};
use crate::segment::{ENTRY_LEN, RUN_LEN, TrailerBytes};
use crate::state::STATE_OVERHEAD;
use crate::types::Shape;

/// The smallest segment: a header, a duplicated state header, and some batches.
pub const MIN_SEGMENT_BYTES: u64 = 16 << 10;
/// The largest segment: offsets within one are 32 bits wide.
pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;

/// The state of all groups may take `1 / STATE_SHARE` of a segment.
const STATE_SHARE: u64 = 8;
/// The same if segments grow with the state. A segment holds the state up to three times, and a vote of each
/// group twice.
const GROWING_STATE_SHARE: u64 = 5;
/// A frame, and so a record, may take `1 / FRAME_SHARE` of a segment.
const FRAME_SHARE: u64 = 4;
/// How much a group's varints can grow while a segment is active.
const GROUP_GROWTH: usize = 48;
/// What a vote or an application record adds to the state besides its bytes.
const VOTE_GROWTH: usize = 64;
/// What a group that is created, or its snapshot pointer, adds to the state.
const RECORD_GROWTH: usize = 128;
/// A record's maximum overhead in a frame: 1 + 4 * 10 + 17 + 5 bytes for its index item, and 9 for its size.
pub(crate) const RECORD: u64 = 72;
/// The maximum length of an item that the next frame repeats.
pub(crate) const ECHO: u64 = 63;

/// The size of a frame's contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The number of records.
    pub records: u64,
    /// How many of them are entries.
    pub entries: u64,
    /// The total length of the payloads.
    pub payload: u64,
}

impl Content {
    /// The sum of both.
    #[must_use]
    pub fn and(&self, more: &Content) -> Content {
        Content {
            records: self.records + more.records,
            entries: self.entries + more.entries,
            payload: self.payload + more.payload,
        }
    }

    /// The difference of both.
    #[must_use]
    pub fn without(&self, less: &Content) -> Content {
        Content {
            records: self.records - less.records,
            entries: self.entries - less.entries,
            payload: self.payload - less.payload,
        }
    }

    /// Whether it has only control records, which may use the reserve.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.entries == 0
    }

    /// An upper bound on its payloads and record index, without header and padding.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.records * RECORD + self.payload
    }

    /// An upper bound on what the next frame repeats of its record index.
    #[must_use]
    pub fn echo(&self) -> u64 {
        self.records * ECHO
    }

    /// An upper bound on its rows in the footer.
    #[must_use]
    pub fn tables(&self) -> u64 {
        self.entries * (ENTRY_LEN + RUN_LEN) as u64
    }
}

/// An upper bound on the contents of a segment's footer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FooterBound {
    entries: usize,
    /// Rows of the run table.
    pub runs: usize,
    /// The state's length, as accumulated from the records written.
    pub state: usize,
}

impl FooterBound {
    /// The bound for a new segment whose state header has this many bytes and groups.
    #[must_use]
    pub fn fresh(checkpoint: usize, groups: usize) -> Self {
        Self { entries: 0, runs: 0, state: checkpoint + groups * GROUP_GROWTH + 16 }
    }

    /// What a frame with these records and this record index adds.
    #[must_use]
    pub fn of(records: &[Record], directory: &Directory) -> Self {
        let items = directory.counts.len();
        if !directory.control {
            return Self { entries: records.len(), runs: items, state: 0 };
        }
        let state = |record: &Record| match record.name.kind {
            Kind::Command | Kind::Membership | Kind::Commit | Kind::Truncate | Kind::Compact => 0,
            Kind::Vote => VOTE_GROWTH + record.data.len(),
            Kind::CreateGroup | Kind::RemoveGroup | Kind::Snapshot | Kind::Install => RECORD_GROWTH,
        };
        let entries = records.iter().filter(|record| record.name.kind.is_entry()).count();
        Self { entries, runs: items.min(entries), state: records.iter().map(state).sum() }
    }

    /// The sum of both.
    #[must_use]
    pub fn and(&self, more: &Self) -> Self {
        Self {
            entries: self.entries + more.entries,
            runs: self.runs + more.runs,
            state: self.state + more.state,
        }
    }
}

/// The size limits that follow from a segment length.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    size: u64,
    unit: u64,
    state: u64,
    record: u64,
    /// The space left in a fresh segment after the header and the largest state header, if they fit.
    started: Option<u64>,
    /// Any content smaller than this fits. A shortcut for [`Space::fits`].
    sure: u64,
    /// The most content that admission puts in one frame.
    pub frame: u64,
}

impl Space {
    /// The limits for a geometry without a [`fault`]. `batch` is the maximum size of a batch.
    #[must_use]
    pub fn new(size: u64, unit: u32, batch: u64) -> Self {
        let (unit, record) = (u64::from(unit), size / FRAME_SHARE);
        Self { size, unit, state: 0, record, started: None, sure: 0, frame: batch.min(record) }
            .with_state(size / STATE_SHARE)
    }

    /// The limits for a store's segments of `len` bytes. `batch` is the maximum size of a batch.
    #[must_use]
    pub fn of(shape: &Shape, len: u64, batch: u64) -> Self {
        let share = if shape.grows() { GROWING_STATE_SHARE } else { STATE_SHARE };
        Self { size: len, ..Self::new(shape.size, shape.unit, batch) }.with_state(len / share)
    }

    /// The same segments, with another limit on the state of all groups.
    #[must_use]
    pub fn with_state(&self, state: u64) -> Self {
        let start = self.unit + self.span(state + STATE_OVERHEAD, true);
        let space = Self { state, started: self.size.checked_sub(start), ..*self };
        // A duplicate doubles the content, the tables add less than twice as much, and padding adds a few
        // units.
        let left = space.spare(&Content::default(), 4 * self.unit + u64::from(frame::TWIN_DISTANCE));
        Self { sure: left.map_or(0, |left| self.frame.min(left / 4)), ..space }
    }

    /// The maximum size of a record, if the application allows `most`.
    #[must_use]
    #[inline]
    pub fn record(&self, most: u64) -> u64 {
        most.min(self.record)
    }

    /// The maximum size of the state of all groups.
    #[must_use]
    pub fn state(&self) -> u64 {
        self.state
    }

    /// The maximum length of the encoded state.
    #[must_use]
    pub fn largest_state(&self) -> u64 {
        self.state + STATE_OVERHEAD
    }

    /// An upper bound on a footer's length, if the state is at most `largest` bytes.
    #[must_use]
    #[inline]
    pub fn footer(&self, bound: &FooterBound, largest: u64) -> u64 {
        let tables = bound.entries * ENTRY_LEN + bound.runs * RUN_LEN;
        self.whole_footer(tables as u64, largest.min(bound.state as u64))
    }

    #[inline]
    fn whole_footer(&self, tables: u64, state: u64) -> u64 {
        self.padded(tables + state + TrailerBytes::LEN as u64)
    }

    /// Rounds up to whole units. A unit is a power of two, so a mask saves each batch several divisions.
    fn padded(&self, bytes: u64) -> u64 {
        (bytes + self.unit - 1) & !(self.unit - 1)
    }

    /// The length from a frame's start to the end of its last copy.
    #[inline]
    fn span(&self, content: u64, twin: bool) -> u64 {
        let frame = self.padded(frame::HEADER_LEN as u64 + content);
        if twin { frame + frame::twin_distance(frame) } else { frame }
    }

    /// The space that this content takes if it is split into `frames` frames, including footer tables.
    #[must_use]
    #[inline]
    pub fn taken(&self, content: &Content, frames: u64) -> u64 {
        let twin = content.entries < content.records;
        let echo = if frames > 1 { content.echo() } else { 0 };
        self.span(content.bytes() + echo, twin) + (frames - 1) * self.span(0, twin) + content.tables()
    }

    /// Whether a batch, or a frame of several, is small enough.
    #[must_use]
    #[inline]
    pub fn fits(&self, content: &Content) -> bool {
        content.bytes() < self.sure || (content.bytes() <= self.frame && self.spare(content, 0).is_some())
    }

    /// The size of a batch that does not fit, and the limit that it exceeds.
    #[must_use]
    pub fn excess(&self, content: &Content) -> (u64, u64) {
        if content.bytes() > self.frame {
            return (content.bytes(), self.frame);
        }
        (self.taken(content, 1), self.fresh())
    }

    /// The space left in a fresh segment after this content and `spanned` other bytes; `None` if they do not
    /// fit.
    #[must_use]
    #[inline]
    pub fn spare(&self, content: &Content, spanned: u64) -> Option<u64> {
        let footer = self.whole_footer(content.tables(), self.state() + STATE_OVERHEAD);
        let span = self.span(content.bytes(), content.entries < content.records);
        self.started?.checked_sub(footer + span + spanned)
    }

    /// The space in a fresh segment for frames and their tables.
    fn fresh(&self) -> u64 {
        self.spare(&Content::default(), 0).unwrap_or(0) + self.span(0, false)
    }

    /// The most fresh segments that `taken` bytes of frames and tables can need.
    #[must_use]
    pub fn segments(&self, taken: u64) -> u64 {
        // Any two consecutive segments together hold more than one full one.
        (2 * taken).div_ceil(self.fresh())
    }

    /// The most that remains of `taken` bytes of frames after they fill a fresh segment of `len` bytes.
    /// `None` if they all fit.
    #[must_use]
    pub fn beyond(&self, taken: u64, len: u64) -> Option<u64> {
        let room = (self.fresh() + len).saturating_sub(self.size + self.unit);
        // The unused space is less than the frame that did not fit, plus a repeated record index.
        (taken > room).then(|| taken - room.saturating_sub(2 * self.fresh()))
    }

    /// Whether these frames fit a fresh segment when recovery rewrites them.
    #[must_use]
    pub fn holds_again(&self, frames: &[frame::Frame]) -> bool {
        let span = |(n, frame): (usize, &frame::Frame)| {
            let frame::Header { directory_len, echo_len, payload_len, twin, .. } = frame.header;
            let parts = [directory_len, if n == 0 { 0 } else { echo_len }, payload_len];
            self.span(parts.into_iter().map(u64::from).sum(), twin > 0)
        };
        let spans: u64 = frames.iter().enumerate().map(span).sum();
        let runs = frames.iter().flat_map(|frame| &frame.items).filter(|item| item.name.kind.is_entry());
        let entries = Content { entries: runs.map(|run| u64::from(run.count)).sum(), ..Content::default() };
        self.started >= Some(spans + self.whole_footer(entries.tables(), self.largest_state()))
    }

    /// [`Space::is_usable`] for this geometry.
    #[must_use]
    pub fn is_enough(size: u64, unit: u32) -> bool {
        Self::new(size, unit, u64::MAX).is_usable()
    }

    /// Whether a segment can hold a group, its vote, and an entry of half a unit.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        let vote = Content { records: 1, entries: 0, payload: 80 };
        let entry = Content { records: 1, entries: 1, payload: self.unit / 2 };
        self.fits(&vote) && self.fits(&entry)
    }
}

/// Validates a segment geometry. Returns the invalid option's name and its requirement.
#[must_use]
pub fn fault(size: u64, unit: u32) -> Option<(&'static str, &'static str)> {
    if unit != 512 && unit != 4096 {
        Some(("unit", "must be 4096 or 512"))
    } else if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&size) {
        Some(("segment_bytes", "must be 16 KiB to 1 GiB"))
    } else if !size.is_multiple_of(4096) {
        Some(("segment_bytes", "must be a multiple of 4096"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_below_the_fast_path_threshold_always_fits() {
        for (size, unit) in
            [16 << 10, 36 << 10, 64 << 10, 1 << 20].into_iter().flat_map(|size| [(size, 512), (size, 4096)])
        {
            let space = Space::new(size, unit, u64::MAX);
            for bytes in RECORD..space.sure {
                for (records, controls) in [(1, 0), (1, 1), (bytes / RECORD, 0), (bytes / RECORD, 1)] {
                    let content =
                        Content { records, entries: records - controls, payload: bytes - records * RECORD };
                    assert!(
                        space.spare(&content, 0).is_some(),
                        "{content:?} in {size} bytes, units of {unit}"
                    );
                }
            }
        }
    }
}
