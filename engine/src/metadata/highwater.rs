//! Reads and updates `HIGHWATER`, which records how far the log had durably come.
//!
//! Only durable positions are recorded, so the file is a durable watermark like those in frames. A log that
//! ends before it has lost data, even if it looks intact: a file was rolled back, or the newest one is
//! missing. The two slots are written and synced in turn, the older one first, so neither a crash nor one fault destroys
//! both.
//!
//! A file that was lost or truncated needs new blocks. On a full disk it stays behind the log, which is safe,
//! and each later update tries again. A file that could not even be opened waits for [`HighWaterFile::reopen`].

use std::io;
use std::sync::OnceLock;

use seawall_format::highwater::{FILE_LEN, SECOND_SLOT, SlotBytes};
pub(crate) use seawall_format::highwater::{HighWater, NAME};
use seawall_format::history::{self, History};
use seawall_format::layout::Field;
use seawall_format::record::Item;
use seawall_format::timeline::Stamp;
use seawall_format::types::Position;

use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::vfs::bad_sectors::remap;
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, OutOfDescriptors, is_full, read_checked, read_or_fill};

/// Reads the file; `None` if it is missing or neither slot is valid.
pub(crate) fn read(vfs: &DynVfs, store: &[u8; 16]) -> Result<Option<HighWater>> {
    look(vfs, store, &mut Vec::new())
}

/// Like [`read`], and adds the offsets of transient misreads to `misread`.
pub(crate) fn look(vfs: &DynVfs, store: &[u8; 16], misread: &mut Vec<u64>) -> Result<Option<HighWater>> {
    let file = match vfs.open(NAME, Access::Read) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(Error::io("open", NAME))?,
    };
    let mut slot = |at| {
        read_checked(&file, at..at + SlotBytes::LEN as u64, misread, Option::is_some, || {
            let mut raw = [0; SlotBytes::LEN];
            match read_or_fill(&file, &mut raw, at) {
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
                Err(e) => Err(Error::io("read", NAME)(e)),
                Ok(()) => Ok(HighWater::decode(&raw, store)),
            }
        })
    };
    Ok(slot(0)?.max(slot(SECOND_SLOT)?))
}

/// What is stored after the slot in use.
#[derive(Default)]
pub(crate) struct Extras {
    /// The record headers of the log's last frames, which no later frame repeats, and the position of the last one.
    pub recent: Option<(Position, Vec<Item>)>,
    pub stamp: Stamp,
}

/// Reads what was stored with `high`.
pub(crate) fn extras(vfs: &DynVfs, store: &[u8; 16], high: &HighWater) -> Result<Extras> {
    let file = vfs.open(NAME, Access::Read).map_err(Error::io("open", NAME))?;
    let mut raw = vec![0; file.len().map_err(Error::io("stat", NAME))?.min(FILE_LEN) as usize];
    read_or_fill(&file, &mut raw, 0).map_err(Error::io("read", NAME))?;
    let slot = high.encode(store);
    let copies = || raw.chunks(SECOND_SLOT as usize).filter(|raw| raw.starts_with(&slot));
    let stamp = copies().find_map(history::stamp_after_slot).unwrap_or_default();
    Ok(Extras { recent: copies().find_map(history::after_slot), stamp })
}

/// The open file. Any thread may raise it, in any order, and it never moves back.
pub(crate) struct HighWaterFile {
    /// Unset while there is no space to create or repair it.
    file: OnceLock<DynFile>,
    store: [u8; 16],
    stamp: Stamp,
    /// What this handle has synced to each slot.
    reached: Mutex<[HighWater; 2]>,
}

/// The slots that a raise waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Slots {
    Both,
    /// Recovery needs only one. The other, which protects against its corruption, is left to [`HighWaterFile::complete`].
    One,
}

impl HighWaterFile {
    /// Creates and syncs the file. The caller syncs the directory.
    pub(crate) fn create(vfs: &DynVfs, store: &[u8; 16], high: &HighWater) -> io::Result<Self> {
        let file = Self {
            file: Self::create_blank(vfs)?.into(),
            store: *store,
            stamp: Stamp::default(),
            reached: Mutex::default(),
        };
        file.raise(high, &History::default(), Slots::Both)?;
        if file.is_incomplete() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(file) }
    }

    /// Opens the file for writing. The next raise always writes. A missing file is created without a valid slot, because
    /// what recovery has read may be only in the page cache. The caller syncs the directory.
    pub(crate) fn open_or_create(vfs: &DynVfs, store: &[u8; 16], stamp: Stamp) -> io::Result<Self> {
        let file = Self::open_if_space(vfs)?.map_or_else(OnceLock::new, OnceLock::from);
        Ok(Self { file, store: *store, stamp, reached: Mutex::default() })
    }

    /// Tries again to get the file, if the disk was too full at the open. The next raise then writes it. This may sync the
    /// directory, so an append must not call it.
    pub(crate) fn reopen(&self, vfs: &DynVfs) -> io::Result<()> {
        if self.file().is_some() {
            return Ok(());
        }
        let _excludes_other_attempts = lock(&self.reached);
        if self.file().is_some() {
            return Ok(());
        }
        let durable = |file| vfs.sync_dir("").map(|()| _ = self.file.set(file));
        match Self::open_if_space(vfs).and_then(|file| file.map_or(Ok(()), durable)) {
            // A close, or a round of maintenance, must not fail for a file that the store has been doing without.
            Err(e) if OutOfDescriptors::carried(&e).is_some() => Ok(()),
            reopened => reopened,
        }
    }

    fn open_if_space(vfs: &DynVfs) -> io::Result<Option<DynFile>> {
        Ok(match vfs.open(NAME, Access::ReadWrite) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => match Self::create_blank(vfs) {
                Err(e) if is_full(&e) => None,
                file => Some(file?),
            },
            file => {
                let file = file?;
                match remap(&file, 0..FILE_LEN) {
                    // With small blocks a bad sector may be partly a hole, which cannot be overwritten on a full disk.
                    Err(_) if vfs.available_space().is_ok_and(|free| free < FILE_LEN) => None,
                    remapped => remapped.map(|()| Some(file))?,
                }
            }
        })
    }

    fn create_blank(vfs: &DynVfs) -> io::Result<DynFile> {
        let file = vfs.create(NAME)?;
        file.set_len(FILE_LEN).map(|()| file)
    }

    /// Whether no raise has written both slots yet. After a raise, that means the disk was full.
    pub(crate) fn is_incomplete(&self) -> bool {
        lock(&self.reached).contains(&HighWater::default())
    }

    /// `None` while there is no space to create or repair it.
    pub(crate) fn file(&self) -> Option<&DynFile> {
        self.file.get()
    }

    /// The highest position that this handle has made durable.
    pub(crate) fn position(&self) -> Position {
        let reached = lock(&self.reached);
        reached[0].max(reached[1]).position
    }

    /// Writes the slot that a raise of [`Slots::One`] has left behind, if any.
    pub(crate) fn complete(&self) -> io::Result<()> {
        if self.is_incomplete() {
            Ok(())
        } else {
            self.raise(&HighWater::default(), &History::default(), Slots::Both)
        }
    }

    /// Writes and syncs each slot in turn, unless the file is already that far. `high` must be durable. The
    /// log position and the audit log's event number advance independently. `history` has the newest record headers.
    pub(crate) fn raise(&self, high: &HighWater, history: &History, slots: Slots) -> io::Result<()> {
        let mut reached = lock(&self.reached);
        let (newest, is_incomplete) = (reached[0].max(reached[1]), reached.contains(&HighWater::default()));
        let high = HighWater { evidence: high.evidence.max(newest.evidence), ..*high.max(&newest) };
        if *reached == [high; 2] {
            return Ok(());
        }
        assert!(high >= newest, "the high-water mark only increases");
        let raw = high.encode(&self.store);
        assert_eq!(
            HighWater::decode(&raw, &self.store),
            Some(high),
            "the encoded bytes pass the decoder's checks"
        );
        let with_headers = |history: &History| {
            let mut raw = raw.to_vec();
            history.append_with_stamp(&mut raw, self.stamp);
            raw
        };
        let whole = with_headers(history);
        let Some(file) = self.file() else { return Ok(()) };
        for slot in if reached[1] < reached[0] { [1, 0] } else { [0, 1] } {
            if reached[slot] == high {
                continue;
            }
            let write = |raw: &[u8]| write_all_at(file, raw, slot as u64 * SECOND_SLOT);
            // With small blocks the record headers may need a new one, and the slot can do without them.
            match write(&whole)
                .or_else(|e| if is_full(&e) { write(&with_headers(&History::default())) } else { Err(e) })
            {
                // A full disk is tolerated only until both slots have their blocks.
                Err(e) if is_full(&e) && is_incomplete => continue,
                written => written?,
            }
            file.sync_data()?;
            reached[slot] = high;
            if slots == Slots::One && !is_incomplete {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;
    use seawall_format::types::{Epoch, SegmentId};

    #[test]
    fn a_full_disk_costs_only_the_record_headers() {
        let (vfs, store, mut history) = (MemVfs::new(), b"high-water store", History::default());
        let high = |position| HighWater { position: Position(position), ..HighWater::default() };
        let file = HighWaterFile::create(&vfs.erased(), store, &high(1)).unwrap();
        vfs.set_capacity(Some(0));
        history.push(0, Position(2), &[1; 3000]);
        file.raise(&high(2), &history, Slots::Both).unwrap();
        assert_eq!(read(&vfs.erased(), store).unwrap(), Some(high(2)));
    }

    #[test]
    fn the_older_slot_is_overwritten_first_and_completed_later() {
        let (vfs, store) = (MemVfs::new(), b"high-water store");
        let high = |position| HighWater { position: Position(position), ..HighWater::default() };
        let positions = || {
            let raw = vfs.read(NAME).unwrap();
            [0, SECOND_SLOT as usize]
                .map(|at| HighWater::decode(raw[at..].first_chunk().unwrap(), store).unwrap().position.0)
        };
        let file = HighWaterFile::create(&vfs.erased(), store, &high(1)).unwrap();
        for (position, slots) in [(2, [2, 1]), (3, [2, 3]), (4, [4, 3])] {
            file.raise(&high(position), &History::default(), Slots::One).unwrap();
            assert_eq!(positions(), slots);
        }
        file.complete().unwrap();
        assert_eq!(positions(), [4, 4]);
    }

    #[test]
    fn the_log_position_and_audit_event_number_never_decrease() {
        let store = b"high-water store";
        let high = |position, evidence| HighWater {
            epoch: Epoch(2),
            segment: SegmentId(7),
            position: Position(position),
            evidence,
        };
        let vfs = MemVfs::new();
        let file = HighWaterFile::create(&vfs.erased(), store, &high(100, 3)).unwrap();
        for (raised, reached) in
            [(high(200, 2), high(200, 3)), (high(150, 4), high(200, 4)), (high(1, 1), high(200, 4))]
        {
            file.raise(&raised, &History::default(), Slots::Both).unwrap();
            assert_eq!(read(&vfs.erased(), store).unwrap(), Some(reached));
        }
    }
}
