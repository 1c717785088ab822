//! The lock that keeps other processes out of an open store.
//!
//! It is held on the identity file, which every release locks, and on the directory, so that replacing that file admits no
//! second writer.

use std::io;
use std::sync::Arc;

use seawall_format::envelope::Dictionary;

use crate::metadata::identity::{self, Feature};
use crate::sync::{Mutex, MutexGuard, lock, unwound};
use crate::types::error::{Error, Result};
use crate::vfs::{DynFile, DynVfs, File};

#[derive(Default)]
struct Held {
    /// `None` once the lock is released.
    file: Option<Arc<DynFile>>,
    directory: Option<DynFile>,
    /// This handle is replacing the file, so the name may already belong to the new one.
    is_replacing: bool,
}

pub(crate) struct StoreLock {
    held: Mutex<Held>,
    metadata: Mutex<()>,
    /// The content of the locked file, once [`StoreLock::restore_identity`] has read it.
    content: Mutex<Option<Vec<u8>>>,
}

impl StoreLock {
    pub(crate) fn new(file: DynFile) -> Self {
        let held = Mutex::new(Held { file: Some(file.into()), ..Held::default() });
        Self { held, metadata: Mutex::default(), content: Mutex::default() }
    }

    /// Takes over the result of [`Vfs::lock_root`](crate::vfs::Vfs::lock_root).
    pub(crate) fn keep_directory(&self, directory: Option<DynFile>) {
        lock(&self.held).directory = directory;
    }

    /// Held while the identity file is replaced or a finding is written to the audit log. A snapshot reader can do the
    /// latter while the engine is being dropped, so shutdown waits for this guard before it releases the lock.
    pub(crate) fn guard_metadata(&self) -> MutexGuard<'_, ()> {
        lock(&self.metadata)
    }

    /// Whether the locked file is still the store's identity file, and has not been removed or replaced.
    pub(crate) fn has_name(&self, is_named: fn(&DynFile, &str) -> io::Result<bool>) -> io::Result<bool> {
        let held = lock(&self.held);
        let Some(file) = held.file.as_ref().filter(|_| !held.is_replacing) else { return Ok(true) };
        // A restore or a salvage writes its log before the file gets its final name.
        Ok(is_named(file, identity::NAME)? || is_named(file, identity::NEW_NAME)?)
    }

    /// Whether the identity file is known to be removed or replaced. For reports only: an error proves nothing.
    pub(crate) fn is_removed(&self) -> bool {
        matches!(self.has_name(File::is_named), Ok(false))
    }

    /// Replaces the identity file with one that has `feature`, and moves the lock there. Hold the metadata guard.
    pub(crate) fn add_feature(&self, vfs: &DynVfs, feature: Feature) -> Result<()> {
        self.replace(vfs, |old| identity::replace(vfs, old, feature, None))
    }

    /// Like [`StoreLock::add_feature`], for the compression dictionary and its feature.
    pub(crate) fn add_dictionary(&self, vfs: &DynVfs, dictionary: &Dictionary) -> Result<()> {
        self.replace(vfs, |old| identity::replace(vfs, old, Feature::CompressedEntries, Some(dictionary)))
    }

    /// Like [`StoreLock::add_feature`], to set or clear the bit of a stale store.
    pub(crate) fn set_stale(&self, vfs: &DynVfs, is_stale: bool) -> Result<()> {
        self.replace(vfs, |old| identity::set_stale(vfs, old, is_stale))
    }

    fn replace(&self, vfs: &DynVfs, successor: impl FnOnce(&DynFile) -> Result<DynFile>) -> Result<()> {
        // Another writer may have locked the file that has the name now, and a rename would hide that from both.
        if !self.has_name(File::is_named).map_err(Error::io("stat", identity::NAME))? {
            return Err(Error::io("replace", identity::NAME)(io::Error::other("it was deleted or replaced")));
        }
        let old = lock(&self.held).file.clone().ok_or(Error::Closed)?;
        lock(&self.held).is_replacing = true;
        let new = unwound(|| successor(&old)).map_err(Error::io("replace", identity::NAME)).flatten();
        let mut held = lock(&self.held);
        held.is_replacing = false;
        held.file = Some(new?.into());
        drop(held);
        *lock(&self.content) = None;
        identity::sync_name(vfs)
    }

    /// Writes the identity file again if both its copies have been destroyed since the last call, and returns whether it did.
    /// An open repairs lesser damage. Hold the metadata guard.
    pub(crate) fn restore_identity(&self) -> Result<bool> {
        let file = lock(&self.held).file.clone().ok_or(Error::Closed)?;
        let mut content = lock(&self.content);
        match (identity::read_whole(&file), &*content) {
            (Err(Error::Damaged { .. } | Error::NotAStore { .. }), Some(whole)) => {
                return identity::mend(&file, whole).map(|()| true);
            }
            (Ok(whole), None) => *content = Some(whole),
            _ => {}
        }
        Ok(false)
    }

    pub(crate) fn release(&self) {
        *lock(&self.held) = Held::default();
    }
}
