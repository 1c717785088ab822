//! Unreadable sectors. A 4 KiB sector of a file cannot be read while it begins with a marker.
//!
//! The marker is part of the file's contents, so the fault follows a rename, lasts across boots, and ends when the sector
//! is overwritten, as on a disk that remaps it.

use std::fs::File;
use std::io;

use crate::trace::sparse;

const SECTOR: usize = 4096;
/// The marker is four copies of this line, so that a program which contains the line can still be read.
const LINE: &[u8; 16] = b"crashcheck:bad!\n";
const MARKER_LEN: usize = 4 * LINE.len();

/// Whether a read that returned `bytes` from `offset` has touched an unreadable sector.
pub(super) fn is_any_in(file: &File, offset: u64, bytes: &[u8]) -> io::Result<bool> {
    let first = offset - offset % SECTOR as u64;
    for start in (first..offset + bytes.len() as u64).step_by(SECTOR) {
        let at = start.checked_sub(offset).and_then(|at| usize::try_from(at).ok());
        let mut head = [0; MARKER_LEN];
        match at.and_then(|at| bytes.get(at..at + MARKER_LEN)) {
            Some(read) => head.copy_from_slice(read),
            None => _ = sparse::read_at(file, &mut head, start)?,
        }
        if head.chunks(LINE.len()).all(|line| line == LINE) {
            return Ok(true);
        }
    }
    Ok(false)
}
