//! Verifies copies of a backup's files, and decides whether corruption is an error.
//!
//! Corruption that blocks single groups is carried over into the copy and reported, so that it does not cost the other groups
//! their backup. It is an error only while another member of a mirror remains to be tried.

use std::collections::{BTreeMap, BTreeSet};

use seawall_format::record::Name;
use seawall_format::segment::{file_name, parse_name};
use seawall_format::snapshot::FileName;

use super::files::{Files, small};
use super::{Backup, BackupFile, lacks};
use crate::recovery::facts::{self, SegmentFact};
use crate::recovery::owned;
use crate::snapshot::SnapshotFault;
use crate::snapshot::reader::{RawSnapshotReader, verify_chunk};
use crate::state::index::Location;
use crate::sync::lock;
use crate::types::error::{Error, Result};
use crate::types::report::Lost;
use crate::vfs::{File, read_exact_at};

/// Bytes that are compared at once.
const PIECE: u64 = 1 << 20;

impl Backup {
    /// Verifies that `copy` holds everything that the store needs from the file at `path`.
    ///
    /// # Errors
    /// [`Error::Damaged`] or [`Error::Snapshot`] if it does not. The copy may be bad, or the store's file may
    /// be corrupt or have been recycled during the copy.
    #[doc(hidden)]
    pub fn check(&self, path: &str, copy: &BackupFile) -> Result<()> {
        self.check_copy(path, copy).inspect_err(|e| self.observe(e))
    }

    /// Like [`Backup::check`], but accepts a faithful copy of a file that is corrupt in the store itself. It then returns
    /// `false`, and [`Backup::lost`] lists what that costs.
    ///
    /// # Errors
    /// As [`Backup::check`], if the copy differs from the store's file or the file has been recycled.
    #[doc(hidden)]
    pub fn check_or_carry(&self, path: &str, copy: &BackupFile) -> Result<bool> {
        let Err(error) = self.check_copy(path, copy) else { return Ok(true) };
        if !self.is_cause_of(&error, path, copy)? {
            self.observe(&error);
            return Err(error);
        }
        self.carry_over(error)?;
        let lost = self.lost_in(path, copy)?;
        lock(&self.found).extend(lost);
        Ok(false)
    }

    /// The entries and snapshots that are known to be corrupt or missing: those that an open of the store reports, and those
    /// that copying has found since. Each blocks only its own group after a restore.
    #[must_use]
    pub fn lost(&self) -> Vec<Lost> {
        let mut all: BTreeSet<_> = lock(&self.found).clone();
        all.extend(self.view.report.lost.iter().cloned());
        let mut merged = Vec::new();
        for lost in all {
            match (merged.last_mut(), &lost) {
                (
                    Some(Lost::Entries { group, to, term, .. }),
                    Lost::Entries { group: of, from, to: end, term: next },
                ) if (*group, *term) == (*of, *next) && *from <= to.next() => {
                    *to = *end.max(to);
                }
                _ => merged.push(lost),
            }
        }
        merged
    }

    /// What is lost in a corrupt file.
    pub(super) fn lost_in(&self, path: &str, copy: &BackupFile) -> Result<Vec<Lost>> {
        if let Some(known) = parse_name(path).and_then(|id| self.fact(id)) {
            let scanned = self.scan_segment(copy, known, true)?;
            let lost = |Name { group, id, .. }| Lost::Entries {
                group,
                from: id.index,
                to: id.index,
                term: Some(id.term),
            };
            return Ok(self.corrupt_entries(&scanned).map(lost).collect());
        }
        let is_lost = |digest| {
            RawSnapshotReader::open(&self.files.as_vfs(), &self.shape.identity, digest).ok().is_none_or(
                |reader| reader.chunks().iter().any(|chunk| FileName::Chunk(chunk.hash).path() == path),
            )
        };
        let snapshots = owned(self.view.groups.iter().map(|(id, group)| (*id, group)));
        let lost = snapshots.filter(|(_, digest, _)| is_lost(*digest));
        Ok(lost.map(|(group, _, index)| Lost::SnapshotPointer { group, index }).collect())
    }

    fn check_copy(&self, path: &str, copy: &BackupFile) -> Result<()> {
        let damaged = |what| Error::Damaged { file: path.to_owned(), offset: 0, what };
        let own = self.files.get(path).filter(|own| own.bytes() == copy.bytes());
        let own = own.ok_or_else(|| damaged("the backup has no file of this name and length"))?;
        let alone = Files::from(BTreeMap::from([(path.to_owned(), copy.clone())]));
        let identity = &self.shape.identity;
        if let Some(name) = path.rsplit('/').next().and_then(FileName::parse) {
            let holds = match name {
                FileName::Manifest(digest) => {
                    RawSnapshotReader::open(&alone.as_vfs(), identity, digest).map(drop)
                }
                FileName::Chunk(hash) => verify_chunk(&alone.as_vfs(), identity, &self.chunks[&hash]),
                FileName::Offer(_) => {
                    return Err(damaged("an unfinished snapshot transfer is not part of a backup"));
                }
            };
            return holds.map_err(Error::from);
        }
        let holds = match parse_name(path).and_then(|id| self.fact(id)) {
            Some(known) => self.is_same(known, &self.scan_segment(copy, known, true)?),
            None => {
                own.to_vec().and_then(|own| Ok(own == copy.to_vec()?)).map_err(Error::io("read", path))?
            }
        };
        holds
            .then_some(())
            .ok_or_else(|| damaged("the file or its copy fails verification, at this byte or a later one"))
    }

    /// Checks that no group is known to have lost an entry or a snapshot file. Reads nothing. A missing file is not among
    /// the [files](Backup::files), so call this or [`Backup::lost`] when you store them somewhere.
    ///
    /// # Errors
    /// [`Error::Corrupt`], which lists what is lost.
    #[doc(hidden)]
    pub fn check_lost(&self) -> Result<()> {
        if self.view.report.lost.is_empty() { Ok(()) } else { Err(lacks(&self.view.report)) }
    }

    /// Carries over the losses that are known already.
    pub(crate) fn carry_known_losses(&self) -> Result<()> {
        self.check_lost().or_else(|e| self.carry_over(e))
    }

    /// Reports corruption of the store itself. Returns it as an error if a mirror member may have an intact copy.
    pub(crate) fn carry_over(&self, error: Error) -> Result<()> {
        self.observe(&error);
        if self.has_alternative {
            return Err(error);
        }
        tracing::error!(%error, "the backup is corrupt; an open of the restored store reports what is lost");
        Ok(())
    }

    /// Whether a failed check of a copy is due to corruption in the backup itself. The alternatives are a failed or wrong
    /// read or write, and a file that a writer has reused since.
    fn is_cause_of(&self, error: &Error, path: &str, copy: &BackupFile) -> Result<bool> {
        let segment = parse_name(path).and_then(|id| self.fact(id));
        let is_corruption = match error {
            Error::Damaged { .. } => segment.is_some(),
            Error::Snapshot { fault } => is_corruption(fault),
            _ => false,
        };
        Ok(is_corruption
            && are_equal(&self.files[path], copy).map_err(Error::io("read", path))?
            && segment.map_or(Ok(true), |known| self.is_unchanged(known))?)
    }

    /// Inspects a file that should hold a known segment.
    fn scan_segment(
        &self,
        file: &BackupFile,
        known: &SegmentFact,
        reads_entries: bool,
    ) -> Result<SegmentFact> {
        let mut fact = facts::scan_with(
            file,
            known.id,
            &self.shape,
            known.known_durable,
            reads_entries,
            known.checksums,
        )?;
        if known.recent.is_some() && fact.scan.is_some() {
            fact.recent.clone_from(&known.recent);
            fact.scan = fact.walk(file, &self.shape)?;
        }
        Ok(fact)
    }

    /// Whether a segment's file still holds that segment.
    pub(super) fn is_unchanged(&self, known: &SegmentFact) -> Result<bool> {
        let file = &self.files[&file_name(known.id)];
        Ok(self.scan_segment(file, known, false)?.header == known.header)
    }

    /// Whether a copy of a segment has the same metadata, and all its live entries are intact.
    fn is_same(&self, known: &SegmentFact, copy: &SegmentFact) -> bool {
        let walk = |fact: &SegmentFact| {
            fact.scan.as_ref().map(|scan| {
                let gaps: Vec<_> = scan.gaps.iter().map(|gap| gap.positions.clone()).collect();
                (
                    scan.position,
                    scan.chain,
                    scan.from_twin.clone(),
                    scan.rebuilt.clone(),
                    gaps,
                    scan.corrected.clone(),
                )
            })
        };
        (&known.header, &known.footer, walk(known)) == (&copy.header, &copy.footer, walk(copy))
            && self.corrupt_entries(copy).next().is_none()
    }

    /// The live entries that are corrupt in a copy of a segment.
    fn corrupt_entries(&self, copy: &SegmentFact) -> impl Iterator<Item = Name> {
        let is_live = |name: &Name| match self.view.index.locate(name.group, name.id.index) {
            Some(Location::Sealed(found, segment, _)) => (found, segment) == (*name, copy.id),
            other => other.is_some_and(|found| found.name() == name),
        };
        let in_frames = copy.scan.iter().flat_map(|scan| scan.corrupt_records(scan.frames.len()));
        in_frames.map(|(name, _)| name).chain(copy.corrupt_payloads.iter().copied()).filter(is_live)
    }
}

/// Whether the file was read, and its bytes are wrong.
pub(super) fn is_corruption(fault: &SnapshotFault) -> bool {
    !matches!(fault, SnapshotFault::Unreadable { .. } | SnapshotFault::Missing { .. })
}

/// Reads the original again, past the page cache, and compares it with its copy.
fn are_equal(original: &BackupFile, copy: &BackupFile) -> std::io::Result<bool> {
    // A hard link also has the unused bytes, which the backup hides.
    let copy = copy.blanked_like(original);
    original.forget(0, original.bytes());
    for at in (0..original.bytes()).step_by(small(PIECE)) {
        let read = |file: &BackupFile| {
            let mut piece = vec![0; small(PIECE.min(original.bytes() - at))];
            read_exact_at(file, &mut piece, at).map(|()| piece)
        };
        if read(original)? != read(&copy)? {
            return Ok(false);
        }
    }
    Ok(original.bytes() == copy.bytes())
}
