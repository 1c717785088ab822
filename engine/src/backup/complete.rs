//! Completes a backup with the files of another backup of the same store.
//!
//! A snapshot file is named after its contents, so any copy serves. A segment number is used again after a rollback, so a
//! segment is taken only if the log manifest proves that it is of this past.

use std::collections::BTreeMap;

use seawall_format::segment::parse_name;
use seawall_format::snapshot::FileName;
use seawall_format::timeline::Comparison;
use seawall_format::types::{GroupId, Index, Position, SegmentId};

use super::files::Files;
use super::{Backup, BackupFile};
use crate::recovery::facts::scan_with;
use crate::recovery::lineage::{Standing, standing};
use crate::snapshot::reader::RawSnapshotReader;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;

/// The first and the last of consecutive entries of one group.
type EntryRange = ((GroupId, Index), (GroupId, Index));

impl Backup {
    /// Returns this backup with each file that it lacks, or has corrupt, taken from `others`: the [files](Backup::files) of
    /// an earlier or later backup of the same store. The newest segment is never replaced. `None` if none of them helps.
    ///
    /// It reads this backup's copy of each file in `others`, so leave out those that are known to be intact.
    #[doc(hidden)]
    pub fn completed_from(&self, others: &BTreeMap<String, BackupFile>) -> Result<Option<Self>> {
        let mut files = self.files.clone();
        let mut best = match self.take_snapshot_files(others, &mut files) {
            true => self.with_files(files)?,
            false => None,
        };
        let mut segments = Vec::new();
        for (path, other) in others {
            if let Some(id) = parse_name(path)
                && self.needs_segment(id, path, other)?
            {
                segments.push((path, other));
            }
        }
        if segments.is_empty() {
            return Ok(best);
        }
        // Placeholders share the entries of adjacent lost segments in another way than the originals, so those come together.
        if let Some(all) = best.as_ref().unwrap_or(self).with_segments(&segments)? {
            return Ok(Some(all));
        }
        for segment in segments.chunks(1).filter(|_| segments.len() > 1) {
            best = best.as_ref().unwrap_or(self).with_segments(segment)?.or(best);
        }
        Ok(best)
    }

    /// The backup that these files form, if its log ends where this one's does.
    fn with_files(&self, files: Files) -> Result<Option<Self>> {
        let other = match Self::from_files((*files).clone()) {
            Err(Error::Corrupt { .. }) => return Ok(None),
            other => other?,
        };
        Ok((other.position() == self.position()).then(|| Self {
            pins: self.pins.clone(),
            caveat: self.caveat,
            ..other
        }))
    }

    /// This backup with other copies of some segments, unless that loses an entry which it has intact. A copy may be from
    /// before a rewrite, which gives its number to a file with the entries of several segments.
    fn with_segments(&self, segments: &[(&String, &BackupFile)]) -> Result<Option<Self>> {
        let mut files = self.files.clone();
        segments.iter().for_each(|(path, file)| files.insert(path, (*file).clone()));
        let Some(other) = self.with_files(files)? else { return Ok(None) };
        let before = self.lost_entries(segments)?;
        let was_lost = |(first, last): &EntryRange| {
            let earlier = &before[..before.partition_point(|(start, _)| start <= first)];
            earlier.last().is_some_and(|(_, end)| last <= end)
        };
        Ok(other.lost_entries(segments)?.iter().all(was_lost).then_some(other))
    }

    /// The entries that are known to be lost, or are corrupt in its segments with these paths. Ascending and not adjacent.
    fn lost_entries(&self, segments: &[(&String, &BackupFile)]) -> Result<Vec<EntryRange>> {
        let mut all = self.view.report.lost.clone();
        for (path, file) in segments.iter().filter_map(|(path, _)| self.files.get_key_value(*path)) {
            all.extend(self.lost_in(path, file)?);
        }
        all.sort();
        let mut ranges: Vec<EntryRange> = Vec::new();
        for lost in all {
            let Lost::Entries { group, from, to, .. } = lost else { continue };
            match ranges.last_mut() {
                Some((_, (of, end))) if *of == group && from <= end.next() => *end = to.max(*end),
                _ => ranges.push(((group, from), (group, to))),
            }
        }
        Ok(ranges)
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

    /// Whether this backup's own copy of a segment is missing or damaged, and another is of the same past.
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
        Ok(match lineage.compare_open(epoch, timeline) {
            // Within one open, a segment may still end after the point to which the store was restored.
            Comparison::Same | Comparison::Behind => {
                other.known_header().is_some() && standing(&other, Some(lineage)) == Standing::Listed
            }
            Comparison::Forked | Comparison::Ahead | Comparison::Unknown => false,
        })
    }
}
