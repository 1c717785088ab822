//! Corruption that a read, scrub, rewrite, repair or backup finds in an open store.
//!
//! A finding blocks its group at once, and is written to the audit log so that the next open checks the same place. It
//! is recorded only if the group still refers to the bytes that were read.

use std::sync::Arc;

use seawall_format::segment::parse_name;
use seawall_format::snapshot::FileName;
use seawall_format::types::{Digest, GroupId, Index, SegmentId};

use super::Shared;
use crate::metadata::audit_log::{Act, Event};
use crate::recovery::owned;
use crate::snapshot::SnapshotFault;
use crate::snapshot::reader::RawSnapshotReader;
use crate::sync::lock;
use crate::types::error::{Error, Observer, Result};
use crate::types::report::Lost;
use crate::vfs::Access;

impl Shared {
    /// Records a corrupt entry. Returns the loss unless it was known, or the entry is gone by now.
    pub(super) fn record_corrupt(&self, group: GroupId, index: Index) -> Result<Option<Lost>> {
        let Ok(term) = self.source(group, index).map(|source| source.name().0.term) else { return Ok(None) };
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

    /// Removes an entry that passed verification from the list of losses.
    pub(super) fn forget_lost_entry(&self, group: GroupId, index: Index) {
        self.queue.update_losses(|losses, _, _| {
            if losses.holds_entry(group, index) {
                losses.remove_entry(group, index);
                lock(&self.found_by_reads).remove(&(group, index));
            }
        });
    }

    /// Records a corrupt or missing file of the snapshot with this digest.
    pub(super) fn found_corrupt_snapshot(&self, group: GroupId, digest: Digest, fault: &SnapshotFault) {
        let Some(name) = fault.corrupt_file().filter(|_| self.process.is_this()) else { return };
        if let FileName::Chunk(hash) = name {
            lock(&self.suspect_chunks).insert(hash);
        }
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
        if is_current && matches!(name, FileName::Chunk(_)) && !self.audit_log.suspects(fault.file()) {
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
        // Above the stored watermark, the next open would take the corruption for a torn write. The high-water file also
        // records the event's number, which reveals an audit log that was rolled back.
        let is_active = parse_name(&event.text) == Some(self.segments.catalog().active);
        let needs_watermark = is_active || !self.audit_log.suspects(&event.text);
        let store = |()| if needs_watermark { self.background.store_durable_position() } else { Ok(()) };
        self.audit_log.note(event).and_then(store).inspect_err(|e| self.poison_on(e))
    }

    /// Stops carrying findings forward in the audit log once no group is blocked.
    pub(super) fn expire_findings(&self) {
        let _open = self.store_lock.guard_metadata();
        let is_healthy =
            || self.check_writable().is_ok() && self.queue.read(|state| state.losses.all().is_empty());
        if let Err(e) = self.audit_log.clear_findings_if(is_healthy) {
            self.poison_on(&e);
        }
    }

    /// Calls [`Shared::recheck`] for as long as the store is open.
    pub(crate) fn corruption_observer(self: &Arc<Self>) -> Observer {
        let shared = Arc::downgrade(self);
        Arc::new(move |error| drop(shared.upgrade().inspect(|shared| shared.recheck(error))))
    }

    /// Reads the data that an error calls corrupt, and records what is. The error alone is no proof: it may concern a copy,
    /// or a file that has been recycled since.
    #[cold]
    pub(crate) fn recheck(&self, error: &Error) {
        match error {
            Error::Damaged { file, .. } => {
                parse_name(file).into_iter().for_each(|id| self.recheck_segment(id))
            }
            Error::Snapshot { fault } => {
                drop(self.recheck_snapshot_files(|name| Some(name) == fault.corrupt_file()));
            }
            Error::Corrupt { report } => {
                for lost in &report.lost {
                    if let Lost::Entries { group, from, to, .. } = lost {
                        (from.0..=to.0).for_each(|index| self.recheck_entry(*group, Index(index)));
                    }
                }
                drop(self.recheck_snapshot_files(|_| false));
            }
            _ => {}
        }
    }

    fn recheck_segment(&self, id: SegmentId) {
        let runs = {
            let catalog = self.segments.catalog();
            catalog.index.runs_in(id, id == catalog.active)
        };
        for run in runs {
            (0..run.count).for_each(|n| self.recheck_entry(run.name.group, run.name.at(n).id.index));
        }
    }

    pub(super) fn recheck_entry(&self, group: GroupId, index: Index) {
        if let Err(Error::Damaged { .. }) = self.entry_unrecorded(group, index)
            && let Ok(Some(lost)) = self.record_corrupt(group, index)
        {
            lock(&self.found_by_reads).insert((group, index), lost);
        }
    }

    /// Reads every manifest, and each of its chunks that `suspects` selects or that is missing. Returns whether a current
    /// snapshot is corrupt, or the error of a file that could not be read.
    pub(crate) fn recheck_snapshot_files(&self, suspects: impl Fn(FileName) -> bool) -> Result<bool> {
        let (vfs, identity) = (&self.segments.vfs, &self.segments.shape.identity);
        let snapshots: Vec<_> =
            self.queue.read(|state| owned(state.groups.iter().map(|(id, g)| (*id, &g.state))).collect());
        let is_suspect = |name: FileName| suspects(name) || vfs.open(&name.path(), Access::Read).is_err();
        let mut is_corrupt = false;
        let mut unreadable = None;
        for (group, digest, index) in snapshots {
            let read = RawSnapshotReader::open(vfs, identity, digest).and_then(|reader| {
                let mut chunks =
                    reader.chunks().iter().filter(|chunk| is_suspect(FileName::Chunk(chunk.hash)));
                chunks.try_for_each(|chunk| reader.read_chunk(chunk).map(drop))
            });
            if let Err(fault) = read {
                self.found_corrupt_snapshot(group, digest, &fault);
                is_corrupt |= self
                    .queue
                    .read(|state| state.losses.all().contains(&Lost::SnapshotPointer { group, index }));
                unreadable = unreadable.or(fault.corrupt_file().is_none().then_some(fault));
            }
        }
        unreadable.filter(|_| !is_corrupt).map_or(Ok(is_corrupt), |fault| Err(fault.into()))
    }
}
