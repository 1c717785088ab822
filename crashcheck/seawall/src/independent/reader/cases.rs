//! Generates the inputs for both readers. A case depends only on the seed and its number.
//!
//! Inputs are whole stores, segments, frames, metadata files, snapshots and bare encodings. They are corrupted as a
//! disk might corrupt them, modified with their checksums recomputed, or random. The kinds repeat every twenty cases.

use seawall::vfs::mem::{Content, Image};
use seawall::{Digest, SegmentId};
use seawall_format::frame::HEADER_LEN;
use seawall_format::layout::Field;
use seawall_format::segment::TrailerBytes;
use seawall_format::{evidence, highwater, identity, mend, record, segment, state};

use super::bases::{BaseStores, FrameLocation, PLAIN};
use super::damage::{damage, poke};
use super::gaps;
use super::request::{DecodeRequest, ReaderCase};
use crate::images::flip_bit;
use crate::random::Random;

/// A prime stride, so that stepping through a store's bits visits each once.
const STRIDE: u64 = 1_000_003;

pub(super) fn make(bases: &BaseStores, seed: u64, number: u64) -> ReaderCase {
    let mut random = Random::new(seed.rotate_left(32) ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let r = &mut random;
    let round = number / 20;
    match number % 20 {
        0 => bit_of_a_store(bases, round),
        1 => coarse(bases, r),
        2 => several(bases, r),
        3 => changed_store(bases, r),
        4 => segment_of(bases, r, "segment, one bit", |r, content, _, _| {
            let bits = content.len * 8;
            flip_bit(content, r.below(bits.max(1)));
        }),
        5 => segment_of(bases, r, "segment, sectors and lengths", |r, content, file, others| {
            (0..=r.below(2)).for_each(|_| damage(r, file, content, others));
        }),
        6 | 7 => mended_segment(bases, r),
        8 => hostile_segment(bases, r),
        9 => frame(bases, r, "frame, damaged", false),
        10 | 11 => frame(bases, r, "frame, checksums made to hold", true),
        12 => small_file(bases, r),
        13 => snapshot(bases, r),
        14 => coded_state(bases, r),
        15 => coded_items(bases, r),
        _ => gaps::case(bases, r),
    }
}

fn bit_of_a_store(bases: &BaseStores, round: u64) -> ReaderCase {
    let base = usize::try_from(round).expect("64-bit target") % PLAIN;
    let mut image = bases.images[base].clone();
    let bits = image.bytes() * 8;
    let mut bit = (round / PLAIN as u64).wrapping_mul(STRIDE) % bits;
    for content in image.files.values_mut() {
        if bit < content.len * 8 {
            flip_bit(content, bit);
            break;
        }
        bit -= content.len * 8;
    }
    ReaderCase { kind: "directory, one bit", base, image, ask: DecodeRequest::Directory }
}

fn any_store(bases: &BaseStores, r: &mut Random) -> (usize, Image) {
    let base = r.index(bases.images.len());
    (base, bases.images[base].clone())
}

fn coarse(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let (base, image) = if r.below(3) == 0 {
        r.pick(&bases.coarse).clone()
    } else {
        let (base, mut image) = any_store(bases, r);
        damage_any(bases, r, &mut image);
        (base, image)
    };
    ReaderCase { kind: "directory, files and sectors", base, image, ask: DecodeRequest::Directory }
}

fn damage_any(bases: &BaseStores, r: &mut Random, image: &mut Image) {
    let others = [&bases.images[0], r.pick(&bases.images), &image.clone()];
    let file = image.files.keys().nth(r.index(image.files.len())).expect("one of the files").clone();
    damage(r, &file, image.files.get_mut(&file).expect("it is there"), &others);
}

/// Applies two or three faults: corruption, or files that are removed, added or swapped.
fn several(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let (base, mut image) = any_store(bases, r);
    for _ in 0..2 + r.below(2) {
        let names: Vec<String> = image.files.keys().cloned().collect();
        match r.below(8) {
            0 => drop(image.files.remove(r.pick(&names))),
            1 => {
                let one = r.pick(&names).clone();
                let two = r.pick(&names).clone();
                let first = image.files[&one].clone();
                let second = image.files[&two].clone();
                image.files.extend([(one, second), (two, first)]);
            }
            2 => {
                let names: Vec<&String> = names.iter().filter(|n| segment::parse_name(n).is_some()).collect();
                if let Some(content) = names.first().map(|_| image.files[*r.pick(&names)].clone()) {
                    let name = segment::file_name(SegmentId(1 + r.below(40)));
                    image.files.insert(name, content);
                }
            }
            3 if r.below(4) == 0 => {
                image.dirs.clear();
                image.files.retain(|name, _| !name.contains('/'));
            }
            3 => image.put("a file of somebody else", b"not ours"),
            _ => damage_any(bases, r, &mut image),
        }
        if image.files.is_empty() {
            break;
        }
    }
    ReaderCase { kind: "directory, several faults", base, image, ask: DecodeRequest::Directory }
}

/// Modifies one file of a store and recomputes its checksums.
fn changed_store(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let (base, mut image) = any_store(bases, r);
    match r.below(8) {
        0 => change_file(r, &mut image, &SMALL[0]),
        1 => {
            let file = if r.below(2) == 0 { &SMALL[2] } else { &SMALL[1] };
            change_file(r, &mut image, file);
        }
        _ => {
            let frames: Vec<&FrameLocation> =
                bases.frames.iter().filter(|frame| frame.base == base).collect();
            if !frames.is_empty() {
                let standing = r.pick(&frames);
                change_segment(bases, r, &mut image, standing);
            }
        }
    }
    ReaderCase { kind: "directory, checksums made to hold", base, image, ask: DecodeRequest::Directory }
}

/// A metadata file that stores everything twice: its case label, name, question, slot length and checksum function.
type SmallFile = (&'static str, &'static str, DecodeRequest, usize, fn(&mut [u8]));

static SMALL: [SmallFile; 3] = [
    ("identity", identity::NAME, DecodeRequest::Identity, identity::CopyBytes::LEN, mend::identity),
    (
        "high-water file",
        highwater::NAME,
        DecodeRequest::HighWater,
        highwater::SlotBytes::LEN,
        mend::high_water,
    ),
    ("evidence", evidence::NAME, DecodeRequest::Evidence, evidence::SlotBytes::LEN, mend::evidence),
];

/// Where the second copy begins.
fn second_copy(file: &str, len: u64) -> u64 {
    if file == evidence::NAME { len / 2 } else { 4096 }
}

fn change_file(r: &mut Random, image: &mut Image, (_, file, _, len, mend): &SmallFile) {
    let Some(content) = image.files.get_mut(*file) else { return };
    let mut bytes = content.to_bytes();
    let distance = usize::try_from(second_copy(file, content.len)).expect("small");
    // In the audit log, pick any of the first four events.
    let first = if *file == evidence::NAME { r.index(4) * len } else { 0 };
    for copy in 0..=r.index(2) {
        let at = first + copy * distance;
        (0..=r.below(2)).for_each(|_| poke(r, &mut bytes, at..at + len));
    }
    mend(&mut bytes);
    *content = Content::from_bytes(&bytes);
}

/// Modifies a frame's segment: some of its frames, its header or its footer.
fn change_segment(bases: &BaseStores, r: &mut Random, image: &mut Image, standing: &FrameLocation) {
    let content = image.files.get_mut(&standing.file).expect("the frame's file exists");
    let mut bytes = content.to_bytes();
    let len = bytes.len();
    match r.below(6) {
        0 => {
            poke(r, &mut bytes, 16..112);
            mend::segment_header(&mut bytes);
        }
        1 | 2 => {
            let tables = len.saturating_sub(600)..len;
            let trailer = len.saturating_sub(TrailerBytes::LEN)..len;
            (0..=r.below(2)).for_each(|_| {
                let range = if r.below(2) == 0 { tables.clone() } else { trailer.clone() };
                poke(r, &mut bytes, range);
            });
            mend::footer(&mut bytes, &standing.place);
        }
        _ => {
            let frames: Vec<&FrameLocation> = bases
                .frames
                .iter()
                .filter(|f| (f.base, &f.file) == (standing.base, &standing.file))
                .collect();
            for _ in 0..=r.below(3) {
                let at = r.pick(&frames).at as usize;
                change_frame(r, &mut bytes, at);
                mend::frame(&mut bytes, at, &standing.place);
            }
            if r.below(2) == 0 {
                mend::whole(&mut bytes, &standing.place);
            }
        }
    }
    *content = Content::from_bytes(&bytes);
}

/// Changes a frame's header or what follows it.
fn change_frame(r: &mut Random, bytes: &mut [u8], at: usize) {
    let range = match r.below(4) {
        0 => at + 8..at + HEADER_LEN,
        1 => at + HEADER_LEN..at + HEADER_LEN + 40,
        2 => at + HEADER_LEN..at + 512,
        _ => at..at + 1024,
    };
    (0..=r.below(2)).for_each(|_| poke(r, bytes, range.clone()));
}

fn segment_of(
    bases: &BaseStores,
    r: &mut Random,
    kind: &'static str,
    change: impl Fn(&mut Random, &mut Content, &str, &[&Image]),
) -> ReaderCase {
    let (base, mut image) = any_store(bases, r);
    let names: Vec<String> =
        image.files.keys().filter(|name| segment::parse_name(name).is_some()).cloned().collect();
    let file = r.pick(&names).clone();
    let others = [&bases.images[0], r.pick(&bases.images), &bases.images[base]];
    change(r, image.files.get_mut(&file).expect("it is there"), &file, &others);
    ReaderCase { kind, base, image, ask: DecodeRequest::Segment(file) }
}

fn mended_segment(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let standing = r.pick(&bases.frames);
    let mut image = bases.images[standing.base].clone();
    change_segment(bases, r, &mut image, standing);
    let ask = DecodeRequest::Segment(standing.file.clone());
    ReaderCase { kind: "segment, checksums made to hold", base: standing.base, image, ask }
}

/// Assembles a segment from blocks of other files and random bytes, some with valid checksums.
fn hostile_segment(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    segment_of(bases, r, "segment, hostile", |r, content, _, others| {
        let mut bytes = content.to_bytes();
        for _ in 0..1 + r.below(12) {
            if bytes.len() < 1024 {
                break;
            }
            let at = (1 + r.index(bytes.len() / 512 - 1)) * 512;
            let len = (512 << r.below(3)).min(bytes.len() - at);
            let from = r.pick(others).files.values().nth(r.index(3)).expect("a store has three files");
            let from = from.to_bytes();
            match r.below(3) {
                0 => bytes[at..at + len].copy_from_slice(&r.bytes(len)),
                1 if from.len() > 512 => {
                    let source = r.index(from.len() / 512) * 512;
                    let len = len.min(from.len() - source);
                    bytes[at..at + len].copy_from_slice(&from[source..source + len]);
                }
                _ => {
                    let source = r.index(bytes.len() / 512) * 512;
                    let len = len.min(bytes.len() - source);
                    bytes.copy_within(source..source + len, at);
                    if let Some(place) = mend::claimed_place(&bytes) {
                        let offset = u32::try_from(at).expect("within a segment").to_le_bytes();
                        bytes[at + 44..at + 48].copy_from_slice(&offset);
                        mend::frame(&mut bytes, at, &place);
                    }
                }
            }
        }
        *content = Content::from_bytes(&bytes);
    })
}

fn frame(bases: &BaseStores, r: &mut Random, kind: &'static str, holds: bool) -> ReaderCase {
    let FrameLocation { base, file, at, place } = r.pick(&bases.frames);
    let image = bases.images[*base].clone();
    let mut bytes = vec![0; 2048];
    let room = image.files[file].read(u64::from(*at), &mut bytes);
    bytes.truncate(room.max(512));
    if holds {
        change_frame(r, &mut bytes, 0);
        mend::frame(&mut bytes, 0, place);
    } else if r.below(8) == 0 {
        bytes = r.bytes(512);
        bytes[..4].copy_from_slice(b"SWFR");
    } else {
        let bits = bytes.len() as u64 * 8;
        for _ in 0..=r.below(2) {
            let bit = if r.below(2) == 0 { r.below(2400) } else { r.below(bits) };
            bytes[usize::try_from(bit / 8).expect("small")] ^= 1 << (bit % 8);
        }
    }
    ReaderCase { kind, base: *base, image, ask: DecodeRequest::Frame { place: *place, at: *at, bytes } }
}

fn small_file(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let (base, mut image) = any_store(bases, r);
    let small = r.pick(&SMALL);
    let (kind, file, ask, len, _) = small.clone();
    let others = [r.pick(&bases.images), &bases.images[base]];
    match (r.below(3), image.files.get_mut(file)) {
        (0, Some(_)) => change_file(r, &mut image, small),
        (1, Some(content)) => (0..=r.below(3)).for_each(|_| damage(r, file, content, &others)),
        (_, Some(content)) if file == highwater::NAME && r.below(2) == 0 => gaps::damage_headers(r, content),
        (_, Some(content)) => {
            for at in [0, second_copy(file, content.len)] {
                (0..=r.below(2)).for_each(|_| flip_bit(content, (at + r.below(len as u64)) * 8 + r.below(8)));
            }
        }
        (_, None) => return ReaderCase { kind, base, image, ask: DecodeRequest::Directory },
    }
    ReaderCase { kind, base, image, ask }
}

/// Corrupts a manifest or a chunk, or modifies it and recomputes its hash.
fn snapshot(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let of = |image: &Image, end: &str| -> Vec<String> {
        let names = image.files.keys().filter(|name| name.starts_with("snapshots/") && name.ends_with(end));
        names.cloned().collect()
    };
    let has = |image: &Image| !of(image, ".manifest").is_empty() && !of(image, ".chunk").is_empty();
    let with: Vec<usize> = (0..bases.images.len()).filter(|n| has(&bases.images[*n])).collect();
    let base = *r.pick(&with);
    let mut image = bases.images[base].clone();
    let manifests = of(&image, ".manifest");
    let chunks = of(&image, ".chunk");
    let named = r.pick(&manifests).clone();
    let mut digest = digest_of(&named);
    match r.below(6) {
        0 => {
            let mut bytes = image.files[&named].to_bytes();
            let range = if r.below(2) == 0 { 8..100 } else { 0..bytes.len() };
            poke(r, &mut bytes, range);
            digest = mend::manifest(&mut bytes);
            image.put(&format!("snapshots/{digest}.manifest"), &bytes);
        }
        1 => drop(image.files.remove(r.pick(&chunks))),
        2 => {
            let chunk = r.pick(&chunks);
            let mut bytes = image.files[chunk].to_bytes();
            poke(r, &mut bytes, 0..88);
            mend::chunk(&mut bytes);
            image.put(chunk, &bytes);
        }
        n => {
            let file = if n == 3 { named } else { r.pick(&chunks).clone() };
            damage(r, &file, image.files.get_mut(&file).expect("it is there"), &[&bases.images[base]]);
        }
    }
    ReaderCase { kind: "snapshot", base, image, ask: DecodeRequest::Snapshot(digest) }
}

fn digest_of(path: &str) -> Digest {
    let hex = path.trim_start_matches("snapshots/").get(..2 * Digest::LEN);
    hex.and_then(Digest::parse).expect("snapshots' files are named by hashes")
}

/// Generates a serialised state: taken from a segment or synthesised, and then mutated.
fn coded_state(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let standing = r.pick(&bases.frames);
    let base = standing.base;
    let image = bases.images[standing.base].clone();
    let mut bytes = vec![0; 400];
    let skipped = u64::from(standing.at) + HEADER_LEN as u64 + r.below(3);
    let read = image.files[&standing.file].read(skipped, &mut bytes);
    bytes.truncate(read);
    while bytes.last() == Some(&0) && r.below(64) > 0 {
        bytes.pop();
    }
    // A synthesised state parses more often than arbitrary bytes do.
    if r.below(2) == 0 {
        let mut groups = state::Groups::new();
        for _ in 0..r.below(4) {
            groups.extend(state::decode(&one_group(r)).into_iter().flatten());
        }
        bytes = state::encode(&groups);
        // Application records. Some have the same key.
        for id in groups.keys() {
            for _ in 0..r.below(3) {
                record::put_varint(&mut bytes, id.0);
                for len in [r.index(2), r.index(20)] {
                    record::put_varint(&mut bytes, len as u64);
                    bytes.extend(r.bytes(len));
                }
            }
        }
    }
    ReaderCase { kind: "state", base, image, ask: DecodeRequest::State(spoiled(r, bytes)) }
}

/// Makes a few changes to the bytes, or occasionally replaces them with random ones.
fn spoiled(r: &mut Random, mut bytes: Vec<u8>) -> Vec<u8> {
    for _ in 0..r.below(3) {
        let range = 0..bytes.len();
        poke(r, &mut bytes, range);
    }
    if r.below(8) == 0 {
        let len = r.index(40);
        return r.bytes(len);
    }
    bytes
}

/// Returns a random number of random magnitude, with at most `64 - fewer` bits.
fn any_number(r: &mut Random, fewer: u64) -> u64 {
    let bits = fewer + r.below(64 - fewer);
    r.next() >> bits
}

/// A state of one group with numbers of all sizes.
fn one_group(r: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::new();
    let number = |bytes: &mut Vec<u8>, r: &mut Random| record::put_varint(bytes, any_number(r, 0));
    record::put_varint(&mut bytes, 1);
    (0..7).for_each(|_| number(&mut bytes, r));
    let flags = r.below(4);
    bytes.push(flags.to_le_bytes()[0]);
    if flags & 1 != 0 {
        (0..2).for_each(|_| number(&mut bytes, r));
        bytes.extend(r.bytes(16));
        let len = r.index(20);
        record::put_varint(&mut bytes, len as u64);
        bytes.extend(r.bytes(len));
    }
    if flags & 2 != 0 {
        (0..3).for_each(|_| number(&mut bytes, r));
        bytes.push(1 + r.below(2).to_le_bytes()[0]);
        bytes.extend(r.bytes(32));
    }
    bytes
}

/// Generates a record index: taken from a frame or synthesised, and then mutated.
fn coded_items(bases: &BaseStores, r: &mut Random) -> ReaderCase {
    let standing = r.pick(&bases.frames);
    let base = standing.base;
    let image = bases.images[standing.base].clone();
    let is_echo = r.below(2) == 0;
    let mut header = vec![0; HEADER_LEN];
    let start = u64::from(standing.at);
    image.files[&standing.file].read(start, &mut header);
    let length = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    let directory = length(20).min(4096);
    let echo = length(24).min(4096);
    let (skip, len) = if is_echo { (directory, echo) } else { (0, directory) };
    let mut bytes = vec![0; len as usize];
    image.files[&standing.file].read(start + HEADER_LEN as u64 + u64::from(skip), &mut bytes);
    if r.below(4) == 0 {
        bytes = made_up(r, is_echo);
    }
    let bytes = spoiled(r, bytes);
    ReaderCase { kind: "directory of a frame", base, image, ask: DecodeRequest::Items { bytes, is_echo } }
}

fn made_up(r: &mut Random, is_echo: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..r.below(4) {
        bytes.push(1 + r.below(10).to_le_bytes()[0]);
        (0..4).for_each(|_| record::put_varint(&mut bytes, any_number(r, 0)));
        let tag = r.index(18);
        bytes.push(u8::try_from(tag).expect("small"));
        bytes.extend(r.bytes(tag));
        let count = r.below(4);
        record::put_varint(&mut bytes, count);
        for _ in 0..if is_echo { 0 } else { count } {
            record::put_varint(&mut bytes, any_number(r, 30));
            bytes.extend(r.bytes(4));
        }
    }
    bytes
}
