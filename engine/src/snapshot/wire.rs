//! Validates the manifests and chunks that a peer sends. Does no I/O.
//!
//! Both arrive in their on-disk format. Allocations are bounded by the manifest, never by a chunk's own
//! header.

use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, ChunkHeader, ChunkRef, Flaw, Manifest};
use seawall_format::types::{Digest, GroupId};

use crate::snapshot::load::unpack;

/// Why a step of a snapshot transfer was refused. Chunks that were already received are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The bytes are not a manifest, or the manifest is inconsistent.
    #[error("the manifest is malformed ({0}); have it sent again")]
    Malformed(&'static str),
    /// The manifest has this format version, which is newer than this program reads.
    #[error("the manifest has format version {0}; use a newer program")]
    Newer(u32),
    /// The snapshot belongs to another cluster, with this ID.
    #[error("the snapshot belongs to cluster {0}; check which peer this is")]
    OtherCluster(u64),
    /// The snapshot belongs to another group, with this ID.
    #[error("the snapshot belongs to group {0}; give it to that group")]
    OtherGroup(GroupId),
    /// The snapshot or its offer dates from before the group was removed and created again.
    #[error("the snapshot belongs to an earlier group with this ID; ask a peer for a current one")]
    OtherIncarnation,
    /// The snapshot exceeds [`Options::max_incoming_bytes`](crate::Options::max_incoming_bytes).
    #[error("the snapshot may take {size} bytes, over the limit of {limit}; raise `max_incoming_bytes`")]
    TooLarge {
        /// An upper bound on the size of its files, in bytes.
        size: u64,
        /// The limit.
        limit: u64,
    },
    /// The handle has no such offer: none was made since the open, or it was replaced or abandoned.
    #[error("no such transfer is under way; offer the manifest again")]
    NotOffered,
    /// This many chunks have not arrived.
    #[error("{0} chunks are missing; offer the manifest again, and send the chunks that it returns")]
    Incomplete(usize),
    /// The manifest does not list a chunk with this hash.
    #[error("the chunk is not part of this snapshot; offer the manifest again")]
    ForeignChunk,
    /// The chunk is shorter than its header or the manifest says.
    #[error("the chunk is too short; send it again")]
    ShortChunk,
    /// The chunk is longer than its header or the manifest says.
    #[error("the chunk is too long; send it again")]
    OversizedChunk,
    /// The chunk fails a checksum, or does not decompress to the expected length and hash.
    #[error("the chunk was altered; send it again")]
    AlteredChunk,
}

impl Refusal {
    /// The metric label for this refusal.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Malformed(_) | Self::Newer(_) => "malformed",
            Self::OtherCluster(_) | Self::OtherGroup(_) | Self::OtherIncarnation | Self::ForeignChunk => {
                "foreign"
            }
            Self::TooLarge { .. } | Self::OversizedChunk => "oversized",
            Self::NotOffered => "not_offered",
            Self::Incomplete(_) => "incomplete",
            Self::ShortChunk => "short",
            Self::AlteredChunk => "altered",
        }
    }
}

/// Whether `bytes` start like a manifest from [`SnapshotSender::manifest`](crate::SnapshotSender::manifest).
/// This checks only the magic number.
#[must_use]
pub fn is_manifest(bytes: &[u8]) -> bool {
    bytes.starts_with(&seawall_format::snapshot::MANIFEST_MAGIC)
}

pub(crate) fn manifest(bytes: &[u8]) -> Result<Manifest, Refusal> {
    let manifest = Manifest::decode(bytes, &Digest::of(bytes)).map_err(|flaw| match flaw {
        Flaw::NotOurs => Refusal::Malformed("unknown magic"),
        Flaw::Newer(version) => Refusal::Newer(version),
        Flaw::Foreign(why) | Flaw::Corrupt(why) => Refusal::Malformed(why),
    })?;
    if manifest.distinct().windows(2).any(|pair| pair[0].hash == pair[1].hash) {
        return Err(Refusal::Malformed("one chunk has two lengths"));
    }
    Ok(manifest)
}

/// Verifies a chunk against the manifest entry that `named` returns. Returns that entry and the stored bytes.
pub(crate) fn chunk(
    bytes: &[u8],
    named: impl FnOnce(Digest) -> Option<ChunkRef>,
) -> Result<(ChunkRef, &[u8]), Refusal> {
    let (header, part, stored) = split(bytes, named)?;
    failpoint!(TransferTakesAnyBytes, return Ok((part, stored)));
    unpack(&header, stored, &mut Vec::new(), &mut None).map_err(|_| Refusal::AlteredChunk)?;
    Ok((part, stored))
}

/// Like [`chunk`], but returns the uncompressed bytes.
pub(crate) fn raw_chunk(
    bytes: &[u8],
    named: impl FnOnce(Digest) -> Option<ChunkRef>,
) -> Result<Vec<u8>, Refusal> {
    let ((header, _, stored), mut raw) = (split(bytes, named)?, Vec::new());
    unpack(&header, stored, &mut raw, &mut None).map(|()| raw).map_err(|_| Refusal::AlteredChunk)
}

/// Decodes a chunk's header, and checks its lengths.
fn split(
    bytes: &[u8],
    named: impl FnOnce(Digest) -> Option<ChunkRef>,
) -> Result<(ChunkHeader, ChunkRef, &[u8]), Refusal> {
    let (head, stored) = bytes.split_at_checked(ChunkBytes::LEN).ok_or(Refusal::ShortChunk)?;
    let header = ChunkHeader::decode(head).map_err(|_| Refusal::AlteredChunk)?;
    let part = named(header.hash).ok_or(Refusal::ForeignChunk)?;
    for (found, said) in [(header.raw_len, part.raw_len.into()), (stored.len() as u64, header.stored_len)] {
        if found != said {
            return Err(if found < said { Refusal::ShortChunk } else { Refusal::OversizedChunk });
        }
    }
    Ok((header, part, stored))
}
