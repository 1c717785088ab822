//! Pins that keep segments for the archive and for running backups. Does no I/O.
//!
//! A pinned segment is neither recycled nor rewritten. Pins never block a write: the archive's pins are
//! bounded, and a full disk releases all pins. A segment that goes before the archive confirms it causes a
//! warning.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use seawall_format::types::SegmentId;

/// The pins of a store.
#[derive(Default)]
pub(crate) struct Pins {
    /// How many segments before the active one the archive may pin.
    most: u64,
    /// The archive pins no segment below this one.
    first_pinned: SegmentId,
    /// Since the open, the archive has confirmed the segments below this one.
    archived: SegmentId,
    /// Rewritten segments that have already been reported as missed.
    merged: BTreeSet<SegmentId>,
    /// The last segment of each backup that is being read.
    backups: Vec<Weak<SegmentId>>,
    /// Cloned by each backup that has not yet pinned its own snapshots.
    beginning: Arc<()>,
}

impl Pins {
    /// The initial pins of a log whose active segment is `active`.
    pub(crate) fn new(most: u32, active: SegmentId) -> Self {
        let most = u64::from(most);
        Self { most, first_pinned: SegmentId(active.0.saturating_sub(most)), ..Self::default() }
    }

    pub(super) fn has_archive(&self) -> bool {
        self.most > 0
    }

    pub(super) fn holds(&self, id: SegmentId) -> bool {
        (self.most > 0 && id >= self.first_pinned)
            || self.backups.iter().filter_map(Weak::upgrade).any(|last| id <= *last)
    }

    /// Whether the files of replaced snapshots must stay for now.
    pub(crate) fn holds_snapshots(&self) -> bool {
        Arc::strong_count(&self.beginning) > 1
    }

    /// Pins all snapshots until the guard is dropped.
    pub(crate) fn hold_snapshots(&self) -> Arc<()> {
        self.beginning.clone()
    }

    /// Pins the segments up to `last` until the guard is dropped.
    pub(crate) fn hold(&mut self, last: SegmentId) -> Arc<SegmentId> {
        let pin = Arc::new(last);
        self.backups.retain(|pin| pin.strong_count() > 0);
        self.backups.push(Arc::downgrade(&pin));
        pin
    }

    /// Records that the archive has every segment below `below`.
    pub(crate) fn archived(&mut self, below: SegmentId) {
        self.first_pinned = self.first_pinned.max(below);
        self.archived = self.archived.max(below);
    }

    /// Moves the archive's bound after a rotation.
    pub(super) fn rotated(&mut self, active: SegmentId) {
        self.first_pinned = self.first_pinned.max(SegmentId(active.0.saturating_sub(self.most)));
    }

    /// Releases all segment pins because the disk is full.
    pub(crate) fn give_up(&mut self, active: SegmentId) {
        self.first_pinned = self.first_pinned.max(active);
        if self.backups.drain(..).any(|pin| pin.strong_count() > 0) {
            tracing::warn!("the disk is full: a backup that is being read may fail");
        }
    }

    /// Records that a segment was recycled or rewritten. Returns `true`, once, if the archive may lack it.
    pub(super) fn is_missed(&mut self, id: SegmentId, is_merged: bool) -> bool {
        let is_lacked = self.most > 0 && id >= self.archived;
        let is_reported =
            if is_merged && is_lacked { !self.merged.insert(id) } else { self.merged.remove(&id) };
        is_lacked && !is_reported
    }
}

/// Warns that the archive missed a segment. Call it without holding a lock.
pub(super) fn tell_missed(id: SegmentId) {
    metrics::counter!("seawall_pins_given_up").increment(1);
    tracing::warn!(
        segment = id.0,
        "the archive may have a gap: a segment was recycled or rewritten before a push confirmed it"
    );
}
