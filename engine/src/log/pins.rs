//! Which segments must stay as they are, though the log could do without them.
//!
//! I own the pins of an archive and of backups that are being read. (G20) A pinned segment is neither recycled nor
//! written anew. (G21) No pin costs a write: an archive's end at a bound, and all end on a full disk. Each segment that goes
//! before the archive has said that it has it is said aloud. I call no file system.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use crate::types::SegmentId;

/// The pins of a store.
#[derive(Default)]
pub(crate) struct Pins {
    /// So many segments before the active one may wait for the archive.
    most: u64,
    /// No segment below waits for it.
    floor: SegmentId,
    /// It has said, since the open, that it has those below.
    archived: SegmentId,
    /// Those that were missed when they were merged.
    merged: BTreeSet<SegmentId>,
    /// The last segment of each backup that is being read.
    backups: Vec<Weak<SegmentId>>,
    /// Shared with each backup that has yet to take hold of its snapshots.
    beginning: Arc<()>,
}

impl Pins {
    /// The pins of an open that goes on in `active`.
    pub(crate) fn new(most: u32, active: SegmentId) -> Self {
        let most = u64::from(most);
        Self { most, floor: SegmentId(active.0.saturating_sub(most)), ..Self::default() }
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
        self.archived = self.archived.max(below);
    }

    /// The log goes on in `active`.
    pub(super) fn rotated(&mut self, active: SegmentId) {
        self.floor = self.floor.max(SegmentId(active.0.saturating_sub(self.most)));
    }

    /// Ends all pins, for want of space.
    pub(crate) fn give_up(&mut self, active: SegmentId) {
        self.floor = self.floor.max(active);
        if self.backups.drain(..).any(|pin| pin.strong_count() > 0) {
            tracing::warn!("the disk is full: a backup that is being read may fail");
        }
    }

    /// A segment is recycled, or a merged one takes its name. Says whether that is news: the archive may lack it.
    pub(super) fn is_missed(&mut self, id: SegmentId, is_merged: bool) -> bool {
        let is_lacked = self.most > 0 && id >= self.archived;
        let is_told = if is_merged && is_lacked { !self.merged.insert(id) } else { self.merged.remove(&id) };
        is_lacked && !is_told
    }
}

/// Says aloud that a segment is missed. To be called under no lock.
pub(super) fn tell_missed(id: SegmentId) {
    metrics::counter!("seawall_pins_given_up").increment(1);
    tracing::warn!(
        segment = id.0,
        "the archive may get a gap: a segment is gone, and no push since the open has had it"
    );
}
