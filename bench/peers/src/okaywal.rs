//! okaywal: a single-stream write-ahead log that zero-fills and reuses its files.
//!
//! Each batch is one okaywal entry. okaywal drops old entries at its own checkpoints.

use std::path::Path;

use ::okaywal::{Configuration, LogVoid, WriteAheadLog};
use seawall_bench::subject::{Item, Subject};

/// A log in a directory.
pub(crate) struct Peer(WriteAheadLog);

impl Peer {
    /// Opens it with its default options.
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self(WriteAheadLog::recover(dir.join("log"), LogVoid)?))
    }

    /// Opens it with files of 64 MiB. The last quarter is slack for the batch that crosses the checkpoint.
    pub(crate) fn tuned(dir: &Path) -> anyhow::Result<Self> {
        let sizes = Configuration::default_for(dir.join("log"));
        let sizes = sizes.preallocate_bytes(64 << 20).checkpoint_after_bytes(48 << 20);
        Ok(Self(sizes.open(LogVoid)?))
    }
}

impl Subject for Peer {
    fn append(&self, items: &[Item]) -> anyhow::Result<()> {
        let mut entry = self.0.begin_entry()?;
        for item in items {
            entry.write_chunk(&item.data)?;
        }
        entry.commit()?;
        Ok(())
    }
}
