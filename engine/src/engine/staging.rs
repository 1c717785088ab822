//! The directories in which a migration of this process is building a copy.
//!
//! The application opens the copy with the node's usual settings. But it is not the node's store yet, and may be discarded, so
//! the guard file checks it and does not record it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use seawall_format::types::Epoch;

use super::RawEngine;
use crate::inspect::identify;
use crate::metadata::{audit_log, highwater, identity};
use crate::recovery::{self, Conditions, Examined};
use crate::types::error::{Error, Result};
use crate::types::options::Options;
use crate::vfs::DynVfs;

struct Migration {
    source: PathBuf,
    extends_store: bool,
    /// The copy need not be readable by a release without application records.
    allows_records: bool,
}

static DIRECTORIES: Mutex<BTreeMap<PathBuf, Migration>> = Mutex::new(BTreeMap::new());

fn directories() -> MutexGuard<'static, BTreeMap<PathBuf, Migration>> {
    DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps guard files from recording a directory, until it is dropped.
#[derive(Debug)]
pub struct Staging(PathBuf);

impl Staging {
    /// Registers the paths that the application will be asked to open.
    #[must_use]
    pub fn new(source: &Path, dir: &Path, extends_store: bool) -> Self {
        directories().insert(
            dir.to_owned(),
            Migration { source: source.to_owned(), extends_store, allows_records: true },
        );
        Self(dir.to_owned())
    }

    /// If the source has cut a write that may have been acknowledged, makes the closed copy wait for its peers as the source would.
    pub fn inherit_cut(source: &Path, copy: &Path) -> Result<()> {
        let vfs = DynVfs::at(source);
        let store = identify(&vfs)?.shape.identity.store;
        let reached = highwater::read(&vfs, &store)?.map_or(0, |high| high.evidence);
        if !audit_log::has_unconfirmed_cut(&audit_log::read(&vfs, &store)?, reached) {
            return Ok(());
        }
        let (engine, _) = RawEngine::open_in(DynVfs::at(copy), &Options::default())?;
        engine.record_possible_cut()?;
        engine.close()
    }

    pub(crate) fn contains(dir: &Path) -> bool {
        directories().keys().any(|staging| dir.starts_with(staging))
    }

    pub(crate) fn is_source(dir: &Path) -> bool {
        directories().values().any(|it| dir.starts_with(&it.source))
    }

    pub(crate) fn forbid_records(dir: &Path) {
        for (staging, migration) in directories().iter_mut() {
            migration.allows_records &= !dir.starts_with(staging);
        }
    }

    pub(crate) fn allows_records(dir: &Path) -> bool {
        directories().iter().all(|(staging, it)| it.allows_records || !dir.starts_with(staging))
    }

    /// Whether a store that is created there only shows the node's id, and is then replaced by a copy of the existing one.
    pub(crate) fn extends_store(dir: &Path) -> bool {
        directories().iter().any(|(staging, it)| it.extends_store && dir.starts_with(staging))
    }

    /// Fails if the guard file refuses the copy. Any other error is left to the open.
    pub(crate) fn check(dir: &Path, conditions: Conditions<'_>) -> Result<()> {
        let vfs = DynVfs::at(dir);
        let checked = identity::lock(&vfs).and_then(|(_lock, found)| {
            let look = recovery::read(&vfs, &found, conditions)?;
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

impl Drop for Staging {
    fn drop(&mut self) {
        directories().remove(&self.0);
    }
}
