//! A bounded cache of open file handles for sealed segments.
//!
//! At most `Vfs::OPEN_FILES` handles are cached, with second-chance eviction. No lock is held during I/O. The handle of a
//! file that is known to be deleted is its last copy, and is never evicted.
//!
//! Segment names are never reused, so reopening by name finds the same segment, a repaired or rewritten
//! version of it, or nothing. A reader keeps its handle, and reads the same file until that file is reused or
//! truncated.
//!
//! With mapped reads, a segment is mapped on first use and stays mapped until its last reader is gone. From then on the
//! engine truncates no segment, because a reader of the mapping would receive `SIGBUS`.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use seawall_format::legacy::Checksums;

use crate::sync::{Mutex, lock};
use crate::vfs::descriptors::{self, HandleCache};
use crate::vfs::{Access, DynFile, DynVfs, File, Mapping, OutOfDescriptors};

/// The open handles of a store's segments.
pub(crate) struct FileCache {
    pub vfs: DynVfs,
    /// The payload checksums that the segments may contain.
    checksums: Checksums,
    /// The eviction queue, oldest first.
    open: Mutex<VecDeque<Weak<CachedFile>>>,
    /// Whether reads may map segments. Never cleared.
    allows_mapping: AtomicBool,
}

/// A file that is opened on demand.
pub(crate) struct CachedFile {
    cache: Arc<FileCache>,
    path: String,
    file: Mutex<Option<Arc<DynFile>>>,
    /// The handle of a deleted file, which stands in for `file` after an eviction.
    last_copy: Mutex<Option<Arc<DynFile>>>,
    used: AtomicBool,
    /// Holds `None` if the file cannot be mapped.
    mapping: OnceLock<Option<Box<dyn Mapping>>>,
}

impl FileCache {
    #[must_use]
    pub(crate) fn new(vfs: &DynVfs) -> Arc<Self> {
        Self::accepting(vfs, Checksums::Current)
    }

    /// Like [`FileCache::new`], for a store that may contain these payload checksums.
    pub(crate) fn accepting(vfs: &DynVfs, checksums: Checksums) -> Arc<Self> {
        let cache = Arc::new(Self {
            vfs: vfs.clone(),
            checksums,
            open: Mutex::default(),
            allows_mapping: false.into(),
        });
        descriptors::register(&cache);
        cache
    }

    pub(crate) fn allow_mapping(&self) {
        self.allows_mapping.store(true, Ordering::SeqCst);
    }

    pub(crate) fn allows_mapping(&self) -> bool {
        self.allows_mapping.load(Ordering::SeqCst)
    }

    /// Calls [`File::release`] for a segment that has left the catalog, unless a reader may have mapped it.
    pub(crate) fn release(&self, file: &DynFile) {
        failpoint!(MappedFileTruncated, return file.release());
        if !self.allows_mapping() {
            file.release();
        }
    }

    /// Registers a file without opening it.
    #[must_use]
    pub(crate) fn hold(self: &Arc<Self>, path: String) -> Arc<CachedFile> {
        self.with(path, None)
    }

    /// Opens an existing file now. It is reopened on demand after eviction.
    pub(crate) fn find(self: &Arc<Self>, path: String) -> io::Result<Arc<CachedFile>> {
        let file = Arc::new(self.make_way(|| self.vfs.open(&path, Access::Read))?);
        let cached = self.with(path, Some(file));
        self.keep(&cached);
        Ok(cached)
    }

    /// Wraps a handle that is never evicted.
    #[must_use]
    pub(crate) fn pin(self: &Arc<Self>, path: String, file: Arc<DynFile>) -> Arc<CachedFile> {
        self.with(path, Some(file))
    }

    fn with(self: &Arc<Self>, path: String, file: Option<Arc<DynFile>>) -> Arc<CachedFile> {
        Arc::new(CachedFile {
            cache: self.clone(),
            path,
            file: Mutex::new(file),
            last_copy: Mutex::default(),
            used: AtomicBool::new(false),
            mapping: OnceLock::new(),
        })
    }

    /// Adds a newly opened file to the queue, and evicts another if the cache is full.
    fn keep(&self, cached: &Arc<CachedFile>) {
        self.close_down_to(self.vfs.max_open_files() - 1);
        lock(&self.open).push_back(Arc::downgrade(cached));
    }

    /// Runs `call`. If the process is out of file descriptors, closes the cached ones and retries once.
    pub(crate) fn make_way<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match call() {
            Err(e) if OutOfDescriptors::carried(&e).is_some() && self.close_down_to(0) > 0 => call(),
            result => result,
        }
    }

    /// Evicts handles until at most `most` are open. Returns how many it closed.
    fn close_down_to(&self, most: usize) -> usize {
        let mut closed = Vec::new();
        let mut open = lock(&self.open);
        while open.len() > most {
            let Some(cached) = open.pop_front().expect("the queue is not empty").upgrade() else { continue };
            if most > 0 && cached.used.swap(false, Ordering::Relaxed) {
                open.push_back(Arc::downgrade(&cached));
            } else {
                closed.extend(lock(&cached.file).take());
            }
        }
        drop(open);
        closed.len()
    }
}

impl HandleCache for FileCache {
    fn close_all(&self) -> usize {
        self.close_down_to(0)
    }
}

impl CachedFile {
    #[must_use]
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    pub(crate) fn checksums(&self) -> Checksums {
        self.cache.checksums
    }

    pub(crate) fn is_mirrored(&self) -> bool {
        self.cache.vfs.is_mirror()
    }

    /// The same file on each mirror member; see [`Vfs::copies`](crate::vfs::Vfs::copies).
    pub(crate) fn copies(&self) -> impl Iterator<Item = Arc<Self>> {
        self.cache
            .vfs
            .copies(&self.path)
            .into_iter()
            .map(|vfs| FileCache::accepting(&vfs, self.checksums()).hold(self.path.clone()))
    }

    /// Maps the file if necessary. `None` if it cannot be opened or mapped.
    #[inline]
    pub(crate) fn mapping(self: &Arc<Self>) -> Option<&dyn Mapping> {
        if self.mapping.get().is_none() {
            // Another thread may have mapped it in the meantime.
            drop(self.mapping.set(self.open().ok()?.map()));
        }
        self.mapping.get()?.as_deref()
    }

    pub(crate) fn is_open(&self) -> bool {
        lock(&self.file).is_some() || lock(&self.last_copy).is_some()
    }

    /// Drops the handle, because the name now refers to a copy of the file.
    pub(crate) fn close(&self) {
        lock(&self.file).take();
        lock(&self.last_copy).take();
    }

    /// Checks that some file can be opened under the name. If not, and the cached handle has lost that name, the handle is kept
    /// until [`CachedFile::close`]. Otherwise a lack of descriptors, even in this call, would close it before it is copied.
    pub(crate) fn probe_name(&self) -> io::Result<()> {
        let cached = lock(&self.file).clone();
        let held = cached.or_else(|| lock(&self.last_copy).clone());
        let found = self.cache.vfs.open(&self.path, Access::Again).map(drop);
        let last_copy = held.filter(|file| found.is_err() && !matches!(file.is_named(&self.path), Ok(true)));
        // The earlier handle is closed after the lock is released.
        let _earlier = std::mem::replace(&mut *lock(&self.last_copy), last_copy);
        found
    }

    /// See [`Mapping::unpin`].
    pub(crate) fn unpin_pages(&self) {
        self.mapping.get().and_then(Option::as_ref).inspect(|mapping| mapping.unpin());
    }

    /// Returns a handle to the file, which stays valid after eviction.
    pub(crate) fn open(self: &Arc<Self>) -> io::Result<Arc<DynFile>> {
        if let Some(file) = &*lock(&self.file) {
            self.used.store(true, Ordering::Relaxed);
            return Ok(file.clone());
        }
        if let Some(file) = &*lock(&self.last_copy) {
            return Ok(file.clone());
        }
        let cache = &self.cache;
        let file = Arc::new(cache.make_way(|| cache.vfs.open(&self.path, Access::Again))?);
        // Another thread may have opened it in the meantime.
        let first = lock(&self.file).get_or_insert_with(|| file.clone()).clone();
        if Arc::ptr_eq(&file, &first) {
            cache.keep(self);
        }
        Ok(first)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::vfs::Vfs;
    use crate::vfs::mem::{Call, CallKind, Fault, MemVfs};
    use crate::vfs::write_all_at;

    fn counted(vfs: &MemVfs, fault: Option<Fault>) -> Arc<AtomicUsize> {
        let opens = Arc::new(AtomicUsize::new(0));
        let seen = opens.clone();
        let count = move |call: &Call| {
            (call.kind == CallKind::Open && seen.fetch_add(1, Ordering::Relaxed) == 0).then_some(fault)?
        };
        vfs.set_faults(Some(Arc::new(count)));
        opens
    }

    type Files = Vec<Arc<CachedFile>>;

    fn cache() -> (MemVfs, Arc<FileCache>, Files) {
        let vfs = MemVfs::new();
        let cache = FileCache::new(&vfs.erased());
        let names: Vec<String> = (0..4).map(|n| format!("file {n}")).collect();
        for name in &names {
            write_all_at::<MemVfs>(&vfs.create(name).unwrap(), name.as_bytes(), 0).unwrap();
        }
        let files = names.into_iter().map(|name| cache.hold(name)).collect();
        (vfs, cache, files)
    }

    #[test]
    fn a_hot_file_stays_open_while_others_are_evicted() {
        let (vfs, cache, files) = cache();
        let opens = counted(&vfs, None);
        for turn in 0..9 {
            let file = &files[if turn % 2 == 0 { 0 } else { 1 + turn / 2 % 3 }];
            let mut read = [0; 6];
            file.open().unwrap().read_at(&mut read, 0).unwrap();
            assert_eq!(&read, file.path().as_bytes());
            assert!(lock(&cache.open).len() <= MemVfs::OPEN_FILES);
        }
        assert_eq!(opens.load(Ordering::Relaxed), 1 + 4, "the hot file once, the others each time");
    }

    #[test]
    fn a_reader_keeps_an_evicted_handle_and_dropped_files_are_released() {
        let (vfs, cache, files) = cache();
        let reads = files[0].open().unwrap();
        files.iter().for_each(|file| drop(file.open().unwrap()));
        vfs.remove("file 0").unwrap();
        let mut read = [0; 6];
        assert_eq!(reads.read_at(&mut read, 0).unwrap(), 6);
        assert_eq!(files[0].open().map(drop).unwrap_err().kind(), io::ErrorKind::NotFound);
        let open = |file: &Arc<CachedFile>| lock(&file.file).is_some();
        assert_eq!(files.iter().filter(|file| open(file)).count(), MemVfs::OPEN_FILES);
        drop(files);
        assert!(lock(&cache.open).iter().all(|cached| cached.upgrade().is_none()));
    }

    #[test]
    fn cached_handles_are_closed_when_descriptors_run_out() {
        use crate::vfs::code::{EMFILE, ENFILE};
        let (vfs, _, files) = cache();
        files[0].open().unwrap();
        let opens = counted(&vfs, Some(Fault::Errno(EMFILE)));
        files[1].open().unwrap();
        assert_eq!(opens.load(Ordering::Relaxed), 2);
        assert!(lock(&files[0].file).is_none());
        drop(files);
        // With nothing open there is nothing to close.
        let (vfs, _, files) = cache();
        counted(&vfs, Some(Fault::Errno(ENFILE)));
        assert!(OutOfDescriptors::carried(&files[1].open().map(drop).unwrap_err()).is_some());
    }
}
