//! The formats of snapshot chunks and manifests.
//!
//! Both start with a magic number, a version and a checksummed header that determines the file's length. A
//! chunk's stored bytes must match their CRC, and must decompress to the raw length and hash. The CRC is
//! needed because a flipped bit in compressed data can still decompress to the right bytes. A manifest ends
//! with the BLAKE3 hash of its preceding bytes, and its chunk lengths must add up to its total.

use crate::checksum::{holds, seal};
use crate::layout::{Field, layout, numbered};
use crate::types::{Digest, GroupId, Identity, Incarnation, LogId};

/// The directory, relative to the store's.
pub const DIR: &str = "snapshots";
/// The suffix of a replacement file until it is synced and renamed.
pub const PART: &str = ".part";
/// The version that is written, and the newest that is read. Both files carry it.
pub const VERSION: u32 = 1;
/// The maximum uncompressed length of a chunk.
pub const MAX_CHUNK_BYTES: u32 = 64 << 20;
/// The maximum number of chunks in a snapshot.
pub const MAX_CHUNKS: u32 = 1 << 20;
/// The maximum length of a membership.
pub const MAX_MEMBERSHIP_BYTES: u32 = 1 << 20;
/// The maximum length of a manifest.
pub const MAX_MANIFEST_BYTES: u64 = ManifestBytes::LEN as u64
    + MAX_MEMBERSHIP_BYTES as u64
    + MAX_CHUNKS as u64 * ChunkRef::LEN as u64
    + Digest::LEN as u64;

/// The name of a snapshot file. Manifests sort first, so that they are removed before their chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileName {
    /// A manifest, named by the hash of the file.
    Manifest(Digest),
    /// The manifest of a snapshot that is being received, named in the same way.
    Offer(Digest),
    /// A chunk, named by the hash of its uncompressed bytes.
    Chunk(Digest),
}

impl FileName {
    /// Its path, relative to the store.
    #[must_use]
    pub fn path(self) -> String {
        match self {
            Self::Manifest(digest) => format!("{DIR}/{digest}.manifest"),
            Self::Offer(digest) => format!("{DIR}/{digest}.offer"),
            Self::Chunk(hash) => format!("{DIR}/{hash}.chunk"),
        }
    }

    /// Where a replacement of the file is written.
    #[must_use]
    pub fn part_path(self) -> String {
        self.path() + PART
    }

    /// Parses a directory entry; `None` if it is not the name of a snapshot file.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (stem, kind) = name.split_once('.')?;
        let hash = Digest::parse(stem)?;
        match kind {
            "manifest" => Some(Self::Manifest(hash)),
            "offer" => Some(Self::Offer(hash)),
            "chunk" => Some(Self::Chunk(hash)),
            _ => None,
        }
    }
}

const CHUNK_MAGIC: [u8; 8] = *b"SWALLCHK";
/// The first bytes of a manifest.
pub const MANIFEST_MAGIC: [u8; 8] = *b"SWALLMAN";

layout! {
    /// A chunk file's header.
    pub struct ChunkHeader {
        /// How the bytes are stored.
        pub codec: Codec,
        /// The store.
        pub store: [u8; 16],
        /// The number of raw bytes, at most [`MAX_CHUNK_BYTES`].
        pub raw_len: u64,
        /// The number of stored bytes. It equals `raw_len` if the chunk is not compressed, and is less
        /// otherwise.
        pub stored_len: u64,
        /// The BLAKE3 hash of the raw bytes.
        pub hash: Digest,
        /// CRC-32 of the stored bytes.
        pub stored_crc: u32,
    }
}

layout! {
    /// The first bytes of a chunk file; the stored bytes follow.
    pub struct ChunkBytes {
        /// `SWALLCHK`.
        magic: [u8; 8],
        /// The format version.
        version: u32,
        header: ChunkHeader,
        /// CRC-32 of the preceding bytes.
        crc: u32,
    }
}

layout! {
    /// The fixed-size fields of a manifest.
    struct ManifestHeader {
        identity: Identity,
        group: GroupId,
        incarnation: Incarnation,
        /// The last entry that the snapshot covers.
        id: LogId,
        chunk_count: u32,
        /// The maximum uncompressed length of a chunk.
        chunk_bytes: u32,
        /// The snapshot's raw length.
        total_len: u64,
        membership_len: u32,
    }
}

layout! {
    /// The first bytes of a manifest; the membership, the chunks and the trailing hash follow.
    pub struct ManifestBytes {
        /// `SWALLMAN`.
        magic: [u8; 8],
        /// The format version.
        version: u32,
        header: ManifestHeader,
        /// CRC-32 of the preceding bytes.
        crc: u32,
    }
}

/// Why a snapshot file failed to decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The magic number is unknown.
    NotOurs,
    /// The file has this newer format version.
    Newer(u32),
    /// The file is intact, but belongs elsewhere. The text says what differs.
    Foreign(&'static str),
    /// The file is corrupt. The text names the first check that failed.
    Corrupt(&'static str),
}

/// How a chunk's bytes are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Codec {
    /// Uncompressed.
    Stored = 0,
    /// As a zstd frame.
    Zstd = 1,
}

numbered!(Codec: u32 { Stored Zstd });

/// Checks the version and the checksum of a header that begins with a magic.
fn check_header(head: &[u8], magic: [u8; 8]) -> Result<(), Flaw> {
    match u32::take(&mut &head[magic.len()..]) {
        Some(VERSION) if holds(head, 0) => Ok(()),
        // Only the next version counts without a valid checksum. No single flipped bit produces it.
        Some(version) if holds(head, 0) || version == VERSION + 1 => Err(Flaw::Newer(version)),
        _ => Err(Flaw::Corrupt("the header does not match its checksum")),
    }
}

impl ChunkHeader {
    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; ChunkBytes::LEN] {
        let mut raw = [0; ChunkBytes::LEN];
        let head = ChunkBytes { magic: CHUNK_MAGIC, version: VERSION, header: *self, crc: 0 };
        head.put(&mut &mut raw[..]);
        seal(&mut raw, 0);
        raw
    }

    /// Decodes the header at the start of a chunk file.
    ///
    /// # Errors
    /// If the bytes are not a valid header of a known version.
    pub fn decode(bytes: &[u8]) -> Result<Self, Flaw> {
        let Some(head) = bytes.first_chunk::<{ ChunkBytes::LEN }>() else {
            return Err(Flaw::Corrupt("shorter than its header"));
        };
        if !head.starts_with(&CHUNK_MAGIC) {
            return Err(Flaw::NotOurs);
        }
        check_header(head, CHUNK_MAGIC)?;
        let ChunkBytes { header, .. } = Field::take(&mut &head[..]).ok_or(Flaw::Corrupt("unknown codec"))?;
        let ChunkHeader { codec, raw_len, stored_len, .. } = header;
        let fits = match codec {
            Codec::Stored => stored_len == raw_len,
            Codec::Zstd => stored_len < raw_len,
        };
        if !fits || !(1..=u64::from(MAX_CHUNK_BYTES)).contains(&raw_len) {
            return Err(Flaw::Corrupt("the header has impossible lengths"));
        }
        Ok(header)
    }
}

/// A snapshot's metadata, as stored in its manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSpec {
    /// The store that keeps it.
    pub identity: Identity,
    /// The group.
    pub group: GroupId,
    /// Distinguishes the group from earlier ones with the same ID.
    pub incarnation: Incarnation,
    /// The last entry that the snapshot covers.
    pub id: LogId,
    /// The membership at that entry, in the application's encoding.
    pub membership: Vec<u8>,
}

layout! {
    /// A manifest's reference to one chunk.
    pub struct ChunkRef {
        /// The BLAKE3 hash of the raw bytes.
        pub hash: Digest,
        /// The number of raw bytes.
        pub raw_len: u32,
    }
}

impl ChunkRef {
    /// The header for these stored bytes. They count as compressed if they are shorter than `raw_len`.
    #[must_use]
    pub fn header(&self, store: [u8; 16], stored: &[u8]) -> ChunkHeader {
        let (raw_len, stored_len) = (u64::from(self.raw_len), stored.len() as u64);
        let codec = if stored_len < raw_len { Codec::Zstd } else { Codec::Stored };
        ChunkHeader {
            codec,
            store,
            raw_len,
            stored_len,
            hash: self.hash,
            stored_crc: crc32fast::hash(stored),
        }
    }

    /// The contents of the chunk's file in a store.
    #[must_use]
    pub fn file(&self, store: [u8; 16], stored: &[u8]) -> Vec<u8> {
        [&self.header(store, stored).encode(), stored].concat()
    }
}

/// A whole manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The snapshot's metadata.
    pub spec: SnapshotSpec,
    /// The maximum uncompressed length of a chunk.
    pub chunk_bytes: u32,
    /// The snapshot's raw length.
    pub total: u64,
    /// The chunks in their order.
    pub chunks: Vec<ChunkRef>,
}

impl Manifest {
    /// The file's bytes; their hash is the snapshot's digest.
    ///
    /// # Panics
    /// If the lengths of the chunks do not add up.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.adds_up(), "the chunk lengths add up to the total");
        let SnapshotSpec { identity, group, incarnation, id, ref membership } = self.spec;
        let length = |len: usize| u32::try_from(len).expect("bounded by the builder");
        let header = ManifestHeader {
            identity,
            group,
            incarnation,
            id,
            chunk_count: length(self.chunks.len()),
            chunk_bytes: self.chunk_bytes,
            total_len: self.total,
            membership_len: length(membership.len()),
        };
        let mut out = Vec::new();
        ManifestBytes { magic: MANIFEST_MAGIC, version: VERSION, header, crc: 0 }.append(&mut out);
        seal(&mut out, 0);
        out.extend_from_slice(membership);
        self.chunks.iter().for_each(|chunk| chunk.append(&mut out));
        Digest::of(&out).append(&mut out);
        out
    }

    /// Decodes the manifest named `digest`. Checks the digest first, so that a corrupt version field is not
    /// mistaken for a newer format.
    ///
    /// # Errors
    /// If the bytes are not a valid manifest with this digest.
    pub fn decode(bytes: &[u8], digest: &Digest) -> Result<Self, Flaw> {
        let Some((head, body)) = bytes.split_first_chunk::<{ ManifestBytes::LEN }>() else {
            return Err(Flaw::Corrupt("shorter than its header"));
        };
        if !head.starts_with(&MANIFEST_MAGIC) {
            return Err(Flaw::NotOurs);
        }
        if Digest::of(bytes) != *digest {
            return Err(Flaw::Corrupt("the contents do not match the hash in the file name"));
        }
        check_header(head, MANIFEST_MAGIC)?;
        let ManifestBytes { header, .. } = Field::take(&mut &head[..]).expect("any bytes are valid here");
        let ManifestHeader { identity, group, incarnation, id, .. } = header;
        if header.chunk_count > MAX_CHUNKS || header.membership_len > MAX_MEMBERSHIP_BYTES {
            return Err(Flaw::Corrupt("counts above the format's bounds"));
        }
        let (membership_len, chunks) =
            (header.membership_len as usize, header.chunk_count as usize * ChunkRef::LEN);
        if body.len() != membership_len + chunks + Digest::LEN {
            return Err(Flaw::Corrupt("its length does not match its header"));
        }
        let (content, trailer) = bytes.split_at(bytes.len() - Digest::LEN);
        if Digest::of(content).0 != *trailer {
            return Err(Flaw::Corrupt("the contents do not match the trailing hash"));
        }
        let (membership, chunks) = content[ManifestBytes::LEN..].split_at(membership_len);
        let chunk = |mut raw: &[u8]| ChunkRef::take(&mut raw).expect("any bytes are valid here");
        let decoded = Self {
            spec: SnapshotSpec { identity, group, incarnation, id, membership: membership.to_vec() },
            chunk_bytes: header.chunk_bytes,
            total: header.total_len,
            chunks: chunks.as_chunks::<{ ChunkRef::LEN }>().0.iter().map(|raw| chunk(raw)).collect(),
        };
        if !decoded.adds_up() {
            return Err(Flaw::Corrupt("the chunk lengths do not add up"));
        }
        Ok(decoded)
    }

    /// The chunks, each once, ordered by hash.
    #[must_use]
    pub fn distinct(&self) -> Vec<ChunkRef> {
        let mut parts = self.chunks.clone();
        parts.sort_unstable_by_key(|part| (part.hash, part.raw_len));
        parts.dedup();
        parts
    }

    /// Whether no chunk is empty or too long, and all make up the total.
    fn adds_up(&self) -> bool {
        let full = u64::from(self.chunk_bytes);
        let lens = || self.chunks.iter().map(|c| u64::from(c.raw_len));
        self.chunk_bytes >= 1
            && self.chunk_bytes <= MAX_CHUNK_BYTES
            && lens().all(|len| len >= 1 && len <= full)
            && lens().sum::<u64>() == self.total
    }
}
