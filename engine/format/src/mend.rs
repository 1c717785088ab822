//! Recomputes the checksums of modified bytes, so that checkers and fuzzers can reach the code behind them.
//!
//! Some functions also correct a frame's location and chain fields. The engine's repairs do not use this
//! module.

use crate::checksum::{crc, holds, seal, seed};
use crate::frame::{self, FrameKind, HEADER_LEN, Header, HeaderBytes, Place, Probe};
use crate::layout::Field;
use crate::record::{put_items, take_items};
use crate::segment::{self, ENTRY_LEN, RUN_LEN, TrailerBytes};
use crate::snapshot::{ChunkBytes, ManifestBytes};
use crate::types::Digest;
use crate::{evidence, highwater, identity};

/// Updates the trailing CRC of the layout `T` at offset `at`, if it fits.
fn reseal<T: Field>(bytes: &mut [u8], at: usize, seed: u32) {
    if let Some(raw) = bytes.get_mut(at..at + T::LEN) {
        seal(raw, seed);
    }
}

/// Reads a `u32` field of the `T` at the start of `bytes`.
fn number<T: Field>(bytes: &[u8], field: &str) -> usize {
    u32::take(&mut &bytes[T::at(field)]).expect("a field of four bytes") as usize
}

/// Writes a field of the `T` at the start of `bytes`.
pub fn put<T: Field>(bytes: &mut [u8], field: &str, value: &impl Field) {
    value.put(&mut &mut bytes[T::at(field)]);
}

/// Updates the content and header checksums of the frame at `at`.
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

/// Updates the header checksum of the frame at the start of `raw`.
pub fn frame_header(raw: &mut [u8], place: &Place) {
    if raw.len() >= HEADER_LEN {
        let sum = crc(seed(place.salt()), &raw[HeaderBytes::at("kind").start..HEADER_LEN]);
        put::<HeaderBytes>(raw, "header_crc", &sum);
    }
}

/// The [`Place`] that a segment's header claims, without verifying it.
#[must_use]
pub fn claimed_place(bytes: &[u8]) -> Option<Place> {
    let raw = bytes.starts_with(&segment::HEADER_MAGIC).then_some(bytes)?;
    segment::HeaderBytes::take(&mut &raw[..]).map(|bytes| bytes.header.place())
}

/// The offsets of all units that start with a frame's magic number.
pub fn frames(bytes: &[u8], unit: u32) -> Vec<usize> {
    let units = (unit as usize..bytes.len().saturating_sub(HEADER_LEN)).step_by(unit.max(1) as usize);
    units.filter(|at| bytes[*at..].starts_with(&frame::MAGIC)).collect()
}

/// Whether a segment's header passes its checksum.
#[must_use]
pub fn segment_header_holds(bytes: &[u8]) -> bool {
    bytes.get(..segment::HeaderBytes::LEN).is_some_and(|raw| holds(raw, 0))
}

/// Turns arbitrary bytes into a frame of the same length that belongs at `offset`.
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

/// Updates the checksum of a segment's header.
pub fn segment_header(bytes: &mut [u8]) {
    reseal::<segment::HeaderBytes>(bytes, 0, 0);
}

/// Updates the checksums of the footer at the end of a file.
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

/// Updates the checksums of both copies of the identity.
pub fn identity(bytes: &mut [u8]) {
    use identity::{CopyBytes, SECOND_COPY};
    for copy in bytes.chunks_mut(SECOND_COPY).take(2).filter(|copy| copy.len() >= CopyBytes::LEN) {
        // A dictionary makes a copy longer than its fields.
        let claimed = number::<CopyBytes>(copy, "length");
        let len = if (CopyBytes::LEN..=copy.len()).contains(&claimed) { claimed } else { CopyBytes::LEN };
        seal(&mut copy[..len], 0);
    }
}

/// Updates the checksums of both slots of the high-water file.
pub fn high_water(bytes: &mut [u8]) {
    let second = usize::try_from(highwater::SECOND_SLOT).expect("small");
    [0, second].into_iter().for_each(|at| reseal::<highwater::SlotBytes>(bytes, at, 0));
}

/// Updates the checksum of every slot of the audit log.
pub fn evidence(bytes: &mut [u8]) {
    bytes.as_chunks_mut::<{ evidence::SlotBytes::LEN }>().0.iter_mut().for_each(|slot| seal(slot, 0));
}

/// Updates the data and header checksums of a chunk.
pub fn chunk(bytes: &mut [u8]) {
    if let Some(stored) = bytes.get(ChunkBytes::LEN..) {
        let sum = crc(0, stored);
        put::<ChunkBytes>(bytes, "stored_crc", &sum);
    }
    reseal::<ChunkBytes>(bytes, 0, 0);
}

/// Updates a manifest's header checksum and trailing hash. Returns its new digest.
pub fn manifest(bytes: &mut [u8]) -> Digest {
    reseal::<ManifestBytes>(bytes, 0, 0);
    if let Some(end) = bytes.len().checked_sub(Digest::LEN) {
        let hash = Digest::of(&bytes[..end]);
        hash.put(&mut &mut bytes[end..]);
    }
    Digest::of(bytes)
}

/// Updates a whole segment: header, frames and footer. Consecutive frames are chained again.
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

/// Sets a frame's location fields.
fn stand(raw: &mut [u8], at: usize, place: &Place) {
    belong::<HeaderBytes>(raw, place);
    put::<HeaderBytes>(raw, "offset", &u32::try_from(at).unwrap_or(u32::MAX));
}

/// Sets the store, segment and epoch fields of a `T`.
fn belong<T: Field>(raw: &mut [u8], place: &Place) {
    put::<T>(raw, "store", &place.store);
    put::<T>(raw, "segment", &place.segment);
    put::<T>(raw, "epoch", &place.epoch);
}

/// The header of the frame at `at`, if it is valid.
#[must_use]
pub fn believed(bytes: &[u8], at: usize, place: &Place) -> Option<Header> {
    match frame::probe(&bytes[at..], place, u32::try_from(at).ok()?) {
        Probe::Frame(header) => Some(*header),
        _ => None,
    }
}

/// Updates the payload checksums in a frame's record index, if it parses and keeps its length.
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
    fn recomputing_checksums_leaves_valid_files_unchanged() {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/");
        let read = |name: &str| std::fs::read(format!("{golden}{name}")).expect("a golden file");
        let same = |name: &str, mend: &dyn Fn(&mut [u8])| {
            let (before, mut bytes) = (read(name), read(name));
            mend(&mut bytes);
            assert!(before == bytes, "{name}");
        };
        same(identity::NAME, &identity);
        same("../golden-compressed/IDENTITY", &identity);
        same(highwater::NAME, &high_water);
        same("0000000000000003.seg", &|bytes| whole(bytes, &claimed_place(bytes).expect("a header")));
    }
}
