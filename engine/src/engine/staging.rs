//! What `seawall-migrate` needs from the engine while it builds a copy of a store.
//!
//! The application opens the copy with the node's usual settings. But it is not the node's store yet, and may be discarded, so
//! the guard file checks it and does not record it.

use std::fmt;
use std::path::{Path, PathBuf};

use seawall_format::types::Epoch;

use super::RawEngine;
use crate::inspect::identify;
use crate::metadata::audit_log::TailDoubt;
use crate::metadata::migration::{self, Role};
use crate::metadata::{audit_log, highwater, identity};
use crate::recovery::{self, Conditions, Examined};
use crate::types::error::{Error, Result};
use crate::types::options::Options;
use crate::vfs::{DynFile, DynVfs};

/// Marks the source and the copy of a migration, until it is dropped or the process ends.
pub struct Staging {
    source: PathBuf,
    copy: PathBuf,
    locks: Vec<DynFile>,
}

impl Staging {
    /// The extension that the path of a copy must have.
    pub const EXTENSION: &str = migration::STAGING;

    /// Marks the paths that the application will be asked to open. The caller keeps other migrations away from both.
    pub fn new(source: &Path, copy: &Path, extends_store: bool) -> Result<Self> {
        migration::clear(source, copy)?;
        let mut staging = Self { source: source.to_owned(), copy: copy.to_owned(), locks: Vec::new() };
        staging.locks.push(migration::lock(source, Role::Source)?);
        let role = if extends_store { Role::ExtendedCopy } else { Role::NewCopy };
        staging.locks.push(migration::lock(copy, role)?);
        Ok(staging)
    }

    /// If the source has cut a write that may have been acknowledged, makes the closed copy wait for its peers as the source would.
    pub fn inherit_cut(source: &Path, copy: &Path) -> Result<()> {
        let vfs = DynVfs::at(source);
        let store = identify(&vfs)?.shape.identity.store;
        let reached = highwater::read(&vfs, &store)?.map_or(0, |high| high.evidence);
        if audit_log::tail_doubt(&audit_log::read(&vfs, &store)?, reached) != TailDoubt::Cut {
            return Ok(());
        }
        let (engine, _) = RawEngine::open_in(DynVfs::at(copy), &Options::default())?;
        engine.record_possible_cut()?;
        engine.close()
    }

    pub(crate) fn allows_records(copy: &Path) -> bool {
        migration::allows_records(copy)
    }

    /// Fails if the guard file refuses the copy. Any other error is left to the open.
    pub(crate) fn check(vfs: &DynVfs, conditions: Conditions<'_>) -> Result<()> {
        let checked = identity::lock(vfs).and_then(|(_lock, found)| {
            let look = recovery::read(vfs, &found, conditions)?;
            if look.facts.epoch == Epoch(1) {
                // It has just been created.
                return Ok(());
            }
            let Examined { verdict, lost_snapshots, .. } = recovery::examine(&look, &found)?;
            recovery::accept(verdict, &look.facts, lost_snapshots, &found, conditions).map(drop)
        });
        if matches!(checked, Err(Error::RolledBack { .. } | Error::Guard { .. })) { checked } else { Ok(()) }
    }
}

impl fmt::Debug for Staging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Staging")
            .field("source", &self.source)
            .field("copy", &self.copy)
            .finish_non_exhaustive()
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        self.locks.clear();
        // A file that remains has no effect without its lock.
        drop(migration::clear(&self.source, &self.copy));
    }
}
