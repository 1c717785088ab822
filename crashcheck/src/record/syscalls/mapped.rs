//! Stores into shared mappings, of which no call tells.
//!
//! I own the comparison. A store is in the file's own pages at once, so that reading the file shows it: at
//! each recorded call, each file that was mapped shared and writable is compared with what it held, page by
//! page, and what differs is noted as a store that happened just before. Where it happened since the call
//! before is not known, nor what a page held in between: both are as free on a disk, because no sync stands
//! between the two. This needs nothing of the kernel (userfaultfd, soft-dirty bits) and takes the time of
//! reading what the file holds without its holes; a file that holds too much for that is a gap. Data that becomes a
//! hole without a call (`MADV_REMOVE`) is missed here, and found when the recording ends.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::record::trace_writer::TraceWriter;
use crate::trace::sparse::{PAGE, each_piece, empty};
use crashcheck_core::image::{self, Content, bytes_of};

/// How many bytes all mapped files may hold when another one is mapped.
const MOST: usize = 256 << 20;

/// The files that were mapped, by the host's inode numbers.
#[derive(Debug, Default)]
pub(super) struct Mappings {
    files: BTreeMap<u64, Mapped>,
}

#[derive(Debug)]
struct Mapped {
    file: Arc<File>,
    /// What it held.
    held: Content,
}

impl Mappings {
    /// Whether a file was mapped.
    pub(super) fn has(&self, host: u64) -> bool {
        self.files.contains_key(&host)
    }

    /// A file is mapped. `false` if it cannot be compared.
    pub(super) fn add(&mut self, host: u64, file: Arc<File>) -> bool {
        if self.has(host) {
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
            self.files.insert(host, mapped);
        }
        read.is_ok()
    }

    /// A file is no longer what the inode number stands for.
    pub(super) fn remove(&mut self, host: u64) {
        self.files.remove(&host);
    }

    /// A file was written by a call.
    pub(super) fn wrote(&mut self, host: u64, offset: u64, bytes: &[u8]) {
        if let Some(mapped) = self.files.get_mut(&host) {
            mapped.held.write(offset, bytes);
        }
    }

    /// A range of a file holds nothing any more.
    pub(super) fn emptied(&mut self, host: u64, range: Range<u64>) {
        if let Some(mapped) = self.files.get_mut(&host) {
            empty(&mut mapped.held, range);
        }
    }

    /// Notes what was stored since the last time.
    pub(super) fn scan(&mut self, writer: &mut TraceWriter) {
        for (host, mapped) in &mut self.files {
            let Some(ino) = writer.ino(*host) else { continue };
            // What cannot be read now is missed, and found when the recording ends.
            let _ = mapped.stores(&mut |at, bytes| writer.note_piece(writer.who("store", 0), ino, at, bytes));
        }
    }
}

impl Mapped {
    /// Gives on runs of pages that hold something else by now; what they hold is kept.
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

    /// What was stored: places and lengths.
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
    fn runs_of_changed_pages_are_stores_and_are_told_once() {
        const FAR: u64 = 1 << 40;
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[1; 3 * PAGE + 7], FAR).unwrap();
        let mut mapped = Mapped { file: Arc::new(file), held: Content::default() };
        assert_eq!(stores(&mut mapped), [(FAR, 3 * PAGE + 7)]);
        assert_eq!(stores(&mut mapped), []);
        let write = |at: usize| mapped.file.write_all_at(b"x", FAR + at as u64).unwrap();
        // The end of the file is short.
        [5, PAGE - 1, 2 * PAGE, 3 * PAGE + 6].into_iter().for_each(write);
        mapped.file.write_all_at(b"x", 0).unwrap();
        assert_eq!(stores(&mut mapped), [(0, PAGE), (FAR, PAGE), (FAR + 2 * PAGE as u64, PAGE + 7)]);
        assert_eq!(stores(&mut mapped), []);
    }
}
