//! Compares the files of a returning mirror member with the open store, and takes the entries that only that member has.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use seawall_format::record::Record;
use seawall_format::segment::{Header, HeaderFact, file_name, parse_name};
use seawall_format::timeline::{differ, id_of_segment};
use seawall_format::types::{Entry, SegmentId};

use super::{Engine, Shared};
use crate::log::SegmentReader;
use crate::log::reader::ReadBuffers;
use crate::log::repair::Proof;
use crate::metadata::identity;
use crate::mirror::{OpenStore, Take};
use crate::recovery::remnants::{Remnant, remnants};
use crate::sync::lock;
use crate::types::error::{Error, Result};
use crate::vfs::{Access, Vfs};

/// An open store, for as long as it is open.
pub(super) struct StoreForResync<V: Vfs> {
    shared: Weak<Shared<V>>,
    features: Arc<AtomicU32>,
    is_replacement: bool,
}

impl<V: Vfs> StoreForResync<V> {
    pub(super) fn of(engine: &Engine<V>) -> Self {
        Self {
            shared: Arc::downgrade(&engine.shared),
            features: engine.features.clone(),
            is_replacement: engine.replacement.is_some(),
        }
    }
}

impl<V: Vfs> OpenStore for StoreForResync<V> {
    fn usable_part(&self, path: &str, bytes: &[u8]) -> Option<Take> {
        let shared = self.shared.upgrade()?;
        let is_current = if let Some(id) = parse_name(path) {
            if shared.is_of_other_timeline(id, bytes) {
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

    fn has_corrupt_snapshot(&self) -> bool {
        self.shared.upgrade().is_some_and(|shared| shared.recheck_snapshot_files(|_| true))
    }

    fn take_entries(&self, id: SegmentId, bytes: &[u8]) -> Result<bool> {
        let shared = self.shared.upgrade().ok_or(Error::Closed)?;
        let segments = &shared.segments;
        let checksums = segments.catalog().reader.cached.checksums();
        let found = remnants(bytes, id, &segments.shape, checksums);
        let needed = shared.corrupt_among(&found)?;
        if needed.is_empty() {
            return Ok(true);
        }
        for (segment, copies) in needed {
            if segment == { segments.catalog().active } {
                // If it was deleted, only the writer's handle reaches it, and the resync copies it from there.
                if segments.vfs.open(&file_name(segment), Access::Again).is_err() {
                    continue;
                }
                shared.seal()?;
            }
            let lineage = segments.catalog().lineage.clone();
            let own = copies.into_iter().filter(|copy| copy.belongs_to(&lineage));
            let entries: Vec<_> =
                own.filter_map(|copy| Some((copy.name.group, shared.decode(copy)?))).collect();
            shared.rebuild(
                segment,
                &entries.iter().map(|(group, entry)| ((*group, entry.id.index), entry)).collect(),
                Proof::Checksum,
            )?;
        }
        Ok(shared.corrupt_among(&found)?.is_empty())
    }
}

impl<V: Vfs> Shared<V> {
    /// Whether the stamp in these bytes of a segment is that of an abandoned past.
    pub(super) fn is_of_other_timeline(&self, id: SegmentId, bytes: &[u8]) -> bool {
        let shape = &self.segments.shape;
        let HeaderFact::Ours(header) =
            Header::decode(&bytes[..bytes.len().min(shape.unit as usize)], id, &shape.identity)
        else {
            return false;
        };
        let own = self.segments.catalog().lineage.timeline(header.epoch);
        own.is_some_and(|own| differ(own.id, id_of_segment(bytes, &header)))
    }

    /// Those of the copies whose entry is live and corrupt on the member in service, by its segment there.
    pub(super) fn corrupt_among<'a>(
        &self,
        copies: &'a [Remnant<'a>],
    ) -> Result<BTreeMap<SegmentId, Vec<&'a Remnant<'a>>>> {
        let mut corrupt = BTreeMap::<_, Vec<_>>::new();
        let mut by_name: Option<SegmentReader<V>> = None;
        let mut buffers = ReadBuffers::default();
        for copy in copies {
            let found = self.segments.catalog().locate(copy.name.group, copy.name.id.index);
            let Some((reader, location)) = found.filter(|(_, at)| at.name().has_leader_of(&copy.name)) else {
                continue;
            };
            let segment = parse_name(&reader.path).expect("the name of a segment");
            // Open the file by its name, because a cached handle still reads one that was deleted.
            by_name.take_if(|last| last.path != reader.path || last.trailer != reader.trailer);
            let reader = by_name.get_or_insert_with(|| SegmentReader {
                entries: reader.entries.clone(),
                ..SegmentReader::new(
                    self.segments.cache.hold(reader.path.clone()),
                    reader.salt,
                    reader.trailer,
                )
            });
            match reader.read_ahead(&location, &mut buffers) {
                Err(Error::Damaged { .. }) => corrupt.entry(segment).or_default().push(copy),
                read => drop(read?),
            }
        }
        Ok(corrupt)
    }

    pub(super) fn decode(&self, copy: &Remnant<'_>) -> Option<Entry> {
        let data = self
            .compressor
            .codec()
            .map_or(Some(copy.stored.into()), |codec| codec.decode(copy.stored.into()))?;
        Record { name: copy.name, data }.entry()
    }
}
