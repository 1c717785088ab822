//! Checksums that agree with whatever was changed, so that a change gets past them. For checkers and fuzzers.
//!
//! I own where each checksum of the format stands and what it covers, and for a whole segment where its frames
//! stand and which follows which. I change nothing else.

use crate::checksum::{crc, holds, seal, seed};
use crate::frame::{self, FrameKind, HEADER_LEN, Header, HeaderBytes, Place, Probe};
use crate::layout::Field;
use crate::record::{put_items, take_items};
use crate::segment::{self, ENTRY_LEN, RUN_LEN, TrailerBytes};
use crate::snapshot::{ChunkBytes, ManifestBytes};
use crate::types::Digest;
use crate::{evidence, highwater, identity};

/// Seals the layout `T` at a place, if it is there.
fn reseal<T: Field>(bytes: &mut [u8], at: usize, seed: u32) {
    if let Some(raw) = bytes.get_mut(at..at + T::LEN) {
        seal(raw, seed);
    }
}

/// A number of four bytes in the field of `T` at the start of `bytes`.
fn number<T: Field>(bytes: &[u8], field: &str) -> usize {
    u32::take(&mut &bytes[T::at(field)]).expect("a field of four bytes") as usize
}

/// Puts a value into the field of `T` at the start of `bytes`.
pub fn put<T: Field>(bytes: &mut [u8], field: &str, value: &impl Field) {
    value.put(&mut &mut bytes[T::at(field)]);
}

/// A frame at `at`: its contents' checksum, then its header's.
pub fn frame(bytes: &mut [u8], at: usize, place: &Place) {
    let Some(raw) = bytes.get_mut(at..).filter(|raw| raw.len() >= HEADER_LEN) else { return };
    let salt = seed(place.salt());
    let [names, echo, payload] =
        ["directory_len", "echo_len", "payload_len"].map(|field| number::<HeaderBytes>(raw, field));
    let payload_at = HEADER_LEN + names + echo;
    let is_checkpoint = raw[HeaderBytes::at("kind").start] == FrameKind::Checkpoint as u8;
    let covered = if is_checkpoint { payload_at..payload_at + payload } else { HEADER_LEN..payload_at };
    if let Some(covered) = raw.get(covered) {
        let sum = crc(salt, covered);
        put::<HeaderBytes>(raw, "content_crc", &sum);
    }
    frame_header(raw, place);
}

/// The header of the frame that `raw` begins with.
pub fn frame_header(raw: &mut [u8], place: &Place) {
    if raw.len() >= HEADER_LEN {
        let sum = crc(seed(place.salt()), &raw[HeaderBytes::at("kind").start..HEADER_LEN]);
        put::<HeaderBytes>(raw, "header_crc", &sum);
    }
}

/// Where the frames of a segment stand by what its first bytes say, whether they hold or not.
#[must_use]
pub fn claimed_place(bytes: &[u8]) -> Option<Place> {
    let raw = bytes.starts_with(&segment::HEADER_MAGIC).then_some(bytes)?;
    segment::HeaderBytes::take(&mut &raw[..]).map(|bytes| bytes.header.place())
}

/// Gives each place of a segment where a frame's first bytes stand.
pub fn frames(bytes: &[u8], unit: u32) -> Vec<usize> {
    let units = (unit as usize..bytes.len().saturating_sub(HEADER_LEN)).step_by(unit.max(1) as usize);
    units.filter(|at| bytes[*at..].starts_with(&frame::MAGIC)).collect()
}

/// Whether a segment's header holds.
#[must_use]
pub fn segment_header_holds(bytes: &[u8]) -> bool {
    bytes.get(..segment::HeaderBytes::LEN).is_some_and(|raw| holds(raw, 0))
}

/// Makes of any bytes a frame at `offset` that is as long as they are.
pub fn lone_frame(bytes: &mut [u8], offset: usize, place: &Place) {
    if bytes.len() < HEADER_LEN {
        return;
    }
    let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    put::<HeaderBytes>(bytes, "magic", &frame::MAGIC);
    put::<HeaderBytes>(bytes, "frame_len", &len);
    stand(bytes, offset, place);
    frame(bytes, 0, place);
}

/// A segment's header.
pub fn segment_header(bytes: &mut [u8]) {
    reseal::<segment::HeaderBytes>(bytes, 0, 0);
}

/// The footer at a file's end: its three parts, then the trailer.
pub fn footer(bytes: &mut [u8], place: &Place) {
    let Some(at) = bytes.len().checked_sub(TrailerBytes::LEN) else { return };
    let salt = seed(place.salt());
    let length = |field, each| number::<TrailerBytes>(&bytes[at..], field) * each;
    let parts = [
        (length("entries", ENTRY_LEN), "table_crc"),
        (length("runs", RUN_LEN), "runs_crc"),
        (length("state_len", 1), "state_crc"),
    ];
    let mut start = length("footer", 1);
    for (len, field) in parts {
        if let Some(part) = bytes.get(start..start + len) {
            let sum = crc(salt, part);
            put::<TrailerBytes>(&mut bytes[at..], field, &sum);
        }
        start += len;
    }
    reseal::<TrailerBytes>(bytes, at, salt);
}

/// Both copies of the identity.
pub fn identity(bytes: &mut [u8]) {
    [0, identity::SECOND_COPY].into_iter().for_each(|at| reseal::<identity::CopyBytes>(bytes, at, 0));
}

/// Both slots of the high-water file.
pub fn high_water(bytes: &mut [u8]) {
    let second = usize::try_from(highwater::SECOND_SLOT).expect("small");
    [0, second].into_iter().for_each(|at| reseal::<highwater::SlotBytes>(bytes, at, 0));
}

/// Every slot of the evidence file.
pub fn evidence(bytes: &mut [u8]) {
    bytes.as_chunks_mut::<{ evidence::SlotBytes::LEN }>().0.iter_mut().for_each(|slot| seal(slot, 0));
}

/// A chunk: its stored bytes' checksum, then its header's.
pub fn chunk(bytes: &mut [u8]) {
    if let Some(stored) = bytes.get(ChunkBytes::LEN..) {
        let sum = crc(0, stored);
        put::<ChunkBytes>(bytes, "stored_crc", &sum);
    }
    reseal::<ChunkBytes>(bytes, 0, 0);
}

/// A manifest: its header's checksum, then the hash at its end; gives the name that it now has.
pub fn manifest(bytes: &mut [u8]) -> Digest {
    reseal::<ManifestBytes>(bytes, 0, 0);
    if let Some(end) = bytes.len().checked_sub(Digest::LEN) {
        let hash = Digest::of(&bytes[..end]);
        hash.put(&mut &mut bytes[end..]);
    }
    Digest::of(bytes)
}

/// Header, frames and footer; the frames that follow each other are chained.
pub fn whole(bytes: &mut [u8], place: &Place) {
    segment_header(bytes);
    let mut next = place.unit as usize;
    let Some(segment::HeaderBytes { header, .. }) = Field::take(&mut &bytes[..]) else { return };
    let (mut first, mut chain) = (header.cut.0.wrapping_add(1), header.chain);
    for at in frames(bytes, place.unit) {
        let raw = &mut bytes[at..];
        stand(raw, at, place);
        if at == next {
            put::<HeaderBytes>(raw, "first", &first);
            put::<HeaderBytes>(raw, "chain", &chain);
        }
        payloads(raw, place);
        frame(raw, 0, place);
        let Some(header) = believed(bytes, at, place).filter(|_| at == next) else { continue };
        first = header.first.0.wrapping_add(u64::from(header.records));
        chain = header.chain_after();
        next = at + header.span() as usize;
    }
    if let Some(at) = bytes.len().checked_sub(TrailerBytes::LEN)
        && bytes[at..].starts_with(&segment::TRAILER_MAGIC)
    {
        belong::<TrailerBytes>(&mut bytes[at..], place);
    }
    footer(bytes, place);
}

/// Says of a frame that it stands where it does.
fn stand(raw: &mut [u8], at: usize, place: &Place) {
    belong::<HeaderBytes>(raw, place);
    put::<HeaderBytes>(raw, "offset", &u32::try_from(at).unwrap_or(u32::MAX));
}

/// Says of a part of a segment that it is of this one.
fn belong<T: Field>(raw: &mut [u8], place: &Place) {
    put::<T>(raw, "store", &place.store);
    put::<T>(raw, "segment", &place.segment);
    put::<T>(raw, "epoch", &place.epoch);
}

/// The header of a frame at `at`, if it is believed.
#[must_use]
pub fn believed(bytes: &[u8], at: usize, place: &Place) -> Option<Header> {
    match frame::probe(&bytes[at..], place, u32::try_from(at).ok()?) {
        Probe::Frame(header) => Some(*header),
        _ => None,
    }
}

/// Makes the checksums that a frame's directory gives hold, if it parses and is as long afterwards.
pub fn payloads(raw: &mut [u8], place: &Place) {
    let names = HEADER_LEN..HEADER_LEN + number::<HeaderBytes>(raw, "directory_len");
    let mut payload = names.end + number::<HeaderBytes>(raw, "echo_len");
    let Some(mut items) = raw.get(names.clone()).and_then(|names| take_items(names, false)) else { return };
    let salt = place.salt();
    for item in &mut items {
        for (n, (len, sum)) in (0..).zip(&mut item.sizes) {
            let end = payload + *len as usize;
            let Some(data) = raw.get(payload..end) else { return };
            *sum = item.name.at(n).checksum(salt, data);
            payload = end;
        }
    }
    let mut coded = Vec::new();
    put_items(&mut coded, &items, false);
    if coded.len() == names.len() {
        raw[names].copy_from_slice(&coded);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_changes_where_everything_holds() {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/");
        let read = |name: &str| std::fs::read(format!("{golden}{name}")).expect("a golden file");
        let same = |name: &str, mend: &dyn Fn(&mut [u8])| {
            let (before, mut bytes) = (read(name), read(name));
            mend(&mut bytes);
            assert!(before == bytes, "{name}");
        };
        same(identity::NAME, &identity);
        same(highwater::NAME, &high_water);
        same("0000000000000003.seg", &|bytes| whole(bytes, &claimed_place(bytes).expect("a header")));
    }
}
