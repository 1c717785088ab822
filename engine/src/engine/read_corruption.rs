//! Corruption that a read finds in an open store.
//!
//! A finding blocks its group at once, and is written to the audit log so that the next open checks the same place. It
//! is recorded only if the group still refers to the bytes that were read.

use seawall_format::snapshot::FileName;

use super::Shared;
use crate::audit_log::{Act, Event};
use crate::error::Result;
use crate::report::Lost;
use crate::snapshot::SnapshotFault;
use crate::sync::lock;
use crate::types::{Digest, GroupId, Index, Term};
use crate::vfs::Vfs;

impl<V: Vfs> Shared<V> {
    /// Records a corrupt entry. Returns the loss unless it was known, or the entry is gone by now.
    pub(super) fn found_corrupt_entry(
        &self,
        group: GroupId,
        index: Index,
        term: Term,
    ) -> Result<Option<Lost>> {
        let lost = Lost::Entries { group, from: index, to: index, term: Some(term) };
        let segment = self.queue.update_losses(|losses, groups, durable| {
            let is_written = groups.get(group).is_some_and(|g| {
                (g.state.first()..=g.state.last.index).contains(&index) && g.pending(index, durable).is_none()
            });
            let (segment, at) = self.segments.catalog().locate(group, index)?;
            let is_new = is_written && at.name().id.term == term && !losses.holds_entry(group, index);
            is_new.then(|| losses.add(lost.clone())).map(|()| segment)
        });
        let Some(segment) = segment else { return Ok(None) };
        tracing::error!(group = group.0, index = index.0, "an entry is corrupt");
        self.audit(Event { group, index, ..Event::new(Act::Found, &segment.path, 0..0) })?;
        Ok(Some(lost))
    }

    /// Records a corrupt or missing file of the snapshot with this digest.
    pub(super) fn found_corrupt_snapshot(&self, group: GroupId, digest: Digest, fault: &SnapshotFault) {
        let Some(name) = fault.corrupt_file().filter(|_| self.process.is_this()) else { return };
        let is_new_chunk = matches!(name, FileName::Chunk(hash) if lock(&self.suspect_chunks).insert(hash));
        let is_current = self.queue.update_losses(|losses, groups, _| {
            let pointer = groups.get(group).and_then(|g| g.state.snapshot);
            let Some((_, pointer)) = pointer.filter(|(_, pointer)| pointer.digest == digest) else {
                return false;
            };
            let lost = Lost::SnapshotPointer { group, index: pointer.id.index };
            if !losses.all().contains(&lost) {
                tracing::error!(group = group.0, %fault, "a snapshot is corrupt");
                losses.add(lost);
            }
            true
        });
        if is_current && is_new_chunk {
            // The reader returns the fault either way. An I/O error has poisoned the handle.
            let _ = self.audit(Event { group, ..Event::new(Act::Found, fault.file(), 0..0) });
        }
    }

    /// Writes a finding to the audit log, unless the handle may no longer write.
    fn audit(&self, event: Event) -> Result<()> {
        let _open = self.store_lock.guard_metadata();
        if self.check_writable().is_err() {
            return Ok(());
        }
        self.audit_log.note(event).inspect_err(|e| self.poison_on(e))
    }
}
