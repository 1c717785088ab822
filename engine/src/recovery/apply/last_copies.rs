//! Quarantines the files that an open would delete although they may hold the last copy of something that is corrupt.
//!
//! The open cannot use them, but an operator can. So a full disk fails the open.

use std::collections::BTreeSet;

use seawall_format::segment::file_name;
use seawall_format::snapshot::FileName;
use seawall_format::types::Identity;

use crate::metadata::quarantine;
use crate::recovery::facts::StoreScan;
use crate::recovery::lineage::{Standing, standing};
use crate::recovery::verdict::Verdict;
use crate::snapshot::reader::SnapshotReader;
use crate::snapshot::{DIR as SNAPSHOTS, judged};
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, RecoveryReport};
use crate::vfs::{Access, Vfs};

/// Keeps the segments of another past that list a corrupt entry. The two pasts may have that entry in common.
pub(super) fn keep_foreign_segments<V: Vfs>(look: &StoreScan<V>, verdict: &mut Verdict) -> Result<()> {
    let segments = &look.facts.segments;
    let lineage = segments[verdict.newest].manifest().map(|manifest| &manifest.lineage);
    let corrupt: BTreeSet<_> =
        verdict.corrupt_payloads.iter().map(|it| (it.name.group, it.name.id.index)).collect();
    for &at in &verdict.ignored {
        let fact = &segments[at];
        let mut listed =
            fact.runs().map(|run| (run.name.group, run.name.id.index)..=(run.name.group, run.last()));
        if standing(fact, lineage) == Standing::Foreign
            && listed.any(|entries| corrupt.range(entries).next().is_some())
        {
            let copy = quarantine::keep(&look.cache.vfs, &file_name(fact.id), &*look.file(at)?, 0..fact.len)?;
            verdict.report.quarantined.push(copy);
        }
    }
    Ok(())
}

/// Keeps the older snapshots of each group whose snapshot is lost. A salvage can start from them.
pub(super) fn keep_older_snapshots<V: Vfs>(
    vfs: &V,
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
        let opened =
            judged(SnapshotReader::open(vfs, identity, digest)).map_err(Error::io("read", name.path()))?;
        let Ok(snapshot) = opened else { continue };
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
