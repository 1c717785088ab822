//! What a file holds, without its holes.
//!
//! I own the reading, a piece at a time: a file of a terabyte that holds a page costs a page. Where data is says the
//! file system (`SEEK_DATA`); one that knows of no holes has data everywhere, which costs time and no memory.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use crashcheck_core::image::{self, Content};

/// Pieces begin at a multiple of this.
pub const PAGE: usize = 4096;
/// The most that a piece has.
const PIECE: u64 = 1 << 20;

/// Gives on each piece of data with its place, in order. A piece is whole pages, but for the file's end.
///
/// # Errors
/// If the file cannot be read, or what takes a piece says no.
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

/// Reads until the buffer is full or the file ends; how much that is.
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

/// Makes a range of some bytes zeros. What is a hole stays one, and costs no time.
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
