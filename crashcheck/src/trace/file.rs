//! The file format of recordings.
//!
//! Format 8 is little-endian: 8 bytes of magic, a 4-byte version, the BLAKE3 hash of the payload (32 bytes), a seal (32
//! bytes: a keyed hash of that hash under the user's key, or zeros), then the payload, a zstd frame with the recording
//! in postcard encoding, followed by its metadata and its context. Format 7 is the same without the context and
//! without [partial blocks](Step::with_partial_blocks), and format 6 also without the metadata.
//! In format 8, a further byte of 1 says that the context's list of outside files is incomplete. Older releases ignore it.
//! A recording is written in the oldest of these that holds it. Every released format can be read (see
//! `format_2`); any other is reported as unsupported, not as damaged. Invalid traces are neither read nor written.
//!
//! To stop decompression bombs, a payload may expand to at most 4 MiB plus 64 times its size. The writer pads one that
//! compresses better with a skippable zstd frame.

use std::io::Read;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context, anyhow, bail, ensure};

use crate::trace::location::{self, Key};
use crate::trace::recording::Recording;
use crashcheck_core::sound;
use crashcheck_core::trace::Step;

mod format_2;

const MAGIC: [u8; 8] = *b"ccTRACE\n";
const VERSION: u32 = 8;
const WITHOUT_CONTEXT: u32 = 7;
const WITHOUT_METADATA: u32 = 6;
/// Follows a context whose list of outside files is incomplete.
const OUTSIDE_INCOMPLETE: u8 = 1;
const VERSION_AT: Range<usize> = MAGIC.len()..MAGIC.len() + 4;
const HASH_AT: Range<usize> = VERSION_AT.end..VERSION_AT.end + 32;
const SEAL_AT: Range<usize> = HASH_AT.end..HASH_AT.end + 32;
/// A fast zstd level.
const LEVEL: i32 = 3;
/// The maximum expansion ratio, beyond the first `FREE` bytes.
const UNPACKS: usize = 64;
const FREE: usize = 4 << 20;
/// The magic number of a skippable zstd frame.
const SILENT: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();
/// The absolute limit on the decompressed size.
const MOST: usize = 8 << 30;

/// The bytes of a recording's file.
///
/// # Panics
/// If memory runs out.
#[must_use]
pub fn encode(recording: &Recording) -> Vec<u8> {
    let metadata = &recording.metadata;
    // Older releases would number the crash states of such steps differently.
    let has_partial_blocks = recording.trace.steps.iter().any(Step::has_partial_blocks);
    let (version, bytes) = if has_partial_blocks || metadata.context != Default::default() {
        (VERSION, postcard::to_vec(&(recording, metadata, &metadata.context)))
    } else if metadata.is_empty() {
        (WITHOUT_METADATA, postcard::to_vec(recording))
    } else {
        (WITHOUT_CONTEXT, postcard::to_vec(&(recording, metadata)))
    };
    let mut bytes = bytes.expect("a recording can be serialised");
    bytes.extend(metadata.context.is_outside_incomplete.then_some(OUTSIDE_INCOMPLETE));
    let mut packed = zstd::bulk::compress(&bytes, LEVEL).expect("in-memory compression cannot fail");
    let mut out = MAGIC.to_vec();
    let need = bytes.len().saturating_sub(FREE).div_ceil(UNPACKS);
    if let Some(more @ 1..) = need.checked_sub(packed.len()) {
        packed.extend_from_slice(&SILENT);
        packed.extend_from_slice(&u32::try_from(more).expect("the padding is below 4 GiB").to_le_bytes());
        packed.resize(packed.len() + more, 0);
    }
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(blake3::hash(&packed).as_bytes());
    out.extend_from_slice(&[0; 32]);
    out.extend_from_slice(&packed);
    out
}

/// Authenticates a file's hash with the user's key.
fn seal(key: &Key, hash: &[u8]) -> [u8; 32] {
    *blake3::keyed_hash(key, hash).as_bytes()
}

/// The recording of a file's bytes; `path` is for messages.
///
/// # Errors
/// If it is not a recording, is of a format that no release up to this one wrote, or is damaged.
pub fn decode(bytes: &[u8], path: &Path) -> anyhow::Result<Recording> {
    let path = path.display();
    ensure!(bytes.starts_with(&MAGIC), "{path} is not a crashcheck recording: `crashcheck record` makes one");
    let damaged = |what: anyhow::Error| anyhow!("{path} is damaged: {what}; record it again");
    let version = version(bytes).ok_or_else(|| damaged(anyhow!("its header is truncated")))?;
    let header_len = match version {
        WITHOUT_METADATA..=VERSION => SEAL_AT.end,
        format_2::VERSION => HASH_AT.end,
        ..WITHOUT_METADATA => bail!(
            "{path} is a recording of the unreleased format {version}, which this program does not read any more: \
             record it again"
        ),
        _ => bail!(
            "{path} is a recording of format {version}; this program reads formats up to {VERSION}: use a newer one"
        ),
    };
    let packed = verified(bytes, header_len).map_err(damaged)?;
    let len = zstd::bulk::Decompressor::upper_bound(packed).unwrap_or(usize::MAX);
    let most = MOST.min(packed.len().saturating_mul(UNPACKS).saturating_add(FREE));
    let recording = if version == format_2::VERSION {
        ensure!(
            len <= most.max(format_2::MAX_UNPACKED_BYTES),
            "{path} is a recording of format 2 whose decompressed size exceeds the limit: record it again"
        );
        zstd::bulk::decompress(packed, len)
            .map_err(Into::into)
            .and_then(|bytes| format_2::decode(&bytes, most))
    } else {
        unpack(version, packed, Some(len).filter(|len| *len <= most))
    };
    recording.and_then(sanitized).map_err(damaged)
}

fn version(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(VERSION_AT)?.first_chunk()?))
}

/// The bytes after the header, if they match its hash.
fn verified(bytes: &[u8], header_len: usize) -> anyhow::Result<&[u8]> {
    let packed = bytes.get(header_len..).context("its header is truncated")?;
    ensure!(blake3::hash(packed).as_bytes() == &bytes[HASH_AT], "its checksum does not match");
    Ok(packed)
}

/// Decodes formats 6 to 8. `len` is its unpacked length, if that is within the limit.
fn unpack(version: u32, packed: &[u8], len: Option<usize>) -> anyhow::Result<Recording> {
    let bytes = zstd::bulk::decompress(packed, len.context("its decompressed size exceeds the limit")?)?;
    let (mut recording, rest) = postcard::take_from_bytes::<Recording>(&bytes)?;
    if version >= WITHOUT_CONTEXT {
        let (metadata, rest) = postcard::take_from_bytes(rest)?;
        recording.metadata = metadata;
        if version == VERSION {
            let (context, rest) = postcard::take_from_bytes(rest)?;
            recording.metadata.context = context;
            recording.metadata.context.is_outside_incomplete = rest.first() == Some(&OUTSIDE_INCOMPLETE);
        }
    }
    Ok(recording)
}

/// Makes a decoded recording safe to materialize, or rejects it.
fn sanitized(mut recording: Recording) -> anyhow::Result<Recording> {
    // Strip setuid, setgid and sticky bits, so that a state cannot grant privileges. `state_dir` restricts `metadata`.
    recording.modes.values_mut().for_each(|mode| *mode &= 0o777);
    check(&recording)?;
    Ok(recording)
}

/// Rejects a recording that no recorder can have produced.
fn check(recording: &Recording) -> anyhow::Result<()> {
    sound::check(&recording.trace, recording.notes.len()).map_err(anyhow::Error::msg)?;
    ensure!(
        recording.metas.len() == recording.trace.steps.len(),
        "its steps and their metadata differ in number"
    );
    let is_within =
        |client: &RangeInclusive<usize>| !client.is_empty() && *client.end() <= recording.metas.len();
    ensure!(recording.metadata.context.client.iter().all(is_within), "its client's steps are out of range");
    Ok(())
}

/// Reads a recording.
///
/// # Errors
/// If there is none, or it cannot be used.
pub fn read(path: &Path) -> anyhow::Result<Recording> {
    let mut bytes = Vec::new();
    let read = crashcheck_console::values::open(path).and_then(|mut file| {
        (&mut file).take(MAGIC.len() as u64).read_to_end(&mut bytes)?;
        // Anything else is refused from these bytes, because it may never end.
        if bytes == MAGIC { file.read_to_end(&mut bytes) } else { Ok(0) }
    });
    read.with_context(|| path.display().to_string())?;
    let mut recording = decode(&bytes, path)?;
    recording.origin.here = version(&bytes) != Some(format_2::VERSION)
        && key(false).is_some_and(|key| bytes[SEAL_AT] == seal(&key, &bytes[HASH_AT]));
    Ok(recording)
}

/// Writes a recording, replacing any existing file, and seals it if it was recorded here. Returns the file's size.
///
/// # Errors
/// If it cannot be written.
pub fn write(recording: &Recording, path: &Path) -> anyhow::Result<u64> {
    let bytes = sealed(recording, path)?;
    location::write_whole(path, &bytes).with_context(|| path.display().to_string())?;
    Ok(bytes.len() as u64)
}

/// The user's key. Without one, a key for this process lets it trust the recordings that it has made itself.
fn key(make: bool) -> Option<Key> {
    static OWN: LazyLock<Option<Key>> = LazyLock::new(location::random_key);
    location::key(make).or_else(|| *OWN)
}

fn sealed(recording: &Recording, path: &Path) -> anyhow::Result<Vec<u8>> {
    check(recording).with_context(|| format!("{}: cannot save an invalid recording", path.display()))?;
    let mut bytes = encode(recording);
    if let Some(key) = key(true).filter(|_| recording.origin.here) {
        let seal = seal(&key, &bytes[HASH_AT]);
        bytes[SEAL_AT].copy_from_slice(&seal);
    }
    Ok(bytes)
}

/// Writes a recording to an in-memory file, which child processes can read while this process lives.
///
/// # Errors
/// If there is no memory.
pub fn held(recording: &Recording) -> anyhow::Result<location::MemoryFile> {
    location::MemoryFile::new(&sealed(recording, Path::new("a recording in memory"))?)
}
