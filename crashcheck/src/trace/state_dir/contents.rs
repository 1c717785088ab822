//! Gives a file the contents that it has in a state, writing only the pages that differ.
//!
//! The differences come from the page hashes of the previous state, or from reading the file if the checker may have
//! written to it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, fallocate};

use crate::trace::sparse::each_piece;
use crashcheck_core::body::Body;
use crashcheck_core::image::{PAGE, bytes_of};
use crashcheck_core::sparse::Sparse;

/// How many pages are written at once.
const MOST_PAGES: usize = 256;

/// What a file is known to hold.
#[derive(Debug, Default)]
pub(super) struct Contents {
    len: u64,
    sum: u128,
    terms: Sparse<u128>,
}

impl Contents {
    pub(super) fn is(&self, body: &Body) -> bool {
        (self.sum, self.len) == (body.sum, body.len)
    }

    /// Makes a file hold `body`. `known` is what it holds now, if that is known.
    pub(super) fn write(file: &File, known: Option<Self>, body: &Body) -> io::Result<Self> {
        let pages = match known {
            Some(known) => known.resize(file, body.len)?.differing(&body.terms),
            None => {
                // A mapping can store beyond the end of a file, up to a page boundary. Truncating there removes that.
                let kept = file.metadata()?.len().min(body.len);
                file.set_len(kept - kept % rustix::param::page_size() as u64)?;
                file.set_len(body.len)?;
                compare(file, body)?
            }
        };
        write_pages(file, &pages, body)?;
        Ok(Self { len: body.len, sum: body.sum, terms: body.terms.clone() })
    }

    /// Sets the file's length, and returns the hashes of the pages that it then has.
    fn resize(mut self, file: &File, len: u64) -> io::Result<Sparse<u128>> {
        if len < self.len {
            // Truncate to a page boundary, or a partial page would keep old data where the new state has zeros.
            file.set_len(len - len % PAGE as u64)?;
            self.terms.truncate(index(len));
        }
        if len != self.len {
            file.set_len(len)?;
        }
        Ok(self.terms)
    }
}

/// The index of the page at an offset.
fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("a file fits in memory") / PAGE
}

/// The pages in which a file of the right length differs from `body`, in ascending order.
fn compare(file: &File, body: &Body) -> io::Result<Vec<usize>> {
    let (mut wanted, mut differing) = (body.pages.from(0).peekable(), Vec::new());
    each_piece(file, &mut |at, bytes| {
        // Pages that should be where the file has a hole.
        while let Some((page, _)) = wanted.next_if(|(page, _)| *page < index(at)) {
            differing.push(page);
        }
        for (page, found) in (index(at)..).zip(bytes.chunks(PAGE)) {
            let held = wanted.next_if(|(next, _)| *next == page).and_then(|(_, held)| held.as_ref());
            if bytes_of(held)[..found.len()] != *found {
                differing.push(page);
            }
        }
        Ok(())
    })?;
    differing.extend(wanted.map(|(page, _)| page));
    Ok(differing)
}

/// Writes pages of `body`, coalescing adjacent ones. Zeros become holes where the file system allows it.
fn write_pages(file: &File, pages: &[usize], body: &Body) -> io::Result<()> {
    let len = usize::try_from(body.len).expect("a file fits in memory");
    let is_hole = |page: usize| body.page(page).is_none();
    let mut bytes = Vec::new();
    for run in pages.chunk_by(|one, next| one + 1 == *next && is_hole(*one) == is_hole(*next)) {
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        if is_hole(run[0])
            && fallocate(file, punch, (run[0] * PAGE) as u64, (run.len() * PAGE) as u64).is_ok()
        {
            continue;
        }
        for run in run.chunks(MOST_PAGES) {
            bytes.clear();
            run.iter().for_each(|page| bytes.extend_from_slice(body.bytes(*page)));
            bytes.truncate(len.saturating_sub(run[0] * PAGE));
            file.write_all_at(&bytes, (run[0] * PAGE) as u64)?;
        }
    }
    Ok(())
}
