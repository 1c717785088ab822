//! Creates and opens preallocated segments (spares).
//!
//! A spare is a zero-filled, allocated or recycled file. It has its full length and no holes, and its
//! contents and name are durable. It is opened, with the handles for its first flushes, before a batch that
//! may need it is admitted. A rotation therefore opens nothing, and a lack of file descriptors only refuses
//! the batch.

use std::io;
use std::sync::Arc;

use seawall_format::segment::spare_name;

use super::file_cache::FileCache;
use crate::metadata::audit_log;
use crate::metadata::highwater;
use crate::types::error::{Error, Result};
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, OutOfDescriptors, PAGE};

/// A preallocated segment whose name is durable.
pub(crate) struct Preallocated {
    pub name: String,
    pub len: u64,
    /// Whether its length is known to be durable. That of a spare found at open may be only in the cache.
    pub settled: bool,
    /// It was a segment since the open, so the page cache holds it in pieces of the size of its frames.
    pub is_recycled: bool,
    /// Its handles, if it is open.
    pub opened: Option<SegmentHandles>,
}

impl Preallocated {
    pub(crate) fn found(name: String, len: u64) -> Self {
        Self { name, len, settled: false, is_recycled: false, opened: None }
    }
}

/// A spare that a rotation has taken.
pub(crate) struct NextSegment {
    pub name: String,
    pub len: u64,
    pub opened: SegmentHandles,
}

/// Evicts the zeros of a segment that is about to get small frames. The kernel caches a large write in large folios. A
/// later write of one page then dirties a whole folio, which slows its fsync and is charged to the process in full.
///
/// With a unit below the page size, the first write to each page would then wait for a read. So the zeros are prefetched
/// again, which caches them as single pages.
pub(crate) fn drop_zeros(file: &impl File, len: u64, unit: u32) {
    /// The kernel prefetches at most one readahead window for each request. This is its default.
    const WINDOW: usize = 128 << 10;
    file.drop_cache();
    if u64::from(unit) < PAGE {
        (0..len).step_by(WINDOW).for_each(|at| file.begin_read(at, WINDOW as u64));
    }
}

/// The handles of a segment, opened before it is written.
pub(crate) struct SegmentHandles {
    /// For rotation and sealing.
    pub file: Arc<DynFile>,
    /// For the first flushes. Each must be opened before the writes that it syncs, to see their errors.
    pub free: Vec<Arc<DynFile>>,
}

impl SegmentHandles {
    /// Opens the main handle and the flush handles.
    pub(crate) fn of(cache: &FileCache, path: &str, sync_handles: u32) -> Result<Self> {
        let open = || sync_handle(cache, path);
        let free = (0..sync_handles).map(|_| open()).collect::<Result<_>>()?;
        Ok(Self { file: open()?, free })
    }
}

/// Opens a read-write handle to a segment.
pub(crate) fn sync_handle(cache: &FileCache, path: &str) -> Result<Arc<DynFile>> {
    let file = cache.make_way(|| cache.vfs.open(path, Access::ReadWrite));
    Ok(Arc::new(file.map_err(Error::io("open", path))?))
}

/// The first spare name that is not taken.
#[must_use]
pub(crate) fn free_name(is_taken: impl Fn(&String) -> bool) -> String {
    (1..).map(spare_name).find(|name| !is_taken(name)).expect("some file name is unused")
}

/// How a piece of a spare is filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zeros {
    /// Write zeros. This costs as much as writing entries, but later fsyncs have no metadata to commit.
    Written,
    /// Write zeros in smaller pieces, and only start their writeback. This delays a concurrent fsync less.
    Spread,
    /// Allocate the rest without writing it, if the file system can.
    Allocated,
}

/// Called before each piece, with the bytes filled so far.
type How<'a> = &'a dyn Fn(u64) -> Zeros;

/// The length of a piece. `Zeros::Spread` uses a sixteenth of it.
const PIECE: u64 = 1 << 20;

/// Creates and syncs a zero-filled file. Its name is not durable yet.
pub(crate) fn zero_fill(vfs: &DynVfs, path: &str, size: u64) -> Result<()> {
    create_zeros(vfs, path, size, &|_| Zeros::Written)
}

fn create_zeros(vfs: &DynVfs, path: &str, size: u64, how: How<'_>) -> Result<()> {
    let file = vfs.create(path).map_err(Error::space(PREPARING, path))?;
    write_zeros(&file, size, how).map_err(|e| {
        drop(vfs.remove(path));
        Error::space(PREPARING, path)(e)
    })
}

/// Zero-fills and syncs a sparse spare. If the disk is full, the file stays sparse.
pub(crate) fn fill_holes(vfs: &DynVfs, path: &str, size: u64) -> Result<()> {
    let file = vfs.open(path, Access::ReadWrite).map_err(Error::io("open", path))?;
    write_zeros(&file, size, &|_| Zeros::Written).map_err(Error::space(PREPARING, path))
}

const PREPARING: &str = "preallocating a segment";

fn write_zeros(file: &DynFile, size: u64, how: How<'_>) -> io::Result<()> {
    let zeros = vec![0; usize::try_from(size.min(PIECE)).expect("small")];
    let mut at = 0;
    while at < size {
        let how = how(at);
        let piece = match how {
            Zeros::Allocated if file.allocate(size)? => break,
            Zeros::Spread => PIECE / 16,
            _ => PIECE,
        };
        let n = usize::try_from(piece.min(size - at)).expect("small");
        write_all_at(file, &zeros[..n], at)?;
        if how == Zeros::Spread {
            file.begin_sync(at, n as u64);
        } else if at + piece < size {
            // Sync each piece, so that a concurrent batch waits for at most one.
            file.sync_data()?;
        }
        at += n as u64;
    }
    file.sync_all()
}

/// Creates a spare at `path`, and syncs the directory.
pub(crate) fn prepare(vfs: &DynVfs, path: &str, size: u64, how: How<'_>) -> Result<()> {
    match vfs.remove(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(Error::io("remove", path)(e)),
        _ => {}
    }
    create_zeros(vfs, path, size, how)?;
    vfs.sync_dir("").map_err(Error::io("sync the directory for", path))
}

/// What the open reports, and an open store logs, when [`unshare`] fails.
pub(crate) const SHARED_BLOCKS: &str = "the reserve shares blocks with a copy of the store (a reflink), and they could not be \
                                        replaced: on a full disk votes may fail too. Free some space, or remove the copy";

/// Unshares the blocks of these segments and of the small files that are overwritten in place. Returns
/// `false` if that fails for another reason than a missing file or a lack of file descriptors.
pub(crate) fn unshare(vfs: &DynVfs, segments: impl IntoIterator<Item = String>) -> bool {
    let names = [highwater::NAME, audit_log::NAME].map(String::from).into_iter().chain(segments);
    let failures = names.filter_map(|name| vfs.unshare_blocks(&name).err());
    failures.filter(|e| e.kind() != io::ErrorKind::NotFound && OutOfDescriptors::carried(e).is_none()).count()
        == 0
}

/// Makes a file's length durable, even if an earlier fsync of it failed: changing the length and changing it
/// back forces the file system to write it again. Neither frees nor allocates blocks.
pub(crate) fn sync_length(file: &DynFile, path: &str, size: u64) -> Result<()> {
    let set = file.set_len(size + 1).and_then(|()| file.set_len(size)).and_then(|()| file.sync_all());
    set.map_err(Error::io("sync the length of", path))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::vfs::mem::{CallKind, MemVfs};

    /// A concurrent fsync waits for at most 1 MiB of zero-fill.
    #[test]
    fn zero_fill_syncs_after_each_large_write() {
        let vfs = MemVfs::new();
        let calls = Arc::new(Mutex::new(Vec::new()));
        let seen = calls.clone();
        vfs.set_faults(Some(Arc::new(move |call| {
            seen.lock().unwrap().push((call.kind, call.bytes));
            None
        })));
        zero_fill(&vfs.erased(), "spare", 5 << 19).unwrap();
        let write = |bytes| (CallKind::Write, bytes);
        let sync = (CallKind::SyncData, 0);
        let written = [write(1 << 20), sync, write(1 << 20), sync, write(1 << 19), (CallKind::SyncAll, 0)];
        assert_eq!(calls.lock().unwrap()[1..], written);
        calls.lock().unwrap().clear();
        create_zeros(&vfs.erased(), "spread", 2 << 16, &|_| Zeros::Spread).unwrap();
        assert_eq!(calls.lock().unwrap()[1..], [write(1 << 16), write(1 << 16), (CallKind::SyncAll, 0)]);
    }
}
