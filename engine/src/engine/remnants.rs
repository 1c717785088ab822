//! Compares the entries in another copy of a segment with those of the open store, to find the ones that can repair it.

use std::collections::BTreeMap;

use seawall_format::record::Record;
use seawall_format::segment::{Header, HeaderFact, parse_name};
use seawall_format::timeline::{Comparison, id_of_segment};
use seawall_format::types::{Entry, SegmentId};

use super::Shared;
use crate::log::SegmentReader;
use crate::log::reader::ReadBuffers;
use crate::recovery::remnants::Remnant;
use crate::types::error::{Error, Result};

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

    /// Those of the copies whose entry is live and corrupt on the member in service, by its segment there.
    pub(crate) fn corrupt_among<'a>(
        &self,
        copies: &'a [Remnant<'a>],
    ) -> Result<BTreeMap<SegmentId, Vec<&'a Remnant<'a>>>> {
        let mut corrupt = BTreeMap::<_, Vec<_>>::new();
        let mut by_name: Option<SegmentReader> = None;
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

    pub(crate) fn decode(&self, copy: &Remnant<'_>) -> Option<Entry> {
        let data = self
            .compressor
            .codec()
            .map_or(Some(copy.stored.into()), |codec| codec.decode(copy.stored.into()))?;
        Record { name: copy.name, data }.entry()
    }
}
