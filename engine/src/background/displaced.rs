//! Writes the active segment back if another program has deleted or replaced it.
//!
//! The writer's handle is then the only way to the newest entries. A seal keeps that handle, and the sealed segment is copied
//! from it to its name. Until then the high-water file covers those entries, so that a crash is reported as a loss.
//!
//! Nothing is written if the identity file is gone too: the store is being removed, or another process may have locked it.

use super::Background;
use crate::commit::Rotation;
use crate::log::SegmentReader;
use crate::types::error::{Error, Result};

impl Background {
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
                reader.map_or(Ok(()), |reader| self.restore_if_displaced(&reader))
            })??;
            self.segments.catalog().displaced.retain(|other| *other != id);
        }
        Ok(())
    }

    /// Writes back the segments of a closed queue. Their handles are about to be dropped, so spares make room on a full disk.
    pub(crate) fn restore_at_shutdown(&self) -> Result<()> {
        let active = self.segments.catalog().reader.clone();
        loop {
            match self.restore_sealed().and_then(|()| self.restore_if_displaced(&active)) {
                Err(Error::NoSpace { .. }) if self.segments.give_up_spare()? => {}
                restored => return restored,
            }
        }
    }

    fn is_displaced(&self, segment: &SegmentReader) -> bool {
        segment.has_lost_its_name() && self.store_lock.is_in_place()
    }

    fn restore_if_displaced(&self, segment: &SegmentReader) -> Result<()> {
        if self.is_displaced(segment) { self.segments.write_back(segment, &self.audit_log) } else { Ok(()) }
    }
}
