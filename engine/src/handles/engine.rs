//! [`Engine`], and how it is created, opened and closed. Its other methods are in the submodules.

use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use seawall_format::types::{Epoch, Identity};

use super::Erased;
use super::builder::erase_places;
#[cfg(doc)]
use crate::Error;
use crate::builder::Builder;
use crate::engine::RawEngine;
use crate::log::compression::Compression;
use crate::metadata::identity::Feature;
use crate::types::error::Result;
use crate::types::mirror::Side;
use crate::types::options::{CreateOptions, Options};
use crate::types::report::RecoveryReport;
use crate::vfs::Mirrored;
use crate::vfs::os::OsVfs;
use crate::vfs::{DynVfs, Vfs};

mod backup;
mod maintenance;
mod read;
mod repair;
mod snapshots;
mod write;

/// A store that is open for writing: one write-ahead log and one snapshot store, shared by any number of Raft groups.
///
/// Share the handle between threads by reference or in an `Arc`. The first failed write or fsync *poisons* it: all later
/// writes fail with [`Error::Poisoned`] until the store is reopened. So does another program that deletes or replaces the
/// identity file, the high-water file or the active segment.
pub struct Engine<V: Vfs = OsVfs> {
    /// Other references to it are dropped before this handle, except during a founding, which lends its engine.
    pub(crate) raw: Arc<RawEngine>,
    vfs: Erased<V>,
}

impl Engine<OsVfs> {
    /// Creates an empty store in a directory that is missing or empty. Durable on return.
    ///
    /// If the node had a store before, set [`CreateOptions::replacement`]. Otherwise it may vote twice in one term.
    pub fn create(dir: impl AsRef<Path>, options: &CreateOptions) -> Result<Identity> {
        Self::builder().create(dir, options)
    }

    /// Locks a store, runs crash recovery and opens it for writing. The recovered state is durable on return.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<(Self, RecoveryReport)> {
        RawEngine::open(dir.as_ref(), &options).map(Self::with_report)
    }

    /// A [`Builder`] with the default settings.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl<V: Vfs> Engine<Mirrored<V>> {
    /// Like [`Engine::open`] with [`Options::mirror`], on any file system. `places` returns the file system of each member,
    /// instead of the two paths. It is called again whenever a degraded member is to be resynced.
    pub fn open_mirrored_in(
        places: impl Fn(Side) -> V + Send + Sync + 'static,
        options: Options,
    ) -> Result<(Self, RecoveryReport)> {
        RawEngine::open_mirrored_in(erase_places(places), &options).map(Self::with_report)
    }
}

impl<V: Vfs> Engine<V> {
    /// Like [`Engine::create`], on any file system.
    ///
    /// The identity file is written under a temporary name, and renamed once the segments and the snapshot directory exist.
    /// That rename is the commit point: after an earlier crash, opening fails with [`Error::CreationIncomplete`].
    pub fn create_in(vfs: &V, options: &CreateOptions) -> Result<Identity> {
        Builder::default().create_in(vfs, options)
    }

    /// Like [`Engine::open`], on any file system.
    pub fn open_in(vfs: V, options: Options) -> Result<(Self, RecoveryReport)> {
        RawEngine::open_in(DynVfs::new(vfs), &options).map(Self::with_report)
    }

    /// The cluster, node and unique id of this store.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.raw.identity()
    }

    /// The epoch of this handle. It increases with every writable open.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.raw.epoch()
    }

    /// Whether the store has a format feature.
    #[must_use]
    pub fn has_feature(&self, feature: Feature) -> bool {
        self.raw.has_feature(feature)
    }

    /// The format features that the store has.
    #[must_use]
    pub fn features(&self) -> Vec<Feature> {
        self.raw.features()
    }

    /// Enables a format feature. Durable on return, and atomic in a crash.
    ///
    /// This cannot be undone: from now on, a release that does not know the feature refuses the store with
    /// [`Error::UnsupportedFeature`].
    ///
    /// # Errors
    /// `NoSpace` and `OutOfDescriptors` leave the feature disabled. An I/O error poisons the handle.
    pub fn enable_feature(&self, feature: Feature) -> Result<()> {
        self.raw.enable_feature(feature)
    }

    /// How this handle compresses new entries.
    #[must_use]
    pub fn compression(&self) -> Compression {
        self.raw.compression()
    }

    /// Sets how this handle compresses the entries that are written from now on, like
    /// [`Builder::compression`](crate::Builder::compression). Stored entries are not changed.
    ///
    /// Turning compression on [enables](Engine::enable_feature) [`Feature::CompressedEntries`], which cannot be undone. On
    /// a full disk that is postponed, and entries are stored as they are meanwhile.
    ///
    /// # Errors
    /// An I/O error poisons the handle.
    pub fn set_compression(&self, compression: Compression) -> Result<()> {
        self.raw.set_compression(compression)
    }

    /// Makes all submitted writes durable, seals the active segment and releases the lock. After an error, the next open
    /// recovers the store as it does after a crash.
    pub fn close(self) -> Result<()> {
        self.raw.close()
    }

    pub(super) fn new(raw: Arc<RawEngine>) -> Self {
        Self { raw, vfs: PhantomData }
    }

    pub(crate) fn with_report((raw, report): (RawEngine, RecoveryReport)) -> (Self, RecoveryReport) {
        (Self::new(Arc::new(raw)), report)
    }
}
