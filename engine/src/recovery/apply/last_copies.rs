//! Quarantines the files that an open would delete although they may hold the last copy of something that is corrupt.
//!
//! The open cannot use them, but an operator can. So a full disk fails the open.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::record::Name;
use seawall_format::segment::file_name;
use seawall_format::snapshot::FileName;
use seawall_format::types::{Identity, Shape};

use crate::log::window::Window;
use crate::metadata::quarantine;
use crate::recovery::facts::StoreScan;
use crate::recovery::remnants::remnants;
use crate::recovery::verdict::Verdict;
use crate::snapshot::reader::RawSnapshotReader;
use crate::snapshot::{DIR as SNAPSHOTS, SnapshotFault};
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, RecoveryReport};
use crate::vfs::{Access, DynVfs};

/// Keeps the unused segments that have an intact entry with the name of a corrupt one. Even another past may have the same entry.
pub(super) fn keep_unused_segments(look: &StoreScan, verdict: &mut Verdict, shape: &Shape) -> Result<()> {
    let corrupt: BTreeMap<_, _> =
        verdict.corrupt_payloads.iter().map(|it| ((it.name.group, it.name.id.index), it.name)).collect();
    let is_needed =
        |name: &Name| corrupt.get(&(name.group, name.id.index)).is_some_and(|it| it.has_leader_of(name));
    for &at in verdict.ignored.iter().filter(|_| !corrupt.is_empty()) {
        let fact = &look.facts.segments[at];
        let path = file_name(fact.id);
        let file = look.file(at)?;
        let mut window = Window::up_to(&*file, fact.most(shape)).map_err(Error::io("read", &path))?;
        let bytes = window.get(0, usize::MAX).map_err(Error::io("read", &path))?;
        if remnants(bytes, fact.id, shape, fact.checksums).iter().any(|copy| is_needed(&copy.name)) {
            verdict.report.quarantined.push(quarantine::keep(&look.cache.vfs, &path, &file, 0..fact.len)?);
        }
    }
    Ok(())
}

/// Keeps the older snapshots of each group whose snapshot is lost. A salvage can start from them.
pub(super) fn keep_older_snapshots(
    vfs: &DynVfs,
    identity: &Identity,
    report: &mut RecoveryReport,
) -> Result<()> {
    if !report.lost.iter().any(|lost| matches!(lost, Lost::SnapshotPointer { .. })) {
        return Ok(());
    }
    let names = vfs.list(SNAPSHOTS).map_err(Error::io("list", SNAPSHOTS))?;
    let present: BTreeSet<_> = names.iter().filter_map(|name| FileName::parse(name)).collect();
    let mut needed = BTreeSet::new();
    for &name in &present {
        let FileName::Manifest(digest) = name else { continue };
        let snapshot = match RawSnapshotReader::open(vfs, identity, digest) {
            // It may be intact, and the open would go on to delete it.
            Err(fault @ SnapshotFault::Unreadable { .. }) => return Err(fault.into()),
            Err(_) => continue,
            Ok(snapshot) => snapshot,
        };
        let is_successor = |lost: &Lost| matches!(*lost, Lost::SnapshotPointer { group, index } if group == snapshot.group() && snapshot.id().index < index);
        if report.lost.iter().any(is_successor) {
            needed.insert(name);
            needed.extend(snapshot.chunks().iter().map(|chunk| FileName::Chunk(chunk.hash)));
        }
    }
    for path in needed.intersection(&present).map(|name| name.path()) {
        let file = vfs.open(&path, Access::Read).map_err(Error::io("open", &path))?;
        report.quarantined.push(quarantine::keep(vfs, &path, &file, 0..u64::MAX)?);
    }
    Ok(())
}
