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

/// The disk writes one piece while the next is copied. Shorter pieces gain no more, and need more system calls.
const MAX_PIECE_BYTES: usize = 256 << 10;

/// Writes `parts` consecutively, about `piece_bytes` per call, and starts writeback of each piece but the last, which the
/// caller is about to sync.
///
/// Pieces end at multiples of their length in the file. If two shared a page, the second would dirty it during its writeback,
/// and the fsync would have to wait for that and then write the page again.
#[track_caller]
pub(crate) fn write_parts_at<'p>(
    file: &dyn File,
    parts: impl IntoIterator<Item = &'p [u8]>,
    mut offset: u64,
    piece_bytes: usize,
) -> io::Result<()> {
    let piece_bytes = piece_bytes.clamp(1, MAX_PIECE_BYTES) as u64;
    // The first piece has at least half the length, so that a short write stays whole.
    let mut end = (offset + piece_bytes.div_ceil(2)).next_multiple_of(piece_bytes);
    let mut room = (end - offset) as usize;
    let mut piece = SmallVec::<IoSlice<'_>, 1>::new();
    for mut part in parts {
        while part.len() > room {
            let (head, rest) = part.split_at(room);
            piece.push(IoSlice::new(head));
            write_slices_at(file, &mut piece, offset)?;
            file.begin_sync(offset, end - offset);
            piece.clear();
            part = rest;
            offset = end;
            end += piece_bytes;
            room = piece_bytes as usize;
        }
        piece.push(IoSlice::new(part));
        room -= part.len();
    }
    write_slices_at(file, &mut piece, offset)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::vfs::Vfs;
    use crate::vfs::mem::{CallKind, MemVfs};

    /// Writes parts of these lengths in pieces of 100 bytes, and compares the lengths of the calls. `MemVfs` makes one
    /// call for each slice of a piece.
    #[track_caller]
    fn check(offset: u64, lengths: &[usize], expected: &[usize]) {
        let vfs = MemVfs::new();
        let file = vfs.create("file").unwrap();
        let calls = Arc::new(Mutex::new(Vec::new()));
        let seen = calls.clone();
        vfs.set_faults(Some(Arc::new(move |call| {
            seen.lock().unwrap().extend((call.kind == CallKind::Write).then_some(call.bytes));
            None
        })));
        let bytes = Vec::from_iter((1..=250).cycle().take(lengths.iter().sum()));
        let mut rest = &bytes[..];
        write_parts_at(&file, lengths.iter().map(|len| rest.split_off(..*len).unwrap()), offset, 100)
            .unwrap();
        assert_eq!(*calls.lock().unwrap(), expected);
        assert_eq!(vfs.read("file").unwrap()[offset as usize..], bytes);
    }

    #[test]
    fn pieces_end_at_multiples_of_their_length() {
        check(0, &[100], &[100]);
        check(0, &[100, 0, 1], &[100, 1]);
        check(30, &[5, 290, 7], &[5, 65, 100, 100, 25, 7]);
        check(70, &[60], &[60]);
        check(70, &[210], &[130, 80]);
    }
}
