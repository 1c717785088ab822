//! How much of the disk a snapshot takes.
//!
//! A manifest gives only an upper bound, because it lists chunks before compression. The exact figure costs one `stat`
//! for each chunk, so it is measured only when the disk is tight, and once for each snapshot.

use std::io;

use seawall_format::layout::Field;
use seawall_format::snapshot::{ChunkBytes, Manifest};

use crate::snapshot::builder::BLOCK;
use crate::snapshot::usage::ChunkUse;
use crate::sync::Mutex;
use crate::vfs::{Access, File, Vfs};

/// Bytes on disk of one snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Footprint {
    pub bytes: u64,
    /// If `false`, `bytes` is an upper bound.
    pub is_measured: bool,
}

/// What the chunks of a snapshot take if none is shared or compressed.
pub(crate) fn most_bytes(manifest: &Manifest) -> u64 {
    manifest.chunks.iter().map(|part| blocks(ChunkBytes::LEN as u64 + u64::from(part.raw_len))).sum()
}

fn blocks(len: u64) -> u64 {
    len.next_multiple_of(BLOCK as u64)
}

/// Measures snapshots, largest first, while `matters` accepts their upper bound. Returns the new largest
/// size, or `None` if nothing was measured. Never waits for the table's lock, which may be held during slow
/// removals.
pub(crate) fn measure_largest<V: Vfs>(
    vfs: &V,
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
