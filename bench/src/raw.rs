//! The raw baseline: `pwrite` and `fdatasync` into a zero-filled file, without framing, checksums or an index.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};

use crc32fast::Hasher;

use crate::lock;
use crate::subject::{Item, Subject};

/// The size of the file; writes start again at its beginning when it is full.
const FILE_BYTES: usize = 64 << 20;
/// An entry of this size that is alone in its batch is written without a copy, and joins no other batch.
const LARGE_BYTES: usize = 64 << 10;

/// A shared file with a minimal group commit. The first writer to join a batch is its leader: it waits for a free
/// sync slot, writes and syncs the batch, and wakes the other writers, which read the outcome without locking.
pub struct Raw {
    file: File,
    /// The offset at which writes wrap around.
    end: usize,
    /// Syncs that may run at once.
    most: usize,
    /// If set, each entry is prefixed with its length and checksum.
    crc: Option<Hasher>,
    state: Mutex<State>,
    freed: Condvar,
}

/// Bytes to write together, and the outcome that their writers wait for.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    outcome: Arc<OnceLock<Result<(), String>>>,
}

#[derive(Default)]
struct State {
    forming: Batch,
    running: usize,
    offset: usize,
}

impl Raw {
    /// A new file in a directory, for up to `most` syncs at once.
    pub fn new(dir: &Path, most: usize) -> anyhow::Result<Self> {
        let mut file = tempfile::tempfile_in(dir)?;
        let zeros = vec![0; 1 << 20];
        for _ in 0..FILE_BYTES / zeros.len() {
            file.write_all(&zeros)?;
        }
        file.sync_all()?;
        Ok(Self { file, end: FILE_BYTES, most, crc: None, state: Mutex::default(), freed: Condvar::new() })
    }

    /// A baseline that appends to an empty file, like a log without preallocation.
    pub fn growing(dir: &Path) -> anyhow::Result<Self> {
        let file = tempfile::tempfile_in(dir)?;
        Ok(Self { file, end: usize::MAX, most: 1, crc: None, state: Mutex::default(), freed: Condvar::new() })
    }

    /// Adds a length and a CRC-32 to each entry.
    #[must_use]
    pub fn with_checksums(self) -> Self {
        Self { crc: Some(Hasher::new()), ..self }
    }

    /// Takes the next `len` bytes of the file, and returns their offset.
    fn place(&self, state: &mut State, len: usize) -> u64 {
        if state.offset + len > self.end {
            state.offset = 0;
        }
        state.offset += len;
        (state.offset - len) as u64
    }

    /// Waits for a free sync slot, writes the pending batch and publishes its outcome.
    fn lead(&self, mut state: MutexGuard<'_, State>) {
        while state.running == self.most {
            state = self.freed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        let Batch { bytes, outcome } = std::mem::take(&mut state.forming);
        let offset = self.place(&mut state, bytes.len());
        state.running += 1;
        drop(state);
        let result = self.file.write_all_at(&bytes, offset).and_then(|()| self.file.sync_data());
        lock(&self.state).running -= 1;
        self.freed.notify_one();
        outcome.set(result.map_err(|e| e.to_string())).expect("one caller leads a batch");
    }
}

impl Subject for Raw {
    fn append_unsynced(&self, Item { data, .. }: Item) -> anyhow::Result<()> {
        let offset = self.place(&mut lock(&self.state), data.len());
        Ok(self.file.write_all_at(&data, offset)?)
    }

    fn sync(&self) -> anyhow::Result<()> {
        Ok(self.file.sync_data()?)
    }

    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        if let ([item], None) = (items, &self.crc)
            && item.data.len() >= LARGE_BYTES
        {
            return self.append_unsynced(item.clone()).and_then(|()| self.sync());
        }
        let mut state = lock(&self.state);
        let leads = state.forming.bytes.is_empty();
        let bytes = &mut state.forming.bytes;
        for Item { data, .. } in items {
            if let Some(mut crc) = self.crc.clone() {
                crc.update(data);
                bytes.extend_from_slice(
                    &((data.len() as u64) << 32 | u64::from(crc.finalize())).to_le_bytes(),
                );
            }
            bytes.extend_from_slice(data);
        }
        let outcome = state.forming.outcome.clone();
        if leads {
            self.lead(state);
        } else {
            drop(state);
        }
        outcome.wait().clone().map_err(anyhow::Error::msg)
    }
}
