//! The buffers of a sequential reader, and how far they read ahead.
//!
//! They need no invalidation, because every entry is verified against its checksum.

use seawall_format::record::Name;
use seawall_format::types::Index;

use super::prefetch::Prefetch;
use super::{SegmentReader, UNASKED};
use crate::log::file_cache::FileCache;
use crate::types::error::Result;
use crate::vfs::{Mapping, PAGE};

/// One buffer for a segment's entry table, and one for the payloads.
#[derive(Default)]
pub(crate) struct ReadBuffers {
    pub(super) table: Block,
    pub(super) data: Block,
    pub(super) is_mapped: bool,
    /// The end of the range that is being read, if it is known.
    end: Option<Index>,
}

impl ReadBuffers {
    /// Buffers for a read by the application. Background work never uses mappings, so that a bad sector is only an error.
    pub(crate) fn for_application(cache: &FileCache, end: Index) -> Self {
        Self { is_mapped: cache.allows_mapping(), end: Some(end), ..Self::default() }
    }

    /// The most entries that will be read after this one.
    #[inline]
    pub(super) fn wanted_after(&self, name: &Name) -> u64 {
        self.end.map_or(u64::MAX, |end| end.0.saturating_sub(name.id.index.next().0))
    }
}

/// The largest read-ahead.
const BLOCK: u64 = 64 << 10;
/// The read-ahead is this multiple of the bytes that were sequential so far, but at least a page. It starts small, because in a
/// store with many groups a few adjacent entries are usually followed by those of other groups.
const GROWTH: u64 = 8;
/// A read counts as sequential if it skips less than this, which allows for frame headers and padding.
const GAP: u64 = 8 << 10;

/// Buffered bytes of one segment.
#[derive(Default)]
pub(super) struct Block {
    salt: u64,
    offset: u64,
    /// The first `len` bytes are valid, and start at `offset`.
    pub(super) bytes: Vec<u8>,
    len: usize,
    /// Where the current series of sequential requests has started, and where the previous request has ended.
    start: u64,
    end: u64,
    pub(super) prefetch: Prefetch,
}

impl Block {
    /// Returns a range of a segment. `more` is a hint of how many further requests will follow.
    #[inline]
    pub(super) fn get(&mut self, of: &SegmentReader, offset: u64, len: usize, more: u64) -> Result<&[u8]> {
        if self.salt != of.salt || offset < self.offset || offset + len as u64 > self.offset + self.len as u64
        {
            self.read(of, offset, len, more)?;
        }
        self.end = offset + len as u64;
        let at = usize::try_from(offset - self.offset).expect("within what was read");
        Ok(&self.bytes[at..at + len])
    }

    /// Copies a range of a mapping to the start of `bytes`, and discards what was read ahead.
    #[inline]
    pub(super) fn copy(&mut self, mapping: &dyn Mapping, offset: u64, len: usize) -> bool {
        // A corrupt length must not cause a large allocation.
        if offset + len as u64 > mapping.size() {
            return false;
        }
        (self.salt, self.len) = (0, 0);
        self.bytes.resize(self.bytes.len().max(len), 0);
        mapping.copy_to(&mut self.bytes[..len], offset)
    }

    #[inline(never)]
    fn read(&mut self, of: &SegmentReader, offset: u64, len: usize, more: u64) -> Result<()> {
        let follows = self.salt == of.salt && (self.end..self.end + GAP).contains(&offset);
        if !follows {
            self.start = offset;
        }
        let asked = if follows { self.sequential_len(offset, len, more) } else { len };
        self.salt = 0;
        self.len = match self.prefetch {
            Prefetch::Announced(count) => {
                self.prefetch = Prefetch::with_announced(count - 1);
                of.read_up_to(offset, len, len, &mut self.bytes)?
            }
            Prefetch::Watching if !follows && len <= UNASKED => {
                self.read_watching(of, offset, len).map(|()| len)?
            }
            _ => of.read_up_to(offset, len, asked, &mut self.bytes)?,
        };
        self.salt = of.salt;
        self.offset = offset;
        Ok(())
    }

    /// How much to read for a request that follows the previous one. Further requests are assumed to advance as far as this one.
    fn sequential_len(&self, offset: u64, len: usize, more: u64) -> usize {
        let stride = offset + len as u64 - self.end;
        let wanted = stride.saturating_mul(more).saturating_add(len as u64);
        let likely = (GROWTH * offset.saturating_sub(self.start)).clamp(PAGE, BLOCK);
        len.max(wanted.min(likely) as usize)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::vfs::Vfs;
    use crate::vfs::mem::{CallKind, MemVfs};
    use crate::vfs::write_all_at;

    /// A request for a range of one of two files, and the length of the read that it causes, or 0 for none.
    struct Step {
        file: usize,
        offset: u64,
        len: usize,
        read: u64,
    }

    fn step(offset: u64, len: usize, read: u64) -> Step {
        Step { file: 0, offset, len, read }
    }

    /// Also checks that no request returns the bytes of another offset or file.
    #[track_caller]
    fn check(more: u64, steps: &[Step]) {
        let vfs = MemVfs::new();
        let cache = FileCache::new(&vfs.erased());
        let contents = [1, 2].map(|salt| (0..4 * BLOCK).map(|n| (n % 251) as u8 ^ salt).collect::<Vec<u8>>());
        let files = [0, 1].map(|n| {
            write_all_at::<MemVfs>(&vfs.create(&n.to_string()).unwrap(), &contents[n], 0).unwrap();
            SegmentReader::new(cache.hold(n.to_string()), n as u64 + 1, None)
        });
        let bytes_read = Arc::new(AtomicU64::new(0));
        let seen = bytes_read.clone();
        vfs.set_faults(Some(Arc::new(move |call| {
            if call.kind == CallKind::Read {
                seen.fetch_add(call.bytes as u64, Ordering::Relaxed);
            }
            None
        })));
        let mut block = Block::default();
        for &Step { file, offset, len, read } in steps {
            let at = usize::try_from(offset).unwrap();
            let got = block.get(&files[file], offset, len, more).unwrap();
            assert_eq!(got, &contents[file][at..at + len], "{len} bytes at {offset} of {file}");
            assert_eq!(bytes_read.swap(0, Ordering::Relaxed), read, "{len} bytes at {offset} of {file}");
        }
    }

    #[test]
    fn only_a_sequential_request_reads_ahead() {
        const END: u64 = 1_110 + PAGE;
        const LATE: u64 = END + 1 + GAP;
        let steps = [
            step(1_000, 100, 100),
            step(1_000, 100, 0),
            step(1_050, 60, 60),
            step(1_110, 10, PAGE),
            step(END - 10, 10, 0),
            step(END - 9, 10, 10),
            step(LATE, 1, 1),
            step(LATE + GAP, 1, BLOCK),
            step(10, 5, 5),
            step(5, 5, 5),
            Step { file: 1, ..step(5, 5, 5) },
            Step { file: 1, ..step(10, 5, PAGE) },
        ];
        check(u64::MAX, &steps);
    }

    #[test]
    fn the_read_ahead_grows_to_a_block_and_starts_again_after_a_jump() {
        let steps = [
            step(0, 1_000, 1_000),
            step(1_000, 1_000, 8_000),
            step(2_000, 7_000, 0),
            step(9_000, 1_000, BLOCK),
            step(200_000, 100, 100),
            step(200_100, 100, PAGE),
        ];
        check(u64::MAX, &steps);
    }

    #[test]
    fn the_read_ahead_covers_only_the_requests_that_remain() {
        check(0, &[step(0, 100, 100), step(100, 100, 100)]);
        check(3, &[step(0, 100, 100), step(100, 100, 400)]);
        check(3, &[step(0, 100, 100), step(PAGE, 100, 100 + 3 * PAGE)]);
    }
}
