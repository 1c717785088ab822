//! Detects stores into shared mappings, which involve no system call.
//!
//! At every recorded call, each file mapped shared and writable is compared page by page with its last known contents.
//! Differences are recorded as stores just before the call. Their order and intermediate values are unknown, but no
//! sync separates them. The comparison needs no kernel support and costs one read of the file's data, so a file that is
//! too large becomes a gap. Holes made by `MADV_REMOVE` are only noticed when the recording ends.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::record::trace_writer::TraceWriter;
use crate::trace::sparse::{PAGE, each_piece, empty};
use crashcheck_core::image::{self, Content, bytes_of};

/// The limit on the total data of all mapped files, checked when another is mapped.
const MOST: usize = 256 << 20;

/// The files that were mapped, by the host's inode numbers.
#[derive(Debug, Default)]
pub(super) struct Mappings {
    files: BTreeMap<u64, Mapped>,
}

#[derive(Debug)]
struct Mapped {
    file: Arc<File>,
    /// Its contents at the last comparison.
    held: Content,
}

impl Mappings {
    /// Whether a file was mapped.
    pub(super) fn has(&self, backing_ino: u64) -> bool {
        self.files.contains_key(&backing_ino)
    }

    /// Starts tracking a file. Returns `false` if it is too large or unreadable.
    pub(super) fn add(&mut self, backing_ino: u64, file: Arc<File>) -> bool {
        if self.has(backing_ino) {
            return true;
        }
        let pages = self.files.values().map(|mapped| mapped.held.pages.from(0).count());
        let mut all = pages.sum::<usize>() * image::PAGE;
        let mut mapped = Mapped { file, held: Content::default() };
        let read = mapped.stores(&mut |_, bytes| {
            all += bytes.len();
            if all > MOST { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
        });
        if read.is_ok() {
            self.files.insert(backing_ino, mapped);
        }
        read.is_ok()
    }

    /// Stops tracking an inode number that was reused.
    pub(super) fn remove(&mut self, backing_ino: u64) {
        self.files.remove(&backing_ino);
    }

    /// A file was written by a call.
    pub(super) fn wrote(&mut self, backing_ino: u64, offset: u64, bytes: &[u8]) {
        if let Some(mapped) = self.files.get_mut(&backing_ino) {
            mapped.held.write(offset, bytes);
        }
    }

    /// A range was truncated away or zeroed.
    pub(super) fn emptied(&mut self, backing_ino: u64, range: Range<u64>) {
        if let Some(mapped) = self.files.get_mut(&backing_ino) {
            empty(&mut mapped.held, range);
        }
    }

    /// Records the stores since the last scan.
    pub(super) fn scan(&mut self, writer: &mut TraceWriter) {
        for (backing_ino, mapped) in &mut self.files {
            let Some(ino) = writer.ino(*backing_ino) else { continue };
            // A read error leaves a difference, which the final comparison reports as a gap.
            let _ = mapped.stores(&mut |at, bytes| writer.note_piece(writer.who("store", 0), ino, at, bytes));
            writer.saw_open(&mapped.file);
        }
    }
}

impl Mapped {
    /// Calls `each` for every run of changed pages, and remembers their new contents.
    fn stores(&mut self, each: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let Self { file, held } = self;
        each_piece(file, &mut |from, now| {
            let first = usize::try_from(from).expect("an offset fits in memory") / image::PAGE;
            let differs = |(index, new): (usize, &[u8])| {
                bytes_of(held.pages.get(index).and_then(Option::as_ref))[..new.len()] != *new
            };
            let changed = |at: &usize| {
                let page = now[*at..].chunks(image::PAGE).take(PAGE / image::PAGE);
                (first + at / image::PAGE..).zip(page).any(differs)
            };
            let changed: Vec<usize> = (0..now.len()).step_by(PAGE).filter(changed).collect();
            for run in changed.chunk_by(|one, next| one + PAGE == *next) {
                let run = run[0]..now.len().min(run[run.len() - 1] + PAGE);
                held.write(from + run.start as u64, &now[run.clone()]);
                each(from + run.start as u64, &now[run])?;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    /// The offset and length of each store.
    fn stores(mapped: &mut Mapped) -> Vec<(u64, usize)> {
        let mut found = Vec::new();
        let each = &mut |at, bytes: &[u8]| {
            found.push((at, bytes.len()));
            Ok(())
        };
        mapped.stores(each).unwrap();
        found
    }

    #[test]
    fn changed_pages_are_recorded_once_as_stores() {
        const FAR: u64 = 1 << 40;
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[1; 3 * PAGE + 7], FAR).unwrap();
        let mut mapped = Mapped { file: Arc::new(file), held: Content::default() };
        assert_eq!(stores(&mut mapped), [(FAR, 3 * PAGE + 7)]);
        assert_eq!(stores(&mut mapped), []);
        let write = |at: usize| mapped.file.write_all_at(b"x", FAR + at as u64).unwrap();
        // The last page is partial.
        [5, PAGE - 1, 2 * PAGE, 3 * PAGE + 6].into_iter().for_each(write);
        mapped.file.write_all_at(b"x", 0).unwrap();
        assert_eq!(stores(&mut mapped), [(0, PAGE), (FAR, PAGE), (FAR + 2 * PAGE as u64, PAGE + 7)]);
        assert_eq!(stores(&mut mapped), []);
    }
}
