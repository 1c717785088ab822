//! A read-only mapping of a file that may be overwritten while it is mapped. No reference to its bytes is ever created.

use std::{fs, io};

use memmap2::{MmapOptions, MmapRaw, UncheckedAdvice};

use crate::vfs::Mapping;

pub(super) struct FileMapping(MmapRaw);

impl FileMapping {
    pub(super) fn of(file: &fs::File) -> io::Result<Self> {
        MmapOptions::new().map_raw_read_only(file).map(Self)
    }
}

impl Mapping for FileMapping {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    #[inline]
    fn copy_to(&self, buf: &mut [u8], offset: u64) -> bool {
        let fits = |start: &usize| start.checked_add(buf.len()).is_some_and(|end| end <= self.0.len());
        let Some(start) = usize::try_from(offset).ok().filter(fits) else { return false };
        // SAFETY: the range is inside the mapping, which `buf` cannot overlap. If the kernel changes the pages meanwhile,
        // the copy is a mix of old and new bytes, which the caller's checksum rejects.
        unsafe { self.0.as_ptr().add(start).copy_to_nonoverlapping(buf.as_mut_ptr(), buf.len()) };
        true
    }

    fn unpin(&self) {
        // SAFETY: the mapping is shared and read-only, so the next access finds the same bytes in the file.
        _ = unsafe { self.0.unchecked_advise(UncheckedAdvice::DontNeed) };
    }
}
