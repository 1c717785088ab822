//! Locks a damaged store and finds out whose it is, from the segment headers if the identity file is destroyed.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use seawall_format::envelope::{self, Dictionary, DictionaryTag, MARKER_LEN};
use seawall_format::legacy::Checksums;
use seawall_format::segment::{Header, HeaderFact, parse_name};
use seawall_format::space::{self, MIN_SEGMENT_BYTES};
use seawall_format::types::{Identity, Shape};

use crate::backup::member;
use crate::inspect::identify;
use crate::log::compression::apparent_marker;
use crate::metadata::identity::{self, Feature};
use crate::recovery::facts::{Facts, gather};
use crate::snapshot::SnapshotFault;
use crate::types::caveat;
use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynFile, DynVfs, File, read_or_fill};

const IDENTITY_LOST: &str = "IDENTITY is destroyed, so the store was identified by its segment headers";
const ROLE_LOST: &str =
    "this is a member of a mirror, and its role is unknown; the other member may have more";

/// A store that no writer can open while this value exists.
pub(crate) struct Source {
    pub vfs: DynVfs,
    pub shape: Shape,
    /// The format features that the store has or, without its identity file, may have.
    pub features: u32,
    pub dictionary: Option<Dictionary>,
    pub is_identity_lost: bool,
    /// Whether any file marks it as a replacement.
    pub is_replacement: bool,
    pub caveat: Option<&'static str>,
    /// The tags of the dictionary that the segments refer to.
    tags: BTreeSet<DictionaryTag>,
    _locks: Vec<DynFile>,
}

impl Source {
    pub(super) fn open(vfs: DynVfs) -> Result<(Self, Facts)> {
        let locks = [identity::NAME, seawall_format::mirror::NAME].map(|name| lock(&vfs, name).transpose());
        let locks =
            locks.into_iter().chain([lock_directory(&vfs).transpose()]).flatten().collect::<Result<_>>()?;
        let identified = match identify(&vfs) {
            Err(Error::Damaged { .. }) => None,
            // The reads of the segment headers show whether the disk itself has failed.
            Err(Error::Io { doing: "read", .. }) => identify(&vfs).ok(),
            identified => Some(identified?),
        };
        let role = match member::caveat(&vfs) {
            Err(Error::Damaged { .. }) => Some(ROLE_LOST),
            role => role?,
        };
        let (headers, longest_file) = headers(&vfs, identified.as_ref().map(|file| file.shape.identity))?;
        let (shape, features, checksums) = match &identified {
            Some(file) => (file.shape, file.features, file.checksums()),
            None => {
                (shape_of(&headers, longest_file)?, Feature::ExactPayloads.bit(), Checksums::CurrentOrLegacy)
            }
        };
        let facts = gather(&vfs, &shape, checksums)?.facts;
        let (tags, is_identity_lost) = (facts.dictionary_tags().collect(), identified.is_none());
        let mut stamps = facts.segments.iter().map(|fact| fact.stamp()).chain([facts.high_stamp]);
        let is_replacement = identified.as_ref().is_some_and(|file| file.is_replacement)
            || stamps.any(|stamp| stamp.is_replacement);
        let current = identified.filter(|file| file.check_dictionary(facts.dictionary_tags()).is_ok());
        let dictionary = current.and_then(|file| file.dictionary);
        let caveat = caveat::join(role, is_identity_lost.then_some(IDENTITY_LOST));
        Ok((
            Self {
                vfs,
                shape,
                features,
                dictionary,
                is_identity_lost,
                is_replacement,
                caveat,
                tags,
                _locks: locks,
            },
            facts,
        ))
    }

    /// Whether a payload may be compressed with a dictionary that is lost. Release ea81978 wrote no tags, so the structure of
    /// the payload counts too.
    pub(super) fn is_undecodable(&self, payload: &[u8]) -> bool {
        if self.dictionary.is_some() || envelope::unwrap(payload).is_none() {
            return false;
        }
        let marker = payload.first_chunk::<MARKER_LEN>().expect("an envelope starts with a marker");
        let is_tagged =
            || Dictionary::new(*marker, vec![0]).is_some_and(|any| self.tags.contains(&any.tag()));
        is_tagged() || apparent_marker(payload).is_some()
    }
}

/// Takes a writer's lock, if its file exists.
fn lock(vfs: &DynVfs, name: &str) -> Result<Option<DynFile>> {
    let file = match vfs.open(name, Access::Read) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        file => file.map_err(Error::io("open", name))?,
    };
    // A writer that replaces the identity file moves its lock to the new one.
    let is_locked = file.try_lock().and_then(|is_locked| Ok(is_locked && file.is_named(name)?));
    if is_locked.map_err(Error::io("lock", name))? { Ok(Some(file)) } else { Err(Error::Locked) }
}

/// A running writer still holds this lock if its identity file was deleted.
fn lock_directory(vfs: &DynVfs) -> Result<Option<DynFile>> {
    match vfs.lock_root() {
        Err(e) if e.kind() == ErrorKind::WouldBlock => Err(Error::Locked),
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        locked => locked.map_err(Error::io("lock", ".")),
    }
}

/// The valid segment headers, and the length of the longest segment. Fails unless the headers and the identity file all belong to one store.
fn headers(vfs: &DynVfs, identified: Option<Identity>) -> Result<(Vec<Header>, u64)> {
    let mut owner = identified.map(|identity| (identity, identity::NAME.to_owned()));
    let mut headers = Vec::new();
    let mut longest = 0;
    for name in vfs.list("").map_err(Error::io("list", "."))? {
        let Some(id) = parse_name(&name) else { continue };
        let file = vfs.open(&name, Access::Read).map_err(Error::io("open", &name))?;
        let len = file.len().map_err(Error::io("stat", &name))?;
        longest = len.max(longest);
        let mut raw = vec![0; len.min(512) as usize];
        read_or_fill(&file, &mut raw, 0).map_err(Error::io("read", &name))?;
        let expected = owner.as_ref().map_or(Identity { cluster: 0, node: 0, store: [0; 16] }, |(of, _)| *of);
        let mut header = Header::decode(&raw, id, &expected);
        if let HeaderFact::Foreign(found) = header {
            if let Some((_, other)) = owner.replace((found, name.clone())) {
                return Err(Error::MixedStores { file: name, other });
            }
            header = Header::decode(&raw, id, &found);
        }
        if let HeaderFact::Ours(header) = header {
            headers.push(header);
        }
    }
    Ok((headers, longest))
}

/// A geometry that allows the size of every header: the largest, and all its halves.
fn shape_of(headers: &[Header], longest_file: u64) -> Result<Shape> {
    let possible = headers.iter().filter(|header| space::fault(header.size, header.unit).is_none());
    let Some(&Header { identity, unit, mut size, .. }) = possible.max_by_key(|header| header.size) else {
        let what = "the identity file and all segment headers are destroyed, so nothing can be salvaged";
        return Err(Error::Damaged { file: identity::NAME.into(), offset: 0, what });
    };
    // The longest segment may have lost its header. An interrupted open leaves one extra byte.
    while size + 1 < longest_file && space::fault(2 * size, unit).is_none() {
        size *= 2;
    }
    Ok(Shape { identity, unit, size, halvings: (size / MIN_SEGMENT_BYTES).ilog2() })
}

/// Maps a corrupt or missing snapshot file to `None`. A failed read and an unknown format are errors.
pub(crate) fn intact<T>(read: std::result::Result<T, SnapshotFault>) -> Result<Option<T>> {
    match read {
        Err(fault @ (SnapshotFault::Unreadable { .. } | SnapshotFault::Unsupported { .. })) => {
            Err(fault.into())
        }
        read => Ok(read.ok()),
    }
}
