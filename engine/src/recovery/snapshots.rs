//! Verifies the snapshots that the store owns and that groups point to. Writes nothing.
//!
//! An open verifies each manifest and that its chunks exist. It reads a chunk only if the audit log says that
//! an earlier read found it corrupt.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use seawall_format::control::{Group, Groups};
use seawall_format::snapshot::FileName;
use seawall_format::types::{Digest, GroupId, Index, Shape, SnapshotOwner};

use super::facts::Facts;
use crate::snapshot::reader::RawSnapshotReader;
use crate::snapshot::{DIR as SNAPSHOTS, SnapshotFault};
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, Misread};
use crate::vfs::DynVfs;

/// Returns the snapshots whose manifest is corrupt or belongs to another incarnation of the group, or that lack a chunk.
/// Notes in `misread` where a manifest was wrong on the first read.
pub(crate) fn check_snapshots(
    vfs: &DynVfs,
    shape: &Shape,
    groups: &Groups,
    has_directory: bool,
    misread: &mut Vec<Misread>,
) -> Result<Vec<Lost>> {
    if !has_directory {
        let all = owned(groups.iter().map(|(id, g)| (*id, g)));
        return Ok(all.map(|(group, _, index)| Lost::SnapshotPointer { group, index }).collect());
    }
    let mut names = None;
    let mut lost = Vec::new();
    // The incarnation of each complete snapshot. A manifest that many pointers name is read once.
    let mut complete = BTreeMap::new();
    for (group, digest, index) in owned(groups.iter().map(|(id, g)| (*id, g))) {
        if names.is_none() {
            names = Some(vfs.list(SNAPSHOTS).map_err(Error::io("list", SNAPSHOTS))?);
        }
        let names: &Vec<String> = names.as_ref().expect("just listed");
        let there = |hash: &Digest| names.binary_search(&format!("{hash}.chunk")).is_ok();
        if let Entry::Vacant(unknown) = complete.entry(digest) {
            unknown.insert(intact(RawSnapshotReader::open(vfs, &shape.identity, digest))?.and_then(
                |reader| {
                    misread.extend(Misread::all(&FileName::Manifest(digest).path(), &reader.misread));
                    reader.chunks().iter().all(|c| there(&c.hash)).then(|| reader.incarnation())
                },
            ));
        }
        if complete[&digest] != Some(groups[&group].incarnation) {
            lost.push(Lost::SnapshotPointer { group, index });
        }
    }
    Ok(lost)
}

/// Adds to `lost` the snapshots with a chunk that the audit log lists as corrupt and that still is. Returns the listed
/// chunks that did not verify.
pub(crate) fn check_suspects(
    vfs: &DynVfs,
    facts: &Facts,
    shape: &Shape,
    groups: &Groups,
    lost: &mut Vec<Lost>,
) -> Result<BTreeSet<Digest>> {
    let (findings, mut suspects) = (facts.findings(), BTreeSet::new());
    if facts.has_snapshots && !findings.is_empty() {
        for name in vfs.list(SNAPSHOTS).map_err(Error::io("list", SNAPSHOTS))? {
            if let Some(file @ FileName::Chunk(hash)) = FileName::parse(&name)
                && findings.suspects(&file.path())
            {
                suspects.insert(hash);
            }
        }
    }
    let (mut corrupt, intact) = check_chunks(vfs, shape, groups, &suspects)?;
    corrupt.retain(|found| !lost.contains(found));
    lost.extend(corrupt);
    Ok(&suspects - &intact)
}

/// Reads the suspects among the chunks of each snapshot, up to the first that is corrupt. Returns the snapshots that have
/// one, and the suspects that verified.
pub(crate) fn check_chunks(
    vfs: &DynVfs,
    shape: &Shape,
    groups: &Groups,
    suspects: &BTreeSet<Digest>,
) -> Result<(Vec<Lost>, BTreeSet<Digest>)> {
    let (mut lost, mut verified) = (Vec::new(), BTreeSet::new());
    for (group, digest, index) in
        owned(groups.iter().map(|(id, g)| (*id, g))).filter(|_| !suspects.is_empty())
    {
        let Some(reader) = intact(RawSnapshotReader::open(vfs, &shape.identity, digest))? else { continue };
        for part in reader.chunks().iter().filter(|part| suspects.contains(&part.hash)) {
            if !verified.contains(&part.hash) && intact(reader.read_chunk(part))?.is_none() {
                lost.push(Lost::SnapshotPointer { group, index });
                break;
            }
            verified.insert(part.hash);
        }
    }
    Ok((lost, verified))
}

/// Maps a corrupt or missing file to `None`. A failed read and an unknown format are errors.
fn intact<T>(read: std::result::Result<T, SnapshotFault>) -> Result<Option<T>> {
    match read {
        Err(fault @ SnapshotFault::Unreadable { .. }) => Err(fault.into()),
        Err(fault) => unknown_format(&fault).map_or(Ok(None), Err),
        Ok(read) => Ok(Some(read)),
    }
}

/// The error for a snapshot file that is not corrupt, but has a format that this program does not know.
pub(crate) fn unknown_format(fault: &SnapshotFault) -> Option<Error> {
    let SnapshotFault::Unsupported { file, version, supported } = fault else { return None };
    Some(Error::UnsupportedVersion { file: file.clone(), found: *version, supported: *supported })
}

pub(crate) fn owned<'a>(
    groups: impl Iterator<Item = (GroupId, &'a Group)>,
) -> impl Iterator<Item = (GroupId, Digest, Index)> {
    groups.filter_map(|(id, g)| {
        let (_, p) = g.snapshot.filter(|(_, p)| p.owner == SnapshotOwner::Owned)?;
        Some((id, p.digest, p.id.index))
    })
}
