//! The methods of [`Builder`] that create or open a store.

use std::path::Path;
use std::sync::Arc;

use seawall_format::types::Identity;

use super::Engine;
use crate::builder::Builder;
use crate::builder::plan::{Location, Plan};
use crate::types::error::Result;
use crate::types::mirror::Side;
use crate::types::options::CreateOptions;
use crate::types::report::RecoveryReport;
use crate::vfs::os::OsVfs;
use crate::vfs::{DynVfs, Mirrored, Vfs};

type Opened<V> = (Engine<V>, RecoveryReport);

impl Builder {
    /// Creates an empty store, like [`Engine::create`]. A crash never leaves the store without its features.
    pub fn create(&self, dir: impl AsRef<Path>, options: &CreateOptions) -> Result<Identity> {
        Plan::new(self, Location::Directory(dir.as_ref())).create(options)
    }

    /// Like [`Builder::create`], on any file system, such as the simulated disk of the feature `mem`.
    pub fn create_in<V: Vfs>(&self, vfs: &V, options: &CreateOptions) -> Result<Identity> {
        Plan::new(self, file_system(vfs.clone())).create(options)
    }

    /// Opens a store for writing, like [`Engine::open`].
    pub fn open(&self, dir: impl AsRef<Path>) -> Result<(Engine, RecoveryReport)> {
        Plan::new(self, Location::Directory(dir.as_ref())).open().map(Engine::with_report)
    }

    /// Like [`Builder::open`], on any file system.
    pub fn open_in<V: Vfs>(&self, vfs: V) -> Result<(Engine<V>, RecoveryReport)> {
        Plan::new(self, file_system(vfs)).open().map(Engine::with_report)
    }

    /// Opens a mirrored store on any file system, like [`Engine::open_mirrored_in`].
    #[doc(hidden)]
    pub fn open_mirrored_in<V: Vfs>(
        &self,
        members: impl Fn(Side) -> V + Send + Sync + 'static,
    ) -> Result<(Engine<Mirrored<V>>, RecoveryReport)> {
        Plan::new(self, mirror_members(members)).open().map(Engine::with_report)
    }

    /// Opens a node's store, and creates it first if the directory is missing or empty. Use it at every start of a node whose
    /// groups all run under an adapter's supervisor, and give those the members as seeds, this node included.
    ///
    /// A new store cannot vote. Its groups catch up if the cluster exists, and begin one only if **all** seeds answer that they are
    /// empty. An old copy opens too, and catches up. `options.replacement` is ignored.
    ///
    /// # Errors
    /// [`Error::WrongIdentity`](crate::Error::WrongIdentity) for the store of another node or cluster, and as [`Builder::create`] and [`Builder::open`].
    pub fn open_auto(&self, dir: impl AsRef<Path>, options: &CreateOptions) -> Result<Opened<OsVfs>> {
        Plan::new(self, Location::Directory(dir.as_ref())).open_auto(options).map(Engine::with_report)
    }

    /// Like [`Builder::open_auto`], on any file system.
    #[doc(hidden)]
    pub fn open_auto_in<V: Vfs>(&self, vfs: V, options: &CreateOptions) -> Result<Opened<V>> {
        Plan::new(self, file_system(vfs)).open_auto(options).map(Engine::with_report)
    }
}

pub(crate) fn file_system<V: Vfs>(vfs: V) -> Location<'static> {
    Location::FileSystem(DynVfs::new(vfs))
}

pub(crate) fn mirror_members<V: Vfs>(
    members: impl Fn(Side) -> V + Send + Sync + 'static,
) -> Location<'static> {
    Location::Members(Arc::new(move |member| DynVfs::new(members(member))))
}
