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

/// A page's index and bytes, or `None` for zeros.
type Page<'b> = (usize, Option<&'b [u8]>);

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

    /// Makes a file hold `body`. `known` is what it holds now, if that is known. `constant` are the runs of bytes that
    /// the file has in every state, where `body` has holes; a known file has them already.
    pub(super) fn write<'b>(
        file: &File,
        known: Option<Self>,
        body: &'b Body,
        constant: impl Iterator<Item = (u64, &'b [u8])>,
    ) -> io::Result<Self> {
        let pages = match known {
            Some(known) => {
                let differing = known.resize(file, body.len)?.differing(&body.terms);
                differing.into_iter().map(|index| (index, body.page(index).map(|page| &page[..]))).collect()
            }
            None => {
                // A mapping can store beyond the end of a file, up to a page boundary. Truncating there removes that.
                let kept = file.metadata()?.len().min(body.len);
                file.set_len(kept - kept % rustix::param::page_size() as u64)?;
                file.set_len(body.len)?;
                let own =
                    body.pages.from(0).map(|(index, page)| (index, page.as_ref().map(|page| &page[..])));
                let constant = constant.flat_map(|(at, run)| (index(at)..).zip(run.chunks(PAGE).map(Some)));
                let mut wanted: Vec<Page<'_>> = own.chain(constant).collect();
                wanted.sort_by_key(|(index, _)| *index);
                compare(file, wanted)?
            }
        };
        write_pages(file, &pages, body.len)?;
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

/// The pages to write so that a file of the right length has only the `wanted` ones. Both lists are ascending.
fn compare<'b>(file: &File, wanted: Vec<Page<'b>>) -> io::Result<Vec<Page<'b>>> {
    let (mut wanted, mut differing) = (wanted.into_iter().peekable(), Vec::new());
    each_piece(file, &mut |at, bytes| {
        // Pages that should be where the file has a hole.
        differing.extend(std::iter::from_fn(|| wanted.next_if(|(next, _)| *next < index(at))));
        for (index, found) in (index(at)..).zip(bytes.chunks(PAGE)) {
            let page = wanted.next_if(|(next, _)| *next == index).and_then(|(_, page)| page);
            if page.unwrap_or(bytes_of(None))[..found.len()] != *found {
                differing.push((index, page));
            }
        }
        Ok(())
    })?;
    differing.extend(wanted);
    Ok(differing)
}

/// Writes pages to a file of length `len`, coalescing adjacent ones. Zeros become holes where that is supported.
fn write_pages(file: &File, pages: &[Page<'_>], len: u64) -> io::Result<()> {
    let (punch, mut bytes) = (FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, Vec::new());
    let offset = |index: usize| (index * PAGE) as u64;
    for run in pages.chunk_by(|one, next| one.0 + 1 == next.0 && one.1.is_some() == next.1.is_some()) {
        if run[0].1.is_none() && fallocate(file, punch, offset(run[0].0), offset(run.len())).is_ok() {
            continue;
        }
        for run in run.chunks(MOST_PAGES) {
            bytes.clear();
            run.iter().for_each(|(_, page)| bytes.extend_from_slice(page.unwrap_or(bytes_of(None))));
            bytes.truncate(usize::try_from(len.saturating_sub(offset(run[0].0))).unwrap_or(usize::MAX));
            file.write_all_at(&bytes, offset(run[0].0))?;
        }
    }
    Ok(())
}
