//! Timelines, which distinguish the files of a store from those of a past that it has abandoned.
//!
//! After a restore or a rollback, a store uses segment numbers, epochs and positions for a second time. So each writable
//! open draws a random timeline id, and puts it into a [`Stamp`] on its files. The [`Lineage`] lists the timelines that lead
//! to the present, and their segments.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::checksum::{holds, seal, seed};
use crate::frame::{self, Probe};
use crate::layout::Field;
use crate::record::{put_varint, take_varint};
use crate::segment::{Header, HeaderBytes};
use crate::state::take_bounded;
use crate::types::{Epoch, Position, SegmentId};

mod compare;

#[doc(hidden)]
pub use compare::{Comparison, Point, compare_ids};

/// The id of the timeline of a file without a stamp.
pub const UNKNOWN: u64 = 0;
/// A lineage keeps this many of the newest timelines even if they have no segment left.
#[doc(hidden)]
pub const RECENT: usize = 32;

/// Whether two ids prove that their timelines differ. Only their low halves count, because a frame has no more.
#[must_use]
pub fn differ(one: u64, other: u64) -> bool {
    compare_ids(one, other) == Comparison::Forked
}

/// The timeline of a segment's bytes: that of its stamp, or else the first tag in a valid frame header.
#[must_use]
pub fn id_of_segment(bytes: &[u8], header: &Header) -> u64 {
    let is_frame = |at: &usize| {
        u32::try_from(*at).is_ok_and(|offset| {
            matches!(frame::probe(&bytes[*at..], &header.place(), offset), Probe::Frame(_))
        })
    };
    let frames = (0..bytes.len()).step_by(header.unit as usize).filter(is_frame);
    let tags = frames.map(|at| frame::timeline_tag(&bytes[at..]).into());
    [Stamp::of_segment(bytes, header).timeline]
        .into_iter()
        .chain(tags)
        .find(|id| *id != UNKNOWN)
        .unwrap_or(UNKNOWN)
}

/// What an open records about itself in its segments and in the high-water file. The default stands for a missing stamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stamp {
    /// The id of its timeline.
    pub timeline: u64,
    /// Whether each group without a vote is recovering, whatever the identity file says.
    pub is_replacement: bool,
    /// Whether a backup wrote it. The store may have written more than that backup has.
    pub is_of_backup: bool,
    /// Whether the open kept a guard file up to date.
    pub is_guarded: bool,
}

impl Stamp {
    /// The encoded length, with the checksum.
    pub const LEN: usize = 13;

    /// A stamp with these fields.
    #[must_use]
    pub fn new(timeline: u64, is_replacement: bool) -> Self {
        Self { timeline, is_replacement, ..Self::default() }
    }

    /// The stamp for the high-water file and the closing footer of a backup.
    #[must_use]
    pub fn for_backup(self) -> Self {
        Self { is_of_backup: self.timeline != UNKNOWN, ..self }
    }

    pub(crate) fn encode(self, seed: u32) -> [u8; Self::LEN] {
        let mut raw = [0; Self::LEN];
        raw[..8].copy_from_slice(&self.timeline.to_le_bytes());
        raw[8] =
            u8::from(self.is_replacement) | u8::from(self.is_of_backup) << 1 | u8::from(self.is_guarded) << 2;
        seal(&mut raw, seed);
        raw
    }

    pub(crate) fn decode(raw: &[u8], seed: u32) -> Option<Self> {
        let mut raw = raw.get(..Self::LEN).filter(|raw| holds(raw, seed))?;
        Some(Self {
            timeline: u64::take(&mut raw)?,
            is_replacement: raw[0] & 1 != 0,
            is_of_backup: raw[0] & 2 != 0,
            is_guarded: raw[0] & 4 != 0,
        })
    }

    /// The stamp of the segment that starts with `raw` and has this header.
    #[must_use]
    pub fn of_segment(raw: &[u8], header: &Header) -> Self {
        let after_header = raw.get(HeaderBytes::LEN..).unwrap_or_default();
        Self::decode(after_header, seed(header.place().salt())).unwrap_or_default()
    }

    /// The first alignment unit of a segment with this header and stamp.
    #[must_use]
    pub fn after_header(self, header: &Header) -> Vec<u8> {
        let mut raw = header.encode();
        if self != Self::default() {
            raw[HeaderBytes::LEN..][..Self::LEN].copy_from_slice(&self.encode(seed(header.place().salt())));
        }
        raw
    }
}

/// The part of the log that one open wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// Its id, or [`UNKNOWN`] if an earlier release wrote it.
    pub id: u64,
    /// Its last position that counts. Anything after that was abandoned.
    pub end: Position,
}

/// Segments of one epoch with consecutive numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    last: SegmentId,
    epoch: Epoch,
}

/// The timelines that lead to a point of the log, and the sealed segments that the store has there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// Every timeline from this epoch on is listed.
    first_epoch: Epoch,
    /// Every segment from this number on is listed.
    first_segment: SegmentId,
    timelines: BTreeMap<Epoch, Timeline>,
    /// By their first segment.
    extents: BTreeMap<SegmentId, Extent>,
    /// An epoch whose timeline stays listed however old it is. Only the timeline itself is stored.
    pinned: Option<Epoch>,
}

impl Lineage {
    /// A lineage that knows nothing about the opens before `epoch`.
    #[must_use]
    pub fn since(epoch: Epoch) -> Self {
        Self { first_epoch: epoch, ..Self::default() }
    }

    /// The same timelines, without any segment.
    #[must_use]
    pub fn without_segments(&self) -> Self {
        Self { timelines: self.timelines.clone(), ..Self::since(self.first_epoch) }
    }

    /// The timeline of an epoch, if it is listed.
    #[must_use]
    pub fn timeline(&self, epoch: Epoch) -> Option<Timeline> {
        self.timelines.get(&epoch).copied()
    }

    /// Adds a timeline, or moves its end.
    pub fn set_timeline(&mut self, epoch: Epoch, id: u64, end: Position) {
        self.timelines.insert(epoch, Timeline { id, end });
    }

    /// Whether the record that an open wrote at `position` provably does not lead to the present.
    #[must_use]
    pub fn has_abandoned(&self, epoch: Epoch, id: u64, position: Position) -> bool {
        matches!(
            self.compare(Point { epoch, timeline: id, position }),
            Comparison::Ahead | Comparison::Forked
        )
    }

    /// Whether an epoch is too old to be listed or has no id, and later opens have written records.
    #[must_use]
    pub fn has_forgotten(&self, epoch: Epoch) -> bool {
        let is_unknown = epoch < self.first_epoch || self.timeline(epoch).is_some_and(|it| it.id == UNKNOWN);
        is_unknown && self.has_written_since(epoch)
    }

    fn extent_of(&self, id: SegmentId) -> Option<(SegmentId, Extent)> {
        let (first, extent) = self.extents.range(..=id).next_back()?;
        (id <= extent.last).then_some((*first, *extent))
    }

    /// The epoch of a segment, if it is listed.
    #[must_use]
    pub fn epoch_of(&self, id: SegmentId) -> Option<Epoch> {
        self.extent_of(id).map(|(_, extent)| extent.epoch)
    }

    /// The number from which on every segment is listed. It is 0 unless the lineage was trimmed.
    #[doc(hidden)]
    #[must_use]
    pub fn first_segment(&self) -> SegmentId {
        self.first_segment
    }

    /// Adds what this lineage omits from `older`, which is that of an earlier segment of the same past.
    #[doc(hidden)]
    pub fn extend_back(&mut self, older: &Self, segment: SegmentId) {
        for (epoch, timeline) in older.timelines.range(..self.first_epoch) {
            self.timelines.entry(*epoch).or_insert(*timeline);
        }
        // Otherwise neither lists the segments in between.
        if segment < self.first_segment {
            return;
        }
        for (first, extent) in older.extents.range(..self.first_segment) {
            if self.timelines.contains_key(&extent.epoch) {
                let last = extent.last.min(SegmentId(self.first_segment.0 - 1));
                self.extents.insert(*first, Extent { last, ..*extent });
            }
        }
        self.first_segment = self.first_segment.min(older.first_segment);
    }

    /// The length of the longer of its two lists, in which a pinned timeline counts only if it is alone.
    pub(crate) fn len(&self) -> usize {
        let unpinned = self.timelines.keys().filter(|epoch| Some(**epoch) != self.pinned).count();
        self.extents.len().max(unpinned).max(self.timelines.len().min(1))
    }

    /// Whether the store is known not to have this segment.
    #[must_use]
    pub fn excludes(&self, id: SegmentId) -> bool {
        id >= self.first_segment && self.epoch_of(id).is_none()
    }

    /// The listed segments within a range, in ascending order.
    pub fn segments(&self, range: RangeInclusive<SegmentId>) -> impl Iterator<Item = SegmentId> {
        let (from, to) = range.into_inner();
        let start = self.extent_of(from).map_or(from, |(first, _)| first);
        let extents = self.extents.range(start..).take_while(move |(first, _)| **first <= to);
        extents.flat_map(move |(first, extent)| first.0.max(from.0)..=extent.last.0.min(to.0)).map(SegmentId)
    }

    /// Adds a segment after all others.
    pub fn add_segment(&mut self, id: SegmentId, epoch: Epoch) {
        match self.extents.values_mut().next_back() {
            Some(extent) if extent.epoch == epoch && extent.last.next() == id => extent.last = id,
            _ => _ = self.extents.insert(id, Extent { last: id, epoch }),
        }
    }

    /// Removes a segment, if it is listed.
    pub fn remove_segment(&mut self, id: SegmentId) {
        let Some((first, extent)) = self.extent_of(id) else { return };
        self.extents.remove(&first);
        if first < id {
            self.extents.insert(first, Extent { last: SegmentId(id.0 - 1), ..extent });
        }
        if id < extent.last {
            self.extents.insert(id.next(), extent);
        }
    }

    /// Keeps the newest `most` ranges of segments, their timelines, and up to `most` recent timelines.
    pub fn trim(&mut self, most: usize) {
        self.pinned = self.pinned.filter(|_| most > 0);
        while self.extents.len() > most {
            let (_, dropped) = self.extents.pop_first().expect("there is an extent");
            self.first_segment = dropped.last.next();
        }
        self.forget_timelines(RECENT.min(most));
    }

    /// Keeps the timeline of this epoch when others are forgotten.
    #[doc(hidden)]
    pub fn pin(&mut self, epoch: Epoch) {
        self.pinned = Some(epoch);
    }

    /// Whether `recent` later timelines have displaced that of this epoch.
    #[doc(hidden)]
    #[must_use]
    pub fn has_displaced(&self, epoch: Epoch, recent: usize) -> bool {
        self.timeline(epoch).is_none()
            && self.timelines.range(self.first_epoch.max(epoch)..).count() >= recent
    }

    /// Keeps the newest `recent` timelines, the pinned one, and those that have a segment.
    #[doc(hidden)]
    pub fn forget_timelines(&mut self, recent: usize) {
        if let Some(old) = self.timelines.keys().nth_back(recent) {
            self.first_epoch = self.first_epoch.max(Epoch(old.0 + 1));
        }
        let in_use: BTreeSet<_> =
            self.extents.values().map(|extent| extent.epoch).chain(self.pinned).collect();
        self.timelines.retain(|epoch, _| *epoch >= self.first_epoch || in_use.contains(epoch));
    }

    pub(crate) fn append(&self, out: &mut Vec<u8>) {
        for number in [self.first_epoch.0, self.first_segment.0, self.timelines.len() as u64] {
            put_varint(out, number);
        }
        for (epoch, timeline) in &self.timelines {
            put_varint(out, epoch.0);
            timeline.id.append(out);
            put_varint(out, timeline.end.0);
        }
        put_varint(out, self.extents.len() as u64);
        for (first, extent) in &self.extents {
            [first.0, extent.last.0, extent.epoch.0].into_iter().for_each(|number| put_varint(out, number));
        }
    }

    pub(crate) fn take(bytes: &mut &[u8]) -> Option<Self> {
        let mut lineage = Self::since(Epoch(take_bounded(bytes)?));
        lineage.first_segment = SegmentId(take_bounded(bytes)?);
        for _ in 0..take_varint(bytes)? {
            lineage.set_timeline(
                Epoch(take_bounded(bytes)?),
                u64::take(bytes)?,
                Position(take_bounded(bytes)?),
            );
        }
        let mut previous = SegmentId(0);
        for _ in 0..take_varint(bytes)? {
            let first = SegmentId(take_bounded(bytes)?);
            let extent = Extent { last: SegmentId(take_bounded(bytes)?), epoch: Epoch(take_bounded(bytes)?) };
            if first <= previous || extent.last < first || !lineage.timelines.contains_key(&extent.epoch) {
                return None;
            }
            previous = extent.last;
            lineage.extents.insert(first, extent);
        }
        Some(lineage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Epoch `n` has the id `n + 100`, ends at `10 * n`, and has three segments.
    fn lineage(epochs: u64) -> Lineage {
        let mut lineage = Lineage::since(Epoch(1));
        for n in 1..=epochs {
            lineage.set_timeline(Epoch(n), n + 100, Position(10 * n));
            (3 * n..3 * n + 3).for_each(|id| lineage.add_segment(SegmentId(id), Epoch(n)));
        }
        lineage
    }

    #[test]
    fn removing_any_segments_leaves_exactly_the_others() {
        for removed in 0..1 << 9 {
            let mut lineage = lineage(2);
            let is_removed = |id: &u64| removed >> id & 1 == 1;
            (0..9).filter(is_removed).for_each(|id| lineage.remove_segment(SegmentId(id)));
            let left: Vec<_> = lineage.segments(SegmentId(4)..=SegmentId(7)).map(|id| id.0).collect();
            assert_eq!(left, Vec::from_iter((4..=7).filter(|id| !is_removed(id))));
            let mut bytes = Vec::new();
            lineage.append(&mut bytes);
            assert_eq!(Lineage::take(&mut &bytes[..]), Some(lineage));
        }
    }

    #[test]
    fn a_trimmed_lineage_accuses_nothing_that_it_has_forgotten() {
        let mut lineage = lineage(5);
        lineage.trim(2);
        for n in 1..=5 {
            assert!(!lineage.has_abandoned(Epoch(n), n + 100, Position(10 * n)));
            assert!(!lineage.excludes(SegmentId(3 * n)));
            assert_eq!(lineage.has_abandoned(Epoch(n), 7, Position(0)), n > 3);
            assert_eq!(lineage.has_abandoned(Epoch(n), n + 100, Position(10 * n + 1)), n > 3);
        }
    }
}
