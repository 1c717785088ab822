//! The methods of [`Builder`] that create or open a store.

use std::path::Path;

use seawall_format::types::Identity;

use super::Engine;
use crate::builder::Builder;
use crate::mirror::Places;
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
        self.create_at(dir.as_ref(), options)
    }

    /// Like [`Builder::create`], on any file system.
    pub fn create_in<V: Vfs>(&self, vfs: &V, options: &CreateOptions) -> Result<Identity> {
        self.create_raw(&DynVfs::new(vfs.clone()), options)
    }

    /// Opens a store for writing, like [`Engine::open`].
    pub fn open(&self, dir: impl AsRef<Path>) -> Result<(Engine, RecoveryReport)> {
        self.open_at(dir.as_ref()).map(Engine::with_report)
    }

    /// Like [`Builder::open`], on any file system.
    pub fn open_in<V: Vfs>(&self, vfs: V) -> Result<(Engine<V>, RecoveryReport)> {
        self.open_raw(DynVfs::new(vfs)).map(Engine::with_report)
    }

    /// Opens a mirrored store on any file system, like [`Engine::open_mirrored_in`].
    pub fn open_mirrored_in<V: Vfs>(
        &self,
        members: impl Fn(Side) -> V + Send + Sync + 'static,
    ) -> Result<(Engine<Mirrored<V>>, RecoveryReport)> {
        self.open_mirrored_raw(erase_places(members)).map(Engine::with_report)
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
        self.open_auto_at(dir.as_ref(), options).map(Engine::with_report)
    }

    /// Like [`Builder::open_auto`], on any file system.
    pub fn open_auto_in<V: Vfs>(&self, vfs: V, options: &CreateOptions) -> Result<Opened<V>> {
        self.open_auto_raw(DynVfs::new(vfs), options).map(Engine::with_report)
    }
}

pub(crate) fn erase_places<V: Vfs>(places: impl Fn(Side) -> V + Send + Sync + 'static) -> Places {
    Box::new(move |member| DynVfs::new(places(member)))
}
