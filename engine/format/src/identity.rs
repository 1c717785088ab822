//! The identity file: whose store this is, kept twice.
//!
//! I own the bytes of `IDENTITY`. (D2) It holds two copies 4 KiB apart; either is enough. I do not know who writes it
//! and when, nor who holds the lock that is on it.

use crate::FORMAT_VERSION;
use crate::checksum::{holds, seal};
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

/// A feature bit that a reader must know: the openraft adapter's payloads may be in its exact encoding.
pub const EXACT_PAYLOADS: u32 = 1;
/// The feature bits for readers that this program knows.
const KNOWN_FEATURES: u32 = EXACT_PAYLOADS;

/// Until the version is final, the last byte rises with each change that would misread an earlier store.
const MAGIC: [u8; 8] = *b"SEAWALL\x01";

layout! {
    /// The bytes of a copy.
    pub struct CopyBytes {
        /// `SEAWALL` and a byte of 1.
        magic: [u8; 8],
        /// The format version.
        version: u32,
        /// Bytes of the copy, with the checksum at their end.
        length: u32,
        /// Feature bits that a program may ignore.
        ignorable: u32,
        /// Feature bits that a program must know to write.
        read_only: u32,
        /// Feature bits that a program must know to read.
        refuse: u32,
        /// The alignment unit in bytes.
        unit: u32,
        /// Bytes in a segment of full size.
        size: u32,
        /// How often the size is halved for the shortest segments.
        halvings: u32,
        /// The cluster.
        cluster: u64,
        /// The node.
        node: u64,
        /// The store.
        store: [u8; 16],
        /// CRC-32 of all before.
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
    seal(&mut raw, 0);
    twice(&raw)
}

/// The feature bits that a reader must know, of a file that [`Copy::Good`] holds.
#[must_use]
pub fn features(file: &[u8]) -> u32 {
    CopyBytes::take(&mut &file[..]).map_or(0, |copy| copy.refuse)
}

/// A file that [`Copy::Good`] holds, with more feature bits that a reader must know. All other bytes stay.
///
/// # Panics
/// If it is no such file.
#[must_use]
pub fn with_features(file: &[u8], bits: u32) -> Vec<u8> {
    let mut copy = CopyBytes::take(&mut &file[..]).expect("a good copy");
    let mut raw = file[..copy.length as usize].to_vec();
    copy.refuse |= bits;
    copy.put(&mut &mut raw[..]);
    seal(&mut raw, 0);
    twice(&raw)
}

/// The file that holds a copy twice.
fn twice(copy: &[u8]) -> Vec<u8> {
    let mut file = vec![0; FILE_LEN];
    for at in [0, SECOND_COPY] {
        file[at..at + copy.len()].copy_from_slice(copy);
    }
    file
}

/// What one copy is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copy {
    /// A good copy.
    Good {
        /// What the store is.
        shape: Shape,
        /// Feature bits that a writer must know.
        read_only: u32,
        /// The file as it must be: this copy twice, as a newer program perhaps wrote it.
        file: Vec<u8>,
    },
    /// Made by a newer program.
    Newer(u32),
    /// Feature bits that a reader must know, and this program does not.
    Features(u32),
    /// Not this format.
    NotOurs,
    /// This format, but it fails its checksum.
    Damaged,
}

/// Reads one copy.
#[must_use]
pub fn decode(raw: &[u8]) -> Copy {
    if !raw.starts_with(&MAGIC) {
        return Copy::NotOurs;
    }
    let Some(copy) = CopyBytes::take(&mut &raw[..]) else { return Copy::Damaged };
    let body = raw.get(..copy.length as usize).filter(|body| body.len() >= CopyBytes::LEN);
    let Some(body) = body.filter(|body| holds(body, 0)) else { return Copy::Damaged };
    if copy.version != FORMAT_VERSION {
        return Copy::Newer(copy.version);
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
        file: twice(body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_different_answers() {
        let identity = Identity { cluster: 1, node: 2, store: [3; 16] };
        let file = encode(&Shape { identity, unit: 512, size: 16 << 10, halvings: 0 }, 0);
        let copy = &file[..4096];
        assert!(matches!(decode(copy), Copy::Good { shape, .. } if shape.identity == identity));
        assert_eq!(decode(&[0; 4096]), Copy::NotOurs);
        let mut rotten = copy.to_vec();
        rotten[CopyBytes::at("version").start] = 2;
        assert_eq!(decode(&rotten), Copy::Damaged, "a flipped version is damage, not a newer program");
        let mut impossible = copy.to_vec();
        impossible[CopyBytes::at("unit")].fill(0);
        seal(&mut impossible[..CopyBytes::LEN], 0);
        assert_eq!(decode(&impossible), Copy::Damaged, "no store has a unit of no bytes");
        seal(&mut rotten[..CopyBytes::LEN], 0);
        assert_eq!(decode(&rotten), Copy::Newer(2));
    }
}
