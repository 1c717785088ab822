//! The unreadable sectors of one simulated file, as a program sees them through Linux's page cache.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

pub(super) const SECTOR: u64 = 4096;
/// Windows calls it `ERROR_IO_DEVICE`.
const EIO: i32 = if cfg!(windows) { 1117 } else { 5 };

/// The offsets of the sectors.
#[derive(Clone, Debug, Default)]
pub(super) struct BadSectors(BTreeSet<u64>);

impl BadSectors {
    pub(super) fn add(&mut self, offset: u64) {
        self.0.insert(offset / SECTOR * SECTOR);
    }

    pub(super) fn offsets(&self) -> impl Iterator<Item = u64> + '_ {
        self.0.iter().copied()
    }

    fn touched_by(&self, bytes: Range<u64>) -> impl Iterator<Item = u64> + '_ {
        self.0.range(bytes.start / SECTOR * SECTOR..bytes.end).copied()
    }

    /// How many of `len` bytes a read returns. It stops before a bad sector, and fails if it starts in one.
    pub(super) fn readable(&self, offset: u64, len: usize) -> io::Result<usize> {
        match self.touched_by(offset..offset.saturating_add(len as u64)).next() {
            None => Ok(len),
            Some(bad) if bad > offset => Ok((bad - offset) as usize),
            Some(_) => Err(io::Error::from_raw_os_error(EIO)),
        }
    }

    /// Remaps the sectors that a write covers. Fails if the rest of one would have to be read.
    pub(super) fn write(&mut self, bytes: Range<u64>, file_len: u64) -> io::Result<()> {
        if self
            .touched_by(bytes.clone())
            .any(|bad| bad < bytes.start || bytes.end < file_len.min(bad + SECTOR))
        {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        self.0.retain(|bad| !bytes.contains(bad));
        Ok(())
    }

    pub(super) fn truncate(&mut self, len: u64) {
        self.0.retain(|bad| *bad < len);
    }
}
