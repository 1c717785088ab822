//! Compares the files of a returning mirror member with the open store, and takes the entries that only that member has.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use seawall_format::segment::{file_name, parse_name};
use seawall_format::timeline::{Comparison, Point};
use seawall_format::types::{Epoch, SegmentId};

use super::{OpenStore, Take};
use crate::engine::{RawEngine, Shared};
use crate::log::repair::Proof;
use crate::metadata::identity;
use crate::sync::lock;
use crate::types::error::{Error, Result};
use crate::vfs::Access;

/// An open store, for as long as it is open.
pub(super) struct StoreForResync {
    shared: Weak<Shared>,
    features: Arc<AtomicU32>,
    is_replacement: bool,
    epoch: Epoch,
}

impl StoreForResync {
    pub(super) fn of(engine: &RawEngine) -> Self {
        Self {
            shared: Arc::downgrade(&engine.shared),
            features: engine.features.clone(),
            is_replacement: engine.is_replacement(),
            epoch: engine.epoch(),
        }
    }
}

impl OpenStore for StoreForResync {
    fn usable_part(&self, path: &str, bytes: &[u8]) -> Option<Take> {
        let shared = self.shared.upgrade()?;
        let is_current = if let Some(id) = parse_name(path) {
            if shared.segments.is_of_other_past(id, bytes) {
                return Some(Take::Nothing);
            }
            let catalog = shared.segments.catalog();
            let Some(reader) = catalog.sealed.get(&id) else {
                return (id == catalog.active).then_some(Take::Frames);
            };
            reader.trailer.is_some_and(|trailer| bytes.ends_with(&trailer.encode(reader.salt)))
        } else if let Some(name) = crate::snapshot::parse_path(path) {
            // A snapshot file is named after its contents.
            return lock(&shared.snapshots).is_live(name).then_some(Take::All);
        } else {
            let has_dictionary = shared.compressor.codec().is_some();
            let expected = (
                shared.segments.shape,
                self.is_replacement,
                self.features.load(Ordering::Acquire),
                has_dictionary,
            );
            identity::from_bytes(bytes).is_ok_and(|it| {
                (it.shape, it.is_replacement, it.features, it.dictionary.is_some()) == expected
            })
        };
        Some(if is_current { Take::All } else { Take::Gaps })
    }

    fn has_corrupt_snapshot(&self) -> Result<bool> {
        self.shared.upgrade().ok_or(Error::Closed)?.recheck_snapshot_files(|_| true)
    }

    fn has_all_entries_of(&self, id: SegmentId) -> Result<bool> {
        self.shared.upgrade().ok_or(Error::Closed)?.has_all_entries_of(id)
    }

    fn compare(&self, point: Point) -> Result<Comparison> {
        let shared = self.shared.upgrade().ok_or(Error::Closed)?;
        let comparison = shared.segments.catalog().lineage.compare(point);
        // The lineage has the end of this open's timeline only as of the last rotation.
        let is_of_this_open = comparison == Comparison::Ahead && point.epoch == self.epoch;
        Ok(if is_of_this_open { Comparison::Behind } else { comparison })
    }

    fn take_entries(&self, id: SegmentId, bytes: &[u8]) -> Result<bool> {
        let shared = self.shared.upgrade().ok_or(Error::Closed)?;
        let segments = &shared.segments;
        let found = shared.live_copies(bytes, id);
        let needed = shared.corrupt_among(&found.usable)?;
        if needed.is_empty() {
            return Ok(shared.corrupt_among(&found.unproven)?.is_empty());
        }
        for (segment, copies) in needed {
            if segment == { segments.catalog().active } {
                // If it was deleted, only the writer's handle reaches it, and the resync copies it from there.
                if segments.vfs.open(&file_name(segment), Access::Again).is_err() {
                    continue;
                }
                shared.seal()?;
            }
            let entries: Vec<_> = copies.into_iter().filter_map(|copy| shared.decode(copy)).collect();
            shared.rebuild(
                segment,
                &entries.iter().map(|(group, entry)| ((*group, entry.id.index), entry)).collect(),
                Proof::Checksum,
            )?;
        }
        Ok(shared.corrupt_among(found.all())?.is_empty())
    }
}
