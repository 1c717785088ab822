//! Writes the active segment back if another program has deleted or replaced it.
//!
//! The writer's handle is then the only way to the newest entries. A seal keeps that handle, and the sealed segment is copied
//! from it to its name. Until then the high-water file covers those entries, so that a crash is reported as a loss.
//!
//! Nothing is written if the identity file is gone too: the store is being removed, or another process may have locked it.

use std::io::ErrorKind;

use super::Background;
use crate::commit::Rotation;
use crate::log::SegmentReader;
use crate::log::repair::replace_with_copy_of;
use crate::metadata::audit_log::{Act, Event};
use crate::metadata::quarantine;
use crate::types::error::{Error, Result};
use crate::vfs::{Access, File, Vfs};

impl<V: Vfs> Background<V> {
    /// Seals the active segment if it has lost its name, and writes it back. That waits for the frames in flight.
    pub(crate) fn restore_active(&self) -> Result<()> {
        self.seal_if_displaced().and_then(|()| self.restore_sealed()).inspect_err(|e| self.queue.poison_on(e))
    }

    fn seal_if_displaced(&self) -> Result<()> {
        let active = self.segments.catalog().reader.clone();
        // The segment may have been sealed and recycled meanwhile.
        if !self.is_displaced(&active) || self.segments.catalog().reader.path != active.path {
            return Ok(());
        }
        self.queue.check_writable()?;
        self.store_durable_position()?;
        let sealed = self.rotate(Rotation::Always);
        if matches!(sealed, Err(Error::NoSpace { .. })) {
            // No further write to this file would survive a crash.
            let next = "free some space, and then stop the node without killing it";
            self.queue
                .poison(&format!("{} was deleted or replaced, and the disk is full; {next}", active.path));
        }
        sealed.map(drop)
    }

    /// Writes back the segments that were sealed without a name.
    pub(super) fn restore_sealed(&self) -> Result<()> {
        let displaced = self.segments.catalog().displaced.clone();
        for id in displaced.into_iter().filter(|_| self.store_lock.is_in_place()) {
            let _no_merge = self.segments.exclude_merges()?;
            self.segments.without_recycling(|| {
                let reader = self.segments.catalog().sealed.get(&id).cloned();
                reader.map_or(Ok(()), |reader| self.write_back(&reader))
            })??;
            self.segments.catalog().displaced.retain(|other| *other != id);
        }
        Ok(())
    }

    /// Writes back the segments of a closed queue. Their handles are about to be dropped, so spares make room on a full disk.
    pub(crate) fn restore_at_shutdown(&self) -> Result<()> {
        let active = self.segments.catalog().reader.clone();
        loop {
            match self.restore_sealed().and_then(|()| self.write_back(&active)) {
                Err(Error::NoSpace { .. }) if self.segments.give_up_spare()? => {}
                restored => return restored,
            }
        }
    }

    fn is_displaced(&self, segment: &SegmentReader<V>) -> bool {
        segment.has_lost_its_name() && self.store_lock.is_in_place()
    }

    /// Copies a displaced segment to its name. Another file there is quarantined if it fits. Durable on return.
    fn write_back(&self, segment: &SegmentReader<V>) -> Result<()> {
        if !self.is_displaced(segment) {
            return Ok(());
        }
        let vfs = &self.segments.vfs;
        let path = &segment.path;
        let file = segment.file()?;
        let len = file.len().map_err(Error::io("stat", path))?;
        let free = vfs.available_space().unwrap_or(u64::MAX);
        if free < len {
            return Err(Error::NoSpace { doing: "writing back a deleted segment" });
        }
        match vfs.open(path, Access::Again) {
            Ok(other) if other.len().is_ok_and(|other| other < (free - len) / 2) => {
                quarantine::keep(vfs, path, &other, 0..u64::MAX)?;
            }
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(Error::io("open", path)(e)),
            _ => {}
        }
        tracing::warn!(path, "another program deleted or replaced the active segment, so it is written back");
        self.audit_log.note(Event::new(Act::Mended, format!("{path}: from the open file"), 0..len))?;
        replace_with_copy_of(vfs, path, &file)?;
        segment.cached.close();
        Ok(())
    }
}
