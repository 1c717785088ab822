//! The methods of [`Engine`] for checkpoints and backups.

use std::path::Path;

use seawall_format::types::Position;

use super::Engine;
#[cfg(doc)]
use crate::Error;
use crate::backup::{Backup, Bookmark};
use crate::types::error::Result;
use crate::vfs::Vfs;
use crate::vfs::os::OsVfs;

/// # Backups
impl Engine<OsVfs> {
    /// Copies the store into a missing or empty directory while writes continue, and returns the last position in the copy.
    /// The copy includes everything submitted before the call. It is verified, and durable on return.
    ///
    /// On the same file system, sealed segments and snapshots are hard-linked and never modified. Such a checkpoint does
    /// not protect against a disk failure. Read it with [`Store`](crate::Store), or restore it with [`Backup::write_to`].
    ///
    /// A corrupt entry or snapshot does not fail the checkpoint. Every open of the checkpoint reports it, so open it
    /// before you delete older ones. [`Engine::lost`] lists it only until this store has repaired or replaced it.
    ///
    /// # Errors
    /// An error in the target directory does not affect this store. Opening a partial copy fails with
    /// [`Error::CreationIncomplete`]. Returns [`Error::InsideStore`] if `dir` is inside this store's directory.
    pub fn checkpoint(&self, dir: impl AsRef<Path>) -> Result<Position> {
        self.raw.checkpoint(dir.as_ref())
    }
}

impl<V: Vfs> Engine<V> {
    /// Waits until everything submitted is durable, and returns a consistent view of the store. Its files are pinned until
    /// the backup or the engine is dropped, or the disk fills up. Writing the backup may fail after that: take a new one.
    pub fn backup(&self) -> Result<Backup> {
        self.raw.backup()
    }

    /// Reports that a backup is durable in an archive. This [unpins](crate::Options::unarchived_segments) all of its
    /// segments except the last.
    #[doc(hidden)]
    pub fn mark_archived(&self, backup: &Bookmark) {
        self.raw.mark_archived(backup);
    }

    /// Seals the active segment, unless it is empty, and starts a new one. Returns the last sealed position, which covers
    /// everything submitted before the call. The file keeps its size until it is recycled. Backups do not require this.
    ///
    /// # Errors
    /// [`Error::NoSpace`], with nothing changed, if a new segment would have to come from the reserve.
    pub fn seal_now(&self) -> Result<Position> {
        self.raw.seal_now()
    }
}
