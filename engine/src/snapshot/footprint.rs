//! How much of the disk a snapshot takes.
//!
//! A manifest gives only an upper bound, because it lists chunks before compression. The exact figure costs one `stat`
//! for each chunk, so it is measured only when the disk is tight, and once for each snapshot.

use std::io;

use crate::snapshot::usage::{ChunkUse, Footprint, blocks};
use crate::sync::Mutex;
use crate::vfs::{Access, DynVfs, File};

/// Measures snapshots, largest first, while `matters` accepts their upper bound. Returns the new largest
/// size, or `None` if nothing was measured. Never waits for the table's lock, which may be held during slow
/// removals.
pub(crate) fn measure_largest(
    vfs: &DynVfs,
    known: &Mutex<ChunkUse>,
    matters: impl Fn(u64) -> bool,
) -> Option<u64> {
    let mut largest = None;
    loop {
        let Ok(table) = known.try_lock() else { return largest };
        let unmeasured = table.largest().filter(|(digest, _)| !table.is_measured(*digest));
        let Some((digest, bound)) = unmeasured else { return largest };
        let names = table.names_of(digest);
        drop(table);
        if !matters(bound) {
            return largest;
        }
        let sizes = names.iter().map(|name| Ok(blocks(vfs.open(&name.path(), Access::Read)?.len()?)));
        let bytes = sizes.sum::<io::Result<u64>>().unwrap_or(bound);
        let Ok(mut table) = known.try_lock() else { return largest };
        table.set_footprint(digest, Footprint { bytes, is_measured: true });
        largest = table.largest().map(|(_, bytes)| bytes);
    }
}
