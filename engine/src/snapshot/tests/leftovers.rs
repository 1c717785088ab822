//! A chunk that an earlier process left only in the page cache is written again.

use super::*;
use crate::vfs::mem::{CallKind, Fault, SyncFailure};
use crate::vfs::{Access, File};

/// The disk of a process that died mid-snapshot: the chunks are in the page cache, but their syncs did not persist them.
pub(super) fn of_a_dead_process() -> MemVfs {
    let vfs = disk();
    fail_all(&vfs, CallKind::SyncData, Fault::FailSync(SyncFailure::Late));
    let mut dying = builder(&vfs, &Known::default(), 1, None);
    dying.write_all(&noise(200, 1)).unwrap();
    std::mem::forget(dying);
    vfs.set_faults(None);
    vfs
}

/// Whether a snapshot survives a power loss if an earlier process left its chunks only in the page cache.
fn survives_leftovers() -> bool {
    let vfs = of_a_dead_process();
    // Each error is reported once, to another sync.
    for file in files(&vfs.image()) {
        drop(vfs.open(file, Access::Read).unwrap().sync_data());
    }

    let table = load(&vfs.erased(), &WHO, &[]);
    sweep(&vfs.erased(), &table).unwrap();
    let digest = publish(&vfs, &Arc::new(Mutex::new(table)), 1, &noise(200, 1));
    read(&power_loss(&vfs), digest).is_ok_and(|bytes| bytes == noise(200, 1))
}

#[test]
fn an_unsynced_leftover_chunk_is_not_reused() {
    assert!(survives_leftovers());
}

#[cfg(feature = "failpoints")]
#[test]
fn reusing_an_unsynced_leftover_chunk_loses_data() {
    crate::failpoints::enable_failpoints(Some("StaleChunkReused"));
    let survives = survives_leftovers();
    crate::failpoints::enable_failpoints(None);
    assert!(!survives);
}
