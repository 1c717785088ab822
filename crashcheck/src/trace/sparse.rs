//! Reads sparse files in time and memory proportional to their data.
//!
//! Holes are skipped with `SEEK_DATA`. Where that is unsupported the whole file is read, which costs only time.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crashcheck_core::image::{self, Content};

/// Pieces begin at a multiple of this.
pub const PAGE: usize = 4096;
/// The maximum size of a piece.
const PIECE: u64 = 1 << 20;

/// Calls `take` with the offset and bytes of each piece of data, in order. Pieces are whole pages, except at the end.
///
/// # Errors
/// If the file cannot be read, or `take` fails.
pub fn each_piece(file: &File, take: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut buffer = Vec::new();
    let mut at = 0;
    loop {
        let end = match seek(file, SeekFrom::Data(at)) {
            Ok(data) => {
                at = data - data % PAGE as u64;
                seek(file, SeekFrom::Hole(data))?.next_multiple_of(PAGE as u64)
            }
            // There is only a hole from here on.
            Err(Errno::NXIO) => return Ok(()),
            Err(Errno::INVAL) => u64::MAX,
            Err(e) => return Err(e.into()),
        };
        while at < end {
            buffer.resize(usize::try_from(PIECE.min(end - at)).expect("a piece is short"), 0);
            let read = read_at(file, &mut buffer, at)?;
            take(at, &buffer[..read])?;
            if read < buffer.len() {
                return Ok(());
            }
            at += read as u64;
        }
    }
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes.
///
/// # Errors
/// If it cannot be read.
pub fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut have = 0;
    while have < buffer.len() {
        match file.read_at(&mut buffer[have..], offset + have as u64) {
            Ok(0) => break,
            Ok(n) => have += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(have)
}

/// Zeroes a range. Holes stay holes and cost no time.
///
/// # Panics
/// If an offset does not fit in memory.
pub fn empty(content: &mut Content, range: Range<u64>) {
    let first = usize::try_from(range.start).expect("an offset fits in memory") / image::PAGE;
    let held = content.pages.from(first).map(|(index, _)| (index * image::PAGE) as u64);
    for page in held.take_while(|page| *page < range.end).collect::<Vec<_>>() {
        let (from, to) = (range.start.max(page), range.end.min(page + image::PAGE as u64));
        content.write(from, &[0; image::PAGE][..usize::try_from(to - from).expect("at most a page")]);
    }
}
