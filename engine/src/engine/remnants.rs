//! Compares the entries in another copy of a segment with those of the open store, to find the ones that can repair it.

use std::collections::BTreeMap;

use seawall_format::record::{Name, Record};
use seawall_format::segment::{Header, HeaderFact, parse_name};
use seawall_format::timeline::{Comparison, id_of_segment};
use seawall_format::types::{Entry, GroupId, SegmentId};

use super::Shared;
use crate::log::SegmentReader;
use crate::log::reader::ReadBuffers;
use crate::recovery::remnants::{EntryCopy, Found, Search};
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

impl Shared {
    /// Whether the stamp in these bytes of a segment is that of an abandoned past.
    pub(crate) fn is_of_other_timeline(&self, id: SegmentId, bytes: &[u8]) -> bool {
        let shape = &self.segments.shape;
        let HeaderFact::Ours(header) =
            Header::decode(&bytes[..bytes.len().min(shape.unit as usize)], id, &shape.identity)
        else {
            return false;
        };
        let timeline = id_of_segment(bytes, &header);
        match self.segments.catalog().lineage.compare_open(header.epoch, timeline) {
            Comparison::Forked | Comparison::Ahead => true,
            // That does not make the copy usable: its trailer or its chain values must still match the store's.
            Comparison::Same | Comparison::Behind | Comparison::Unknown => false,
        }
    }

    /// The intact copies of live entries in the bytes of a segment.
    pub(crate) fn live_copies(&self, bytes: &[u8], id: SegmentId) -> Found {
        let is_wanted = |name: &Name| {
            let live = self.segments.catalog().index.locate(name.group, name.id.index);
            live.is_some_and(|at| at.name().has_leader_of(name))
        };
        let lineage = self.segments.catalog().lineage.clone();
        let checksums = self.segments.catalog().reader.cached.checksums();
        Search { shape: &self.segments.shape, checksums, lineage: &lineage, is_wanted: &is_wanted }
            .in_bytes(bytes, id)
    }

    /// Those of the copies whose entry is live and corrupt on the member in service, by its segment there.
    pub(crate) fn corrupt_among<'a>(
        &self,
        copies: impl IntoIterator<Item = &'a EntryCopy>,
    ) -> Result<BTreeMap<SegmentId, Vec<&'a EntryCopy>>> {
        let mut corrupt = BTreeMap::<_, Vec<_>>::new();
        let mut by_name: Option<SegmentReader> = None;
        let mut buffers = ReadBuffers::default();
        for copy in copies {
            let name = &copy.record.name;
            let found = self.segments.catalog().locate(name.group, name.id.index);
            let Some((reader, location)) = found.filter(|(_, at)| at.name().has_leader_of(name)) else {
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

    /// Whether the store is known to need nothing from another copy of a segment. Reads the entries that it may have.
    pub(crate) fn has_all_entries_of(&self, id: SegmentId) -> Result<bool> {
        let catalog = self.segments.catalog();
        // A rewrite moves entries into a segment with a higher number.
        let home = catalog.sealed.range(id..).next().map_or(catalog.active, |(id, _)| *id);
        let runs = catalog.index.runs_in(home, home == catalog.active);
        drop(catalog);
        for name in runs.iter().flat_map(|run| (0..run.count).map(|n| run.name.at(n))) {
            match self.entry_unrecorded(name.group, name.id.index) {
                Err(Error::Damaged { .. }) => return Ok(false),
                Err(e @ (Error::Io { .. } | Error::OutOfDescriptors { .. })) => return Err(e),
                // An entry that was compacted or truncated meanwhile is not needed.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(self
            .queue
            .read(|state| !state.losses.all().iter().any(|lost| matches!(lost, Lost::Entries { .. }))))
    }

    /// A copy's group and its entry, unless it cannot be decompressed.
    pub(crate) fn decode(&self, copy: &EntryCopy) -> Option<(GroupId, Entry)> {
        let Record { name, data } = copy.record.clone();
        let data = self.compressor.codec().map_or(Some(data.clone()), |codec| codec.decode(data))?;
        Some((name.group, Record { name, data }.entry()?))
    }
}
