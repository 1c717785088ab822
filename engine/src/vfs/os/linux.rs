//! The Linux backend of [`OsVfs`](super::OsVfs).
//!
//! Each method makes the few system calls that its contract needs, and never retries a sync. Descriptors are
//! close-on-exec. A sync is fsync or fdatasync.
#![expect(unsafe_code, reason = "sync_file_range, FIEMAP and mappings have no safe wrapper")]

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use rustix::process::{Pid, getpid};
use seawall_format::identity;
use seawall_format::types::Identity;

use super::{FileSystemKind, create_durably, forked_child, lock_directory, opening, plain, random_bytes};
use crate::vfs::{Access, File, Mapping, OutOfDescriptors, Vfs};

mod dir_handle;
mod mapping;

use dir_handle::{DirHandle, Inode};

/// One directory, which is opened once.
#[derive(Clone, Debug)]
pub(crate) struct OsDir {
    root: Arc<Root>,
}

#[derive(Debug)]
struct Root {
    path: PathBuf,
    dir: OnceLock<DirHandle>,
    /// The process that may write. A forked child may not.
    owner: Pid,
    /// The identity file of another store that was found at `path`, so that it is not read again after each fsync.
    unrelated: Mutex<Option<FileVersion>>,
}

/// A file as of its last change. The inode is not enough: `cp` overwrites a file in place, and inode numbers are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileVersion {
    inode: (u64, u64),
    changed: (i64, i64),
}

impl FileVersion {
    fn at(path: &Path) -> io::Result<Self> {
        let about = fs::symlink_metadata(path)?;
        Ok(Self { inode: (about.dev(), about.ino()), changed: (about.ctime(), about.ctime_nsec()) })
    }
}

impl Root {
    fn dir(&self) -> io::Result<&DirHandle> {
        if let Some(dir) = self.dir.get() {
            return Ok(dir);
        }
        let dir = DirHandle::open(&self.path)?;
        Ok(self.dir.get_or_init(|| dir))
    }

    /// The directory, after checking that this process may change it.
    fn own(&self) -> io::Result<&DirHandle> {
        self.check_owner()?;
        let dir = self.dir()?;
        if dir.is_removed()? {
            let why = "the store's directory was removed under the handle, so new writes would be lost";
            return Err(io::Error::other(why));
        }
        Ok(dir)
    }

    /// Whether the directory has been moved, and a copy of the store has taken its place. A restart would open that copy
    /// without noticing what it lacks.
    ///
    /// After a `current` link is repointed, the path may lead to anything, and errors there must not stop this store. What
    /// cannot be read is tried again by the next call.
    fn is_superseded(&self) -> io::Result<bool> {
        let Ok(there) = Inode::at_path(&self.path.join(".")) else { return Ok(false) };
        if there.id == Inode::of(self.dir()?.as_fd())?.id {
            return Ok(false);
        }
        let Ok(version) = FileVersion::at(&self.path.join(identity::NAME)) else { return Ok(false) };
        let unrelated = || self.unrelated.lock().unwrap_or_else(PoisonError::into_inner);
        if *unrelated() == Some(version) {
            return Ok(false);
        }
        let Ok(Some(other)) = DirHandle::open(&self.path).and_then(|dir| identity_in(&dir)) else {
            return Ok(false);
        };
        match identity_in(self.dir()?) {
            Ok(Some(own)) if own == other => return Ok(true),
            Ok(Some(_)) => *unrelated() = Some(version),
            Err(e) if OutOfDescriptors::carried(&e).is_none() => return Err(e),
            Ok(None) | Err(_) => {}
        }
        Ok(false)
    }

    fn check_owner(&self) -> io::Result<()> {
        if getpid() == self.owner { Ok(()) } else { Err(forked_child()) }
    }
}

impl OsDir {
    pub(crate) fn at(dir: impl AsRef<Path>) -> Self {
        let path = std::path::absolute(&dir).unwrap_or_else(|_| dir.as_ref().to_path_buf());
        Self {
            root: Arc::new(Root { path, dir: OnceLock::new(), owner: getpid(), unrelated: Mutex::default() }),
        }
    }

    /// The path that the directory was opened with.
    #[must_use]
    pub(crate) fn root(&self) -> &Path {
        &self.root.path
    }

    /// The device that holds the directory.
    pub(super) fn device(&self) -> io::Result<u64> {
        Ok(self.root.own()?.inode(".")?.id.0)
    }

    pub(super) fn link(&self, path: &str, other: &Self) -> io::Result<()> {
        self.root.own()?.link(plain(path), other.root.own()?)
    }

    fn opened(&self, file: std::os::fd::OwnedFd, access: Access) -> DirFile {
        DirFile {
            file: file.into(),
            root: self.root.clone(),
            access,
            id: OnceLock::new(),
            locked: false.into(),
        }
    }
}

/// The identity of the store in a directory, if it has a valid one.
fn identity_in(dir: &DirHandle) -> io::Result<Option<Identity>> {
    let file = match dir.file(identity::NAME, Access::Again) {
        Err(e) if is_missing(&e) => return Ok(None),
        file => fs::File::from(file?),
    };
    let mut bytes = Vec::new();
    file.take(identity::FILE_LEN as u64).read_to_end(&mut bytes)?;
    Ok(bytes.as_chunks::<{ identity::SECOND_COPY }>().0.iter().find_map(|copy| {
        match identity::decode(copy) {
            identity::Copy::Good { shape, .. } => Some(shape.identity),
            _ => None,
        }
    }))
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn kind_of_open(dir: &DirHandle) -> io::Result<FileSystemKind> {
    Ok(super::kind::kind(&rustix::fs::fstatfs(dir.as_fd())?))
}

/// Syncs a directory outside the store.
fn sync_directory(dir: &Path) -> io::Result<()> {
    let directory = i32::try_from(rustix::fs::OFlags::DIRECTORY.bits()).expect("a flag of open(2)");
    opening(|| fs::File::options().read(true).custom_flags(directory).open(dir))?.sync_all()
}

impl Vfs for OsDir {
    type File = DirFile;

    const PIECE: usize = 1 << 20;

    /// A fraction of the default descriptor limit, which is 1,024.
    const OPEN_FILES: usize = 128;

    fn create_root(&self) -> io::Result<()> {
        // If a parent cannot be opened to sync it, sync the whole file system at the end instead.
        let mut denied = false;
        create_durably(&self.root.path, |dir| match sync_directory(dir) {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                denied = true;
                Ok(())
            }
            other => other,
        })?;
        if denied { Ok(rustix::fs::syncfs(self.root.dir()?.as_fd())?) } else { Ok(()) }
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.root.own()?.create_dir(plain(path))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let dir = plain(dir);
        self.root.dir()?.names(dir)
    }

    fn create(&self, path: &str) -> io::Result<DirFile> {
        Ok(self.opened(self.root.own()?.create(plain(path))?, Access::ReadWrite))
    }

    fn open(&self, path: &str, access: Access) -> io::Result<DirFile> {
        let dir = if access == Access::ReadWrite { self.root.own()? } else { self.root.dir()? };
        Ok(self.opened(dir.file(plain(path), access)?, access))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.root.own()?.rename(plain(from), plain(to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.root.own()?.remove(plain(path))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.root.dir()?.sync(plain(dir))
    }

    fn available_space(&self) -> io::Result<u64> {
        self.root.dir()?.available_space()
    }

    fn lock_root(&self) -> io::Result<Option<DirFile>> {
        lock_directory(self.opened(self.root.dir()?.directory("")?, Access::Read))
    }

    fn caveat(&self) -> io::Result<Option<&'static str>> {
        Ok(kind_of_open(self.root.dir()?)?.caveat())
    }

    fn unshare_blocks(&self, path: &str) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};

        if kind_of_open(self.root.dir()?)? != FileSystemKind::Xfs {
            return Ok(());
        }
        let file = &self.open(path, Access::Again)?.file;
        let (mut from, len) = (0, file.metadata()?.len());
        while let Some(extent) = next_extent(file, from..len)? {
            if extent.is_shared {
                let file = &self.open(path, Access::ReadWrite)?.file;
                fallocate(file, FallocateFlags::UNSHARE_RANGE | FallocateFlags::KEEP_SIZE, 0, len)?;
                return Ok(());
            }
            from = extent.bytes.end;
        }
        Ok(())
    }

    fn entropy(&self) -> io::Result<[u8; 16]> {
        random_bytes()
    }
}

/// A path that reopens a file even after it was renamed or removed; see proc(5).
fn by_descriptor(file: &fs::File) -> String {
    format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file))
}

/// Whether the page cache may differ from the disk in this range. Compares it with an `O_DIRECT` read.
fn cache_may_differ(file: &fs::File, bytes: std::ops::Range<u64>) -> io::Result<bool> {
    use crate::vfs::PAGE;

    let mut options = fs::File::options();
    options.read(true).custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed());
    let direct = opening(|| options.open(by_descriptor(file)))?;
    let (start, end) = (bytes.start / PAGE * PAGE, bytes.end.min(file.metadata()?.len()));
    let small = |n: u64| usize::try_from(n).expect("64-bit");
    let piece = small(end.saturating_sub(start).clamp(1, 1 << 20).next_multiple_of(PAGE));
    let (mut room, mut cache) = (vec![0; piece + small(PAGE)], vec![0; piece]);
    // A direct read needs aligned memory.
    let aligned = room.as_ptr().align_offset(small(PAGE));
    let disk = &mut room[aligned..];
    for at in (start..end).step_by(piece) {
        let place = |offset: u64| small(offset.saturating_sub(at)).min(piece);
        let (asked, len) = (place(bytes.start.min(end))..place(end), place(end.next_multiple_of(PAGE)));
        file.read_exact_at(&mut cache[..asked.end], at)?;
        // On ext4, a direct read past the end of the file can return the cached bytes.
        if direct.read_at(&mut disk[..len], at)? < len || disk[asked.clone()] != cache[asked] {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the file is fully allocated from `from` on. `SEEK_HOLE` reports unwritten extents as holes.
fn is_allocated(file: &fs::File, mut from: u64) -> io::Result<bool> {
    let about = file.metadata()?;
    while from < about.len() {
        match next_extent(file, from..about.len()) {
            Ok(Some(extent)) if extent.bytes.contains(&from) => from = extent.bytes.end,
            Ok(_) => return Ok(false),
            // A less exact fallback, which also counts metadata blocks.
            Err(_) => return Ok(about.blocks() * 512 >= about.len()),
        }
    }
    Ok(true)
}

/// A part of a file that has blocks.
struct Extent {
    bytes: std::ops::Range<u64>,
    /// Another file has the same blocks.
    is_shared: bool,
}

/// The first extent that overlaps a range. Source: Documentation/filesystems/fiemap.rst of Linux.
fn next_extent(file: &fs::File, range: std::ops::Range<u64>) -> io::Result<Option<Extent>> {
    use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

    /// `struct fiemap` with one `struct fiemap_extent`.
    #[derive(Default)]
    #[repr(C)]
    struct Map {
        range: [u64; 2],
        flags: u32,
        mapped: u32,
        room: u32,
        reserved: u32,
        extent: [u64; 5],
        extent_flags: [u32; 4],
    }
    const FS_IOC_FIEMAP: Opcode = opcode::read_write::<[u64; 4]>(b'f', 11);
    const FIEMAP_EXTENT_SHARED: u32 = 0x2000;

    if range.is_empty() {
        return Ok(None);
    }
    let mut map = Map { range: [range.start, range.end - range.start], room: 1, ..Map::default() };
    // SAFETY: the kernel writes a header of 32 bytes and `room` extents of 56, and any bytes are a `Map`.
    unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, Map>::new(&mut map)) }?;
    let ([start, _, len, ..], [flags, ..]) = (map.extent, map.extent_flags);
    Ok((map.mapped > 0)
        .then_some(Extent { bytes: start..start + len, is_shared: flags & FIEMAP_EXTENT_SHARED != 0 }))
}

/// A file handle on the real file system.
#[derive(Debug)]
pub(crate) struct DirFile {
    file: fs::File,
    root: Arc<Root>,
    access: Access,
    /// Its [`Inode::id`], if it is writable. An overlay file system can change that of a read-only file.
    id: OnceLock<(u64, u64)>,
    locked: AtomicBool,
}

impl Drop for DirFile {
    /// Unlocks explicitly, because a forked child shares the handle and would otherwise keep the lock.
    fn drop(&mut self) {
        if self.locked.load(Ordering::Relaxed) && self.root.check_owner().is_ok() {
            drop(fs2::FileExt::unlock(&self.file));
        }
    }
}

impl File for DirFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn read_cached(&self, buf: &mut [u8], offset: u64) -> bool {
        let (len, flags) = (buf.len(), rustix::io::ReadWriteFlags::NOWAIT);
        let is_in_memory = || self.root.dir().and_then(kind_of_open).ok() == Some(FileSystemKind::Tmpfs);
        // To preadv2 the highest offset means the current position.
        match rustix::io::preadv2(
            &self.file,
            &mut [io::IoSliceMut::new(buf)],
            offset.min(u64::MAX - 1),
            flags,
        ) {
            Err(rustix::io::Errno::OPNOTSUPP) => {
                is_in_memory() && self.read_at(buf, offset).ok() == Some(len)
            }
            read => read == Ok(len),
        }
    }

    fn begin_read(&self, offset: u64, len: u64) {
        // A length of zero would mean the rest of the file.
        if let Ok(len) = len.try_into() {
            _ = rustix::fs::fadvise(&self.file, offset, Some(len), rustix::fs::Advice::WillNeed);
        }
    }

    /// The kernel keeps a folio that the range covers only in part, and a folio can be megabytes long. So if
    /// the cache still differs from the disk afterwards, this evicts the whole file.
    fn forget(&self, offset: u64, len: u64) {
        // Best effort: if eviction fails, the next read returns the cached bytes.
        let evict = |from, len| _ = rustix::fs::fadvise(&self.file, from, len, rustix::fs::Advice::DontNeed);
        let is_stale = || cache_may_differ(&self.file, offset..offset + len).ok();
        if is_stale() == Some(false) {
            return;
        }
        let pages = crate::vfs::pages_begun(offset, len, rustix::param::page_size() as u64);
        // A length of zero would mean the rest of the file.
        if let Ok(len) = (pages.end - pages.start).try_into() {
            evict(pages.start, Some(len));
        }
        if is_stale() == Some(true) {
            evict(0, None);
        }
    }

    /// With larger pages, a frame would cover only a part of one, and its write would have to read the rest.
    fn drop_cache(&self) {
        if rustix::param::page_size() as u64 == crate::vfs::PAGE {
            _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        }
    }

    fn map(&self) -> Option<Box<dyn Mapping>> {
        Some(Box::new(mapping::FileMapping::of(&self.file).ok()?))
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<usize> {
        self.root.check_owner()?;
        self.file.write_at(buf, offset)
    }

    fn write_vectored_at(&self, slices: &[io::IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.root.check_owner()?;
        // One call takes at most `IOV_MAX` slices.
        Ok(rustix::io::pwritev(&self.file, &slices[..slices.len().min(1024)], offset)?)
    }

    /// sync_file_range(2) with `SYNC_FILE_RANGE_WRITE` alone, which starts write-out and waits for none.
    fn begin_sync(&self, offset: u64, len: u64) {
        use std::os::fd::AsRawFd;
        if let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) {
            // SAFETY: the call takes a descriptor that is open and no address.
            unsafe { libc::sync_file_range(self.file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE) };
        }
    }

    fn allocate(&self, len: u64) -> io::Result<bool> {
        use rustix::io::Errno;
        self.root.check_owner()?;
        match rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::empty(), 0, len) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INTR) => Ok(false),
            allocated => Ok(allocated.map(|()| true)?),
        }
    }

    fn release(&self) {
        const PIECE: u64 = 4 << 20;
        let Some(about) = self.file.metadata().ok().filter(|about| about.nlink() == 0) else { return };
        // This handle may be read-only, so reopen the file. The last close frees whatever is left.
        let reopen = || fs::File::options().write(true).open(by_descriptor(&self.file));
        let Ok(file) = opening(reopen) else { return };
        let _ = (1..about.len().div_ceil(PIECE)).rev().try_for_each(|pieces| file.set_len(pieces * PIECE));
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.root.check_owner()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn try_lock(&self) -> io::Result<bool> {
        match fs2::FileExt::try_lock_exclusive(&self.file) {
            Ok(()) => {
                self.locked.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(e) if e.raw_os_error() == fs2::lock_contended_error().raw_os_error() => Ok(false),
            Err(e) => Err(e),
        }
    }

    fn is_shared(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 1)
    }

    fn has_hole(&self) -> io::Result<bool> {
        match rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Hole(0)) {
            // Copy-on-write file systems reserve nothing either way, and some store zeros as holes. The
            // caveat says so.
            Ok(hole) if hole < self.len()? && !is_allocated(&self.file, hole)? => {
                let kind = kind_of_open(self.root.dir()?)?;
                Ok(!matches!(kind, FileSystemKind::Btrfs | FileSystemKind::Zfs))
            }
            Ok(_) => Ok(false),
            // The file is empty, or the file system does not report holes.
            Err(rustix::io::Errno::NXIO | rustix::io::Errno::INVAL) => Ok(false),
            Err(e) => Err(e.into()),
        }
    }

    /// A writable file has also lost its name if a copy of the store has taken the place of its directory.
    fn is_named(&self, path: &str) -> io::Result<bool> {
        let is_writable = self.access == Access::ReadWrite;
        let id = self.id.get().copied().map_or_else(|| Inode::of(&self.file).map(|inode| inode.id), Ok)?;
        if is_writable {
            self.id.get_or_init(|| id);
            // Usually one system call confirms both the directory and the name.
            if Inode::at_path(&self.root.path.join(plain(path))).is_ok_and(|found| found.id == id) {
                return Ok(true);
            }
        }
        match self.root.dir()?.inode(plain(path)) {
            Ok(found) => Ok(found.id == id && !(is_writable && self.root.is_superseded()?)),
            Err(e) if is_missing(&e) => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// The link count takes less than half as long as looking up a name.
    fn may_be_named(&self, _path: &str) -> io::Result<bool> {
        Ok(Inode::of(&self.file)?.links > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a forked child has: the same descriptors, and another process id.
    fn forked(vfs: &OsDir) -> OsDir {
        let Root { path, .. } = &*vfs.root;
        let dir = OnceLock::from(DirHandle::open(path).unwrap());
        OsDir {
            root: Arc::new(Root { path: path.clone(), dir, owner: Pid::INIT, unrelated: Mutex::default() }),
        }
    }

    #[test]
    fn a_forked_child_cannot_write_or_unlock() {
        let home = tempfile::tempdir().unwrap();
        let vfs = OsDir::at(home.path());
        let file = vfs.create("f").unwrap();
        assert_eq!(file.write_at(b"mine", 0).unwrap(), 4);
        assert!(file.try_lock().unwrap());
        let child = forked(&vfs);
        let shared = child.opened(file.file.try_clone().unwrap().into(), Access::ReadWrite);
        shared.locked.store(true, Ordering::Relaxed);
        let refused = |result: io::Result<()>| {
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        };
        refused(shared.write_at(b"child", 0).map(drop));
        refused(shared.write_vectored_at(&[io::IoSlice::new(b"child")], 0).map(drop));
        refused(shared.set_len(0));
        refused(child.create("g").map(drop));
        refused(child.create_dir("d"));
        refused(child.rename("f", "g"));
        refused(child.remove("f"));
        drop(shared);
        let other = vfs.open("f", Access::ReadWrite).unwrap();
        assert!(!other.try_lock().unwrap(), "the child released the parent's lock");
        // A descriptor that a child still holds must not keep the lock.
        let kept = file.file.try_clone().unwrap();
        drop(file);
        assert!(other.try_lock().unwrap());
        drop(kept);
    }
}
