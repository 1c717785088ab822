//! Optional format features of an open store.
//!
//! A feature is recorded in the identity file before anything that depends on it is stored. A release that does not
//! know the feature then refuses the store instead of misreading it.

use std::sync::atomic::Ordering;

use super::{Engine, Shared};
use crate::error::Result;
use crate::identity::Feature;
use crate::vfs::Vfs;

impl<V: Vfs> Engine<V> {
    /// Whether the store has a format feature.
    #[must_use]
    pub fn has_feature(&self, feature: Feature) -> bool {
        self.features.load(Ordering::Acquire) & feature.bit() != 0
    }

    /// The format features that the store has.
    #[must_use]
    pub fn features(&self) -> Vec<Feature> {
        Feature::all_in(self.features.load(Ordering::Acquire))
    }

    /// Enables a format feature. Durable on return, and atomic in a crash.
    ///
    /// This cannot be undone: from now on, a release that does not know the feature refuses the store with
    /// [`Error::UnsupportedFeature`](crate::Error::UnsupportedFeature).
    ///
    /// # Errors
    /// `NoSpace` and `OutOfDescriptors` leave the feature disabled. An I/O error poisons the handle.
    pub fn enable_feature(&self, feature: Feature) -> Result<()> {
        if !self.has_feature(feature) {
            let Shared { queue, store_lock, segments, .. } = &*self.shared;
            let _metadata = store_lock.guard_metadata();
            queue.check_writable()?;
            // Threads that write their first records concurrently all get here.
            if self.has_feature(feature) {
                return Ok(());
            }
            store_lock.add_feature(&segments.vfs, feature).inspect_err(|e| queue.poison_on(e))?;
            self.features.fetch_or(feature.bit(), Ordering::AcqRel);
        }
        Ok(())
    }
}
