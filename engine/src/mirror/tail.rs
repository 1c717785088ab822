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
        let open = |access| vfs.open(&file_name(id), access);
        let is_unusual = |e: &io::Error| e.get_ref().is_some_and(|inner| inner.is::<Unusual>());
        // A file with a second link cannot be opened for writing, but `cp -l` after the kill may have linked the active segment.
        let (file, is_shared) = match open(Access::ReadWrite) {
            Err(e) if is_unusual(&e) => match open(Access::Read) {
                // It is not a regular file, and the scan reports that.
                Err(e) if is_unusual(&e) => continue,
                file => (file?, true),
            },
            file => (file?, false),
        };
        let synced = match file.sync_data() {
            // Windows syncs only through a writable handle. The file is then most likely a sealed segment of a checkpoint.
            Err(e) if is_shared && e.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            synced => synced,
        };
        // This or an earlier fsync may have failed, and left clean pages that the disk does not have.
        file.forget(0, file.len()?);
        synced?;
    }
    vfs.sync_dir("")
}
