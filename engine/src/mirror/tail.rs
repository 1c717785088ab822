//! Makes the end of a trailing member's log durable before an open compares the members.
//!
//! After a kill, such a member may hold a frame only in the page cache, although the other member's fsync has acknowledged it.
//! If the open then recorded that this member runs alone, a power loss during the recovery would lose the frame.

use std::io;

use seawall_format::segment::{file_name, parse_name};

use crate::vfs::{Access, DynVfs, File, Unusual};

/// The active segment, and its successor during a rotation.
const UNSEALED_SEGMENTS: usize = 2;

/// After a successful return, a scan sees only names and frames that survive a power loss.
pub(super) fn sync_tail(vfs: &DynVfs) -> io::Result<()> {
    let mut segments: Vec<_> = vfs.list("")?.iter().filter_map(|name| parse_name(name)).collect();
    segments.sort_unstable();
    for id in segments.into_iter().rev().take(UNSEALED_SEGMENTS) {
        let file = match vfs.open(&file_name(id), Access::ReadWrite) {
            // The store never writes such a file. It may be a sealed segment that a checkpoint shares.
            Err(e) if e.get_ref().is_some_and(|inner| inner.is::<Unusual>()) => continue,
            file => file?,
        };
        let synced = file.sync_data();
        // This or an earlier fsync may have failed, and left clean pages that the disk does not have.
        file.forget(0, file.len()?);
        synced?;
    }
    vfs.sync_dir("")
}
