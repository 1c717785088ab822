//! Counts the live entries of each sealed segment, and keeps a running estimate of their size.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::types::SegmentId;

use super::SealedRun;

#[derive(Clone, Copy, Debug)]
struct Segment {
    entries: u64,
    /// The average bytes of the file for each entry. 0 until it is known.
    entry_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct LiveEntries {
    segments: BTreeMap<SegmentId, Segment>,
    /// The segments that have lost their last entry.
    pub(super) emptied: BTreeSet<SegmentId>,
    bytes: u64,
}

impl LiveEntries {
    pub(super) fn of(&self, id: SegmentId) -> Option<u64> {
        self.segments.get(&id).map(|segment| segment.entries)
    }

    pub(super) fn newest(&self) -> Option<SegmentId> {
        self.segments.keys().next_back().copied()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Starts counting a segment. One without entries counts as emptied.
    pub(super) fn insert(&mut self, id: SegmentId, entries: u64) {
        if entries == 0 {
            self.emptied.insert(id);
        } else {
            self.segments.insert(id, Segment { entries, entry_bytes: 0 });
        }
    }

    /// Stops counting a segment, and returns its entries.
    pub(super) fn remove(&mut self, id: SegmentId) -> u64 {
        self.set_entry_bytes(id, 0);
        self.segments.remove(&id).map_or(0, |segment| segment.entries)
    }

    pub(super) fn set_entry_bytes(&mut self, id: SegmentId, entry_bytes: u64) {
        if let Some(segment) = self.segments.get_mut(&id) {
            self.bytes = self.bytes - segment.entries * segment.entry_bytes + segment.entries * entry_bytes;
            segment.entry_bytes = entry_bytes;
        }
    }

    pub(super) fn drop_run(&mut self, run: &SealedRun) {
        let segment = self.segments.get_mut(&run.segment).expect("a run's segment is counted");
        let count = u64::from(run.run.count);
        segment.entries =
            segment.entries.checked_sub(count).expect("a segment loses no more entries than it had");
        self.bytes -= count * segment.entry_bytes;
        if segment.entries == 0 {
            self.segments.remove(&run.segment);
            self.emptied.insert(run.segment);
        }
    }
}
