//! A sparse, copy-on-write device image with an incremental hash. A page of zeros is equivalent to a hole.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;

use crate::trace::sparse::{PAGE as BLOCK, each_piece, empty};
use crashcheck_core::image::{Content, PAGE, page_hash, page_term};

/// A device's bytes.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    content: Content,
    /// The sum of the pages' terms.
    sum: u128,
}

impl Disk {
    /// A device of zeros.
    #[must_use]
    pub fn zeros(size: u64) -> Self {
        Self { content: Content { len: size, ..Content::default() }, sum: 0 }
    }

    /// The bytes of a sparse file.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn read(file: &File) -> io::Result<Self> {
        let mut disk = Self::zeros(file.metadata()?.len());
        each_piece(file, &mut |at, bytes| {
            disk.write(at, bytes);
            Ok(())
        })?;
        Ok(disk)
    }

    /// The size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.content.len
    }

    /// A hash of the bytes.
    #[must_use]
    pub fn hash(&self) -> u128 {
        self.sum
    }

    /// The hash terms of the pages that overlap a range.
    fn sum_of(&self, range: &Range<u64>) -> u128 {
        let first = usize::try_from(range.start).expect("an offset fits in memory") / PAGE;
        let pages =
            self.content.pages.from(first).take_while(|(index, _)| ((index * PAGE) as u64) < range.end);
        pages.map(|(index, page)| page_term(index, page_hash(page.as_ref()))).fold(0, u128::wrapping_add)
    }

    /// Changes bytes of a range, and the sum with them.
    fn change(&mut self, range: &Range<u64>, change: impl FnOnce(&mut Content)) {
        let before = self.sum_of(range);
        change(&mut self.content);
        self.sum = self.sum.wrapping_sub(before).wrapping_add(self.sum_of(range));
    }

    /// The offsets of the blocks that hold data.
    pub fn blocks(&self) -> BTreeSet<u64> {
        self.content.pages.from(0).map(|(page, _)| (page * PAGE / BLOCK * BLOCK) as u64).collect()
    }

    /// The block at an offset, shortened at the end of the device.
    #[must_use]
    pub fn block(&self, at: u64) -> Vec<u8> {
        let mut bytes = vec![0; BLOCK];
        let len = self.content.read(at, &mut bytes);
        bytes.truncate(len);
        bytes
    }

    /// Writes bytes; what lies past the end is left out.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        let space = usize::try_from(self.size().saturating_sub(offset)).unwrap_or(usize::MAX);
        let data = &data[..data.len().min(space)];
        if !data.is_empty() {
            self.change(&(offset..offset + data.len() as u64), |content| content.write(offset, data));
        }
    }

    /// Zeros a range; what lies past the end is left out.
    pub fn zero(&mut self, offset: u64, len: u64) {
        let end = offset.saturating_add(len).min(self.size());
        let range = offset..end.max(offset);
        self.change(&range, |content| empty(content, range.clone()));
    }

    /// Writes the image to a file, replacing its contents.
    ///
    /// # Errors
    /// If it cannot be made or written.
    pub fn store_at(&self, path: &Path) -> anyhow::Result<File> {
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(false).open(path).context("an image")?;
        file.set_len(self.size())?;
        self.store(&file)?;
        Ok(file)
    }

    /// Makes a file of the same size hold these bytes, whatever it held before.
    ///
    /// # Errors
    /// If it cannot be read or written.
    pub fn store(&self, file: &File) -> io::Result<()> {
        let mut blocks = self.blocks();
        each_piece(file, &mut |from, bytes| {
            for (at, there) in (from..).step_by(BLOCK).zip(bytes.chunks(BLOCK)) {
                blocks.remove(&at);
                let wanted = self.block(at);
                if wanted != there {
                    file.write_all_at(&wanted, at)?;
                }
            }
            Ok(())
        })?;
        // The remaining blocks are holes in the file.
        blocks.iter().try_for_each(|at| file.write_all_at(&self.block(*at), *at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SIZE: u64 = 64 << 10;

    /// An untrusted log may contain such entries.
    #[test]
    fn a_write_past_the_end_is_ignored() {
        let mut disk = Disk::zeros(SIZE);
        disk.write(0, &[7; 100]);
        let before = disk.hash();
        for offset in [SIZE, SIZE + 4096, SIZE * 9, u64::MAX - 511] {
            disk.zero(offset, 512);
            disk.zero(offset, u64::MAX);
            disk.write(offset, &[1; 512]);
        }
        assert_eq!(disk.hash(), before);
    }

    proptest! {
        #[test]
        fn disks_with_equal_bytes_are_equal(writes in proptest::collection::vec((0..SIZE, 0..9000usize, 0..3u8, any::<bool>()), 0..20)) {
            let mut disk = Disk::zeros(SIZE);
            let mut plain = vec![0; SIZE as usize];
            for (offset, len, fill, zero) in writes {
                let end = (offset as usize + len).min(SIZE as usize);
                if zero {
                    disk.zero(offset, len as u64);
                    plain[offset as usize..end].fill(0);
                } else {
                    disk.write(offset, &vec![fill; len]);
                    plain[offset as usize..end].fill(fill);
                }
            }
            let mut all = vec![0; SIZE as usize];
            disk.blocks().iter().for_each(|at| all[*at as usize..][..BLOCK].copy_from_slice(&disk.block(*at)));
            prop_assert_eq!(&all, &plain);
            let mut again = Disk::zeros(SIZE);
            again.write(0, &plain);
            prop_assert_eq!(again.hash(), disk.hash());
            prop_assert_eq!(disk.hash(), disk.sum_of(&(0..SIZE)));

            let file = tempfile::tempfile().unwrap();
            file.set_len(SIZE).unwrap();
            file.write_all_at(&[9; 5000], 3 * BLOCK as u64).unwrap();
            disk.store(&file).unwrap();
            let read = Disk::read(&file).unwrap();
            prop_assert_eq!(read.hash(), disk.hash());
            let mut stored = vec![0; SIZE as usize];
            file.read_exact_at(&mut stored, 0).unwrap();
            prop_assert_eq!(stored, plain);
        }
    }
}
