//! Optional format features of an open store.
//!
//! A feature is recorded in the identity file before anything that depends on it is stored. A release that does not
//! know the feature then refuses the store instead of misreading it.

use std::sync::atomic::Ordering;

use super::{RawEngine, Shared};
use crate::metadata::identity::Feature;
use crate::types::error::{Error, Result};

impl RawEngine {
    pub(crate) fn has_feature(&self, feature: Feature) -> bool {
        self.features.load(Ordering::Acquire) & feature.bit() != 0
    }

    pub(crate) fn features(&self) -> Vec<Feature> {
        Feature::all_in(self.features.load(Ordering::Acquire))
    }

    pub(crate) fn enable_feature(&self, feature: Feature) -> Result<()> {
        if self.has_feature(feature) { Ok(()) } else { self.make_feature_durable(feature) }
    }

    pub(super) fn is_feature_durable(&self, feature: Feature) -> bool {
        self.durable_features.load(Ordering::Acquire) & feature.bit() != 0
    }

    /// Replaces the identity file unless the feature is known to be durable, even if the file appears to have it.
    pub(super) fn make_feature_durable(&self, feature: Feature) -> Result<()> {
        let Shared { queue, store_lock, segments, .. } = &*self.shared;
        let _metadata = store_lock.guard_metadata();
        queue.check_writable()?;
        if !self.is_feature_durable(feature) {
            match store_lock.add_feature(&segments.vfs, feature).inspect_err(|e| queue.poison_on(e)) {
                // Repeating the replacement is a precaution, which must not stop a store on a full disk.
                Err(Error::NoSpace { .. }) if self.has_feature(feature) => {}
                added => added?,
            }
            self.note_durable(feature);
        }
        Ok(())
    }

    pub(super) fn note_durable(&self, feature: Feature) {
        self.features.fetch_or(feature.bit(), Ordering::AcqRel);
        self.durable_features.fetch_or(feature.bit(), Ordering::AcqRel);
    }
}
