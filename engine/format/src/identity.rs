//! The format of `IDENTITY`, which holds the store's owner, geometry, feature bits and compression dictionary.
//!
//! The file has two copies 4 KiB apart, and either is enough.

use crate::FORMAT_VERSION;
use crate::checksum::{holds, seal};
use crate::envelope::{Dictionary, MARKER_LEN};
use crate::layout::{Field, layout};
use crate::lengths::halved;
use crate::space;
use crate::types::{Identity, Shape};

/// The file's name.
pub const NAME: &str = "IDENTITY";
/// Its name until creation is complete.
pub const NEW_NAME: &str = "IDENTITY.new";
/// Where the second copy starts.
pub const SECOND_COPY: usize = 4096;
/// The file's length.
pub const FILE_LEN: usize = 8192;

/// A feature bit that a writer must know: the store replaces a lost one.
pub const REPLACEMENT: u32 = 1;
/// A feature bit that a writer must know: a group must catch up although it has a vote. It is cleared afterwards.
pub const STALE: u32 = 2;

/// A feature bit that a reader must know: the openraft adapter's payloads may be in its exact encoding.
pub const EXACT_PAYLOADS: u32 = 1;
/// A feature bit that a reader must know: payloads may have the checksum of release 948f855 (see [`crate::legacy`]).
pub const LEGACY_CHECKSUMS: u32 = 2;
/// A feature bit that a reader must know: groups may have [application records](crate::application).
pub const APPLICATION_RECORDS: u32 = 4;
/// A feature bit that a reader must know: entries may be in an [envelope](crate::envelope).
pub const COMPRESSED_ENTRIES: u32 = 8;
/// The feature bits for readers that this program knows.
const KNOWN_FEATURES: u32 = EXACT_PAYLOADS | LEGACY_CHECKSUMS | APPLICATION_RECORDS | COMPRESSED_ENTRIES;

const MAGIC: [u8; 8] = *b"SEAWALL\x01";
/// The magic of release 948f855. It implies [`LEGACY_CHECKSUMS`].
const LEGACY_MAGIC: [u8; 8] = *b"SEAWALL\0";
/// The offset of the magic's last byte, in which formats differ.
const REVISION: usize = 7;
/// The end of the version field. Every format keeps the magic and the version in place.
const VERSION_END: usize = 12;

layout! {
    /// The bytes of a copy.
    pub struct CopyBytes {
        /// `SEAWALL` and a byte of 1.
        magic: [u8; 8],
        /// The format version.
        version: u32,
        /// The length of the copy, including its final checksum.
        length: u32,
        /// Feature bits that a program may ignore.
        ignorable: u32,
        /// Feature bits that a program must know to write.
        read_only: u32,
        /// Feature bits that a program must know to read.
        refuse: u32,
        /// The alignment unit in bytes.
        unit: u32,
        /// The length of a full-size segment.
        size: u32,
        /// How many times that length is halved for the shortest segments.
        halvings: u32,
        /// The cluster.
        cluster: u64,
        /// The node.
        node: u64,
        /// The store.
        store: [u8; 16],
        /// CRC-32 of the preceding bytes.
        crc: u32,
    }
}

/// The file's bytes, with the feature bits that a writer must know.
#[must_use]
pub fn encode(shape: &Shape, read_only: u32) -> Vec<u8> {
    let Shape { identity: Identity { cluster, node, store }, unit, size, halvings } = *shape;
    let mut raw = [0; CopyBytes::LEN];
    let copy = CopyBytes {
        magic: MAGIC,
        version: FORMAT_VERSION,
        length: u32::try_from(CopyBytes::LEN).expect("small"),
        ignorable: 0,
        read_only,
        refuse: 0,
        unit,
        size: u32::try_from(size).expect("a segment has 32-bit offsets"),
        halvings,
        cluster,
        node,
        store,
        crc: 0,
    };
    copy.put(&mut &mut raw[..]);
    with_features(&raw, 0)
}

/// The feature bits that a reader must know. `file` comes from [`Copy::Good`].
#[must_use]
pub fn features(file: &[u8]) -> u32 {
    CopyBytes::take(&mut &file[..]).map_or(0, |copy| copy.refuse)
}

/// Adds feature bits that a reader must know to a file from [`Copy::Good`], and keeps its other fields.
///
/// # Panics
/// If `file` does not start with a valid copy.
#[must_use]
pub fn with_features(file: &[u8], bits: u32) -> Vec<u8> {
    let refuse = features(file) | bits;
    // Releases 948f855 and 7ededbd each ignore a copy with the other's magic, and report corruption if no copy is left.
    // With one copy for each, both see the unknown feature and refuse the store as too new.
    let first = if refuse & LEGACY_CHECKSUMS == 0 { MAGIC } else { LEGACY_MAGIC };
    [first, MAGIC].map(|magic| rewritten(file, magic, refuse)).concat()
}

/// Sets [`REPLACEMENT`] in a file from [`Copy::Good`].
#[must_use]
pub fn as_replacement(file: &[u8]) -> Vec<u8> {
    with_read_only(file, |bits| bits | REPLACEMENT)
}

/// Sets or clears [`STALE`] in a file from [`Copy::Good`].
#[must_use]
pub fn with_stale(file: &[u8], is_stale: bool) -> Vec<u8> {
    with_read_only(file, |bits| if is_stale { bits | STALE } else { bits & !STALE })
}

fn with_read_only(file: &[u8], change: impl FnOnce(u32) -> u32) -> Vec<u8> {
    let copy = CopyBytes::take(&mut &file[..]).expect("a good copy");
    let mut file = file.to_vec();
    CopyBytes { read_only: change(copy.read_only), ..copy }.put(&mut &mut file[..]);
    with_features(&file, 0)
}

/// Where the fields of a copy end, unless it has a dictionary.
const FIELDS_END: usize = CopyBytes::LEN - size_of::<u32>();

/// The dictionary of a file from [`Copy::Good`], if it has one.
#[must_use]
pub fn dictionary(file: &[u8]) -> Option<Dictionary> {
    let copy = CopyBytes::take(&mut &file[..]).filter(|copy| copy.refuse & COMPRESSED_ENTRIES != 0)?;
    let mut rest = file.get(FIELDS_END..(copy.length as usize).checked_sub(size_of::<u32>())?)?;
    let len = u32::take(&mut rest)?;
    let (marker, rest) = rest.split_first_chunk::<MARKER_LEN>()?;
    Dictionary::new(*marker, rest.get(..len as usize)?.to_vec())
}

/// Adds a dictionary and [`COMPRESSED_ENTRIES`] to a file from [`Copy::Good`]. Returns `None` if the file has another
/// dictionary, or fields of a newer program in its place.
#[must_use]
pub fn with_dictionary(file: &[u8], new: &Dictionary) -> Option<Vec<u8>> {
    let copy = CopyBytes::take(&mut &file[..])?;
    if copy.length as usize != CopyBytes::LEN {
        return (dictionary(file)? == *new).then(|| file.to_vec());
    }
    let len = u32::try_from(new.bytes().len()).ok()?.to_le_bytes();
    let mut longer = [&file[..FIELDS_END], &len, &new.marker(), new.bytes(), &[0; 4]].concat();
    let length = u32::try_from(longer.len()).ok()?;
    longer[CopyBytes::at("length")].copy_from_slice(&length.to_le_bytes());
    Some(with_features(&longer, COMPRESSED_ENTRIES))
}

/// One half of a file from [`Copy::Good`], as release 948f855 wrote it. `None` unless that release created
/// the store.
#[must_use]
pub fn legacy_half(file: &[u8]) -> Option<Vec<u8>> {
    let refuse = features(file);
    (refuse & LEGACY_CHECKSUMS != 0).then(|| rewritten(file, LEGACY_MAGIC, refuse & !LEGACY_CHECKSUMS))
}

/// Half of a file: the good copy at the start of `raw`, with another magic and other feature bits for readers.
fn rewritten(raw: &[u8], magic: [u8; 8], refuse: u32) -> Vec<u8> {
    let copy = CopyBytes { magic, refuse, ..CopyBytes::take(&mut &raw[..]).expect("a good copy") };
    let mut half = raw[..copy.length as usize].to_vec();
    copy.put(&mut &mut half[..]);
    seal(&mut half, 0);
    half.resize(SECOND_COPY, 0);
    half
}

/// The result of decoding one copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copy {
    /// A valid copy.
    Good {
        /// The store's identity and geometry.
        shape: Shape,
        /// Feature bits that a writer must know.
        read_only: u32,
        /// The file as a writer leaves it, with any fields and bits that a newer program added to this copy.
        file: Vec<u8>,
    },
    /// It has this newer format version.
    Newer(u32),
    /// Feature bits that a reader must know, and this program does not.
    Features(u32),
    /// It is not an identity file.
    NotOurs,
    /// It has the right magic number, but fails its checksum or has an impossible geometry.
    Damaged,
}

/// Reads one copy.
#[must_use]
pub fn decode(raw: &[u8]) -> Copy {
    let is_known = raw.starts_with(&MAGIC) || raw.starts_with(&LEGACY_MAGIC);
    let Some(copy) = verified(raw) else { return if is_known { Copy::Damaged } else { Copy::NotOurs } };
    if copy.version != FORMAT_VERSION {
        return Copy::Newer(copy.version);
    }
    if !is_known {
        return Copy::Newer(copy.magic[REVISION].into());
    }
    if copy.refuse & !KNOWN_FEATURES != 0 {
        return Copy::Features(copy.refuse & !KNOWN_FEATURES);
    }
    let CopyBytes { unit, halvings, cluster, node, store, read_only, .. } = copy;
    let size = u64::from(copy.size);
    if space::fault(size, unit).is_some() || halved(size, halvings).is_none() {
        return Copy::Damaged;
    }
    Copy::Good {
        shape: Shape { identity: Identity { cluster, node, store }, unit, size, halvings },
        read_only,
        file: with_features(raw, if copy.magic == LEGACY_MAGIC { LEGACY_CHECKSUMS } else { 0 }),
    }
}

/// The fields of a copy that begins with `SEAWALL` and passes its checksum.
fn verified(raw: &[u8]) -> Option<CopyBytes> {
    let copy = CopyBytes::take(&mut &raw[..]).filter(|copy| copy.magic[..REVISION] == MAGIC[..REVISION])?;
    let body = raw.get(..copy.length as usize)?;
    (body.len() >= CopyBytes::LEN && holds(body, 0)).then_some(copy)
}

/// The version that a file without a verifiable copy claims, if both copies agree on a later format. That format may keep
/// its checksum elsewhere. `None` if one flipped bit in a copy of today's format explains the claim.
#[must_use]
pub fn later_format(file: &[u8]) -> Option<u32> {
    let (first, second) = file.split_at_checked(SECOND_COPY)?;
    let claim = first[..VERSION_END].strip_prefix(&MAGIC[..REVISION])?;
    let version = u32::take(&mut &claim[1..])?.max(claim[0].into());
    let is_flipped = |bit: usize| {
        let mut restored = first.to_vec();
        restored[bit / 8] ^= 1 << (bit % 8);
        verified(&restored).is_some()
    };
    let is_later = version > FORMAT_VERSION && second.starts_with(&first[..VERSION_END]);
    (is_later && !(8 * REVISION..8 * VERSION_END).any(is_flipped)).then_some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_magic_corruption_and_a_newer_version_are_distinguished() {
        let identity = Identity { cluster: 1, node: 2, store: [3; 16] };
        let file = encode(&Shape { identity, unit: 512, size: 16 << 10, halvings: 0 }, 0);
        let copy = &file[..4096];
        assert!(matches!(decode(copy), Copy::Good { shape, .. } if shape.identity == identity));
        assert_eq!(decode(&[0; 4096]), Copy::NotOurs);
        let mut corrupted = copy.to_vec();
        corrupted[CopyBytes::at("version").start] = 2;
        assert_eq!(decode(&corrupted), Copy::Damaged, "a flipped version is damage, not a newer program");
        let mut impossible = copy.to_vec();
        impossible[CopyBytes::at("unit")].fill(0);
        seal(&mut impossible[..CopyBytes::LEN], 0);
        assert_eq!(decode(&impossible), Copy::Damaged, "an alignment unit of 0 is invalid");
        seal(&mut corrupted[..CopyBytes::LEN], 0);
        assert_eq!(decode(&corrupted), Copy::Newer(2));
    }
}
