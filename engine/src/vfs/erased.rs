//! A file system and a file whose types are erased.
//!
//! The public handles convert their [`Vfs`] to a [`DynVfs`] when a store is opened. Everything below them has no type
//! parameter, and is therefore compiled once, in this crate. The cost is one or two virtual calls for each system call.

use std::any::Any;
use std::io::{self, IoSlice};
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::Path;
use std::sync::Arc;

use super::os::OsVfs;
use super::{Access, File, Mapping, Vfs, descriptors, forward};

/// [`Vfs`] in a form that can be a trait object. The methods have the same contracts.
pub(crate) trait FileSystem: Any + Send + Sync {
    /// [`Vfs::PIECE`].
    fn piece_bytes(&self) -> usize;
    /// [`Vfs::OPEN_FILES`], which is at least one.
    fn max_open_files(&self) -> usize;
    fn create_root(&self) -> io::Result<()>;
    fn create_dir(&self, path: &str) -> io::Result<()>;
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;
    fn create(&self, path: &str) -> io::Result<DynFile>;
    fn open(&self, path: &str, access: Access) -> io::Result<DynFile>;
    #[track_caller]
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    #[track_caller]
    fn remove(&self, path: &str) -> io::Result<()>;
    #[track_caller]
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
    fn available_space(&self) -> io::Result<u64>;
    fn entropy(&self) -> io::Result<[u8; 16]>;

    fn unshare_blocks(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }

    fn caveat(&self) -> io::Result<Option<&'static str>> {
        Ok(None)
    }

    fn copies(&self, _path: &str) -> Vec<DynVfs> {
        Vec::new()
    }

    fn lock_root(&self) -> io::Result<Option<DynFile>> {
        Ok(None)
    }

    /// Unlike [`Self::copies`], this waits for no disk and schedules no repair.
    fn is_mirror(&self) -> bool {
        false
    }
}

/// Implements [`FileSystem`] for a [`Vfs`].
struct Adapter<V>(V);

#[deny(clippy::missing_trait_methods)]
impl<V: Vfs> FileSystem for Adapter<V> {
    fn piece_bytes(&self) -> usize {
        V::PIECE
    }

    fn max_open_files(&self) -> usize {
        V::OPEN_FILES.min(descriptors::share_of_cache()).max(1)
    }

    fn create(&self, path: &str) -> io::Result<DynFile> {
        self.0.create(path).map(DynFile::new)
    }

    fn open(&self, path: &str, access: Access) -> io::Result<DynFile> {
        self.0.open(path, access).map(DynFile::new)
    }

    fn copies(&self, path: &str) -> Vec<DynVfs> {
        self.0.copies(path).into_iter().map(DynVfs::new).collect()
    }

    fn lock_root(&self) -> io::Result<Option<DynFile>> {
        Ok(self.0.lock_root()?.map(DynFile::new))
    }

    fn is_mirror(&self) -> bool {
        false
    }

    forward!(Vfs);
}

/// The directory tree of one store, on any file system. Clones share it.
#[derive(Clone)]
pub(crate) struct DynVfs(Arc<dyn FileSystem>);

impl DynVfs {
    pub(crate) fn new(vfs: impl Vfs) -> Self {
        Self::of(Adapter(vfs))
    }

    /// For a file system that is layered on others, and whose constants are therefore known only at run time.
    pub(crate) fn of(file_system: impl FileSystem) -> Self {
        Self(Arc::new(file_system))
    }

    /// A directory of the real file system, which need not exist yet.
    pub(crate) fn at(dir: &Path) -> Self {
        Self::new(OsVfs::at(dir))
    }

    /// The directory, if this is a single one on the real file system.
    pub(crate) fn as_os(&self) -> Option<&OsVfs> {
        let any: &dyn Any = &*self.0;
        any.downcast_ref::<Adapter<OsVfs>>().map(|adapter| &adapter.0)
    }
}

impl Deref for DynVfs {
    type Target = dyn FileSystem;

    fn deref(&self) -> &dyn FileSystem {
        &*self.0
    }
}

/// An open file of a [`DynVfs`].
pub(crate) struct DynFile(Box<dyn File>);

impl DynFile {
    pub(crate) fn new(file: impl File) -> Self {
        Self(Box::new(file))
    }

    /// Keeps another handle, and so its lock, for as long as this one.
    pub(crate) fn holding(self, other: Option<Arc<Self>>) -> Self {
        Self::new(Holding(self, other))
    }
}

struct Holding(DynFile, #[expect(dead_code, reason = "it is only dropped")] Option<Arc<DynFile>>);

#[deny(clippy::missing_trait_methods)]
impl File for Holding {
    forward!(File);
}

#[deny(clippy::missing_trait_methods)]
impl File for DynFile {
    forward!(File);
}

// A trait object has neither of these auto traits, and the public handles would lose them. The engine relies on no state of a
// file system after a panic: one in a write or an fsync poisons the store.
impl UnwindSafe for DynVfs {}
impl RefUnwindSafe for DynVfs {}
impl UnwindSafe for DynFile {}
impl RefUnwindSafe for DynFile {}
