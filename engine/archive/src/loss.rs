//! Finds out which points were pushed from a corrupt store.
//!
//! A point records that, unless release 8781872 or an earlier one pushed it. Such a point is opened like a backup, and the
//! files without a tag are verified: a push gives none to a file that is corrupt or not yet sealed.

use seawall::Error::{Corrupt, Damaged, Snapshot};

use crate::objects::StoredBlocks;
use crate::point::{List, ListCache, Record};
use crate::{Archive, Error, Result};

impl Archive {
    /// Whether the point by itself lacks anything.
    pub(crate) fn has_loss(&self, record: &Record) -> Result<bool> {
        if let Some(recorded) = record.has_loss {
            return Ok(recorded);
        }
        let list = self.files_of(record, &mut ListCache::new())?;
        let found = self.read_point(record, |backup| {
            backup.check_lost()?;
            let is_untagged = |path: &String| list.get(path).is_some_and(|listed| listed.tag.is_none());
            let mut files = backup.files().iter().filter(|(path, _)| is_untagged(path));
            Ok(files.try_for_each(|(path, file)| backup.check(path, file))?)
        });
        match found {
            Ok(()) => Ok(false),
            Err(Error::Store(Corrupt { .. } | Damaged { .. } | Snapshot { .. })) => Ok(true),
            // The callers start again if they find damage while points are pruned.
            Err(Error::Pruned { point }) => Err(Error::damaged(&crate::point::name(point), "is missing")),
            Err(e) => Err(e),
        }
    }

    /// The number of the newest point that was pushed without corruption, and whose blocks are all `stored`.
    pub(crate) fn last_without_loss(&self, stored: &StoredBlocks) -> Result<Option<u64>> {
        let mut lists = ListCache::new();
        let mut lacks_anything = |record: &Record| -> Result<bool> {
            let blocks = record.blocks(&self.files_of(record, &mut lists)?);
            Ok(!blocks.iter().all(|block| stored.has(block)) || self.has_loss(record)?)
        };
        for record in self.records()?.rev() {
            match record.and_then(|record| Ok((record.number, lacks_anything(&record)?))) {
                Ok((number, false)) => return Ok(Some(number)),
                Ok((_, true)) | Err(Error::Damaged { .. }) => {}
                Err(e) => return Err(e),
            }
        }
        Ok(None)
    }
}

/// Whether a snapshot file, or a segment other than the newest, lacks its tag.
pub(crate) fn has_suspect_file(list: &List) -> bool {
    let older_segments = list.iter().filter(|(path, _)| path.ends_with(".seg")).rev().skip(1);
    let snapshots = list.iter().filter(|(path, _)| path.starts_with("snapshots/"));
    older_segments.chain(snapshots).any(|(_, listed)| listed.tag.is_none())
}
