//! Compares the entries in another copy of a segment with those of the open store, to find the ones that can repair it.

use std::collections::BTreeMap;

use seawall_format::record::{Name, Record};
use seawall_format::segment::parse_name;
use seawall_format::types::{Entry, GroupId, SegmentId};

use super::Shared;
use crate::log::SegmentReader;
use crate::log::reader::ReadBuffers;
use crate::recovery::remnants::{EntryCopy, Found, Search};
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

/// Reads entries from the files that have the segments' names now. If a segment was deleted, the store's cached handle still
/// reads it, but the other member of a mirror has the only copy that outlasts a restart.
#[derive(Default)]
struct ReaderByName {
    last: Option<SegmentReader>,
    buffers: ReadBuffers,
}

impl ReaderByName {
    /// The segment of an entry that is corrupt or missing there. `None` if it is intact, or was compacted or truncated.
    fn find_corrupt(&mut self, store: &Shared, name: &Name) -> Result<Option<SegmentId>> {
        let found = store.segments.catalog().locate(name.group, name.id.index);
        let Some((cached, location)) = found.filter(|(_, at)| at.name().has_leader_of(name)) else {
            return Ok(None);
        };
        self.last.take_if(|last| last.path != cached.path || last.trailer != cached.trailer);
        let reader = self.last.get_or_insert_with(|| SegmentReader {
            entries: cached.entries.clone(),
            ..SegmentReader::new(store.segments.cache.hold(cached.path.clone()), cached.salt, cached.trailer)
        });
        match reader.read_ahead(&location, &mut self.buffers) {
            Err(Error::Damaged { .. }) => Ok(Some(parse_name(&cached.path).expect("the name of a segment"))),
            read => read.map(|_| None),
        }
    }
}

impl Shared {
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
        let mut reader = ReaderByName::default();
        for copy in copies {
            if let Some(segment) = reader.find_corrupt(self, &copy.record.name)? {
                corrupt.entry(segment).or_default().push(copy);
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
        let mut reader = ReaderByName::default();
        for name in runs.iter().flat_map(|run| (0..run.count).map(|n| run.name.at(n))) {
            if reader.find_corrupt(self, &name)?.is_some() {
                return Ok(false);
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
