//! Custom mutators, which recompute locations, hash chains and checksums after libFuzzer has changed an input.
//!
//! Without them, nearly every input would be rejected at its first checksum. They also forge boundary values and record
//! sequences that no writer produces. File lengths never change.

use std::ops::Range;

use seawall_format::checksum::mix;
use seawall_format::frame::{self, HeaderBytes, Place};
use seawall_format::layout::Field;
use seawall_format::mend::{self, put};
use seawall_format::record::{Item, Kind, put_items, take_items};
use seawall_format::segment::{self, TrailerBytes};
use seawall_format::snapshot::ChunkBytes;
use seawall_format::types::{Epoch, Identity, SegmentId, Shape};
use seawall_format::{evidence, highwater, identity};

use crate::pack;

/// The store, cluster, node and segment that `segment_scan` gives its input.
const STORE: [u8; 16] = [7; 16];
const SCANNED: SegmentId = SegmentId(1);
const UNIT: u32 = 512;
const SIZE: u64 = 16 << 10;

/// Makes the bytes a valid segment of the store that `segment_scan` expects.
pub fn scanned(bytes: &mut [u8]) {
    if bytes.len() < segment::HeaderBytes::LEN {
        return;
    }
    let shape = Shape {
        identity: Identity { cluster: 1, node: 1, store: STORE },
        unit: UNIT,
        size: SIZE,
        halvings: 0,
    };
    let header = segment::Header::first(&shape).encode();
    // Leave the epoch, predecessor and recovery positions to the fuzzer.
    let free = segment::HeaderBytes::at("epoch").start..segment::HeaderBytes::at("recovered_to").end;
    bytes[..free.start].copy_from_slice(&header[..free.start]);
    put::<segment::HeaderBytes>(bytes, "unit", &UNIT);
    let epoch = Epoch(number(bytes, free.start));
    mend::whole(bytes, &Place { store: STORE, segment: SCANNED, epoch, unit: UNIT });
}

/// Recomputes the checksums of each file in a packed directory, according to its name.
pub fn directory(bytes: &mut [u8]) {
    for (name, range) in pack::places(bytes) {
        let content = &mut bytes[range];
        match name.as_str() {
            identity::NAME => mend::identity(content),
            highwater::NAME => mend::high_water(content),
            evidence::NAME => mend::evidence(content),
            _ if name.ends_with(".chunk") && content.len() > ChunkBytes::LEN => mend::chunk(content),
            _ => {
                let is_long = content.len() >= segment::HeaderBytes::LEN;
                let (Some(segment), true) = (segment::parse_name(&name), is_long) else { continue };
                let store = content[segment::HeaderBytes::at("store")].try_into().expect("sixteen bytes");
                let epoch = Epoch(number(content, segment::HeaderBytes::at("epoch").start));
                mend::whole(content, &Place { store, segment, epoch, unit: UNIT });
            }
        }
    }
}

/// Changes one numeric field or record header in a packed directory, chosen by `draw`. Call [`directory`] afterwards to
/// recompute the checksums.
pub fn forge(bytes: &mut [u8], draw: u64) {
    let places = pack::places(bytes);
    if places.is_empty() {
        return;
    }
    let mut draw = Draw(draw);
    let (name, range) = draw.pick(&places).clone();
    let content = &mut bytes[range];
    let second = content.len() / 2;
    let fields: Vec<Range<usize>> = match name.as_str() {
        highwater::NAME => {
            let fields = ["epoch", "segment", "position", "evidence"].map(highwater::SlotBytes::at);
            [0, second].iter().flat_map(|at| shifted(&fields, *at)).collect()
        }
        evidence::NAME => {
            let fields = ["sequence", "epoch", "position"].map(evidence::SlotBytes::at);
            let len = evidence::SlotBytes::LEN;
            [0, len, second, second + len].iter().flat_map(|at| shifted(&fields, *at)).collect()
        }
        _ if segment::parse_name(&name).is_none() || content.len() < segment::HeaderBytes::LEN => return,
        _ => match draw.below(4) {
            0 => ["epoch", "previous", "cut", "recovered_to"].map(segment::HeaderBytes::at).to_vec(),
            1 => {
                let Some(at) = content.len().checked_sub(TrailerBytes::LEN) else { return };
                let fields = ["next", "position", "cut", "footer", "entries", "runs", "state_len", "lost"];
                shifted(&fields.map(TrailerBytes::at), at).collect()
            }
            _ => {
                let frames =
                    (UNIT as usize..content.len().saturating_sub(frame::HEADER_LEN)).step_by(UNIT as usize);
                let frames: Vec<usize> = frames.filter(|at| content[*at..*at + 4] == frame::MAGIC).collect();
                if frames.is_empty() {
                    return;
                }
                let at = *draw.pick(&frames);
                if draw.below(4) > 0 {
                    return rename(&mut content[at..], &mut draw);
                }
                shifted(&["first", "mark", "records", "twin"].map(HeaderBytes::at), at).collect()
            }
        },
    };
    let chosen = draw.pick(&fields).clone();
    if let Some(raw) = content.get_mut(chosen) {
        let mut wide = [0; 8];
        wide[..raw.len()].copy_from_slice(raw);
        let value = draw.number(u64::from_le_bytes(wide), raw.len() as u32 * 8).to_le_bytes();
        raw.copy_from_slice(&value[..raw.len()]);
    }
}

fn shifted(fields: &[Range<usize>], by: usize) -> impl Iterator<Item = Range<usize>> {
    fields.iter().map(move |field| field.start + by..field.end + by)
}

/// A deterministic random number generator.
struct Draw(u64);

impl Draw {
    fn below(&mut self, end: usize) -> usize {
        self.0 = mix(self.0, 1);
        (self.0 % end as u64) as usize
    }

    fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }

    /// Returns a value for a field of this width, close to the old value or to a boundary.
    fn number(&mut self, old: u64, bits: u32) -> u64 {
        let near = self.below(4) as u64;
        let whole = [0, u64::MAX, 1 << 63, 1 << 62, 1 << 32, 1 << 31, old];
        let value = *self.pick(&whole[..if bits > 32 { 7 } else { 2 }]);
        if self.below(2) == 0 { value.wrapping_add(near) } else { value.wrapping_sub(near) }
    }
}

/// Changes a record's index, term, incarnation or kind, if the new encoding fits in the frame.
fn rename(frame: &mut [u8], draw: &mut Draw) {
    let length = |field| u32::take(&mut &frame[HeaderBytes::at(field)]).expect("four bytes") as usize;
    let lengths = ["directory_len", "echo_len", "payload_len", "frame_len"].map(length);
    let [names, echo, payload, whole] = lengths;
    let (begin, rest) = (frame::HEADER_LEN + names, echo.saturating_add(payload));
    let inner = frame.get(frame::HEADER_LEN..begin).zip(frame.get(begin..begin.saturating_add(rest)));
    let Some((Some(mut items), rest)) = inner.map(|(names, rest)| (take_items(names, false), rest.to_vec()))
    else {
        return;
    };
    if items.is_empty() {
        return;
    }
    let at = draw.below(items.len());
    let Item { name, .. } = &mut items[at];
    match draw.below(6) {
        0 => name.id.term.0 = draw.number(name.id.term.0, 64),
        1 => name.incarnation.0 = draw.number(name.incarnation.0, 64),
        2 if name.kind.is_entry() => {}
        2 => name.kind = *draw.pick(Kind::ALL),
        _ => name.id.index.0 = draw.number(name.id.index.0, 64),
    }
    let mut coded = Vec::new();
    put_items(&mut coded, &items, false);
    let len = frame::HEADER_LEN + coded.len() + rest.len();
    if len.next_multiple_of(UNIT as usize) != whole || whole > frame.len() {
        return;
    }
    put::<HeaderBytes>(frame, "directory_len", &(coded.len() as u32));
    coded.extend_from_slice(&rest);
    coded.resize(whole - frame::HEADER_LEN, 0);
    frame[frame::HEADER_LEN..whole].copy_from_slice(&coded);
}

fn number(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After its checksums are recomputed, every frame of a golden segment must decode.
    #[test]
    fn a_stamped_segment_is_walked_to_its_end() {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../../engine/tests/golden/0000000000000003.seg");
        let mut bytes = std::fs::read(golden).expect("a golden file");
        scanned(&mut bytes);
        let place = Place { store: STORE, segment: SCANNED, epoch: Epoch(2), unit: UNIT };
        let frames = [512, 5120, 6144, 6656, 7168, 11776]
            .map(|at| mend::believed(&bytes, at, &place).expect("a frame"));
        assert!(frames.windows(2).all(|w| w[1].chain == w[0].chain_after()));
        for header in frames {
            frame::open(&bytes[header.offset as usize..], &header, place.salt()).expect("a valid frame");
        }
    }
}
