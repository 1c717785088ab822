//! Presents one directory of a simulated disk as a store's file system, with the real one's rules for hard links.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crashcheck_core::disk::Disk;
use seawall::internals::simulation::{SHARED, check_links};
use seawall::vfs::mem::{MemFile, MemVfs};
use seawall::vfs::{Access, File, Mapping, Vfs};

use crate::inject::Reresolve;
use crate::random::Random;

thread_local! {
    static OTHER_THREAD: Cell<Option<Box<dyn FnMut()>>> = const { Cell::new(None) };
}

/// Runs `read`, and `other` before each read of a file, as if another thread ran there.
pub(super) fn interleave<T>(other: impl FnMut() + 'static, read: impl FnOnce() -> T) -> T {
    /// A panic must not leave `other` to the next life on this thread.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            OTHER_THREAD.set(None);
        }
    }
    OTHER_THREAD.set(Some(Box::new(other)));
    let _reset = Reset;
    read()
}

/// Lets the other thread of [`interleave`] run, unless this is that thread.
pub(super) fn between_reads() {
    if let Some(mut other) = OTHER_THREAD.take() {
        other();
        OTHER_THREAD.set(Some(other));
    }
}

/// A top-level directory of a simulated disk.
#[derive(Clone)]
pub(super) struct Dir {
    vfs: MemVfs,
    name: Arc<str>,
    /// Counts the entropy that the machine has handed out.
    entropy: Arc<AtomicU64>,
}

/// A file of a [`Dir`].
pub(super) struct DirFile {
    file: MemFile,
    dir: Dir,
}

impl Dir {
    pub(super) fn new(disk: &Disk, name: &str, entropy: Arc<AtomicU64>) -> Self {
        Self { vfs: disk.clone().into(), name: name.into(), entropy }
    }

    fn at(&self, path: &str) -> String {
        [&*self.name, if path.is_empty() { "" } else { "/" }, path].concat()
    }

    /// Marks both directories as having hard links. Returns `false` if a marker cannot be created.
    pub(super) fn share_with(&self, other: &Self) -> io::Result<bool> {
        let mark =
            |dir: &Self| dir.create(SHARED).err().is_none_or(|e| e.kind() == io::ErrorKind::AlreadyExists);
        if mark(other) && mark(self) { self.sync_dir("").map(|()| true) } else { Ok(false) }
    }

    pub(super) fn link(&self, path: &str, other: &Self) -> bool {
        self.vfs.hard_link(&self.at(path), &other.at(path)).is_ok()
    }
}

impl Reresolve for Dir {}

impl Vfs for Dir {
    type File = DirFile;
    const PIECE: usize = MemVfs::PIECE;
    const OPEN_FILES: usize = MemVfs::OPEN_FILES;

    fn create_root(&self) -> io::Result<()> {
        self.list("").map(drop)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.vfs.create_dir(&self.at(path))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.vfs.list(&self.at(dir))
    }

    fn create(&self, path: &str) -> io::Result<DirFile> {
        Ok(DirFile { file: self.vfs.create(&self.at(path))?, dir: self.clone() })
    }

    fn open(&self, path: &str, access: Access) -> io::Result<DirFile> {
        let file = self.vfs.open(&self.at(path), access)?;
        if file.is_shared()? {
            check_links(path, access, || self.vfs.open(&self.at(SHARED), Access::Read).is_ok())?;
        }
        Ok(DirFile { file, dir: self.clone() })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.vfs.rename(&self.at(from), &self.at(to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.vfs.remove(&self.at(path))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.vfs.sync_dir(&self.at(dir))
    }

    fn available_space(&self) -> io::Result<u64> {
        self.vfs.available_space()
    }

    fn entropy(&self) -> io::Result<[u8; 16]> {
        let mut random = Random::new(self.entropy.fetch_add(1, Ordering::Relaxed));
        Ok(std::array::from_fn(|_| random.byte()))
    }
}

/// Defines methods that call the same method of the inner file.
macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.file.$name($($argument),*)
        }
    )*};
}

impl File for DirFile {
    forward! {
        len() -> io::Result<u64>;
        forget(offset: u64, len: u64);
        map() -> Option<Box<dyn Mapping>>;
        write_at(buf: &[u8], offset: u64) -> io::Result<usize>;
        allocate(len: u64) -> io::Result<bool>;
        release();
        set_len(len: u64) -> io::Result<()>;
        sync_data() -> io::Result<()>;
        sync_all() -> io::Result<()>;
        try_lock() -> io::Result<bool>;
        is_shared() -> io::Result<bool>;
        has_hole() -> io::Result<bool>;
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        between_reads();
        self.file.read_at(buf, offset)
    }

    fn is_named(&self, path: &str) -> io::Result<bool> {
        self.file.is_named(&self.dir.at(path))
    }
}
