//! Which segments must stay as they are, though the log could do without them.
//!
//! I own the pins of an archive and of backups that are being read. (G20) A pinned segment is neither recycled nor
//! written anew. (G21) No pin costs a write: an archive's end at a bound, and all end on a full disk. Either is said aloud.
//! I call no file system.

use std::sync::{Arc, Weak};

use crate::types::SegmentId;

/// The pins of a store.
#[derive(Default)]
pub(crate) struct Pins {
    /// So many segments before the active one may wait for the archive.
    most: u64,
    /// The archive waits for no segment below.
    floor: SegmentId,
    /// From here on it is known to lack them. It has yet to say what it has of earlier opens.
    lacked: SegmentId,
    /// The last segment of each backup that is being read.
    backups: Vec<Weak<SegmentId>>,
    /// Shared with each backup that has yet to take hold of its snapshots.
    beginning: Arc<()>,
}

impl Pins {
    /// The pins of an open that goes on in `active`.
    pub(crate) fn new(most: u32, active: SegmentId) -> Self {
        let most = u64::from(most);
        Self { most, floor: SegmentId(active.0.saturating_sub(most)), lacked: active, ..Self::default() }
    }

    pub(super) fn holds(&self, id: SegmentId) -> bool {
        (self.most > 0 && id >= self.floor)
            || self.backups.iter().filter_map(Weak::upgrade).any(|last| id <= *last)
    }

    /// Whether the files of replaced snapshots must stay for now.
    pub(crate) fn holds_snapshots(&self) -> bool {
        Arc::strong_count(&self.beginning) > 1
    }

    /// Pins all snapshots until the answer is dropped.
    pub(crate) fn hold_snapshots(&self) -> Arc<()> {
        self.beginning.clone()
    }

    /// Pins the segments up to `last` until the answer is dropped.
    pub(crate) fn hold(&mut self, last: SegmentId) -> Arc<SegmentId> {
        let pin = Arc::new(last);
        self.backups.retain(|pin| pin.strong_count() > 0);
        self.backups.push(Arc::downgrade(&pin));
        pin
    }

    /// The archive needs no segment below this one.
    pub(crate) fn archived(&mut self, below: SegmentId) {
        self.floor = self.floor.max(below);
        self.lacked = self.floor;
    }

    /// The log goes on in `active`.
    pub(super) fn rotated(&mut self, active: SegmentId) {
        self.give_up_below(SegmentId(active.0.saturating_sub(self.most)), "the archive is too far behind");
    }

    /// Ends all pins, for want of space.
    pub(super) fn give_up(&mut self, active: SegmentId) {
        self.give_up_below(active, "the disk is full");
        if self.backups.drain(..).any(|pin| pin.strong_count() > 0) {
            tracing::warn!("the disk is full: a backup that is being read may fail");
        }
    }

    fn give_up_below(&mut self, floor: SegmentId, why: &str) {
        let segments = floor.0.saturating_sub(self.floor.max(self.lacked).0);
        self.floor = self.floor.max(floor);
        if self.most > 0 && segments > 0 {
            metrics::counter!("seawall_pins_given_up").increment(segments);
            tracing::warn!(
                segments,
                below = floor.0,
                "{why}: segments are unpinned, and the archive may get a gap"
            );
        }
    }
}
