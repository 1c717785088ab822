//! The methods of [`Engine`] that create, open, configure and close a store.

use std::path::Path;

use seawall_format::types::{Epoch, Identity};

use super::Engine;
#[cfg(doc)]
use crate::Error;
use crate::builder::Builder;
use crate::log::compression::Compression;
use crate::metadata::identity::Feature;
use crate::types::error::Result;
use crate::types::mirror::Side;
use crate::types::options::{CreateOptions, Options};
use crate::types::report::RecoveryReport;
use crate::vfs::os::OsVfs;
use crate::vfs::{Mirrored, Vfs};

/// # Creating and opening
impl Engine<OsVfs> {
    /// Creates an empty store in a directory that is missing or empty. Durable on return. After a crash during the call,
    /// opening may fail with [`Error::CreationIncomplete`].
    ///
    /// If the node had a store before, set [`CreateOptions::replacement`]. Otherwise it may vote twice in one term.
    pub fn create(dir: impl AsRef<Path>, options: &CreateOptions) -> Result<Identity> {
        Self::builder().create(dir, options)
    }

    /// Locks a store, runs crash recovery and opens it for writing. The recovered state is durable on return.
    pub fn open(dir: impl AsRef<Path>, options: Options) -> Result<(Self, RecoveryReport)> {
        Self::builder().options(options).open(dir)
    }

    /// A [`Builder`] with the default settings.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl<V: Vfs> Engine<Mirrored<V>> {
    /// Like [`Engine::open`] with [`Options::mirror`], on any file system. `places` returns the file system of each member,
    /// instead of the two paths. It is called again whenever a degraded member is to be resynced.
    #[doc(hidden)]
    pub fn open_mirrored_in(
        places: impl Fn(Side) -> V + Send + Sync + 'static,
        options: Options,
    ) -> Result<(Self, RecoveryReport)> {
        Builder::default().options(options).open_mirrored_in(places)
    }
}

/// # Settings and closing
impl<V: Vfs> Engine<V> {
    /// Like [`Engine::create`], on any file system.
    ///
    /// The identity file is written under a temporary name, and renamed once the segments and the snapshot directory exist.
    /// That rename is the commit point: after an earlier crash, opening fails with [`Error::CreationIncomplete`].
    #[doc(hidden)]
    pub fn create_in(vfs: &V, options: &CreateOptions) -> Result<Identity> {
        Builder::default().create_in(vfs, options)
    }

    /// Like [`Engine::open`], on any file system.
    #[doc(hidden)]
    pub fn open_in(vfs: V, options: Options) -> Result<(Self, RecoveryReport)> {
        Builder::default().options(options).open_in(vfs)
    }

    /// The cluster, node and unique id of this store.
    #[must_use]
    #[doc(hidden)]
    pub fn identity(&self) -> Identity {
        self.raw.identity()
    }

    /// The epoch of this handle. It increases with every writable open.
    #[must_use]
    #[doc(hidden)]
    pub fn epoch(&self) -> Epoch {
        self.raw.epoch()
    }

    /// Whether the store has a format feature.
    #[must_use]
    #[doc(hidden)]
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
    #[doc(hidden)]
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
    #[doc(hidden)]
    pub fn set_compression(&self, compression: Compression) -> Result<()> {
        self.raw.set_compression(compression)
    }

    /// Makes all submitted writes durable, seals the active segment and releases the lock. After an error, the next open
    /// recovers the store as it does after a crash.
    pub fn close(self) -> Result<()> {
        self.raw.close()
    }
}
