//! Lists the sealed segments that a rewrite could copy, and predicts which of them compaction will empty soon.

use std::sync::Arc;

use seawall_format::frame::Place;
use seawall_format::segment::{Run, Trailer};
use seawall_format::types::SegmentId;

use super::{Attempt, Merger, RewritePacer, SourceSegment};
use crate::log::footer;
use crate::log::reader::SegmentReader;
use crate::sync::lock;
use crate::types::error::Error;
use crate::types::options::MergePolicy;
use crate::vfs::{read_checked, tell_misread};

/// A segment is dying if, at the current rate, its entries will be gone within this many quarter segments.
const SOON: u64 = 32;
/// A group that compacted within this many segments is expected to compact again, and the rewrite waits for
/// it.
const LATELY: u64 = 4;
/// Once live entries fill less than `1 / LAST_FEW` of a dying segment, it may be rewritten for its slow
/// groups.
const LAST_FEW: u64 = 8;
/// Runs looked up per acquisition of the catalog lock.
const RUNS_AT_ONCE: usize = 256;

/// Tracks how fast a segment's entries are dropped.
pub(super) struct DropRate {
    /// The log's progress at the last sample, and the live entries then.
    quarter: u64,
    entries: u64,
    is_fast: bool,
    /// Whether every group with entries here has compacted recently; `None` until computed.
    is_awaited: Option<bool>,
}

impl DropRate {
    fn update(&mut self, quarter: u64, entries: u64) -> bool {
        if quarter > self.quarter {
            let died = self.entries.saturating_sub(entries) * SOON / (quarter - self.quarter);
            let is_awaited = self.is_awaited.filter(|_| entries == self.entries);
            *self = Self { quarter, entries, is_fast: died >= entries, is_awaited };
        }
        self.is_fast
    }
}

impl Merger {
    /// The sealed segments with live entries. Empty if their total size is within `policy.dead_bytes`.
    pub(super) fn sources(&self, policy: &MergePolicy, pace: &dyn RewritePacer) -> Vec<SourceSegment> {
        let (is_busy, quarter) = (pace.since_rotation() < policy.age, pace.quarter());
        let (catalog, mut decays) = (self.segments.catalog(), lock(&self.decays));
        decays.retain(|id, _| catalog.index.is_live(*id));
        // Sources must be adjacent, so skip everything up to a live segment whose footer is still postponed.
        let mut newest_first = catalog.sealed.range(..catalog.active).rev();
        let unsealed =
            newest_first.find(|(id, reader)| reader.trailer.is_none() && catalog.index.is_live(**id));
        let old = catalog.sealed.range(unsealed.map_or(SegmentId(0), |(id, _)| *id)..catalog.active);
        let source = |(id, reader): (&SegmentId, &Arc<SegmentReader>)| {
            let (entries, trailer) = (catalog.index.live_entries(*id)?, reader.trailer?);
            let decay =
                decays.entry(*id).or_insert(DropRate { quarter, entries, is_fast: true, is_awaited: None });
            let is_dying = decay.update(quarter, entries) && is_busy;
            Some(SourceSegment {
                entries,
                trailer,
                is_dying,
                is_pinned: catalog.is_pinned(*id),
                reader: reader.clone(),
            })
        };
        let mut all: Vec<_> = old.filter_map(source).collect();
        let lately = SegmentId(catalog.active.0.saturating_sub(LATELY + 1));
        drop(catalog);
        if all.iter().map(|source| self.len(&source.trailer)).sum::<u64>() <= policy.dead_bytes {
            return Vec::new();
        }
        // On a full disk the log stops advancing, so a dying segment would never be reclassified.
        if is_busy && self.is_full() {
            return all.into_iter().map(|source| SourceSegment { is_dying: false, ..source }).collect();
        }
        // No entries are dropped between compactions, so also wait for groups that have compacted recently.
        for source in all.iter_mut().filter(|s| is_busy && !s.is_dying && s.trailer.segment > lately) {
            let compacts =
                |run: &Run| self.segments.catalog().index.has_compacted_after(run.name.group, lately);
            let all_compact = || self.live_runs(source).is_ok_and(|runs| runs.iter().all(compacts));
            let decay = decays.get_mut(&source.trailer.segment).expect("each source has one");
            source.is_dying = *decay.is_awaited.get_or_insert_with(all_compact);
        }
        all
    }

    /// How many entries of a dying segment will stay live, or 0 while many are left. Compaction drops the
    /// oldest entries first, so an entry stays if its group has older entries in a segment that is not dying.
    pub(super) fn left_to_slow_groups(&self, source: &SourceSegment, all: &[SourceSegment]) -> u64 {
        let each = self.len(&source.trailer) / u64::from(source.trailer.entries.max(1));
        if each * source.entries > self.shape.size / LAST_FEW {
            return 0;
        }
        let older = all.iter().take_while(|older| older.trailer.segment < source.trailer.segment);
        let staying: Vec<_> =
            older.filter(|older| !older.is_dying).map(|older| older.trailer.segment).collect();
        if staying.is_empty() {
            return 0;
        }
        let is_slow = |run: &Run| {
            let oldest = self.segments.catalog().index.oldest_segment(run.name.group);
            oldest.is_some_and(|id| staying.binary_search(&id).is_ok())
        };
        // A read error is reported later, when the segment is measured.
        self.live_runs(source).into_iter().flatten().filter(is_slow).map(|run| u64::from(run.count)).sum()
    }

    /// The live parts of a segment's runs; some may be dropped concurrently. Reads the segment's run table,
    /// because searching the index would hold its lock across all groups.
    pub(super) fn live_runs(&self, source: &SourceSegment) -> Attempt<Vec<Run>> {
        let SourceSegment { reader, trailer, .. } = source;
        let Trailer { store, segment, epoch, .. } = *trailer;
        let place = Place { store, segment, epoch, unit: self.shape.unit };
        let ([_, part, _], mut misread) = (trailer.parts(), Vec::new());
        let damaged = Error::Damaged {
            file: reader.path.clone(),
            offset: part.start,
            what: "the run table is damaged",
        };
        let runs = reader.file().and_then(|file| {
            let read = || footer::read_runs(&*file, trailer, &place).map_err(Error::io("read", &reader.path));
            read_checked(&*file, part, &mut misread, Option::is_some, read)?.ok_or(damaged)
        });
        tell_misread(&reader.path, &misread);
        let mut live = Vec::new();
        for runs in runs.map_err(source.unreadable())?.chunks(RUNS_AT_ONCE) {
            let catalog = self.segments.catalog();
            live.extend(runs.iter().filter_map(|run| catalog.index.live_part(segment, run)));
        }
        Ok(live)
    }
}
