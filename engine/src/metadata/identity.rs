//! Reads, locks and updates `IDENTITY`, which holds the store's owner and is also its lock file.
//!
//! `create` gives the file its name as its last step, so a store without it is unfinished or corrupt. The
//! file holds two copies 4 KiB apart, and either is enough. Enabling a feature or adding the compression
//! dictionary replaces the whole file by a rename. Upgrading a store of release 948f855 overwrites one copy
//! after the other instead, so that it needs no free space.

use seawall_format::FORMAT_VERSION;
use seawall_format::envelope::{Dictionary, DictionaryTag};
use seawall_format::identity::{
    APPLICATION_RECORDS, COMPRESSED_ENTRIES, Copy, EXACT_PAYLOADS, LEGACY_CHECKSUMS, SECOND_COPY, STALE,
    as_replacement, decode, dictionary, features, later_format, legacy_half, with_dictionary, with_features,
    with_stale,
};
pub(crate) use seawall_format::identity::{FILE_LEN, NAME, NEW_NAME, REPLACEMENT, encode};
use seawall_format::legacy::Checksums;
use seawall_format::segment::parse_name;
use seawall_format::types::Shape;

use crate::types::error::{Error, Result};
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, read_checked, read_or_fill};

/// How often to yield to a racing process before concluding that a lock is held or a file is abandoned.
const TURNS: usize = 200;

/// An optional part of the storage format. A release that does not know a feature refuses a store that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Feature {
    /// `seawall-openraft` may store payloads in its own encoding, which preserves every serde value and stores bytes at
    /// their own size. Without it, payloads are MessagePack.
    ExactPayloads,
    /// Release 948f855 created the store, so a payload may have that release's checksum instead of the current one. Such
    /// a store has the feature without anybody enabling it, and no other store needs it.
    LegacyChecksums,
    /// Groups may have [application records](crate::WriteBatch::put_record). The first batch that writes one enables it.
    ApplicationRecords,
    /// Entries may be compressed. Turning [compression](crate::Builder::compression) on enables it.
    CompressedEntries,
}

/// A release that a new store can be kept readable by: see [`Builder::readable_by`](crate::Builder::readable_by).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Release {
    /// Commit 7ededbd, the first release that later ones can be rolled back to. It knows no [`Feature`].
    Commit7ededbd,
    /// Commit ea81978, the last release with version 0.1.0. It knows [`Feature::ExactPayloads`],
    /// [`Feature::LegacyChecksums`], [`Feature::ApplicationRecords`] and [`Feature::CompressedEntries`].
    CommitEa81978,
    /// Commit 8781872, version 0.1.1. It knows the same features as [`Release::CommitEa81978`].
    Commit8781872,
    /// Commit 61b2db1, version 0.1.2. It knows the same features as [`Release::CommitEa81978`].
    Commit61b2db1,
}

impl Release {
    /// All of them, oldest first.
    pub const ALL: &[Self] =
        &[Self::Commit7ededbd, Self::CommitEa81978, Self::Commit8781872, Self::Commit61b2db1];

    /// The abbreviated commit hash that identifies the release.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Commit7ededbd => "7ededbd",
            Self::CommitEa81978 => "ea81978",
            Self::Commit8781872 => "8781872",
            Self::Commit61b2db1 => "61b2db1",
        }
    }

    /// Whether the release can read a store that has this feature.
    #[must_use]
    pub fn supports(self, feature: Feature) -> bool {
        let known = match self {
            Self::Commit7ededbd => 0,
            Self::CommitEa81978 | Self::Commit8781872 | Self::Commit61b2db1 => {
                EXACT_PAYLOADS | LEGACY_CHECKSUMS | APPLICATION_RECORDS | COMPRESSED_ENTRIES
            }
        };
        feature.bit() & !known == 0
    }
}

impl Feature {
    /// The name that `seawall status` and the serialized form use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ExactPayloads => "exact_payloads",
            Self::LegacyChecksums => "legacy_checksums",
            Self::ApplicationRecords => "application_records",
            Self::CompressedEntries => "compressed_entries",
        }
    }

    pub(crate) fn bit(self) -> u32 {
        match self {
            Self::ExactPayloads => EXACT_PAYLOADS,
            Self::LegacyChecksums => LEGACY_CHECKSUMS,
            Self::ApplicationRecords => APPLICATION_RECORDS,
            Self::CompressedEntries => COMPRESSED_ENTRIES,
        }
    }

    pub(crate) fn all_in(bits: u32) -> Vec<Self> {
        [Self::ExactPayloads, Self::LegacyChecksums, Self::ApplicationRecords, Self::CompressedEntries]
            .into_iter()
            .filter(|feature| bits & feature.bit() != 0)
            .collect()
    }
}

/// The decoded identity file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityFile {
    /// The store's identity and geometry.
    pub shape: Shape,
    /// The correct contents of the file, if it needs repair.
    pub mend: Option<Vec<u8>>,
    /// Whether the store replaces a lost one.
    pub is_replacement: bool,
    /// Whether earlier releases must not write to it, because a group is stale.
    pub is_stale: bool,
    /// The bits of its [`Feature`]s.
    pub features: u32,
    /// The dictionary of its compressed entries.
    pub dictionary: Option<Dictionary>,
    /// Feature bits that a writer must know, and this program does not.
    pub unknown_to_write: u32,
    /// Offsets at which a first read returned wrong bytes.
    pub misread: Vec<u64>,
    /// Whether a copy is still as release 948f855 wrote it, in whole or in part.
    pub needs_upgrade: bool,
    /// What [`upgrade`] writes, and where. Empty unless release 948f855 created the store.
    upgrade: Vec<(u64, Vec<u8>)>,
}

/// What is reported for an identity file that predates the store's dictionary.
pub(crate) const LACKS_DICTIONARY: &str = "the file lacks the dictionary that the log's entries were compressed with, so \
    it is older than the log";

impl IdentityFile {
    /// Checks that the file has the dictionary that the segments refer to.
    pub(crate) fn check_dictionary(&self, mut tags: impl Iterator<Item = DictionaryTag>) -> Result<()> {
        let own = self.dictionary.as_ref().map(Dictionary::tag);
        if tags.all(|tag| Some(tag) == own) {
            return Ok(());
        }
        Err(Error::Damaged { file: NAME.into(), offset: 0, what: LACKS_DICTIONARY })
    }

    /// The payload checksums that the store may contain.
    pub(crate) fn checksums(&self) -> Checksums {
        if self.features & LEGACY_CHECKSUMS == 0 { Checksums::Current } else { Checksums::CurrentOrLegacy }
    }
}

/// Reads both copies.
pub fn read(file: &dyn File) -> Result<IdentityFile> {
    let mut misread = Vec::new();
    let is_whole = |found: &Result<IdentityFile>| found.as_ref().is_ok_and(|found| found.mend.is_none());
    let found = read_checked(file, 0..FILE_LEN as u64, &mut misread, is_whole, || {
        read_padded(file).map(|(raw, len)| identify(&raw, len))
    })?;
    found.map(|found| IdentityFile { misread, ..found })
}

/// The bytes that the file should have.
pub(crate) fn read_whole(file: &DynFile) -> Result<Vec<u8>> {
    let (raw, len) = read_padded(file)?;
    Ok(identify(&raw, len)?.mend.unwrap_or(raw))
}

/// The file's bytes, padded with zeros, and its length.
fn read_padded(file: &dyn File) -> Result<(Vec<u8>, usize)> {
    let mut raw = vec![0; FILE_LEN];
    let len = file.len().map_err(Error::io("stat", NAME))?;
    let len = usize::try_from(len).unwrap_or(FILE_LEN).min(FILE_LEN);
    read_or_fill(file, &mut raw[..len], 0).map_err(Error::io("read", NAME))?;
    Ok((raw, len))
}

/// Decodes the contents of an identity file.
pub(crate) fn from_bytes(bytes: &[u8]) -> Result<IdentityFile> {
    let mut raw = bytes.to_vec();
    raw.resize(FILE_LEN, 0);
    identify(&raw, bytes.len())
}

/// Where the two copies start.
const HALVES: [usize; 2] = [0, SECOND_COPY];

fn half(file: &[u8], at: usize) -> &[u8] {
    &file[at..at + SECOND_COPY]
}

/// Whether `found` is `old`, or what a crash leaves of it while it is being overwritten with `new`.
fn is_unfinished(found: &[u8], old: &[u8], new: &[u8]) -> bool {
    let is_spliced = |head: &[u8], tail: &[u8]| {
        let split = found.iter().zip(head).take_while(|(a, b)| a == b).count();
        found[split..] == tail[split..]
    };
    found != new && (is_spliced(old, new) || is_spliced(new, old))
}

/// Decodes a file of `len` bytes, given padded with zeros.
fn identify(raw: &[u8], len: usize) -> Result<IdentityFile> {
    let copies = HALVES.map(|at| decode(half(raw, at)));
    // Features and the dictionary are only ever added, so a copy with fewer is stale.
    let age = |copy: &Copy| match copy {
        Copy::Good { file, .. } => Some((dictionary(file).is_some(), features(file))),
        _ => None,
    };
    let newest = &copies[usize::from(age(&copies[1]) > age(&copies[0]))];
    if let Copy::Good { shape, read_only, file: whole } = newest {
        let legacy = legacy_half(whole);
        let is_legacy =
            |at: usize| legacy.as_ref().is_some_and(|old| is_unfinished(half(raw, at), old, half(whole, at)));
        let is_intact = |at: usize| half(raw, at) == half(whole, at) || is_legacy(at);
        let mend = (!HALVES.into_iter().all(is_intact) || len < FILE_LEN).then(|| whole.clone());
        // A corrupt copy comes first, so that the only good one is never being overwritten.
        let order = if copies[1] == *newest { HALVES } else { [SECOND_COPY, 0] };
        let upgrade =
            order.into_iter().filter(|_| legacy.is_some()).map(|at| (at as u64, half(whole, at).to_vec()));
        return Ok(IdentityFile {
            shape: *shape,
            mend,
            is_replacement: read_only & REPLACEMENT != 0,
            is_stale: read_only & STALE != 0,
            features: features(whole),
            dictionary: dictionary(whole),
            unknown_to_write: read_only & !(REPLACEMENT | STALE),
            misread: Vec::new(),
            needs_upgrade: HALVES.into_iter().any(is_legacy),
            upgrade: upgrade.collect(),
        });
    }
    let unsupported =
        |found| Error::UnsupportedVersion { file: NAME.into(), found, supported: FORMAT_VERSION };
    if let Some(found) = later_format(raw) {
        return Err(unsupported(found));
    }
    Err(match copies {
        [Copy::Newer(found), _] | [_, Copy::Newer(found)] => unsupported(found),
        [Copy::Features(bits), _] | [_, Copy::Features(bits)] => {
            Error::UnsupportedFeature { file: NAME.into(), bits }
        }
        [Copy::NotOurs, Copy::NotOurs] => {
            Error::NotAStore { why: "IDENTITY is not a seawall identity file".into() }
        }
        _ => Error::Damaged { file: NAME.into(), offset: 0, what: "both copies of the identity are corrupt" },
    })
}

/// Opens and locks the identity file, and only then reads it.
pub(crate) fn lock(vfs: &DynVfs) -> Result<(DynFile, IdentityFile)> {
    let file = match vfs.open(NAME, Access::ReadWrite) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Err(missing(vfs)),
        other => other.map_err(Error::io("open", NAME))?,
    };
    if !file.try_lock().map_err(Error::io("lock", NAME))? {
        return Err(Error::Locked);
    }
    // Another process may have replaced the file between our open and our lock.
    if !file.is_named(NAME).map_err(Error::io("stat", NAME))? {
        return Err(Error::Locked);
    }
    let identified = read(&file).map_err(|e| beside_segments(vfs, e))?;
    if identified.unknown_to_write != 0 {
        return Err(Error::UnsupportedFeature { file: NAME.into(), bits: identified.unknown_to_write });
    }
    Ok((file, identified))
}

/// Reports an unrecognised identity file as corruption if the directory has segments.
pub(crate) fn beside_segments(vfs: &DynVfs, error: Error) -> Error {
    let Error::NotAStore { .. } = error else { return error };
    match vfs.list("") {
        Ok(names) if names.iter().any(|name| parse_name(name).is_some()) => {
            Error::Damaged { file: NAME.into(), offset: 0, what: "the identity file is not recognisable" }
        }
        Ok(_) => error,
        Err(e) => Error::io("list", ".")(e),
    }
}

/// Why a directory without an identity is not a store.
pub(crate) fn missing(vfs: &DynVfs) -> Error {
    let names = match vfs.list("") {
        Ok(names) => names,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            return Error::NotAStore { why: "there is no such directory".into() };
        }
        Err(e) => return Error::Io { doing: "list", path: ".".into(), source: e },
    };
    if names.iter().any(|n| n == NEW_NAME) {
        return unfinished(vfs);
    }
    if names.iter().any(|n| parse_name(n).is_some()) {
        return Error::Damaged { file: NAME.into(), offset: 0, what: "the identity file is missing" };
    }
    Error::NotAStore { why: "the directory holds no identity file".into() }
}

/// The error for a directory with only `IDENTITY.new`: `Locked` if creation is in progress, else
/// `CreationIncomplete`.
pub(crate) fn unfinished(vfs: &DynVfs) -> Error {
    for _ in 0..TURNS {
        let seen = vfs.open(NEW_NAME, Access::Read).and_then(|file| Ok((file.try_lock()?, file.is_empty()?)));
        match seen {
            // The file is empty, so its creator may be about to lock it.
            Ok((true, true)) => std::thread::yield_now(),
            Ok((true, false)) => break,
            Ok((false, _)) => return Error::Locked,
            // It has been renamed in the meantime.
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Error::Locked,
            Err(e) => return Error::io("lock", NEW_NAME)(e),
        }
    }
    Error::CreationIncomplete
}

/// Locks a new identity file until it is closed. Retries, because [`unfinished`] takes the lock briefly.
pub(crate) fn lock_new(file: &DynFile) -> Result<()> {
    for _ in 0..TURNS {
        if file.try_lock().map_err(Error::io("lock", NEW_NAME))? {
            return Ok(());
        }
        std::thread::yield_now();
    }
    Err(Error::Locked)
}

pub(crate) fn mend(file: &DynFile, whole: &[u8]) -> Result<()> {
    let old_len = file.len().map_err(Error::io("stat", NAME))?;
    write_all_at(file, whole, 0).map_err(Error::space("repairing the identity file", NAME))?;
    // A repair that is only in the page cache would hide the damage from the next open.
    file.sync_all().map_err(|e| {
        file.forget(0, FILE_LEN as u64);
        drop(file.set_len(old_len));
        Error::io("sync", NAME)(e)
    })
}

/// Sets [`Feature::LegacyChecksums`] in a store of release 948f855, before anything is written that this release would
/// misread. Does nothing to other stores.
///
/// Every open repeats it: after a failed fsync or a kill, the file can look upgraded although the disk has the old bytes.
pub(crate) fn upgrade(file: &DynFile, identified: &IdentityFile) -> Result<()> {
    for (offset, copy) in &identified.upgrade {
        let written = write_all_at(file, copy, *offset).and_then(|()| file.sync_data());
        written.map_err(Error::space("upgrading the identity", NAME))?;
    }
    Ok(())
}

/// Adds feature bits, and a dictionary if there is one, to the bytes of an intact identity file.
pub(crate) fn extended(whole: &[u8], bits: u32, dictionary: Option<&Dictionary>) -> Result<Vec<u8>> {
    let whole = with_features(whole, bits);
    let Some(dictionary) = dictionary else { return Ok(whole) };
    let occupied = || Error::UnsupportedFeature { file: NAME.into(), bits: COMPRESSED_ENTRIES };
    with_dictionary(&whole, dictionary).ok_or_else(occupied)
}

/// Replaces the identity file with one that also has `feature` and `dictionary`, and returns the new file with the lock on
/// it. The caller holds the lock on `old`, and must [`sync_name`] before it relies on either.
pub(crate) fn replace(
    vfs: &DynVfs,
    old: &DynFile,
    feature: Feature,
    dictionary: Option<&Dictionary>,
) -> Result<DynFile> {
    replace_with(vfs, old, "enabling a format feature", |whole| extended(whole, feature.bit(), dictionary))
}

/// Like [`replace`], to set or clear [`STALE`].
pub(crate) fn set_stale(vfs: &DynVfs, old: &DynFile, is_stale: bool) -> Result<DynFile> {
    replace_with(vfs, old, "recording whether the store is stale", |whole| Ok(with_stale(whole, is_stale)))
}

/// Durably marks the store as a replacement, so that its groups without a vote are recovering. Returns the new file with
/// the lock on it. The file is replaced even if it has the mark, because an earlier directory sync may have failed.
pub(crate) fn mark_as_replacement(
    vfs: &DynVfs,
    old: &DynFile,
    found: &IdentityFile,
) -> Result<(DynFile, IdentityFile)> {
    upgrade(old, found)?;
    let file = replace_with(vfs, old, "starting a catch-up", |whole| Ok(as_replacement(whole)))?;
    sync_name(vfs)?;
    read(&file).map(|found| (file, found))
}

fn replace_with(
    vfs: &DynVfs,
    old: &DynFile,
    doing: &'static str,
    change: impl FnOnce(&[u8]) -> Result<Vec<u8>>,
) -> Result<DynFile> {
    let whole = change(&read_whole(old)?)?;
    match vfs.remove(NEW_NAME) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => return Err(Error::io("remove", NEW_NAME)(e)),
        _ => {}
    }
    let file = vfs.create(NEW_NAME).map_err(Error::space(doing, NEW_NAME))?;
    lock_new(&file)?;
    write_all_at(&file, &whole, 0).map_err(Error::space(doing, NEW_NAME))?;
    file.sync_all().map_err(Error::space(doing, NEW_NAME))?;
    vfs.rename(NEW_NAME, NAME).map_err(Error::io("rename to", NAME))?;
    Ok(file)
}

/// Makes what [`replace`] did durable.
pub(crate) fn sync_name(vfs: &DynVfs) -> Result<()> {
    vfs.sync_dir("").map_err(Error::io("sync the directory for", NAME))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::Vfs;
    use crate::vfs::mem::MemVfs;
    use seawall_format::types::Identity;

    #[test]
    fn a_store_of_948f855_keeps_its_checksums_when_it_is_marked_as_a_replacement() {
        let shape = Shape {
            identity: Identity { cluster: 1, node: 2, store: [3; 16] },
            unit: 512,
            size: 16 << 10,
            halvings: 0,
        };
        let half = legacy_half(&with_features(&encode(&shape, 0), LEGACY_CHECKSUMS)).unwrap();
        let vfs = MemVfs::new();
        write_all_at(&Vfs::create(&vfs, NAME).unwrap(), &half.repeat(2), 0).unwrap();
        let (file, found) = lock(&vfs.erased()).unwrap();
        assert!(found.needs_upgrade);
        let (_, marked) = mark_as_replacement(&vfs.erased(), &file, &found).unwrap();
        assert_eq!(
            (marked.is_replacement, marked.checksums(), marked.mend),
            (true, Checksums::CurrentOrLegacy, None)
        );
    }
}
