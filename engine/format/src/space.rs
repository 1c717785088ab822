//! How much of a segment what is written takes: one computation, for admission and for the writer.
//!
//! I own the bounds. (X1) Frames that [`Space::fits`] lets through fit a fresh segment, whatever they hold, with
//! the state of every group that [`Space::state`] lets through, at its start and in the footer of a close.
//! (X2) Each bound is above what is really written; who writes asserts it. I do not know what is written (see
//! log), nor what is free on disk.

use crate::frame;
use crate::layout::Field;
use crate::record::{Directory, Kind, Record};
use crate::segment::{ENTRY_LEN, RUN_LEN, TrailerBytes};
use crate::state::STATE_OVERHEAD;
use crate::types::Shape;

/// The smallest segment: a header, a checkpoint with its twin 4 KiB further, and some batches.
pub const MIN_SEGMENT_BYTES: u64 = 16 << 10;
/// The largest segment: offsets within one are 32 bits wide.
pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;

/// The part of a segment that the state of all groups may take.
const STATE_SHARE: u64 = 8;
/// The same where segments grow with the state: it stands there three times at most, and a vote of each group twice.
const GROWING_STATE_SHARE: u64 = 5;
/// The part of a segment that a frame, and a record in it, may take.
const FRAME_SHARE: u64 = 4;
/// What the numbers of a group may add to its state while a segment is active.
const GROUP_GROWTH: usize = 48;
/// What a vote adds to the state besides its bytes.
const VOTE_GROWTH: usize = 64;
/// What a group that is created, or its snapshot pointer, adds to the state.
const RECORD_GROWTH: usize = 128;
/// What a record takes of a frame besides its payload: an item of the directory has at most
/// 1 + 4 * 10 + 17 + 5 bytes, and 9 for each record.
pub(crate) const RECORD: u64 = 72;
/// What an item takes again in the echo of the next frame.
pub(crate) const ECHO: u64 = 63;

/// What a frame is to hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// Records of any kind.
    pub records: u64,
    /// Those of them that are entries.
    pub entries: u64,
    /// Bytes of all payloads.
    pub payload: u64,
}

impl Content {
    /// Both together.
    #[must_use]
    pub fn and(&self, more: &Content) -> Content {
        Content {
            records: self.records + more.records,
            entries: self.entries + more.entries,
            payload: self.payload + more.payload,
        }
    }

    /// What is left without a part of it.
    #[must_use]
    pub fn without(&self, less: &Content) -> Content {
        Content {
            records: self.records - less.records,
            entries: self.entries - less.entries,
            payload: self.payload - less.payload,
        }
    }

    /// Whether it holds no entry, so that the reserve is open to it.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.entries == 0
    }

    /// Bytes of its records, without header, echo and padding.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.records * RECORD + self.payload
    }

    /// What the next frame repeats of it.
    #[must_use]
    pub fn echo(&self) -> u64 {
        self.records * ECHO
    }

    /// What its entries take of the footer.
    #[must_use]
    pub fn tables(&self) -> u64 {
        self.entries * (ENTRY_LEN + RUN_LEN) as u64
    }
}

/// What the footer of a segment holds at most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FooterBound {
    entries: usize,
    /// Rows of the run table.
    pub runs: usize,
    /// Bytes of the state, as far as they were counted one by one.
    pub state: usize,
}

impl FooterBound {
    /// Of a segment that begins with a checkpoint of so many bytes and groups.
    #[must_use]
    pub fn fresh(checkpoint: usize, groups: usize) -> Self {
        Self { entries: 0, runs: 0, state: checkpoint + groups * GROUP_GROWTH + 16 }
    }

    /// What a frame of these records, which this directory names, adds.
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

    /// Both together.
    #[must_use]
    pub fn and(&self, more: &Self) -> Self {
        Self {
            entries: self.entries + more.entries,
            runs: self.runs + more.runs,
            state: self.state + more.state,
        }
    }
}

/// The segments of a store, and the largest frame.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    size: u64,
    unit: u64,
    state: u64,
    record: u64,
    /// What the header and the largest checkpoint leave of a fresh segment, if they fit.
    started: Option<u64>,
    /// Content of fewer bytes fits, whatever it is.
    sure: u64,
    /// The largest content of a frame that admission forms.
    pub frame: u64,
}

impl Space {
    /// Of segments of a shape without a [`fault`]; no batch is larger than `batch`.
    #[must_use]
    pub fn new(size: u64, unit: u32, batch: u64) -> Self {
        let (unit, record) = (u64::from(unit), size / FRAME_SHARE);
        Self { size, unit, state: 0, record, started: None, sure: 0, frame: batch.min(record) }
            .with_state(size / STATE_SHARE)
    }

    /// Of those segments of a store that have `len` bytes; no batch is larger than `batch`.
    #[must_use]
    pub fn of(shape: &Shape, len: u64, batch: u64) -> Self {
        let share = if shape.grows() { GROWING_STATE_SHARE } else { STATE_SHARE };
        Self { size: len, ..Self::new(shape.size, shape.unit, batch) }.with_state(len / share)
    }

    /// The same segments, where the state of all groups takes so many bytes at most.
    #[must_use]
    pub fn with_state(&self, state: u64) -> Self {
        let start = self.unit + self.span(state + STATE_OVERHEAD, true);
        let space = Self { state, started: self.size.checked_sub(start), ..*self };
        // A twin doubles it, the tables take less than twice as much again, and padding some units.
        let left = space.spare(&Content::default(), 4 * self.unit + u64::from(frame::TWIN_DISTANCE));
        Self { sure: left.map_or(0, |left| self.frame.min(left / 4)), ..space }
    }

    /// Bytes that a record may have where the host allows so many.
    #[must_use]
    #[inline]
    pub fn record(&self, most: u64) -> u64 {
        most.min(self.record)
    }

    /// Bytes that the state of all groups may take.
    #[must_use]
    pub fn state(&self) -> u64 {
        self.state
    }

    /// What no coded state is larger than.
    #[must_use]
    pub fn largest_state(&self) -> u64 {
        self.state + STATE_OVERHEAD
    }

    /// Bytes of a footer within a bound, with a state that is not larger than `largest`.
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

    /// Rounded up to whole units, which are a power of two: each batch would pay for several divisions.
    fn padded(&self, bytes: u64) -> u64 {
        (bytes + self.unit - 1) & !(self.unit - 1)
    }

    /// Bytes from a frame's start to the end of its twin, or of itself if it needs none.
    #[inline]
    fn span(&self, content: u64, twin: bool) -> u64 {
        let frame = self.padded(frame::HEADER_LEN as u64 + content);
        if twin { frame + frame::twin_distance(frame) } else { frame }
    }

    /// Bytes that so many frames of this content take, tables included.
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

    /// The bytes of a batch that does not fit, and the limit that they are over.
    #[must_use]
    pub fn excess(&self, content: &Content) -> (u64, u64) {
        if content.bytes() > self.frame {
            return (content.bytes(), self.frame);
        }
        (self.taken(content, 1), self.fresh())
    }

    /// Bytes that a fresh segment has left after frames of this content, which span `spanned` bytes besides.
    #[must_use]
    #[inline]
    pub fn spare(&self, content: &Content, spanned: u64) -> Option<u64> {
        let footer = self.whole_footer(content.tables(), self.state() + STATE_OVERHEAD);
        let span = self.span(content.bytes(), content.entries < content.records);
        self.started?.checked_sub(footer + span + spanned)
    }

    /// Bytes of a fresh segment for frames and their tables.
    fn fresh(&self) -> u64 {
        self.spare(&Content::default(), 0).unwrap_or(0) + self.span(0, false)
    }

    /// Fresh segments that frames need at most that take so many bytes, tables included.
    #[must_use]
    pub fn segments(&self, taken: u64) -> u64 {
        // Two in a row are more than full together.
        (2 * taken).div_ceil(self.fresh())
    }

    /// What is left at most of frames that take so many bytes when a fresh segment of `len` bytes is full; `None` if
    /// it holds them all.
    #[must_use]
    pub fn beyond(&self, taken: u64, len: u64) -> Option<u64> {
        let room = (self.fresh() + len).saturating_sub(self.size + self.unit);
        // What stays free is less than the frame that does not fit, with the echo of another.
        (taken > room).then(|| taken - room.saturating_sub(2 * self.fresh()))
    }

    /// Whether a fresh segment holds these frames when a recovery writes them again.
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

    /// Whether segments of this shape hold a group, its vote, and an entry of a unit.
    #[must_use]
    pub fn is_enough(size: u64, unit: u32) -> bool {
        Self::new(size, unit, u64::MAX).is_usable()
    }

    /// Whether a segment holds a group, its vote, and an entry of a unit.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        let vote = Content { records: 1, entries: 0, payload: 80 };
        let entry = Content { records: 1, entries: 1, payload: self.unit / 2 };
        self.fits(&vote) && self.fits(&entry)
    }
}

/// What the format has against segments of this shape: the option, and what it must be.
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
    fn what_surely_fits_does() {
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
