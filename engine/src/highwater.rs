//! The high-water file: how far the store had come when it last opened, rotated or closed.
//!
//! I own the file `HIGHWATER`. (H1) What it names was durable before it was written, so a store that
//! shows less has lost something, even if all that it shows is whole: a file was rolled back, or the
//! newest one is gone. (H2) It has two slots 4 KiB apart, written and synced one after the other; the
//! higher that holds counts, so neither a crash nor one fault takes both. I do not know what a segment
//! holds, nor what to make of a gap (see recovery). (H3) Its position is a mark like those in frames.
//!
//! A file that was lost or cut short needs new blocks. On a full disk it stays behind, which is safe: it may always
//! show less than the log. Each later raise tries again.

use std::io;

use seawall_format::highwater::{FILE_LEN, SECOND_SLOT, SlotBytes};
pub(crate) use seawall_format::highwater::{HighWater, NAME};
use seawall_format::layout::Field;

use crate::error::{Error, Result};
use crate::sync::{Mutex, lock};
use crate::vfs::{Access, File, Vfs, is_full, read_checked, read_exact_at, write_all_at};

/// Reads the file; `None` if it is missing or neither slot holds.
pub fn read<V: Vfs>(vfs: &V, store: &[u8; 16]) -> Result<Option<HighWater>> {
    look(vfs, store, &mut Vec::new())
}

/// As [`read`], and notes where bytes were wrong when they were first read.
pub(crate) fn look<V: Vfs>(vfs: &V, store: &[u8; 16], misread: &mut Vec<u64>) -> Result<Option<HighWater>> {
    let file = match vfs.open(NAME, Access::Read) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(Error::io("open", NAME))?,
    };
    let mut slot = |at| {
        read_checked(&file, at..at + SlotBytes::LEN as u64, misread, Option::is_some, || {
            let mut raw = [0; SlotBytes::LEN];
            match read_exact_at(&file, &mut raw, at) {
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
                Err(e) => Err(Error::io("read", NAME)(e)),
                Ok(()) => Ok(HighWater::decode(&raw, store)),
            }
        })
    };
    Ok(slot(0)?.max(slot(SECOND_SLOT)?))
}

/// The open file. Raised by whoever knows of more, in any order; it never goes back.
pub(crate) struct HighWaterFile<V: Vfs> {
    /// `None` if there was no space to create it.
    file: Option<V::File>,
    store: [u8; 16],
    reached: Mutex<HighWater>,
}

impl<V: Vfs> HighWaterFile<V> {
    /// Makes the file with both slots; durable on return but for its name.
    pub(crate) fn create(vfs: &V, store: &[u8; 16], high: &HighWater) -> io::Result<Self> {
        let file = vfs.create(NAME)?;
        file.set_len(FILE_LEN)?;
        let file = Self { file: Some(file), store: *store, reached: Mutex::default() };
        file.raise(high)?;
        if file.is_incomplete() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(file) }
    }

    /// Opens the file for writing; makes it again, durably, if it is missing. The next raise writes it
    /// whatever it holds.
    pub(crate) fn open_or_create(vfs: &V, store: &[u8; 16], high: &HighWater) -> io::Result<Self> {
        let open = || match vfs.open(NAME, Access::ReadWrite) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.map(Some),
        };
        let with = |file| Self { file, store: *store, reached: Mutex::default() };
        if let Some(file) = open()? {
            return Ok(with(Some(file)));
        }
        let file = match Self::create(vfs, store, high) {
            Err(e) if is_full(&e) => with(open()?),
            created => created?,
        };
        vfs.sync_dir("")?;
        Ok(file)
    }

    /// Whether no raise has written both slots yet. After a raise, that means the disk was full.
    pub(crate) fn is_incomplete(&self) -> bool {
        *lock(&self.reached) == HighWater::default()
    }

    /// Writes one slot and syncs it, then the other, unless as much is written there already. What `high`
    /// names must be durable. The log and its evidence are raised apart: who knows of more of the one may
    /// know of less of the other.
    pub(crate) fn raise(&self, high: &HighWater) -> io::Result<()> {
        let mut reached = lock(&self.reached);
        let evidence = high.evidence.max(reached.evidence);
        let high = HighWater { evidence, ..*high.max(&*reached) };
        if high == *reached {
            return Ok(());
        }
        assert!(high > *reached, "what is written down never goes back");
        let raw = high.encode(&self.store);
        assert_eq!(HighWater::decode(&raw, &self.store), Some(high), "a reader takes what is written");
        let Some(file) = &self.file else { return Ok(()) };
        for at in [0, SECOND_SLOT] {
            match write_all_at::<V>(file, &raw, at) {
                // Once both slots were written they have their blocks.
                Err(e) if is_full(&e) && *reached == HighWater::default() => return Ok(()),
                written => written?,
            }
            file.sync_data()?;
        }
        *reached = high;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, Position, SegmentId};
    use crate::vfs::mem::MemVfs;

    #[test]
    fn neither_the_log_nor_its_evidence_goes_back() {
        let store = b"high-water store";
        let high = |position, evidence| HighWater {
            epoch: Epoch(2),
            segment: SegmentId(7),
            position: Position(position),
            evidence,
        };
        let vfs = MemVfs::new();
        let file = HighWaterFile::create(&vfs, store, &high(100, 3)).unwrap();
        for (raised, reached) in
            [(high(200, 2), high(200, 3)), (high(150, 4), high(200, 4)), (high(1, 1), high(200, 4))]
        {
            file.raise(&raised).unwrap();
            assert_eq!(read(&vfs, store).unwrap(), Some(reached));
        }
    }
}
