//! Finds other copies of entries, in a segment of which little else may be left.
//!
//! Every repair, restore and resync that needs a second copy uses [`Search`], which also decides whether a copy is of this
//! past. Nothing here says that an entry is live. The caller knows the names that it needs from the log manifest or the index.

use std::collections::BTreeSet;

use seawall_format::checksum::{crc, seed};
use seawall_format::control::StateHeader;
use seawall_format::frame::{self, Frame, HEADER_LEN, Place, Probe};
use seawall_format::legacy::Checksums;
use seawall_format::log_manifest::LogManifest;
use seawall_format::record::{Name, Record};
use seawall_format::segment::{EntryRef, Header, HeaderFact, Run, Trailer, file_name};
use seawall_format::timeline::{Comparison, Lineage, Point, Stamp, UNKNOWN};
use seawall_format::types::{Epoch, GroupId, Index, Position, SegmentId, Shape};

use super::scan::places;
use crate::log::window::Window;
use crate::types::error::{Error, Result};
use crate::vfs::File;

/// A search for intact copies of some entries.
pub(crate) struct Search<'a> {
    pub shape: &'a Shape,
    pub checksums: Checksums,
    /// The past that a copy must belong to.
    pub lineage: &'a Lineage,
    pub is_wanted: &'a dyn Fn(&Name) -> bool,
}

/// An intact entry as it is stored, and its place in the segment.
pub(crate) struct EntryCopy {
    pub record: Record,
    pub at: EntryRef,
}

impl EntryCopy {
    pub(crate) fn key(&self) -> (GroupId, Index) {
        (self.record.name.group, self.record.name.id.index)
    }
}

/// The wanted entries of one segment, in file order. An entry of a duplicated frame may be listed twice.
#[derive(Default)]
pub(crate) struct Found {
    pub usable: Vec<EntryCopy>,
    /// Those that may be of an abandoned past. They repair nothing by their name alone, but may be the last copy.
    pub unproven: Vec<EntryCopy>,
}

impl Found {
    pub(crate) fn all(&self) -> impl Iterator<Item = &EntryCopy> {
        self.usable.iter().chain(&self.unproven)
    }
}

impl Search<'_> {
    /// Searches a file that holds segment `id`, or once did.
    pub(crate) fn in_file(&self, file: &dyn File, id: SegmentId) -> Result<Found> {
        let failed = |e| Error::io("read", file_name(id))(e);
        let mut window = Window::up_to(file, self.shape.longest()).map_err(failed)?;
        Ok(self.in_bytes(window.get(0, usize::MAX).map_err(failed)?, id))
    }

    pub(crate) fn in_bytes(&self, bytes: &[u8], id: SegmentId) -> Found {
        let mut found = Found::default();
        for it in
            remnants(bytes, id, self.shape, self.checksums).iter().filter(|it| (self.is_wanted)(&it.name))
        {
            let list = if it.belongs_to(self.lineage) { &mut found.usable } else { &mut found.unproven };
            list.push(EntryCopy { record: Record { name: it.name, data: it.stored.into() }, at: it.at });
        }
        found
    }
}

/// An entry that passes its checksum.
struct Remnant<'a> {
    name: Name,
    stored: &'a [u8],
    at: EntryRef,
    epoch: Epoch,
    timeline: u64,
    /// The position of the first record of its frame or, without that, the last of its segment.
    position: Position,
}

impl Remnant<'_> {
    /// Whether it was written on the way to the present. An abandoned past may have other bytes under the same name.
    fn belongs_to(&self, lineage: &Lineage) -> bool {
        match lineage.compare(Point { epoch: self.epoch, timeline: self.timeline, position: self.position }) {
            Comparison::Same | Comparison::Behind => true,
            Comparison::Forked | Comparison::Ahead => false,
            // An earlier release has no ids, so its epoch must suffice. An epoch that is no longer listed proves nothing, and
            // beyond the end of an old timeline may be what that open wrote after a backup which was then restored.
            Comparison::Unknown => lineage
                .timeline(self.epoch)
                .is_some_and(|listed| listed.id == UNKNOWN || self.position <= listed.end),
        }
    }
}

/// The intact entries of segment `id`. An entry of a duplicated frame may be listed twice.
fn remnants<'a>(mut bytes: &'a [u8], id: SegmentId, shape: &Shape, checksums: Checksums) -> Vec<Remnant<'a>> {
    let unit = shape.unit as usize;
    let mut timeline = match Header::decode(&bytes[..bytes.len().min(unit)], id, &shape.identity) {
        HeaderFact::Ours(header) => {
            // Bytes that were appended from outside would hide the trailer.
            bytes = &bytes[..bytes.len().min(header.size.max(shape.size) as usize)];
            Stamp::of_segment(bytes, &header).timeline
        }
        _ => UNKNOWN,
    };
    let mut found = Vec::new();
    let mut at = unit;
    while at < bytes.len() {
        let Some((header, place)) = header_at(bytes, at, id, shape) else {
            at += unit;
            continue;
        };
        let len = header.frame_len as usize;
        let mut padded = bytes[at..bytes.len().min(at + len)].to_vec();
        if timeline == UNKNOWN {
            timeline = frame::timeline_tag(&padded).into();
        }
        // The file may end within the frame.
        padded.resize(len, 0);
        at += len;
        let payload = HEADER_LEN as u32 + header.directory_len + header.echo_len;
        let items = match frame::open_with(&padded, &header, place.salt(), checksums) {
            Ok(_) if header.records == 0 => {
                let manifest = manifest_in(&padded[payload as usize..][..header.payload_len as usize]);
                timeline = manifest.map_or(timeline, |manifest| manifest.stamp.timeline);
                continue;
            }
            opened => opened.map_or_else(|bad| bad.items, |frame| frame.items),
        };
        let frame = Frame { header, items, echo: Vec::new(), payload_offset: header.offset + payload };
        for (name, entry) in places(&frame).filter(|(name, _)| name.kind.is_entry()) {
            let stored = bytes.get(entry.offset as usize..entry.end() as usize);
            let intact = stored.filter(|stored| checksums.verify(&name, place.salt(), stored, entry.crc));
            found.extend(intact.map(|stored| Remnant {
                name,
                stored,
                at: entry,
                epoch: place.epoch,
                timeline,
                position: header.first,
            }));
        }
    }
    let epoch = bytes.last_chunk().and_then(Trailer::claimed_epoch);
    let place =
        epoch.map(|epoch| Place { store: shape.identity.store, segment: id, epoch, unit: shape.unit });
    let Some((place, (trailer, rows))) = place.and_then(|place| Some((place, footer_rows(bytes, &place)?)))
    else {
        return found;
    };
    // The footer also reaches the entries of a frame whose header is destroyed.
    let in_frames: BTreeSet<_> = found.iter().map(|it| (it.at.offset, it.at.crc)).collect();
    for (name, at) in rows.into_iter().filter(|(_, at)| !in_frames.contains(&(at.offset, at.crc))) {
        let stored = &bytes[at.offset as usize..at.end() as usize];
        if checksums.verify(&name, place.salt(), stored, at.crc) {
            found.push(Remnant {
                name,
                stored,
                at,
                epoch: place.epoch,
                timeline,
                position: trailer.position,
            });
        }
    }
    found
}

/// The trailer of a segment with an intact footer, and its entries. They lie within `bytes`, and are not verified.
pub(crate) fn footer_rows(bytes: &[u8], place: &Place) -> Option<(Trailer, Vec<(Name, EntryRef)>)> {
    let trailer = Trailer::decode(bytes.last_chunk()?, place, bytes.len() as u64)?;
    let [table, runs, _] = trailer.parts().map(|part| &bytes[part.start as usize..part.end as usize]);
    if [table, runs].map(|part| crc(seed(place.salt()), part)) != [trailer.table_crc, trailer.runs_crc] {
        return None;
    }
    let table: Vec<_> = table.as_chunks().0.iter().map(EntryRef::decode).collect();
    let runs = runs.as_chunks().0.iter().filter_map(|row| Run::decode(row, trailer.entries));
    let rows = runs.flat_map(|run| (0..run.count).map(move |n| (run.name.at(n), run.start + n)));
    let rows: Vec<_> = rows.take(table.len()).map(|(name, row)| (name, table[row as usize])).collect();
    // Real entries do not overlap, which bounds the work of verifying them.
    let total: u64 = rows.iter().map(|(_, at)| u64::from(at.len)).sum();
    let end = rows.iter().map(|(_, at)| at.end()).fold(total, u64::max);
    (end <= bytes.len() as u64).then_some((trailer, rows))
}

fn manifest_in(state_header: &[u8]) -> Option<Box<LogManifest>> {
    StateHeader::decode(state_header)?.0.manifest
}

pub(crate) fn header_at(
    bytes: &[u8],
    at: usize,
    segment: SegmentId,
    shape: &Shape,
) -> Option<(frame::Header, Place)> {
    let epoch = frame::claimed_epoch(&bytes[at..])?;
    let place = Place { store: shape.identity.store, segment, epoch, unit: shape.unit };
    match frame::probe(&bytes[at..], &place, u32::try_from(at).ok()?) {
        Probe::Frame(header) if u64::from(header.frame_len) <= shape.longest() => Some((*header, place)),
        _ => None,
    }
}
