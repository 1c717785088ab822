//! Recovery: from the files on disk to an open log, in four steps.
//!
//! `facts` reads the files, `decide` derives the state and the losses, `accept` says whether the open may
//! continue, and `apply` writes the result. Invariants:
//!
//! - Everything that an open returns is durable. Records above the durable watermark may exist only in the
//!   page cache, so they are rewritten into a new segment and synced.
//! - Corruption at or below the watermark is never taken for a torn tail. It is repaired if a redundant copy
//!   exists, and otherwise reported in `lost`. Identified entries and snapshots only block their group until a
//!   peer supplies them. If the application allows it, a group that may have lost a vote catches up like a
//!   replacement. Any other loss, or any loss under `RecoveryPolicy::Refuse`, fails a writable open.
//! - After a crash at any step, the next recovery reaches the same state.
//! - Recovery seals or recycles an old segment only after the new one is durable.

mod accept;
mod apply;
mod catch_up;
mod damage;
mod decide;
mod examine;
pub(crate) mod facts;
mod leftover;
pub(crate) mod lineage;
mod lost;
mod missing;
pub(crate) mod remnants;
mod repairs;
pub(crate) mod scan;
mod snapshots;
pub(crate) mod stale;
mod verdict;
mod view;

pub(crate) use accept::{Conditions, accept};
pub(crate) use apply::Recovered;
use apply::{add_placeholders, apply, sync_last_footers, trim_spares};
pub(crate) use catch_up::{HISTORY_KEY, survives_replacement};
pub(crate) use damage::{SegmentDamage, has_damaged_frames};
pub(crate) use decide::{decide, still_retained};
pub(crate) use examine::{Examined, examine, read};
pub(crate) use repairs::{Repairable, proven, repairable_ranges};
pub(crate) use snapshots::{check_chunks, check_snapshots, check_suspects, owned, unknown_format};
pub(crate) use verdict::Verdict;
pub(crate) use view::{View, view};

use std::collections::BTreeSet;

use seawall_format::log_manifest::LogManifest;
use seawall_format::types::{Digest, SegmentId};

use crate::log::preallocate::{self, SHARED_BLOCKS};
use crate::metadata::identity::{self, IdentityFile};
use crate::metadata::peer_files::PeerFiles;
use crate::types::error::{Error, Result};
use crate::types::report::Repair;
use crate::vfs::{DynFile, DynVfs};
use scan::RecordEvicted;

/// A store after recovery.
pub(crate) struct Opened {
    pub recovered: Recovered,
    pub suspect_chunks: BTreeSet<Digest>,
    /// The new identity file, locked, if the store was marked as a replacement.
    pub marked: Option<DynFile>,
    pub peer_files: PeerFiles,
}

/// Recovers a store whose identity file is locked. Retries once if a record vanished from the page cache between the scan
/// and the rewrite. The retry sees what a crash at that step would have left.
pub(crate) fn recover(
    vfs: &DynVfs,
    lock: &DynFile,
    identity: &IdentityFile,
    conditions: Conditions<'_>,
) -> Result<Opened> {
    match attempt(vfs, lock, identity, conditions, None) {
        Err(Error::Io { source, .. }) if source.get_ref().is_some_and(|e| e.is::<RecordEvicted>()) => {
            attempt(vfs, lock, identity, conditions, None)
        }
        done => done,
    }
}

/// `completed` is the newest segment with its manifest, from before this open wrote placeholders.
fn attempt(
    vfs: &DynVfs,
    lock: &DynFile,
    found: &IdentityFile,
    conditions: Conditions<'_>,
    completed: Option<(SegmentId, LogManifest)>,
) -> Result<Opened> {
    let mut look = read(vfs, found, conditions)?;
    // A segment with placeholders has lost its state header, which may have completed a trimmed manifest.
    if let Some((id, manifest)) = completed
        && let Some(newest) = look.facts.segments.iter_mut().find(|fact| fact.id == id)
    {
        newest.manifest = Some(manifest.into());
    }
    if look.facts.is_mirror_member {
        return Err(Error::OneSide);
    }
    let Examined { mut verdict, lost_snapshots, suspect_chunks } = examine(&look, found)?;
    if verdict.is_replacement && !found.is_replacement {
        let what = "the mark of a replacement, from the log";
        verdict.report.repaired.push(Repair { file: identity::NAME.into(), what });
    }
    let plan = accept(verdict, &look.facts, lost_snapshots, found, conditions)?;
    if plan.needs_placeholders() {
        let next = Conditions {
            placeholder_rounds: conditions.placeholder_rounds + 1,
            last_round_had_no_holes: !plan.has_holes,
            ..conditions
        };
        let newest = &look.facts.segments[plan.verdict.newest];
        let completed = newest.manifest().map(|manifest| (newest.id, manifest.clone()));
        let mut first = add_placeholders(&look, plan, &found.shape)?;
        drop(look);
        let mut opened = attempt(vfs, lock, found, next, completed)?;
        let report = &mut opened.recovered.report;
        first.repaired.retain(|repair| !report.repaired.contains(repair));
        first.quarantined.retain(|copy| !report.quarantined.contains(copy));
        report.repaired.extend(first.repaired);
        report.quarantined.extend(first.quarantined);
        report.warn(first.caveat);
        return Ok(opened);
    }
    let owner = &found.shape.identity;
    let peer_files =
        if look.facts.has_peer_files { PeerFiles::read(vfs, owner)? } else { PeerFiles::empty(owner) };
    sync_last_footers(&look, &plan.verdict)?;
    trim_spares(vfs, &mut look.facts, &found.shape)?;
    let is_unshared = preallocate::unshare(vfs, look.facts.preallocated.iter().map(|(name, _)| name.clone()));
    let marked =
        plan.needs_mark(found).then(|| identity::mark_as_replacement(vfs, lock, found)).transpose()?;
    let identity = marked.as_ref().map_or((lock, found), |(lock, found)| (lock, found));
    let mut recovered = apply(vfs, identity, &look, plan, conditions)?;
    recovered.report.warn((!is_unshared).then_some(SHARED_BLOCKS));
    Ok(Opened { recovered, suspect_chunks, peer_files, marked: marked.map(|(lock, _)| lock) })
}
