//! Prepared segments: their names, their zeros, and how they are made.
//!
//! I own what a segment is before it has a number. (G8) A prepared segment is zeros, written or allocated, or a dead
//! segment, whole, without a hole, and synced, and its name is durable. (G10) It is open, with the descriptions that
//! its first flushes need, before a batch is taken that may go there: a rotation opens nothing, and where no
//! descriptor is free the batch is refused. I do not know when one is needed.

use std::io;
use std::sync::Arc;

use super::file_cache::FileCache;
use crate::error::{Error, Result};
use crate::planted::Bug;
use crate::segment::spare_name;
use crate::vfs::{Access, File, OutOfDescriptors, Vfs, write_all_at};
use crate::{evidence, highwater};

/// A prepared segment whose name is durable.
pub(crate) struct Spare<V: Vfs> {
    /// Its name.
    pub name: String,
    /// Its length.
    pub len: u64,
    /// Whether its length is durable: of one that was there at open it may be in the cache only.
    pub settled: bool,
    /// What it is written through, if it is open.
    pub opened: Option<Opened<V>>,
}

impl<V: Vfs> Spare<V> {
    /// One that an open found.
    pub(crate) fn found(name: String, len: u64) -> Self {
        Self { name, len, settled: false, opened: None }
    }
}

/// A segment that is open before it is written.
pub(crate) struct Opened<V: Vfs> {
    /// For rotation and sealing.
    pub file: Arc<V::File>,
    /// For the first flushes, each opened before what it will cover (L9).
    pub free: Vec<Arc<V::File>>,
}

impl<V: Vfs> Opened<V> {
    /// Opens a file, and as many descriptions besides.
    pub(crate) fn of(cache: &FileCache<V>, path: &str, descriptions: u32) -> Result<Self> {
        let open = || description(cache, path);
        let free = (0..descriptions).map(|_| open()).collect::<Result<_>>()?;
        Ok(Self { file: open()?, free })
    }
}

/// One more description of a segment that is written.
pub(crate) fn description<V: Vfs>(cache: &FileCache<V>, path: &str) -> Result<Arc<V::File>> {
    let file = cache.make_way(|| cache.vfs.open(path, Access::ReadWrite));
    Ok(Arc::new(file.map_err(Error::io("open", path))?))
}

/// The first name of a prepared segment that is not taken.
#[must_use]
pub(crate) fn free_name(is_taken: impl Fn(&String) -> bool) -> String {
    (1..).map(spare_name).find(|name| !is_taken(name)).expect("few spares")
}

/// How a file gets its zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Zeros {
    /// That takes as long as to write entries. A sync there then commits no metadata, which halves a small one.
    Written,
    /// The same in smaller pieces. That takes longer still, and a batch that is synced meanwhile waits for less.
    Spread,
    /// That takes no time, where the file system can do it.
    Allocated,
}

/// Asked before each piece of a file, with the bytes that it has by then.
type How<'a> = &'a dyn Fn(u64) -> Zeros;

/// Bytes of a piece; a quarter of it where zeros are spread.
const PIECE: u64 = 1 << 20;

/// Creates a file of written zeros, synced. Its name is not durable yet.
pub(crate) fn zero_fill<V: Vfs>(vfs: &V, path: &str, size: u64) -> Result<()> {
    create_zeros(vfs, path, size, &|_| Zeros::Written)
}

fn create_zeros<V: Vfs>(vfs: &V, path: &str, size: u64, how: How<'_>) -> Result<()> {
    let file = vfs.create(path).map_err(Error::space(PREPARING, path))?;
    write_zeros::<V>(&file, size, how).map_err(|e| {
        drop(vfs.remove(path));
        Error::space(PREPARING, path)(e)
    })
}

/// Writes zeros over a prepared segment with holes, synced. What finds no room leaves it as little of a reserve as it was.
pub(crate) fn fill_holes<V: Vfs>(vfs: &V, path: &str, size: u64) -> Result<()> {
    let file = vfs.open(path, Access::ReadWrite).map_err(Error::io("open", path))?;
    write_zeros::<V>(&file, size, &|_| Zeros::Written).map_err(Error::space(PREPARING, path))
}

const PREPARING: &str = "preparing a segment";

fn write_zeros<V: Vfs>(file: &V::File, size: u64, how: How<'_>) -> io::Result<()> {
    let zeros = vec![0; usize::try_from(size.min(PIECE)).expect("small")];
    let mut at = 0;
    while at < size {
        let piece = match how(at) {
            Zeros::Allocated if allocate::<V>(file, size)? => break,
            Zeros::Spread => PIECE / 4,
            _ => PIECE,
        };
        let n = usize::try_from(piece.min(size - at)).expect("small");
        write_all_at::<V>(file, &zeros[..n], at)?;
        at += n as u64;
        // A batch that is synced meanwhile waits for no more than this.
        if at < size {
            file.sync_data()?;
        }
    }
    if V::planted(Bug::ZerosNotSynced) { Ok(()) } else { file.sync_all() }
}

fn allocate<V: Vfs>(file: &V::File, size: u64) -> io::Result<bool> {
    if V::planted(Bug::AllocatedWithHoles) {
        return file.set_len(size).map(|()| true);
    }
    file.allocate(size)
}

/// Prepares a segment under this name and makes the name durable.
pub(crate) fn prepare<V: Vfs>(vfs: &V, path: &str, size: u64, how: How<'_>) -> Result<()> {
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

/// Gives these segments, and the small files that are overwritten in place, blocks of their own. Returns whether all of
/// them have that now. A file that is gone needs none.
pub(crate) fn unshare<V: Vfs>(vfs: &V, segments: impl IntoIterator<Item = String>) -> bool {
    let names = [highwater::NAME, evidence::NAME].map(String::from).into_iter().chain(segments);
    let failures = names.filter_map(|name| vfs.unshare_blocks(&name).err());
    failures.filter(|e| e.kind() != io::ErrorKind::NotFound && OutOfDescriptors::carried(e).is_none()).count()
        == 0
}

/// Makes the length of a prepared file durable, whatever became of the process or the sync that prepared
/// it: a length that is set anew is written anew (L3). No block is given back or asked for.
pub(crate) fn settle<V: Vfs>(file: &V::File, path: &str, size: u64) -> Result<()> {
    if V::planted(Bug::SpareNotSettled) {
        return Ok(());
    }
    let set = file.set_len(size + 1).and_then(|()| file.set_len(size)).and_then(|()| file.sync_all());
    set.map_err(Error::io("settle the length of", path))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::vfs::mem::{CallKind, MemVfs};

    /// A batch that is synced meanwhile waits for one piece.
    #[test]
    fn zeros_are_synced_piece_by_piece() {
        let vfs = MemVfs::new();
        let calls = Arc::new(Mutex::new(Vec::new()));
        let seen = calls.clone();
        vfs.set_faults(Some(Arc::new(move |call| {
            seen.lock().unwrap().push((call.kind, call.bytes));
            None
        })));
        zero_fill(&vfs, "spare", 5 << 19).unwrap();
        let write = |bytes| (CallKind::Write, bytes);
        let sync = (CallKind::SyncData, 0);
        let written = [write(1 << 20), sync, write(1 << 20), sync, write(1 << 19), (CallKind::SyncAll, 0)];
        assert_eq!(calls.lock().unwrap()[1..], written);
    }
}
