//! Budgets for the bytes that one operation reads and writes on each disk.
//!
//! A budget is linear in the data that the operation handles: its payload, one segment, or the store. The constants are
//! generous. The aim is to catch work that is repeated for each entry or group, not to measure.

use super::Running;
use super::disks::SEGMENT_BYTES;
use crate::violation::{Judged, ensure};

/// Frame headers, padding, and the footer and state header of a rotation.
const OVERHEAD: u64 = 24 << 10;
/// The audit log and the other fixed-size files.
const SMALL_FILES: u64 = 96 << 10;
/// No operation preallocates more than the reserve and one more segment.
const MAX_ZERO_FILLED: u64 = 5 * SEGMENT_BYTES;

/// The bytes read and written on one disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub read: u64,
    pub written: u64,
    /// Written to preallocate segments.
    pub zero_filled: u64,
}

/// The most that an operation may read and write.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    check: &'static str,
    read: u64,
    written: u64,
}

impl Budget {
    /// A small frame is written twice. A batch may read the identity file, and may seal a segment. If entries are already
    /// stored at its indexes, it reads those `stored_bytes` once, to find out whether they are the same.
    pub(super) fn batch(payload: u64, stored_bytes: u64) -> Self {
        Self {
            check: "cost of a batch",
            read: stored_bytes + (8 << 10) + Self::seal().read,
            written: 2 * payload + OVERHEAD,
        }
    }

    /// Chunks that the store already has are read in order to verify them, and so are the manifests and suspect
    /// chunks of blocked groups.
    pub(super) fn snapshot(bytes: u64) -> Self {
        Self { check: "cost of a snapshot", read: 2 * bytes + (16 << 10), written: 2 * bytes + OVERHEAD }
    }

    /// Each entry is read with its row of the segment's table. Nothing is written.
    pub(super) fn reads(entries: u64, payload: u64) -> Self {
        Self { check: "cost of a read", read: payload + 64 * entries, written: 0 }
    }

    /// One byte of each sector is read from the files that are reused, to find bad sectors.
    pub(super) fn seal() -> Self {
        Self { check: "cost of a seal", read: 64, written: OVERHEAD }
    }

    /// Live entries may move twice, because the output of one round can be a source of the next. The
    /// entries are read group by group, and the engine may read a block ahead for each group in each segment.
    pub(super) fn rewrite(log_bytes: u64, live_bytes: u64, groups: u64) -> Self {
        Self {
            check: "cost of a rewrite",
            read: (4 + groups) * log_bytes,
            written: 2 * live_bytes + OVERHEAD,
        }
    }

    /// One copy of the segment, however many entries of it are repaired. The source is read twice to detect misreads,
    /// and the copy is scanned for other damage. If it has some, it is also rebuilt, within the same budget again.
    pub(super) fn repair(payload: u64, has_other_damage: bool, groups: usize) -> Self {
        let rebuilds = u64::from(has_other_damage);
        let copies = 1 + rebuilds;
        let read = copies * 5 * SEGMENT_BYTES + 4 * payload;
        let written = copies * SEGMENT_BYTES + 2 * payload + OVERHEAD;
        Self { check: "cost of a repair", read, written }.with_rebuild(rebuilds * SEGMENT_BYTES, groups)
    }

    /// A backup or a verification passes over the store a few times, however many groups it has.
    pub(super) fn whole_store(check: &'static str, store_bytes: u64) -> Self {
        Self { check, read: 4 * (store_bytes + SMALL_FILES), written: store_bytes + SMALL_FILES }
    }

    /// An open writes the records above the durable watermark again, which fit one segment. On a damaged mirror it
    /// examines each member, compares it with the other, and examines it again. After a crash it copies the files that the
    /// last run has repaired, because their renames may not be durable.
    pub(super) fn open(store_bytes: u64, repaired_bytes: u64) -> Self {
        Self {
            check: "cost of an open",
            read: 8 * (store_bytes + SMALL_FILES),
            written: SEGMENT_BYTES + repaired_bytes + OVERHEAD,
        }
    }

    /// Allows for the rebuild of corrupt segments of this total length. Like a rewrite, it may read a block ahead for each group.
    pub(super) fn with_rebuild(self, corrupt_bytes: u64, groups: usize) -> Self {
        Self { read: self.read + groups as u64 * corrupt_bytes, ..self }
    }

    /// Checks the costs of both disks. `lag` is what each still had to write for earlier operations.
    pub(super) fn check(self, costs: [Cost; 2], lag: [u64; 2]) -> Judged {
        let Self { check, read, written } = self;
        costs.into_iter().zip(lag).try_for_each(|(cost, lag)| {
            let fits = cost.read <= read
                && cost.written <= written + lag
                && cost.zero_filled <= MAX_ZERO_FILLED + lag;
            ensure(fits, check, || format!("{cost:?}, with a budget of {read} read and {written} written"))
        })
    }
}

impl Running<'_> {
    /// Runs an operation, and fails if it exceeds its budget.
    pub(super) fn metered<T>(&mut self, budget: Budget, operation: impl FnOnce() -> T) -> Judged<T> {
        let lag = self.engine.status().mirror.map_or([0; 2], |mirror| mirror.lag_bytes);
        self.scenario.disks.take_costs();
        let result = operation();
        budget.check(self.scenario.disks.take_costs(), lag).map(|()| result)
    }
}
