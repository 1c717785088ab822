//! The lock that keeps other processes out of an open store. It is held on the identity file.

use std::sync::Arc;

use seawall_format::envelope::Dictionary;

use crate::metadata::identity::{self, Feature};
use crate::sync::{Mutex, MutexGuard, lock};
use crate::types::error::{Error, Result};
use crate::vfs::{DynFile, DynVfs, File};

pub(crate) struct StoreLock {
    /// `None` once the lock is released.
    file: Mutex<Option<Arc<DynFile>>>,
    metadata: Mutex<()>,
    /// The content of the locked file, once [`StoreLock::restore_identity`] has read it.
    content: Mutex<Option<Vec<u8>>>,
}

impl StoreLock {
    pub(crate) fn new(file: DynFile) -> Self {
        Self { file: Mutex::new(Some(file.into())), metadata: Mutex::default(), content: Mutex::default() }
    }

    /// Held while the identity file is replaced or a finding is written to the audit log. A snapshot reader can do the
    /// latter while the engine is being dropped, so shutdown waits for this guard before it releases the lock.
    pub(crate) fn guard_metadata(&self) -> MutexGuard<'_, ()> {
        lock(&self.metadata)
    }

    /// Whether the locked file is still the store's identity file, and has not been removed or replaced.
    pub(crate) fn is_in_place(&self) -> bool {
        let is_named =
            || lock(&self.file).as_ref().is_none_or(|file| file.is_named(identity::NAME).unwrap_or(true));
        // While a feature is being enabled, the name may already belong to the new file.
        is_named() || self.metadata.try_lock().map_or(true, |_idle| is_named())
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
        let old = lock(&self.file).clone().ok_or(Error::Closed)?;
        let new = successor(&old)?;
        *lock(&self.file) = Some(new.into());
        *lock(&self.content) = None;
        identity::sync_name(vfs)
    }

    /// Writes the identity file again if both its copies have been destroyed since the last call, and returns whether it did.
    /// An open repairs lesser damage. Hold the metadata guard.
    pub(crate) fn restore_identity(&self) -> Result<bool> {
        let file = lock(&self.file).clone().ok_or(Error::Closed)?;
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
        lock(&self.file).take();
    }
}
