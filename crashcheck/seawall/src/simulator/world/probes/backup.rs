//! The probes of checkpoints, restores, segment pins and copies. Each must hold the ledger's state at its position.

use crashcheck_core::image::Image;
use seawall::Side;
use seawall::backup::Backup;

use super::fork::{Fork, Origin};
use crate::simulator::step::probe::BackupProbe;
use crate::violation::{Judged, must};

mod live;
mod pins;
mod writing;

pub use live::Span;

/// Returns the number of states checked.
pub(super) fn run(origin: &Origin<'_>, probe: BackupProbe) -> Judged<u64> {
    match probe {
        BackupProbe::Crashes(target) => writing::crashed(origin, target.into()),
        BackupProbe::Errors(target) => writing::failing(origin, target.into()),
        BackupProbe::Corruption(target) => writing::corrupted(origin, target.into()),
        BackupProbe::ConcurrentWrites { operations } => writing::concurrent(origin, operations.into()),
        BackupProbe::Rewinds { every } => pins::rewound(origin, every.into()),
        BackupProbe::PinnedCrashes { operations } => pins::crashed(origin, operations.into()),
        BackupProbe::PinLimit => pins::bounded(origin),
        BackupProbe::PinsOnFullDisk => pins::full(origin),
        BackupProbe::MissingSegments => live::lacking(origin),
        BackupProbe::AtomicCopies => live::atomic(origin),
        BackupProbe::SplicedCopies { operations } => live::spliced(origin, operations.into()),
        BackupProbe::MixedCopies { each_call, most, mixes } => live::mixed(origin, each_call, most, mixes),
    }
}

impl Fork {
    fn backup(&self) -> Judged<Backup> {
        must("backup", self.engine().backup())
    }

    /// The store's directory, as a disk of its own.
    fn image(&self) -> Image {
        self.paths().extract(&self.disk().image(), Side::First)
    }
}
