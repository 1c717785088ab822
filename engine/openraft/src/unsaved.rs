//! Keeps a snapshot in memory if it could not be stored.
//!
//! openraft stops at that error and drops the state machine. If the store is corrupt, the snapshot may then be the last copy.
//! The supervisor releases it once it has verified the store, and otherwise stores it when there is space.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall::GroupId;
use seawall::vfs::Vfs;

use crate::group::{Group, Id, MIN_SNAPSHOT_SPACE, io_error};
use crate::store_state::StoreState;

/// A streamed snapshot may be larger than the memory, so only one up to this size is copied.
const MAX_STREAMED_BYTES: u64 = 128 << 20;

struct Unsaved {
    last: Id,
    meta: Vec<u8>,
    content: Vec<u8>,
}

/// Has a slot for each snapshot group whose supervisor is running.
#[derive(Default)]
pub(crate) struct Slots(Mutex<BTreeMap<GroupId, Option<Arc<Unsaved>>>>);

impl Slots {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Option<Arc<Unsaved>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a group's slot when it is dropped.
pub(crate) struct SlotGuard<'a, V: Vfs>(&'a Group<V>);

impl<V: Vfs> Drop for SlotGuard<'_, V> {
    fn drop(&mut self) {
        StoreState::of(&self.0.engine).unsaved.lock().remove(&self.0.snapshot_group());
    }
}

/// Writes to the disk and to memory, and fails only when neither can take more.
struct Tee<'a> {
    disk: io::Result<&'a mut dyn Write>,
    copy: Option<Vec<u8>>,
}

impl Write for Tee<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.copy.take_if(|copy| (copy.len() + bytes.len()) as u64 > MAX_STREAMED_BYTES);
        if let Ok(disk) = &mut self.disk
            && let Err(error) = disk.write_all(bytes)
        {
            self.disk = Err(error);
        }
        match (&mut self.copy, &self.disk) {
            (Some(copy), _) => copy.extend_from_slice(bytes),
            (None, Ok(_)) => {}
            (None, Err(error)) => return Err(error.kind().into()),
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<V: Vfs> Group<V> {
    pub(crate) fn keep_unsaved_snapshots(&self) -> SlotGuard<'_, V> {
        StoreState::of(&self.engine).unsaved.lock().insert(self.snapshot_group(), None);
        SlotGuard(self)
    }

    fn has_slot(&self) -> bool {
        StoreState::of(&self.engine).unsaved.lock().contains_key(&self.snapshot_group())
    }

    fn set_unsaved(&self, snapshot: Option<Unsaved>) {
        if let Some(slot) = StoreState::of(&self.engine).unsaved.lock().get_mut(&self.snapshot_group()) {
            *slot = snapshot.map(Arc::new);
        }
    }

    /// Like [`Self::save_snapshot_bytes`].
    pub(crate) fn save_or_keep(&self, last: Option<Id>, meta: &[u8], content: &[u8]) -> io::Result<bool> {
        let saved = self.save_snapshot_bytes(last, meta, content);
        let kept = last.filter(|_| saved.is_err() && self.has_slot());
        self.set_unsaved(kept.map(|last| Unsaved { last, meta: meta.into(), content: content.into() }));
        saved
    }

    /// Like [`Self::save_snapshot`].
    pub(crate) fn stream_or_keep(
        &self,
        last: Option<Id>,
        meta: &[u8],
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<bool> {
        // With more space, a snapshot that does not fit is too large for a copy.
        let may_not_fit = || self.engine.space().is_ok_and(|it| it.available_bytes < 2 * MAX_STREAMED_BYTES);
        if !self.has_slot() || (self.lost().is_empty() && !may_not_fit()) {
            return self.save_snapshot(last, meta, write).inspect(|_| self.set_unsaved(None));
        }
        let mut write = Some(write);
        let mut content = None;
        let mut write_once = |disk: io::Result<&mut dyn Write>| {
            let Some(write) = write.take() else { return disk.map(drop) };
            let mut tee = Tee { disk, copy: Some(Vec::new()) };
            let written = write(&mut tee);
            content = tee.copy.filter(|_| written.is_ok());
            tee.disk.and(written)
        };
        let saved = self.save_snapshot(last, meta, |out| write_once(Ok(out)));
        // The error may have come before the application has written anything.
        let saved = saved.or_else(|error| write_once(Err(error)).map(|()| false));
        let kept = last.zip(content).filter(|_| saved.is_err());
        self.set_unsaved(kept.map(|(last, content)| Unsaved { last, meta: meta.into(), content }));
        saved
    }

    /// A leader's snapshot that does not end in this log is left out, because only Raft can install that.
    fn unsaved(&self) -> Option<Arc<Unsaved>> {
        let unsaved = StoreState::of(&self.engine).unsaved.lock().get(&self.snapshot_group())?.clone()?;
        let stored = self.id_at(unsaved.last.stored().index).ok().or_else(|| self.state().ok()?.0);
        (stored == Some(unsaved.last)).then_some(unsaved)
    }

    /// The last entry of the snapshot that is only in memory.
    pub(crate) fn unsaved_last(&self) -> Option<Id> {
        self.unsaved().map(|unsaved| unsaved.last)
    }

    pub(crate) fn release_unsaved(&self) {
        self.set_unsaved(None);
    }

    /// Stores that snapshot, and releases it if it reads back intact.
    pub(crate) fn store_unsaved(&self) -> io::Result<()> {
        let Some(unsaved) = self.unsaved() else { return Ok(()) };
        let needed = unsaved.content.len() as u64 + MIN_SNAPSHOT_SPACE;
        if self.engine.space().map_err(io_error)?.available_bytes < needed {
            return Err(io::Error::new(io::ErrorKind::StorageFull, format!("it needs {needed} free bytes")));
        }
        self.save_snapshot_bytes(Some(unsaved.last), &unsaved.meta, &unsaved.content)?;
        if self.replica.damaged_chunks().map_err(io_error)?.is_empty() && self.is_snapshot_intact() {
            self.release_unsaved();
        }
        Ok(())
    }
}
