//! [`OsVfs`]: a store on the real file system, in one directory or mirrored across two.
//!
//! Both cases have the same type, so enabling a mirror changes no type in the application. Every call is
//! forwarded.

use std::fmt;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{DirFile, OsDir, SHARED};
use crate::vfs::{Access, File, Mapping, Mirrored, MirroredFile, Vfs};

#[derive(Clone)]
enum Backend<A, B> {
    One(A),
    Two(B),
}

use Backend::{One, Two};

/// A store's directory on the real file system. The directory is opened once, on first use. Changing the
/// working directory afterwards does not affect the store, and on Linux neither does renaming the directory.
///
/// On other systems this forwards to [`PortableVfs`](super::PortableVfs), which is for development.
#[derive(Clone)]
pub struct OsVfs(Backend<OsDir, Arc<MirrorPaths>>);

struct MirrorPaths {
    first: PathBuf,
    vfs: Mirrored<OsDir>,
}

impl std::ops::Deref for MirrorPaths {
    type Target = Mirrored<OsDir>;

    fn deref(&self) -> &Self::Target {
        &self.vfs
    }
}

/// An open file of an [`OsVfs`].
pub struct OsFile(Backend<DirFile, Box<MirroredFile<OsDir>>>);

impl OsVfs {
    /// The store in `dir`, which need not exist yet.
    pub fn at(dir: impl AsRef<Path>) -> Self {
        Self(One(OsDir::at(dir)))
    }

    pub(crate) fn mirrored(first: &Path, vfs: Mirrored<OsDir>) -> Self {
        Self(Two(Arc::new(MirrorPaths { first: first.to_owned(), vfs })))
    }

    /// Allows hard links between two directories, if they are on one device, by marking both as sharing files.
    /// Only this directory's marker is synced. A mirror cannot share, because it repairs files in place.
    pub(crate) fn share_with(&self, other: &Self) -> io::Result<bool> {
        let (One(own), One(other)) = (&self.0, &other.0) else { return Ok(false) };
        let mark =
            |dir: &OsDir| dir.create(SHARED).err().is_none_or(|e| e.kind() == io::ErrorKind::AlreadyExists);
        if own.device().ok() == other.device().ok() && mark(other) && mark(own) {
            own.sync_dir("").map(|()| true)
        } else {
            Ok(false)
        }
    }

    /// Hard-links a file into a directory that it is shared with. Returns `false` on failure.
    pub(crate) fn link(&self, path: &str, other: &Self) -> bool {
        matches!((&self.0, &other.0), (One(own), One(other)) if own.link(path, other).is_ok())
    }

    /// The absolute path of the store's directory, or of a mirror's first member.
    #[must_use]
    pub fn root(&self) -> &Path {
        match &self.0 {
            One(dir) => dir.root(),
            Two(both) => &both.first,
        }
    }
}

impl fmt::Debug for OsVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OsVfs").field(&self.root()).finish()
    }
}

impl fmt::Debug for OsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            One(file) => file.fmt(f),
            Two(_) => f.debug_struct("OsFile").finish_non_exhaustive(),
        }
    }
}

/// Keeps the mirror's code off the hot path of an unmirrored store.
#[cold]
#[inline(never)]
fn apart<T>(call: impl FnOnce() -> T) -> T {
    call()
}

macro_rules! passed_on {
    ($($name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        #[inline]
        fn $name(&self, $($argument: $type),*) $(-> $result)? {
            match &self.0 {
                One(one) => one.$name($($argument),*),
                Two(two) => apart(move || two.$name($($argument),*)),
            }
        }
    )*};
}

impl Vfs for OsVfs {
    type File = OsFile;

    const PIECE: usize = OsDir::PIECE;

    const OPEN_FILES: usize = OsDir::OPEN_FILES;

    passed_on! {
        create_root() -> io::Result<()>;
        create_dir(path: &str) -> io::Result<()>;
        list(dir: &str) -> io::Result<Vec<String>>;
        rename(from: &str, to: &str) -> io::Result<()>;
        remove(path: &str) -> io::Result<()>;
        sync_dir(dir: &str) -> io::Result<()>;
        available_space() -> io::Result<u64>;
        unshare_blocks(path: &str) -> io::Result<()>;
        caveat() -> io::Result<Option<&'static str>>;
        entropy() -> io::Result<[u8; 16]>;
    }

    fn create(&self, path: &str) -> io::Result<OsFile> {
        Ok(OsFile(match &self.0 {
            One(one) => One(one.create(path)?),
            Two(two) => Two(Box::new(two.create(path)?)),
        }))
    }

    fn open(&self, path: &str, access: Access) -> io::Result<OsFile> {
        Ok(OsFile(match &self.0 {
            One(one) => One(one.open(path, access)?),
            Two(two) => Two(Box::new(two.open(path, access)?)),
        }))
    }

    fn copies(&self, path: &str) -> Vec<Self> {
        match &self.0 {
            One(_) => Vec::new(),
            Two(two) => two.copies(path).into_iter().map(|vfs| Self::mirrored(&two.first, vfs)).collect(),
        }
    }
}

impl File for OsFile {
    passed_on! {
        len() -> io::Result<u64>;
        read_at(buf: &mut [u8], offset: u64) -> io::Result<usize>;
        read_cached(buf: &mut [u8], offset: u64) -> bool;
        begin_read(offset: u64, len: u64);
        forget(offset: u64, len: u64);
        drop_cache();
        map() -> Option<Box<dyn Mapping>>;
        write_at(buf: &[u8], offset: u64) -> io::Result<usize>;
        write_vectored_at(slices: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;
        begin_sync(offset: u64, len: u64);
        allocate(len: u64) -> io::Result<bool>;
        release();
        set_len(len: u64) -> io::Result<()>;
        sync_data() -> io::Result<()>;
        sync_all() -> io::Result<()>;
        try_lock() -> io::Result<bool>;
        is_shared() -> io::Result<bool>;
        has_hole() -> io::Result<bool>;
        is_named(path: &str) -> io::Result<bool>;
    }
}
