//! Runs the steps of a writable open that only read, for a plain store and for each member of a mirror.

use std::collections::BTreeSet;

use seawall_format::types::Digest;

use super::facts::{StoreScan, gather};
use super::{Conditions, Verdict, check_snapshots, check_suspects, decide};
use crate::metadata::identity::{self, IdentityFile};
use crate::types::error::{Error, Result};
use crate::types::report::{Lost, Misread};
use crate::vfs::DynVfs;

/// All that `accept` needs.
pub(crate) struct Examined {
    pub verdict: Verdict,
    pub lost_snapshots: Vec<Lost>,
    /// The chunks that were found corrupt earlier, and have not verified since.
    pub suspect_chunks: BTreeSet<Digest>,
}

/// Reads the facts of a store whose identity file is locked.
pub(crate) fn read(vfs: &DynVfs, identity: &IdentityFile, conditions: Conditions<'_>) -> Result<StoreScan> {
    let shape = &identity.shape;
    conditions.options.check_expected(&shape.identity)?;
    let mut look = gather(vfs, shape, identity.checksums())?;
    if look.facts.is_backup {
        return Err(Error::IsBackup);
    }
    if let Some((epoch, position)) = conditions.guard.and_then(|guard| guard.watermark(&shape.identity)) {
        look.facts.guarded_epoch = Some(epoch);
        look.raise_watermark(epoch, position, shape)?;
    }
    look.verify_duplicated(shape)?;
    Ok(look)
}

/// Derives the verdict, and checks the snapshots that it refers to.
pub(crate) fn examine(look: &StoreScan, identity: &IdentityFile) -> Result<Examined> {
    let vfs = &look.cache.vfs;
    let facts = &look.facts;
    let shape = &identity.shape;
    let mut verdict = decide(facts, shape)?;
    identity.check_dictionary(facts.dictionary_tags())?;
    let misread = &mut verdict.report.misread;
    misread.extend(Misread::all(identity::NAME, &identity.misread));
    let mut lost_snapshots = check_snapshots(vfs, shape, &verdict.after, facts.has_snapshots, misread)?;
    let suspect_chunks = check_suspects(vfs, facts, shape, &verdict.after, &mut lost_snapshots)?;
    Ok(Examined { verdict, lost_snapshots, suspect_chunks })
}
