//! Prefetches scattered entries that are not in the page cache, so that the disk reads them in parallel.
//!
//! One group's entries lie between those of the others, where the kernel's read-ahead does not find them. A reader that has
//! more to read asks the page cache alone first, which costs no extra call. Only after a miss does it announce the entries
//! that follow. Hints never change what a read returns, so an error here is left for the read itself.

use std::ops::Range;

use super::SegmentReader;
use super::buffers::{Block, ReadBuffers};
use crate::state::index::Location;
use crate::types::error::Result;
use crate::vfs::{File, PAGE, resize_for_read};

/// The most entries and bytes that are announced at a time.
const MAX_ENTRIES: usize = 1024;
const MAX_BYTES: u64 = 8 << 20;
/// Linux reads no more than the device's read-ahead size for one hint, and this is the usual one.
const HINT_BYTES: usize = 128 << 10;

/// What a reader knows about the page cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Prefetch {
    /// The reader wants too little, or the file system cannot tell a miss.
    #[default]
    Off,
    Watching,
    /// A read has waited for the disk.
    Due,
    /// This many of the next reads were announced. They take no more than their entry, since the rest is not cached.
    Announced(usize),
}

impl Prefetch {
    /// The state with this many announced reads to go.
    pub(super) fn with_announced(count: usize) -> Self {
        if count == 0 { Self::Watching } else { Self::Announced(count) }
    }
}

impl Block {
    /// Reads a range, and notes whether that has waited for the disk.
    pub(super) fn read_watching(&mut self, of: &SegmentReader, offset: u64, len: usize) -> Result<()> {
        let file = of.file()?;
        resize_for_read(&mut self.bytes, len);
        if !file.read_cached(&mut self.bytes, offset) {
            of.fill(&file, offset, &mut self.bytes)?;
            // The bytes are cached now, so a second miss means that the file system always reports one.
            self.prefetch = if file.read_cached(&mut [0], offset) { Prefetch::Due } else { Prefetch::Off };
        }
        Ok(())
    }
}

impl ReadBuffers {
    /// Makes reads look out for misses. The caller must then act on [`Self::is_prefetch_due`] after each.
    pub(crate) fn watch_for_misses(&mut self) {
        self.data.prefetch = Prefetch::Watching;
    }

    #[inline]
    pub(crate) fn is_prefetch_due(&self) -> bool {
        self.data.prefetch == Prefetch::Due
    }

    /// Announces the first of the entries that the caller will read next, about `max_bytes` at most.
    #[cold]
    pub(crate) fn prefetch<'r>(
        &mut self,
        upcoming: impl Iterator<Item = (&'r SegmentReader, Location)>,
        max_bytes: u64,
    ) {
        let mut extents: Vec<(&SegmentReader, Range<u64>)> = Vec::new();
        let mut left = max_bytes.min(MAX_BYTES);
        let mut count = 0;
        for (reader, location) in upcoming.take(MAX_ENTRIES) {
            let place = match location {
                Location::Active(_, at) => Ok(at),
                Location::Sealed(name, _, n) => reader.table_ahead(&name, n, self),
            };
            let Some(at) = place.ok().filter(|at| u64::from(at.len) <= left) else { break };
            let start = u64::from(at.offset);
            match extents.last_mut() {
                Some((last, bytes))
                    if std::ptr::eq(*last, reader) && (bytes.end..bytes.end + PAGE).contains(&start) =>
                {
                    bytes.end = at.end();
                }
                _ => extents.push((reader, start..at.end())),
            }
            left -= u64::from(at.len);
            count += 1;
        }
        for (reader, bytes) in extents {
            let Ok(file) = reader.file() else { break };
            for start in bytes.clone().step_by(HINT_BYTES) {
                file.begin_read(start, (bytes.end - start).min(HINT_BYTES as u64));
            }
        }
        self.data.prefetch = Prefetch::with_announced(count);
    }
}
