//! Writes the active segment back if another program has deleted or replaced it.
//!
//! The writer's handle is then the only way to the newest entries. A seal keeps that handle, and the sealed segment is copied
//! from it to its name. Until then the high-water file covers those entries, so that a crash is reported as a loss.
//!
//! Nothing is written if the identity file is gone too: the store is being removed, or another process may have locked it.

use super::Background;
use crate::commit::Rotation;
use crate::types::error::Result;
use crate::vfs::Vfs;

impl<V: Vfs> Background<V> {
    /// Seals the active segment if it has lost its name. This waits for the frames in flight.
    pub(super) fn seal_if_displaced(&self) -> Result<()> {
        let active = self.segments.catalog().reader.clone();
        // The segment may have been sealed and recycled meanwhile.
        let is_active = || self.segments.catalog().reader.path == active.path;
        if active.has_lost_its_name() && is_active() && self.store_lock.is_in_place() {
            self.store_durable_position()?;
            self.rotate(Rotation::Always)?;
        }
        Ok(())
    }

    /// Gives the segments that were sealed without a name their files again. Durable on return.
    pub(crate) fn restore_displaced(&self) -> Result<()> {
        let displaced = self.segments.catalog().displaced.clone();
        for id in displaced.into_iter().filter(|_| self.store_lock.is_in_place()) {
            self.segments.write_back(id, &self.audit_log)?;
            self.segments.catalog().displaced.retain(|other| *other != id);
        }
        Ok(())
    }
}
