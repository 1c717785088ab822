//! Reads and verifies one snapshot file.
//!
//! A manifest is checked against its digest, and a chunk against its header, length and hash. The checks run
//! on the bytes in memory, so the caller receives exactly what was verified.

use std::io;

use seawall_format::layout::Field;
use seawall_format::snapshot::{
    ChunkBytes, ChunkHeader, ChunkRef, Codec, FileName, Flaw, MAX_MANIFEST_BYTES, Manifest,
};
use seawall_format::types::{Digest, Identity};

use crate::snapshot::SnapshotFault;
use crate::vfs::bad_sectors::read_small_or_fill;
use crate::vfs::{Access, DynVfs, File, read_checked, tell_misread};

/// Reads and verifies a manifest. Also returns the offsets of transient misreads.
pub(super) fn read_manifest(
    vfs: &DynVfs,
    identity: &Identity,
    digest: Digest,
) -> Result<(Manifest, Vec<u64>), SnapshotFault> {
    read_manifest_as(vfs, identity, FileName::Manifest(digest))
}

/// Like [`read_manifest`], for a manifest or an offer.
pub(super) fn read_manifest_as(
    vfs: &DynVfs,
    identity: &Identity,
    name: FileName,
) -> Result<(Manifest, Vec<u64>), SnapshotFault> {
    in_any_copy(vfs, name, |vfs| read_manifest_in(vfs, identity, name))
}

/// Reads a file. If that fails, tries each mirror member.
fn in_any_copy<T>(
    vfs: &DynVfs,
    name: FileName,
    mut read: impl FnMut(&DynVfs) -> Result<T, SnapshotFault>,
) -> Result<T, SnapshotFault> {
    read(vfs).or_else(|fault| vfs.copies(&name.path()).iter().find_map(|copy| read(copy).ok()).ok_or(fault))
}

fn read_manifest_in(
    vfs: &DynVfs,
    identity: &Identity,
    name: FileName,
) -> Result<(Manifest, Vec<u64>), SnapshotFault> {
    let (FileName::Manifest(digest) | FileName::Offer(digest) | FileName::Chunk(digest)) = name;
    let path = name.path();
    let unreadable = |error: io::Error| SnapshotFault::unreadable(&path, &error);
    let file = vfs.open(&path, Access::Read).map_err(unreadable)?;
    let len = file.len().map_err(unreadable)?;
    if len > MAX_MANIFEST_BYTES {
        return Err(SnapshotFault::of(Flaw::Corrupt("longer than any manifest"), &path));
    }
    let mut misread = Vec::new();
    let manifest = read_checked(&file, 0..len, &mut misread, Result::is_ok, || {
        let mut bytes = vec![0; usize::try_from(len).expect("bounded above")];
        read_small_or_fill(vfs, &file, &mut bytes, 0).map_err(unreadable)?;
        Ok(Manifest::decode(&bytes, &digest))
    })?;
    let manifest = manifest.map_err(|flaw| SnapshotFault::of(flaw, &path))?;
    if manifest.spec.identity != *identity {
        return Err(SnapshotFault::of(Flaw::Foreign("another cluster, node or store"), &path));
    }
    Ok((manifest, misread))
}

/// Buffers that are reused from chunk to chunk.
#[derive(Default)]
pub(super) struct Scratch {
    pub(super) stored: Vec<u8>,
    /// The verified bytes of the last chunk; empty after an error.
    pub(super) raw: Vec<u8>,
    zstd: Option<zstd::bulk::Decompressor<'static>>,
}

/// Reads a chunk into `scratch.raw` and verifies it.
pub(super) fn load_chunk(
    vfs: &DynVfs,
    store: &[u8; 16],
    part: &ChunkRef,
    scratch: &mut Scratch,
) -> Result<(), SnapshotFault> {
    let loaded = in_any_copy(vfs, FileName::Chunk(part.hash), |vfs| {
        load_unchecked_on_error(vfs, store, part, scratch)
    });
    if loaded.is_err() {
        // Never expose unverified bytes.
        scratch.raw.clear();
    }
    loaded
}

/// As [`load_chunk`], but does not fall back to a mirror member that is behind. After an error `scratch` is not to be used.
pub(super) fn load_unchecked_on_error(
    vfs: &DynVfs,
    store: &[u8; 16],
    part: &ChunkRef,
    scratch: &mut Scratch,
) -> Result<(), SnapshotFault> {
    let path = FileName::Chunk(part.hash).path();
    let unreadable = |error: io::Error| SnapshotFault::unreadable(&path, &error);
    let flawed = |flaw| SnapshotFault::of(flaw, &path);
    let file = vfs.open(&path, Access::Read).map_err(unreadable)?;
    let len = file.len().map_err(unreadable)?;
    if len < ChunkBytes::LEN as u64 {
        return Err(flawed(Flaw::Corrupt("shorter than its header")));
    }
    let mut misread = Vec::new();
    let loaded = read_checked(&file, 0..len, &mut misread, Result::is_ok, || {
        let mut head = [0; ChunkBytes::LEN];
        read_small_or_fill(vfs, &file, &mut head, 0).map_err(unreadable)?;
        let header = match examine(&head, len, store, part) {
            Ok(header) => header,
            Err(flaw) => return Ok(Err(flaw)),
        };
        scratch.stored.resize(usize::try_from(header.stored_len).expect("64-bit"), 0);
        read_small_or_fill(vfs, &file, &mut scratch.stored, ChunkBytes::LEN as u64).map_err(unreadable)?;
        Ok(unpack(&header, &scratch.stored, &mut scratch.raw, &mut scratch.zstd))
    })?;
    tell_misread(&path, &misread);
    loaded.map_err(flawed)
}

/// Decodes a chunk header, and checks the store, hash and lengths against the manifest and the file.
fn examine(bytes: &[u8], len: u64, store: &[u8; 16], part: &ChunkRef) -> Result<ChunkHeader, Flaw> {
    let (header, available) = (ChunkHeader::decode(bytes)?, len - ChunkBytes::LEN as u64);
    failpoint!(ForeignChunkAccepted if available == header.stored_len, return Ok(header));
    if header.store != *store {
        return Err(Flaw::Foreign("a chunk of another store"));
    }
    if header.hash != part.hash || header.raw_len != u64::from(part.raw_len) {
        return Err(Flaw::Foreign("a chunk with another hash or length"));
    }
    failpoint!(
        ShortChunkAccepted,
        return Ok(ChunkHeader { stored_len: available.min(header.stored_len), ..header })
    );
    if available != header.stored_len {
        return Err(Flaw::Corrupt("its length does not match its header"));
    }
    Ok(header)
}

/// Decompresses and verifies the stored bytes. Allocates no more than the chunk length in the manifest.
pub(super) fn unpack(
    header: &ChunkHeader,
    stored: &[u8],
    raw: &mut Vec<u8>,
    zstd: &mut Option<zstd::bulk::Decompressor<'static>>,
) -> Result<(), Flaw> {
    failpoint!(ShortChunkAccepted | ChunkHashUnchecked, let header = &ChunkHeader { stored_crc: crc32fast::hash(stored), ..*header });
    if crc32fast::hash(stored) != header.stored_crc {
        return Err(Flaw::Corrupt("the stored bytes do not match their checksum"));
    }
    raw.clear();
    match header.codec {
        Codec::Stored => raw.extend_from_slice(stored),
        Codec::Zstd => {
            let zstd = match zstd {
                Some(zstd) => zstd,
                None => zstd.insert(new_decompressor()?),
            };
            raw.resize(usize::try_from(header.raw_len).expect("64-bit"), 0);
            let len = zstd.decompress_to_buffer(stored, raw.as_mut_slice());
            failpoint!(ShortChunkAccepted, let len = len.or(Ok(0)));
            raw.truncate(len.map_err(|_| Flaw::Corrupt("the stored bytes do not decompress"))?);
        }
    }
    failpoint!(ShortChunkAccepted, return Ok(()));
    if raw.len() as u64 != header.raw_len {
        return Err(Flaw::Corrupt("the stored bytes decompress to the wrong length"));
    }
    failpoint!(ChunkHashUnchecked, return Ok(()));
    if Digest::of(raw) != header.hash {
        return Err(Flaw::Corrupt("the contents do not match the hash in the file name"));
    }
    Ok(())
}

fn new_decompressor() -> Result<zstd::bulk::Decompressor<'static>, Flaw> {
    zstd::bulk::Decompressor::new().map_err(|_| Flaw::Corrupt("no decompressor could be made"))
}
