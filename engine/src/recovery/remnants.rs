//! Finds the intact entries in the bytes of a segment, however little else of it is left. Does no I/O.
//!
//! Nothing here says that an entry is live. The caller knows the names that it needs from the log manifest or the index.

use seawall_format::control::StateHeader;
use seawall_format::frame::{self, Frame, HEADER_LEN, Place, Probe};
use seawall_format::legacy::Checksums;
use seawall_format::log_manifest::LogManifest;
use seawall_format::record::Name;
use seawall_format::segment::{EntryRef, Header, HeaderFact};
use seawall_format::timeline::{Lineage, Stamp, UNKNOWN};
use seawall_format::types::{Epoch, Position, SegmentId, Shape};

use super::scan::places;

/// An entry that passes its checksum.
pub(crate) struct Remnant<'a> {
    pub name: Name,
    /// Its payload as it is stored.
    pub stored: &'a [u8],
    pub at: EntryRef,
    epoch: Epoch,
    timeline: u64,
    /// The position of the first record of its frame.
    position: Position,
}

impl Remnant<'_> {
    /// Whether it was written on the way to the present. An abandoned past may have other bytes under the same name.
    pub(crate) fn belongs_to(&self, lineage: &Lineage) -> bool {
        lineage.timeline(self.epoch).is_some()
            && !lineage.has_abandoned(self.epoch, self.timeline, self.position)
    }
}

/// The intact entries of segment `id`, in file order. An entry of a duplicated frame may be listed twice.
pub(crate) fn remnants<'a>(
    bytes: &'a [u8],
    id: SegmentId,
    shape: &Shape,
    checksums: Checksums,
) -> Vec<Remnant<'a>> {
    let unit = shape.unit as usize;
    let mut timeline = match Header::decode(&bytes[..bytes.len().min(unit)], id, &shape.identity) {
        HeaderFact::Ours(header) => Stamp::of_segment(bytes, &header).timeline,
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
    found
}

fn manifest_in(state_header: &[u8]) -> Option<LogManifest> {
    StateHeader::decode(state_header)?.0.manifest
}

fn header_at(bytes: &[u8], at: usize, segment: SegmentId, shape: &Shape) -> Option<(frame::Header, Place)> {
    let epoch = frame::claimed_epoch(&bytes[at..])?;
    let place = Place { store: shape.identity.store, segment, epoch, unit: shape.unit };
    match frame::probe(&bytes[at..], &place, u32::try_from(at).ok()?) {
        Probe::Frame(header) if u64::from(header.frame_len) <= shape.longest() => Some((*header, place)),
        _ => None,
    }
}
