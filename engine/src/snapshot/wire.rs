//! What a peer sends, before it is believed: a manifest, a chunk.
//!
//! I own the checks and the words for what fails them. Both are sent as the sender's files hold them. No memory is taken for
//! what a chunk claims, only for what its manifest does. I touch no file.

use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, ChunkHeader, ChunkRef, Flaw, Manifest};

use crate::planted::Bug;
use crate::snapshot::reader::unpack;
use crate::types::{Digest, GroupId};
use crate::vfs::Vfs;

/// Why a step of a transfer was refused. What had arrived before stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The bytes are no manifest, or one that contradicts itself.
    #[error("the manifest is malformed ({0}); have it sent again")]
    Malformed(&'static str),
    /// A newer program wrote the manifest, in this version.
    #[error("the manifest has format version {0}; use a newer program")]
    Newer(u32),
    /// The snapshot is of this cluster.
    #[error("the snapshot is of cluster {0}; check which peer this is")]
    OtherCluster(u64),
    /// The snapshot is of this group.
    #[error("the snapshot is of group {0}; give it to that group")]
    OtherGroup(GroupId),
    /// This store took the snapshot, or its offer, before the group was removed and created again.
    #[error("the snapshot is of an earlier group with this number; ask a peer for one of the present group")]
    OtherIncarnation,
    /// The snapshot is over [`Options::max_incoming_bytes`](crate::Options::max_incoming_bytes).
    #[error("the snapshot may take {size} bytes, over the limit of {limit}; raise `max_incoming_bytes`")]
    TooLarge {
        /// What its files take at most.
        size: u64,
        /// The limit.
        limit: u64,
    },
    /// This handle has no such offer: none came since the open, another took its place, or it was given up.
    #[error("no such transfer is under way; offer the manifest again")]
    NotOffered,
    /// So many chunks have not arrived.
    #[error("{0} chunks are missing; offer the manifest again, and send what it names")]
    Incomplete(usize),
    /// The manifest names no chunk of this hash.
    #[error("the chunk is not of this snapshot; offer the manifest again")]
    ForeignChunk,
    /// The chunk has fewer bytes than it, or the manifest, says.
    #[error("the chunk is too short; send it again")]
    ShortChunk,
    /// The chunk has more bytes than it, or the manifest, says.
    #[error("the chunk is too long; send it again")]
    OversizedChunk,
    /// The chunk fails a checksum, or does not unpack to its length and hash.
    #[error("the chunk was altered; send it again")]
    AlteredChunk,
}

impl Refusal {
    /// The label that it is counted under.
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

/// Whether bytes are what [`SnapshotSender::manifest`](crate::SnapshotSender::manifest) gives, or were before they were damaged.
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

/// Which chunk this is of those that are `named`, and its stored bytes.
pub(crate) fn chunk<V: Vfs>(
    bytes: &[u8],
    named: impl FnOnce(Digest) -> Option<ChunkRef>,
) -> Result<(ChunkRef, &[u8]), Refusal> {
    let (head, stored) = bytes.split_at_checked(ChunkBytes::LEN).ok_or(Refusal::ShortChunk)?;
    let header = ChunkHeader::decode(head).map_err(|_| Refusal::AlteredChunk)?;
    let part = named(header.hash).ok_or(Refusal::ForeignChunk)?;
    for (found, said) in [(header.raw_len, part.raw_len.into()), (stored.len() as u64, header.stored_len)] {
        if found != said {
            return Err(if found < said { Refusal::ShortChunk } else { Refusal::OversizedChunk });
        }
    }
    if !V::planted(Bug::TransferTakesAnyBytes) {
        unpack::<V>(&header, stored, &mut Vec::new(), &mut None).map_err(|_| Refusal::AlteredChunk)?;
    }
    Ok((part, stored))
}
