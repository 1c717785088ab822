//! A read-ahead buffer over a segment, which can read a range again to rule out a transient fault.

use std::collections::BTreeSet;
use std::io;

use seawall_format::legacy::Checksums;
use seawall_format::record::Item;
use seawall_format::segment::EntryRef;
use seawall_format::types::Position;

use crate::vfs::File;
use crate::vfs::bad_sectors::read_noting_bad;

/// Bytes read at once.
const WINDOW: usize = 1 << 20;

/// This many differing re-reads at one offset are an error. A single bad read causes at most two.
const LOOKS: usize = 3;

/// Is called with the place and the stored bytes of each entry in an accepted frame, whether or not they are corrupt.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(EntryRef, &[u8]);

/// A read-ahead view of a file.
pub struct Window<'a> {
    pub(crate) file: &'a dyn File,
    len: u64,
    start: u64,
    bytes: Vec<u8>,
    pub(crate) checksums: Checksums,
    /// Offsets at which a re-read returned different bytes.
    pub(crate) misread: Vec<u64>,
    /// Offsets of the sectors that could not be read.
    pub(crate) bad_sectors: BTreeSet<u64>,
    /// Lets the caller of a scan inspect entries without reading them again.
    pub(crate) visitor: Option<Visitor<'a>>,
    /// Record headers from the high-water file, with the last one's position, for a scan that ends in a gap.
    pub(crate) recent: Option<&'a (Position, Vec<Item>)>,
}

impl<'a> Window<'a> {
    /// A view of the whole file.
    pub fn new(file: &'a dyn File) -> io::Result<Self> {
        Self::up_to(file, u64::MAX)
    }

    /// A view of at most the first `most` bytes of the file.
    pub fn up_to(file: &'a dyn File, most: u64) -> io::Result<Self> {
        let (len, checksums) = (file.len()?.min(most), Checksums::Current);
        Ok(Self {
            file,
            len,
            start: 0,
            bytes: Vec::new(),
            checksums,
            misread: Vec::new(),
            bad_sectors: BTreeSet::new(),
            visitor: None,
            recent: None,
        })
    }

    /// Sets the payload checksums that the segment may contain.
    pub(crate) fn accepting(self, checksums: Checksums) -> Self {
        Self { checksums, ..self }
    }

    /// The length of the view.
    #[must_use]
    pub fn file_len(&self) -> u64 {
        self.len
    }

    /// Up to `len` bytes at `offset`; fewer only at the end of the file.
    pub fn get(&mut self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let len = len.min(usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX));
        let end = offset + len as u64;
        if offset < self.start || end > self.start + self.bytes.len() as u64 {
            let want = usize::try_from(self.len - offset.min(self.len)).unwrap_or(usize::MAX);
            crate::vfs::resize_for_read(&mut self.bytes, want.min(WINDOW.max(len)));
            self.start = offset;
            let mut note = |sector| _ = self.bad_sectors.insert(sector);
            if let Err(e) = read_noting_bad(self.file, &mut self.bytes, offset, &mut note) {
                self.bytes.clear();
                return Err(e);
            }
        }
        let from = usize::try_from(offset - self.start).expect("within the window");
        Ok(&self.bytes[from..from + len])
    }

    /// Re-reads a range past the page cache, and returns whether the bytes differ. If they do, the buffer is
    /// dropped. A disk can return wrong bytes once, so callers check this before they report corruption.
    ///
    /// # Errors
    /// If the reads keep differing.
    pub(crate) fn was_misread(&mut self, offset: u64, len: usize) -> io::Result<bool> {
        let before = self.get(offset, len)?.to_vec();
        self.file.forget(offset, len as u64);
        let mut now = vec![0; before.len()];
        crate::vfs::read_or_fill(self.file, &mut now, offset)?;
        if now == before {
            return Ok(false);
        }
        // The rest of the read-ahead buffer may be wrong too.
        self.file.forget(offset, self.bytes.len() as u64);
        self.bytes.clear();
        self.misread.push(offset);
        if self.misread.iter().filter(|place| **place == offset).count() < LOOKS {
            return Ok(true);
        }
        Err(io::Error::new(io::ErrorKind::ResourceBusy, "the disk returns different bytes on each read"))
    }
}
