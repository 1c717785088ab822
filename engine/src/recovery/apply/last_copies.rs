//! Keeps the files that an open would delete although they may hold the last copy of something that is corrupt.
//!
//! The open cannot use them, but an operator can. They are moved to the quarantine. If the disk has no space even for that,
//! they stay where they are, and the next open tries again.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::record::Name;
use seawall_format::segment::file_name;
use seawall_format::snapshot::FileName;
use seawall_format::timeline::Lineage;
use seawall_format::types::{Identity, Shape};

use super::audit::{if_space, retire};
use crate::metadata::quarantine::{Contents, Step};
use crate::recovery::facts::StoreScan;
use crate::recovery::remnants::Search;
use crate::recovery::verdict::Verdict;
use crate::snapshot::judged;
use crate::snapshot::reader::RawSnapshotReader;
use crate::snapshot::usage::ChunkUse;
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, RecoveryReport};
use crate::vfs::DynVfs;

/// Keeps the unused segments that have an intact entry with the name of a corrupt one. After a restore, for example, a
/// segment of the abandoned past may have the same entry. Returns those that the open must leave alone from now on.
pub(super) fn keep_unused_segments(
    look: &StoreScan,
    verdict: &mut Verdict,
    shape: &Shape,
) -> Result<Vec<usize>> {
    let corrupt: BTreeMap<_, _> =
        verdict.corrupt_payloads.iter().map(|it| ((it.name.group, it.name.id.index), it.name)).collect();
    let is_wanted =
        |name: &Name| corrupt.get(&(name.group, name.id.index)).is_some_and(|it| it.has_leader_of(name));
    let mut set_aside = Vec::new();
    for &at in verdict.ignored.iter().filter(|_| !corrupt.is_empty()) {
        let fact = &look.facts.segments[at];
        let path = file_name(fact.id);
        let search =
            Search { shape, checksums: fact.checksums, lineage: &Lineage::default(), is_wanted: &is_wanted };
        if search.in_file(&*look.file(at)?, fact.id)?.all().next().is_none() {
            continue;
        }
        // A recovering group still reads its uncommitted entries from the file, which is recycled once it has caught up.
        let is_in_use = verdict.retained.holds(fact.id);
        let step = if is_in_use { Step::Replace } else { Step::Delete };
        retire(&look.cache.vfs, &path, step, Contents::Needed, &mut verdict.report)?;
        set_aside.extend((!is_in_use).then_some(at));
    }
    verdict.unfinished.retain(|at| !set_aside.contains(at));
    Ok(set_aside)
}

/// Keeps the other snapshots of each group whose snapshot is lost, which a salvage can start from. A node that is killed
/// while it sends an older snapshot leaves one, for example. `listed` are the names in the snapshot directory.
pub(super) fn keep_other_snapshots(
    vfs: &DynVfs,
    identity: &Identity,
    listed: &[String],
    usage: &mut ChunkUse,
    report: &mut RecoveryReport,
) -> Result<()> {
    let snapshots = report.lost.iter().filter(|lost| matches!(lost, Lost::SnapshotPointer { .. }));
    let groups: BTreeSet<_> = snapshots.filter_map(Lost::group).collect();
    let names = listed.iter().filter(|_| !groups.is_empty()).filter_map(|name| FileName::parse(name));
    let unused: BTreeSet<_> = names.filter(|name| !usage.needs(*name)).collect();
    let mut needed = BTreeSet::new();
    let mut can_retire = true;
    for &name in &unused {
        let FileName::Manifest(digest) = name else { continue };
        match judged(RawSnapshotReader::open(vfs, identity, digest))
            .map_err(Error::io("read", name.path()))?
        {
            Ok(snapshot) if groups.contains(&snapshot.group()) => {
                needed.insert(name);
                needed.extend(snapshot.chunks().iter().map(|chunk| FileName::Chunk(chunk.hash)));
            }
            // A read error leaves open whose snapshot it is, and which chunks it has.
            Err(fault) if fault.corrupt_file().is_none() => {
                needed.extend(&unused);
                can_retire = false;
            }
            Ok(_) | Err(_) => {}
        }
    }
    // Manifests go last: after a crash, the next open finds the remaining chunks only through them.
    let (manifests, chunks): (Vec<FileName>, _) =
        needed.intersection(&unused).partition(|name| matches!(name, FileName::Manifest(_)));
    for name in chunks.into_iter().chain(manifests) {
        // The chunks of a live manifest that is corrupt look unused, and must be in place when a peer repairs it.
        let step = if usage.is_incomplete() { Step::Replace } else { Step::Delete };
        can_retire =
            can_retire && if_space(retire(vfs, &name.path(), step, Contents::Needed, report))? == Some(true);
        if !can_retire {
            usage.want(name);
        }
    }
    Ok(())
}
