//! Continuity between two backups of one store, and point-in-time restore.
//!
//! Continuity is decided by hash chain values rather than file names, because a rewrite can put other bytes
//! under a segment's name.

use std::collections::BTreeMap;

use seawall_format::segment::{file_name, parse_name};
use seawall_format::snapshot::FileName;
use seawall_format::types::{Position, SegmentId};
use serde::{Deserialize, Serialize};

use super::files::{Files, Source};
use super::{Backup, BackupFile, LogEnd};
use crate::recovery::facts::SegmentFact;
use crate::recovery::scan::start_of;
use crate::types::error::{Error, Result};

/// The end of a backup, to pass to [`Backup::since`] on a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    pub(crate) segment: u64,
    /// The chain value at the start of that segment.
    start: u64,
    /// The last position that was certainly durable, and the chain value after it.
    position: u64,
    chain: u64,
}

/// How a backup relates to an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// It holds every record since the earlier backup.
    Unbroken,
    /// Segments were recycled or rewritten in between. The backup is complete, but lacks some history.
    Gap,
    /// It lacks records that the earlier backup had, or has different ones in their place.
    Diverged,
}

/// A place between two frames, and the chain value there.
type Boundary = (LogEnd, u64);

impl Backup {
    /// Returns the bookmark of this backup's last durable position.
    pub fn bookmark(&self) -> Result<Bookmark> {
        let fact = self.newest();
        let start = fact.known_header().expect("the newest segment has a header").chain;
        let last = self.boundaries(fact)?.into_iter().rfind(|(end, _)| end.position <= self.durable);
        let (end, chain) = last.ok_or_else(|| no_frames(fact))?;
        Ok(Bookmark { segment: fact.id.0, start, position: end.position.0, chain })
    }

    /// Compares this backup with an earlier one of the same store. Reads the segments written since then.
    pub fn since(&self, earlier: &Bookmark) -> Result<Continuity> {
        if self.position().0 < earlier.position || self.newest().id.0 < earlier.segment {
            return Ok(Continuity::Diverged);
        }
        let segments: Vec<_> = self.segments_since(earlier).collect();
        if segments.first().is_none_or(|first| first.id.0 != earlier.segment) {
            return Ok(Continuity::Gap);
        }
        for (at, fact) in segments.iter().enumerate() {
            let boundaries = self.boundaries(fact)?;
            let chain_at = |position| {
                boundaries.iter().find(|(end, _)| end.position == position).map(|(_, chain)| *chain)
            };
            let next = segments.get(at + 1).and_then(|next| next.known_header());
            if next.is_some_and(|next| next.previous != fact.id || chain_at(next.cut) != Some(next.chain)) {
                return Ok(Continuity::Gap);
            }
            // A recovery may have rewritten the last frames into the next segment, with other chain values.
            let was_cut =
                next.is_some_and(|next| (next.cut.0 + 1..=next.recovered_to.0).contains(&earlier.position));
            let is_same = fact.known_header().is_some_and(|header| header.chain == earlier.start)
                && (was_cut || chain_at(Position(earlier.position)) == Some(earlier.chain));
            if at == 0 && !is_same {
                return Ok(Continuity::Diverged);
            }
        }
        Ok(Continuity::Unbroken)
    }

    /// Returns the store as it was after the last frame that ends at or before `position`. Batches that
    /// shared a frame are restored together, as are those that one recovery rewrote. `earlier` and
    /// `earlier_files` describe an older backup, [since](Backup::since) which this one must be unbroken.
    ///
    /// # Errors
    /// [`Error::NotInBackup`] if the backups do not cover the position, or if neither has a snapshot from
    /// that time.
    pub fn rewind(
        &self,
        position: Position,
        earlier: &Bookmark,
        earlier_files: &BTreeMap<String, BackupFile>,
    ) -> Result<Self> {
        let absent = |why| Error::NotInBackup { position, why };
        if position > self.position() || self.since(earlier)? != Continuity::Unbroken {
            return Err(absent("the backups do not hold the log up to that position"));
        }
        // The log can end in a segment only after all the records that recovery rewrote into it.
        let mut limit = position;
        let fact = self.segments_since(earlier).rfind(|fact| {
            let header = fact.known_header().expect("segments without a header were filtered out");
            let is_complete = header.recovered_to <= limit;
            limit = if is_complete { limit } else { limit.min(header.cut) };
            is_complete
        });
        let fact = fact.ok_or(absent("it is before both backups"))?;
        let boundaries = self.boundaries(fact)?;
        let (walked, _) = *boundaries.last().ok_or_else(|| no_frames(fact))?;
        if fact.footer.as_ref().is_some_and(|footer| walked.position < footer.trailer.position.min(limit)) {
            let what = "a frame before the position is corrupt";
            return Err(Error::Damaged { file: file_name(fact.id), offset: walked.len, what });
        }
        let last = boundaries.into_iter().rfind(|(end, _)| end.position <= limit);
        let (end, _) = last.ok_or_else(|| no_frames(fact))?;
        // Take older segments from the earlier backup, because rewrites may have dropped entries since.
        let older =
            earlier_files.iter().filter(|(path, _)| parse_name(path).is_none_or(|id| id.0 < earlier.segment));
        let newer =
            self.files.iter().filter(|(path, _)| parse_name(path).is_none_or(|id| id.0 >= earlier.segment));
        let files = older.chain(newer).map(|(path, file)| (path.clone(), file.clone()));
        let files = Files::from(files.collect::<BTreeMap<_, _>>());
        let segments = files.keys().filter_map(|path| parse_name(path));
        let found =
            Self::assemble(&Source::of(&files), segments, end, &Default::default(), None)?.without_holes()?;
        if found.snapshots().any(|digest| !files.contains_key(&FileName::Manifest(digest).path())) {
            return Err(absent("a snapshot from that time was replaced before a backup copied it"));
        }
        Ok(Self { pins: self.pins.clone(), caveat: self.caveat, ..found })
    }

    fn segments_since(&self, earlier: &Bookmark) -> impl DoubleEndedIterator<Item = &SegmentFact> {
        let first = SegmentId(earlier.segment);
        self.facts.segments.iter().filter(move |fact| fact.id >= first && fact.known_header().is_some())
    }

    /// The frame boundaries at which the log can end in this segment, in ascending order.
    fn boundaries(&self, fact: &SegmentFact) -> Result<Vec<Boundary>> {
        let walked = match fact.scan {
            Some(_) => None,
            None => fact.walk::<Files>(&self.files[&file_name(fact.id)], &self.shape)?,
        };
        let scan = fact.scan.as_ref().or(walked.as_ref()).filter(|scan| scan.state_header.is_some());
        let Some(scan) = scan else { return Ok(Vec::new()) };
        let end = |len: u32, position| LogEnd { segment: fact.id, len: len.into(), position };
        let before = scan
            .frames
            .iter()
            .map(|frame| frame.header)
            .map(|header| (end(start_of(&header), Position(header.first.0 - 1)), header.chain));
        Ok(before.chain([(end(scan.offset, scan.position), scan.chain)]).collect())
    }
}

fn no_frames(fact: &SegmentFact) -> Error {
    Error::Damaged { file: file_name(fact.id), offset: 0, what: "the segment's state header is corrupt" }
}
