//! Corruption that a read finds in an open store.
//!
//! A finding blocks its group at once, and is written to the audit log so that the next open checks the same place. It
//! is recorded only if the group still refers to the bytes that were read.

use seawall_format::snapshot::FileName;

use super::Shared;
use crate::error::Result;
use crate::evidence::{Act, Event};
use crate::report::Lost;
use crate::snapshot::SnapshotFault;
use crate::sync::lock;
use crate::types::{Digest, GroupId, Index, Term};
use crate::vfs::Vfs;

impl<V: Vfs> Shared<V> {
    /// Records a corrupt entry. Returns the loss unless it was known, or the entry is gone by now.
    pub(crate) fn found_corrupt_entry(
        &self,
        group: GroupId,
        index: Index,
        term: Term,
    ) -> Result<Option<Lost>> {
        let mut front = self.front();
        let is_written = front.groups.get(group).is_some_and(|line| {
            (line.state.first()..=line.state.last.index).contains(&index)
                && line.pending(index, front.durable).is_none()
        });
        let found = self.segments.catalog().locate(group, index);
        let Some((reader, _)) = found.filter(|(_, at)| is_written && at.name().id.term == term) else {
            return Ok(None);
        };
        if front.blocked.iter().any(|lost| lost.holds_entry(group, index)) {
            return Ok(None);
        }
        let lost = Lost::Entries { group, from: index, to: index, term: Some(term) };
        add(&mut front.blocked, lost.clone());
        drop(front);
        tracing::error!(group = group.0, index = index.0, "an entry is corrupt");
        self.audit(Event { group, index, ..Event::new(Act::Found, &reader.path, 0..0) })?;
        Ok(Some(lost))
    }

    /// Records a corrupt or missing file of the snapshot with this digest.
    pub(crate) fn found_corrupt_snapshot(&self, group: GroupId, digest: Digest, fault: &SnapshotFault) {
        let Some(name) = fault.corrupt_file().filter(|_| self.process.is_this()) else { return };
        let is_new_chunk = matches!(name, FileName::Chunk(hash) if lock(&self.suspect_chunks).insert(hash));
        let mut front = self.front();
        let pointer = front.groups.get(group).and_then(|line| line.state.snapshot);
        let Some((_, pointer)) = pointer.filter(|(_, pointer)| pointer.digest == digest) else { return };
        let lost = Lost::SnapshotPointer { group, index: pointer.id.index };
        if !front.blocked.contains(&lost) {
            tracing::error!(group = group.0, %fault, "a snapshot is corrupt");
            front.blocked.push(lost);
        }
        drop(front);
        if is_new_chunk {
            // The reader returns the fault either way. An I/O error has poisoned the handle.
            let _ = self.audit(Event { group, ..Event::new(Act::Found, fault.file(), 0..0) });
        }
    }

    /// Writes a finding to the audit log, unless the handle may no longer write.
    fn audit(&self, event: Event) -> Result<()> {
        let _open = lock(&self.small_files);
        if self.check_writable().is_err() {
            return Ok(());
        }
        self.journal.note(event).inspect_err(|e| self.poison_on(e))
    }
}

/// Adds a lost entry, extending the last range if the entry follows it.
fn add(blocked: &mut Vec<Lost>, lost: Lost) {
    if let (Some(Lost::Entries { group, to, term, .. }), Lost::Entries { group: of, from, term: in_term, .. }) =
        (blocked.last_mut(), &lost)
        && (*group, to.next(), *term) == (*of, *from, *in_term)
    {
        *to = *from;
    } else {
        blocked.push(lost);
    }
}
