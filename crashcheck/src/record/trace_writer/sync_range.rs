//! Records the syncs that cover only a range of a file: synchronous writes and `msync`.
//!
//! FUSE receives them as syncs of the whole file. Their ranges are therefore announced beforehand, by the write request
//! or by the tracer, and belong to the next syncs of that file by the same thread.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use super::{TraceWriter, Who};
use crashcheck_core::trace::Op;

/// What is remembered between a call and its sync. Files are identified by their host inode numbers.
#[derive(Debug, Default)]
pub(super) struct RangeSyncs {
    /// The syncs that each thread's current call will cause, in order.
    expected: HashMap<u32, Vec<(u64, Range<u64>)>>,
    /// The files that got a name or an explicit length since their last fsync.
    changed_inodes: HashSet<u64>,
}

impl RangeSyncs {
    pub(super) fn changed_inode(&mut self, backing_ino: u64) {
        self.changed_inodes.insert(backing_ino);
    }

    pub(super) fn synced_inode(&mut self, backing_ino: u64) {
        self.changed_inodes.remove(&backing_ino);
    }
}

impl TraceWriter {
    /// Announces the sync of a synchronous write. A long write arrives in adjacent pieces, which share one sync.
    pub(crate) fn expect_write_sync(&mut self, tid: u32, backing_ino: u64, piece: Range<u64>) {
        let expected = self.range_syncs.expected.entry(tid).or_default();
        match &mut expected[..] {
            [(file, range)] if *file == backing_ino && range.end == piece.start => range.end = piece.end,
            _ => *expected = vec![(backing_ino, piece)],
        }
    }

    /// Replaces the ranges that are announced for a thread.
    pub(crate) fn expect_syncs(&mut self, tid: u32, ranges: Vec<(u64, Range<u64>)>) {
        self.range_syncs.expected.insert(tid, ranges);
    }

    /// The range of a thread's sync, or `None` if it is a sync of the whole file.
    pub(crate) fn take_range(&mut self, tid: u32, backing_ino: u64) -> Option<Range<u64>> {
        let expected = self.range_syncs.expected.get_mut(&tid)?;
        let at = expected.iter().position(|(file, _)| *file == backing_ino)?;
        Some(expected.remove(at).1)
    }

    /// Some bytes of a file were synced.
    pub fn synced_range(&mut self, who: Who, of: &Metadata, range: Range<u64>, failed: bool) {
        self.synced_part(who, of, range, true, failed);
    }

    /// Some bytes of a file were synced, and unless `data` is set, its inode too.
    pub(crate) fn synced_part(
        &mut self,
        who: Who,
        of: &Metadata,
        range: Range<u64>,
        data: bool,
        failed: bool,
    ) {
        if range.start == 0 && range.end >= of.len() {
            return self.synced(who, of, data, failed);
        }
        let Some(ino) = self.ino(of.ino()).filter(|_| !range.is_empty()) else { return };
        let is_alone = who.entered == self.steps();
        self.note_sync(who, Op::SyncRange { ino, offset: range.start, len: range.end - range.start }, failed);
        if !data && self.range_syncs.changed_inodes.contains(&of.ino()) {
            let entered = if is_alone { self.steps() } else { who.entered };
            self.note_sync(Who { entered, ..who }, Op::SyncRange { ino, offset: 0, len: 0 }, failed);
            if is_alone && !failed {
                self.range_syncs.synced_inode(of.ino());
            }
        }
    }
}
