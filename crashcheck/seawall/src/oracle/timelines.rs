//! Records the opens that lead to a store's present, to tell its own files from those of another past.
//!
//! The engine keeps such a list in its log manifest. This one is the oracle's own, and is never trimmed.

use seawall::{Epoch, Position};
use seawall_format::highwater::{self, HighWater};
use seawall_format::history::stamp_after_slot;
use seawall_format::segment::parse_name;
use seawall_format::timeline::id_of_segment;
use seawall_format::types::SegmentId;

use super::ledger::StoreRecord;
use super::segment::Remains;

/// A place in the log that one open wrote.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    timeline: u64,
    epoch: Epoch,
    segment: SegmentId,
    position: Position,
}

impl Point {
    /// The last place to which a segment or a high-water file of this store refers, if its header or a slot is intact.
    #[must_use]
    pub fn end_of(name: &str, bytes: &[u8], store: &StoreRecord) -> Option<Self> {
        if name == highwater::NAME {
            let of_slot = |raw: &[u8]| {
                let HighWater { epoch, segment, position, .. } =
                    HighWater::decode(raw.first_chunk()?, &store.id)?;
                Some(Self {
                    timeline: stamp_after_slot(raw).unwrap_or_default().timeline,
                    epoch,
                    segment,
                    position,
                })
            };
            let slots = bytes.chunks(highwater::SECOND_SLOT as usize).filter_map(of_slot);
            return slots.max_by_key(|point| (point.epoch, point.segment, point.position));
        }
        let remains = Remains::of(bytes, parse_name(name)?, store.id, store.unit);
        let header = remains.header?;
        let last = Position(remains.records.keys().next_back().copied().unwrap_or(0));
        let position = last.max(remains.watermark);
        Some(Self {
            timeline: id_of_segment(bytes, &header),
            epoch: header.epoch,
            segment: remains.id,
            position,
        })
    }
}

/// Where each successful open began, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Timelines {
    opens: Vec<Point>,
    /// Whether the store has continued a past whose opens are not listed.
    has_unknown_origin: bool,
}

impl Timelines {
    /// Adds an open that recovered up to `position`. It abandons any that had come as far in its epoch or segment.
    pub fn begin(&mut self, start: Point, position: Position) {
        self.opens.retain(|earlier| earlier.epoch < start.epoch && earlier.segment < start.segment);
        self.opens.push(Point { position, ..start });
    }

    /// Records that the store continues from files that were put back.
    pub fn forget(&mut self) {
        *self = Self { opens: Vec::new(), has_unknown_origin: true };
    }

    /// Whether the log is known to have passed through a point on its way to the present.
    #[must_use]
    pub fn lead_through(&self, point: Point) -> bool {
        // The store has had only one past before the first of these opens.
        let is_own = |(at, open): (usize, &Point)| {
            (open.epoch == point.epoch && open.timeline == point.timeline)
                || (at == 0 && point.epoch < open.epoch && !self.has_unknown_origin)
        };
        let own = self.opens.iter().enumerate().position(is_own);
        own.is_some_and(|own| {
            self.opens[own + 1..]
                .iter()
                .all(|later| point.segment < later.segment && point.position <= later.position)
        })
    }
}
