//! The newest snapshot of one state machine.
//!
//! It is kept in an engine group that has no log. A new snapshot replaces the old one in one step, and the old one's
//! files are removed once the new one is durable.

use std::io::{self, Read, Write};

use seawall::vfs::Vfs;
use seawall::{Error, LogId};

use super::{Group, Id, io_error};
use crate::retry::retry_blocking;

impl<V: Vfs> Group<V> {
    /// Stores a snapshot. Durable on return. Returns `false`, and changes nothing, if a newer one is stored.
    pub(crate) fn save_snapshot(
        &self,
        last: Option<Id>,
        meta: &[u8],
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<bool> {
        // A snapshot of the empty state sorts below all others.
        let id = last.map_or(LogId::new(1, 0), Id::of_snapshot);
        let mut writer = retry_blocking(&self.engine, || {
            self.engine.snapshot_writer(self.snapshot_group(), id, meta).map_err(io_error)
        })?;
        self.status()?;
        write(&mut writer)?;
        match writer.install() {
            Ok(_) => Ok(true),
            Err(Error::StaleSnapshot { .. }) => Ok(false),
            Err(e) => Err(io_error(e)),
        }
    }

    /// Like [`Self::save_snapshot`]. With the content in memory, it can start again after a temporary error.
    pub(crate) fn save_snapshot_bytes(
        &self,
        last: Option<Id>,
        meta: &[u8],
        content: &[u8],
    ) -> io::Result<bool> {
        retry_blocking(&self.engine, || self.save_snapshot(last, meta, |out| out.write_all(content)))
    }

    /// The metadata and the content of the stored snapshot, if there is one.
    pub(crate) fn load_snapshot(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        retry_blocking(&self.engine, || {
            let mut reader = match self.engine.snapshot_reader(self.id) {
                Err(Error::NoSnapshot { .. }) => return Ok(None),
                other => other.map_err(io_error)?,
            };
            self.status()?;
            let mut content = Vec::new();
            reader.read_to_end(&mut content)?;
            Ok(Some((reader.membership().to_vec(), content)))
        })
    }
}
