//! Continuity between two backups of one store, and point-in-time restore.
//!
//! Continuity is decided by hash chain values rather than file names, because a rewrite can put other bytes
//! under a segment's name.

use std::collections::BTreeMap;

use seawall_format::segment::{Header, file_name, parse_name};
use seawall_format::snapshot::FileName;
use seawall_format::types::{Position, SegmentId};
use serde::{Deserialize, Serialize};

use super::files::{Files, Source};
use super::{Backup, BackupFile, LogEnd};
use crate::recovery::facts::SegmentFact;
use crate::recovery::scan::{is_stand_in, start_of};
use crate::types::error::{Error, Result};

/// Stands for a chain value that was destroyed.
const UNKNOWN_CHAIN: u64 = 0;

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
    /// Segments were recycled, rewritten or corrupted in between. The backup is complete, but lacks some history.
    Gap,
    /// It lacks records that the earlier backup had, or has different ones in their place.
    Diverged,
}

/// A place between two frames, and the chain value there unless it was destroyed.
type Boundary = (LogEnd, Option<u64>);

fn start_chain(fact: &SegmentFact) -> u64 {
    fact.known_header()
        .filter(|_| fact.header_from_trailer.is_none())
        .map_or(UNKNOWN_CHAIN, |header| header.chain)
}

fn chain_at(boundaries: &[Boundary], position: Position) -> Option<u64> {
    boundaries.iter().find(|(end, _)| end.position == position)?.1
}

impl Bookmark {
    /// Compares the bookmark with the segment that now has its number, and with the header of the segment after that.
    fn compare(&self, fact: &SegmentFact, boundaries: &[Boundary], next: Option<&Header>) -> Continuity {
        let position = Position(self.position);
        if fact.known_header().is_none_or(Header::is_merged) {
            return Continuity::Gap;
        }
        let starts = [start_chain(fact), self.start];
        let before = boundaries.iter().rfind(|(end, _)| end.position <= position);
        let after = boundaries.iter().find(|(end, _)| end.position >= position);
        let is_destroyed =
            [before, after].iter().any(|boundary| boundary.is_none_or(|(_, chain)| chain.is_none()));
        match next.filter(|next| !next.is_merged() && next.cut < position) {
            _ if starts[0] != starts[1] && !starts.contains(&UNKNOWN_CHAIN) => Continuity::Diverged,
            // A recovery has rewritten the last frames into the next segment, with other chain values.
            Some(next) if position <= next.recovered_to => Continuity::Unbroken,
            _ if chain_at(boundaries, position) == Some(self.chain) => Continuity::Unbroken,
            None if is_destroyed || self.chain == UNKNOWN_CHAIN => Continuity::Gap,
            _ => Continuity::Diverged,
        }
    }
}

impl Backup {
    /// Returns the bookmark of this backup's last durable position.
    #[doc(hidden)]
    pub fn bookmark(&self) -> Result<Bookmark> {
        let fact = self.newest();

        let last = self.boundaries(fact)?.into_iter().rfind(|(end, _)| end.position <= self.durable);
        // A closed segment is usable without its start.
        let at_footer =
            fact.footer.as_ref().map(|footer| (footer.trailer.position, Some(footer.trailer.chain)));
        let (position, chain) =
            last.map(|(end, chain)| (end.position, chain)).or(at_footer).ok_or_else(|| no_frames(fact))?;
        let chain = chain.unwrap_or(UNKNOWN_CHAIN);
        Ok(Bookmark { segment: fact.id.0, start: start_chain(fact), position: position.0, chain })
    }

    /// Compares this backup with an earlier one of the same store. Reads the segments written since then.
    #[doc(hidden)]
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
            let next = segments.get(at + 1).and_then(|next| next.known_header());
            if next.is_some_and(|next| next.previous != fact.id) {
                return Ok(Continuity::Gap);
            }
            let ends_at_cut = next.is_none_or(|next| chain_at(&boundaries, next.cut) == Some(next.chain));
            match (at == 0).then(|| earlier.compare(fact, &boundaries, next)) {
                None | Some(Continuity::Unbroken) if ends_at_cut => {}
                Some(Continuity::Diverged) => return Ok(Continuity::Diverged),
                _ => return Ok(Continuity::Gap),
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
    #[doc(hidden)]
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
        let events = self.facts.audit_log_reached();
        let found =
            Self::assemble(&Source::of(&files.as_vfs()), segments, end, events, &Default::default(), None)?
                .without_holes()?;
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
            None => fact.walk(&self.files[&file_name(fact.id)], &self.shape)?,
        };
        let scan = fact.scan.as_ref().or(walked.as_ref()).filter(|scan| scan.state_header.is_some());
        let Some(scan) = scan else { return Ok(Vec::new()) };
        let end = |len: u32, position| LogEnd { segment: fact.id, len: len.into(), position };
        let before = scan.frames.iter().map(|frame| {
            let header = &frame.header;
            (
                end(start_of(header), Position(header.first.0 - 1)),
                (!is_stand_in(frame)).then_some(header.chain),
            )
        });
        let ends_in_gap = scan.gaps.last().is_some_and(|gap| gap.positions.contains(&scan.position));
        let last = (end(scan.offset, scan.position), (!ends_in_gap).then_some(scan.chain));
        let gaps =
            scan.gaps.iter().map(|gap| (end(gap.bytes.start, Position(gap.positions.start.0 - 1)), None));
        let mut all: Vec<_> = before.chain(gaps).chain([last]).collect();
        all.sort_by_key(|(end, _)| end.position);
        Ok(all)
    }
}

fn no_frames(fact: &SegmentFact) -> Error {
    Error::Damaged { file: file_name(fact.id), offset: 0, what: "the segment's state header is corrupt" }
}
