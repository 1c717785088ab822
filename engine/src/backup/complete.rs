//! Completes a backup with the files of another backup of the same store.
//!
//! A snapshot file is named after its contents, so any copy serves. A segment number is used again after a rollback, so a
//! segment is taken only if the log manifest proves that it is of this past.

use std::collections::BTreeMap;

use seawall_format::segment::parse_name;
use seawall_format::snapshot::FileName;
use seawall_format::timeline::Comparison;
use seawall_format::types::{Position, SegmentId};

use super::files::Files;
use super::{Backup, BackupFile};
use crate::recovery::facts::{SegmentFact, scan_with};
use crate::recovery::lineage::{Standing, standing};
use crate::snapshot::reader::RawSnapshotReader;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

impl Backup {
    /// Returns this backup with each file that it lacks, or has corrupt, taken from `others`: the [files](Backup::files) of
    /// an earlier or later backup of the same store. The newest segment is never replaced. `None` if none of them helps.
    ///
    /// It reads this backup's copy of each file in `others`, so leave out those that are known to be intact.
    pub fn completed_from(&self, others: &BTreeMap<String, BackupFile>) -> Result<Option<Self>> {
        let mut files = self.files.clone();
        let mut has_changed = self.take_snapshot_files(others, &mut files);
        for (path, other) in others {
            if let Some(id) = parse_name(path)
                && self.needs_segment(id, path, other)?
            {
                files.insert(path, other.clone());
                has_changed = true;
            }
        }
        if !has_changed {
            return Ok(None);
        }
        let completed = match Self::from_files((*files).clone()) {
            Err(Error::Corrupt { .. }) => return Ok(None),
            completed => completed?,
        };
        // A later rewrite keeps a segment's number, but drops the entries that were compacted since this backup.
        let is_no_worse =
            completed.position() == self.position() && completed.lost_entries() <= self.lost_entries();
        Ok(is_no_worse.then(|| Self { pins: self.pins.clone(), caveat: self.caveat, ..completed }))
    }

    fn lost_entries(&self) -> u64 {
        let count = |lost: &Lost| match lost {
            Lost::Entries { from, to, .. } => to.next().0 - from.0,
            _ => 0,
        };
        self.view.report.lost.iter().map(count).sum()
    }

    /// Returns whether it has taken any.
    fn take_snapshot_files(&self, others: &BTreeMap<String, BackupFile>, files: &mut Files) -> bool {
        let mut has_taken = false;
        let mut take = |name: FileName, files: &mut Files| {
            let path = name.path();
            let is_needed = || self.files.get(&path).is_none_or(|own| self.check(&path, own).is_err());
            if let Some(other) = others.get(&path).filter(|_| is_needed()) {
                files.insert(&path, other.clone());
                has_taken = true;
            }
        };
        for digest in self.snapshots() {
            take(FileName::Manifest(digest), files);
            if let Ok(reader) = RawSnapshotReader::open(&files.as_vfs(), &self.shape.identity, digest) {
                reader.chunks().iter().for_each(|chunk| take(FileName::Chunk(chunk.hash), files));
            }
        }
        has_taken
    }

    /// Whether another copy of a segment is better than this backup's own.
    fn needs_segment(&self, id: SegmentId, path: &str, other: &BackupFile) -> Result<bool> {
        let newest = self.newest();
        let Some(lineage) = newest.manifest().map(|manifest| &manifest.lineage) else { return Ok(false) };
        let Some(epoch) = lineage.epoch_of(id).filter(|_| id < newest.id) else { return Ok(false) };
        let own = self.fact(id);
        let may_lack_entries = self.view.has_holes() && own.is_none_or(|own| own.footer.is_none());
        if !may_lack_entries && self.files.get(path).is_none_or(|own| self.check(path, own).is_ok()) {
            return Ok(false);
        }
        let other = scan_with(other, id, &self.shape, Position(0), true, newest.checksums)?;
        // The store may have been restored between the two backups, and have written other entries under the same names.
        let timeline = other.stamp().timeline;
        let is_of_this_past = match lineage.compare_open(epoch, timeline) {
            // Within one open, a segment may still end after the point to which the store was restored.
            Comparison::Same | Comparison::Behind => {
                other.known_header().is_some() && standing(&other, Some(lineage)) == Standing::Listed
            }
            Comparison::Forked | Comparison::Ahead | Comparison::Unknown => false,
        };
        Ok(is_of_this_past && own.is_none_or(|own| self.has_all_of(&other, own)))
    }

    /// Whether `other` has every live entry that is intact in `own`.
    fn has_all_of(&self, other: &SegmentFact, own: &SegmentFact) -> bool {
        let is_intact = self.corrupt_entries(other).next().is_none()
            && other.scan.as_ref().is_none_or(|scan| scan.gaps.is_empty());
        // A rewrite gives the number of its last source to a file with the entries of all of them.
        let is_same_file = own.known_header().is_none_or(|header| other.known_header() == Some(header));
        is_intact && is_same_file && other.end() >= own.end()
    }
}
