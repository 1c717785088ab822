//! Writes that continue until all of their bytes are written.

use std::io::{self, IoSlice};

use smallvec::SmallVec;

use super::File;

/// Writes all of `buf` at `offset`, continuing after `EINTR` and short writes.
#[track_caller]
pub(crate) fn write_all_at(file: &dyn File, buf: &[u8], offset: u64) -> io::Result<()> {
    write_slices_at(file, &mut [IoSlice::new(buf)], offset)
}

/// Like [`write_all_at`], for several buffers. The slices are consumed.
#[track_caller]
pub(crate) fn write_slices_at(
    file: &dyn File,
    mut slices: &mut [IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    // Skip leading empty slices.
    IoSlice::advance_slices(&mut slices, 0);
    while !slices.is_empty() {
        let written = match slices {
            [slice] => file.write_at(slice, offset),
            _ => file.write_vectored_at(slices, offset),
        };
        match written {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                offset += n as u64;
                IoSlice::advance_slices(&mut slices, n);
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// The smallest write for which starting writeback early saves more than the extra system call costs.
const WORTH_A_HINT: usize = 32 << 10;

/// Writes `parts` consecutively, about `piece_bytes` per call, and starts writeback of each large piece.
#[track_caller]
pub(crate) fn write_parts_at<'p>(
    file: &dyn File,
    parts: impl IntoIterator<Item = &'p [u8]>,
    mut offset: u64,
    piece_bytes: usize,
) -> io::Result<()> {
    let mut parts = parts.into_iter();
    let mut piece = SmallVec::<IoSlice<'_>, 1>::new();
    loop {
        let mut len = 0;
        while len < piece_bytes
            && let Some(part) = parts.next()
        {
            len += part.len();
            piece.push(IoSlice::new(part));
        }
        if len == 0 {
            return Ok(());
        }
        write_slices_at(file, &mut piece, offset)?;
        if len >= WORTH_A_HINT {
            file.begin_sync(offset, len as u64);
        }
        offset += len as u64;
        piece.clear();
    }
}
