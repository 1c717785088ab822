//! Segment rewrite (garbage collection): copies the live entries of sparse segments into one new segment, so
//! that a slow group cannot keep the disk full.
//!
//! A step lists the sealed segments (`sources`), measures their live bytes (`weigh`), picks some (`choose`)
//! and rewrites them (`write`). A segment that cannot be read is left alone, and the status reports it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use seawall_format::layout::Field;
use seawall_format::merged::{ENTRY_WEIGHT, Merged, RUN_WEIGHT};

use super::readable::{Ahead, Readable};
use super::segments::{Segments, alone};
use crate::error::{Error, Result};
use crate::footer;
use crate::frame::Place;
use crate::options::MergePolicy;
use crate::planted::Bug;
use crate::segment::{ENTRY_LEN, RUN_LEN, Run, Trailer, TrailerBytes};
use crate::status::MergeStatus;
use crate::sync::{Mutex, lock};
use crate::types::{Position, SegmentId, Shape};
use crate::vfs::{Vfs, read_checked, tell_misread};

mod choose;
mod write;

use choose::{Candidate, Choice, choose};

/// An unreadable segment is retried after this many rounds, or sooner if it changes.
const RETRY: u32 = 60;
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

/// The caller's clock and throttle for a rewrite. An error aborts the rewrite.
pub(crate) trait Pace {
    /// How long ago the newest segment was sealed.
    fn since_rotation(&self) -> Duration;
    /// As [`LogTail::quarter`](super::LogTail::quarter).
    fn quarter(&self) -> u64;
    /// Accounts for bytes read or written.
    fn spent(&mut self, bytes: u64) -> Result<()>;
    /// Whether the log is durable up to `position`, which has been written.
    fn is_durable(&mut self, position: Position) -> Result<bool>;
}

/// A sealed segment with live entries.
struct Source<V: Vfs> {
    reader: Arc<Readable<V>>,
    trailer: Trailer,
    entries: u64,
    is_pinned: bool,
    /// Its entries are likely to be compacted soon, so copying them would be wasted work.
    is_dying: bool,
}

/// Tracks how fast a segment's entries are dropped.
struct Decay {
    /// The log's progress at the last sample, and the live entries then.
    quarter: u64,
    entries: u64,
    is_fast: bool,
    /// Whether every group with entries here has compacted recently; `None` until computed.
    is_awaited: Option<bool>,
}

impl Decay {
    fn update(&mut self, quarter: u64, entries: u64) -> bool {
        if quarter > self.quarter {
            let died = self.entries.saturating_sub(entries) * SOON / (quarter - self.quarter);
            let is_awaited = self.is_awaited.filter(|_| entries == self.entries);
            *self = Self { quarter, entries, is_fast: died >= entries, is_awaited };
        }
        self.is_fast
    }
}

/// The measured size of a segment's live entries.
struct Weighed<V: Vfs> {
    /// Identifies the file that was measured. A repair or rewrite replaces the reader.
    reader: Weak<Readable<V>>,
    /// The number of live entries at that time, their total size, and the largest.
    entries: u64,
    weight: u64,
    heaviest: u64,
    /// Why it could not be read, and how many rounds ago.
    failed: Option<(String, u32)>,
}

impl<V: Vfs> Weighed<V> {
    /// A lower bound on the size of the entries that are still live.
    fn least(&self, now: &Source<V>) -> u64 {
        self.weight.saturating_sub((self.entries - now.entries) * self.heaviest)
    }

    fn still_holds(&self, now: &Source<V>) -> bool {
        self.reader.as_ptr() == Arc::as_ptr(&now.reader)
            && match &self.failed {
                Some((_, rounds)) => self.entries == now.entries && *rounds < RETRY,
                None => self.least(now) >= self.weight - self.weight / 8,
            }
    }
}

/// Why a rewrite ended early.
enum Stop {
    /// A source cannot be read.
    Unreadable(SegmentId, Error),
    Other(Error),
}

type Attempt<T> = std::result::Result<T, Stop>;

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Rewrites the sparse segments of a store.
pub(crate) struct Merger<V: Vfs> {
    segments: Arc<Segments<V>>,
    shape: Shape,
    weighed: Mutex<BTreeMap<SegmentId, Weighed<V>>>,
    decays: Mutex<BTreeMap<SegmentId, Decay>>,
    status: Mutex<MergeStatus>,
}

impl<V: Vfs> Merger<V> {
    pub(crate) fn new(segments: Arc<Segments<V>>, shape: Shape) -> Self {
        Self {
            segments,
            shape,
            weighed: Mutex::default(),
            decays: Mutex::default(),
            status: Mutex::default(),
        }
    }

    pub(crate) fn status(&self) -> MergeStatus {
        lock(&self.status).clone()
    }

    fn merged(&self) -> Merged {
        Merged { size: self.shape.size, unit: self.shape.unit.into() }
    }

    /// Does one rewrite if one is due, and returns whether more may be. Only `Error::Io` leaves the files in
    /// doubt.
    pub(crate) fn step(&self, policy: &MergePolicy, pace: &mut dyn Pace) -> Result<bool> {
        let _alone = alone(&self.segments.merging)?;
        let all = self.sources(policy, pace);
        let weighed = &mut *lock(&self.weighed);
        let find = |id: &SegmentId| all.binary_search_by_key(id, |source| source.trailer.segment).ok();
        weighed.retain(|id, known| find(id).is_some_and(|at| known.still_holds(&all[at])));
        match self.merge_one(&all, weighed, policy, pace) {
            Ok(true) => Ok(true),
            Ok(false) => {
                weighed
                    .values_mut()
                    .filter_map(|known| known.failed.as_mut())
                    .for_each(|(_, rounds)| *rounds += 1);
                Ok(false)
            }
            Err(Stop::Unreadable(id, e)) => {
                let source = &all[find(&id).expect("sources alone are read")];
                let (reader, entries) = (Arc::downgrade(&source.reader), source.entries);
                let weight = weighed.get(&id).map_or(0, |known| known.least(source));
                let failed = Some((e.to_string(), 0));
                weighed.insert(id, Weighed { reader, entries, weight, heaviest: 0, failed });
                Ok(true)
            }
            Err(Stop::Other(e)) => {
                lock(&self.status).held = Some(e.to_string());
                Err(e)
            }
        }
    }

    /// The sealed segments with live entries. Empty if their total size is within `policy.dead_bytes`.
    fn sources(&self, policy: &MergePolicy, pace: &dyn Pace) -> Vec<Source<V>> {
        let (is_busy, quarter) = (pace.since_rotation() < policy.age, pace.quarter());
        let (catalog, mut decays) = (self.segments.catalog(), lock(&self.decays));
        decays.retain(|id, _| catalog.index.is_live(*id));
        // Sources must be adjacent, so skip everything up to a live segment whose footer is still postponed.
        let mut newest_first = catalog.sealed.range(..catalog.active).rev();
        let unsealed =
            newest_first.find(|(id, reader)| reader.trailer.is_none() && catalog.index.is_live(**id));
        let old = catalog.sealed.range(unsealed.map_or(SegmentId(0), |(id, _)| *id)..catalog.active);
        let source = |(id, reader): (&SegmentId, &Arc<Readable<V>>)| {
            let (entries, trailer) = (catalog.index.live_entries(*id)?, reader.trailer?);
            let decay =
                decays.entry(*id).or_insert(Decay { quarter, entries, is_fast: true, is_awaited: None });
            let is_dying = decay.update(quarter, entries) && is_busy;
            Some(Source {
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
            return all.into_iter().map(|source| Source { is_dying: false, ..source }).collect();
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

    /// Whether the disk has no room for another segment.
    fn is_full(&self) -> bool {
        let len = self.shape.size.max(self.segments.catalog().lengths.floor);
        self.segments.free_for_log().is_ok_and(|free| free < len)
    }

    fn len(&self, trailer: &Trailer) -> u64 {
        let [.., state] = trailer.parts();
        (state.end + TrailerBytes::LEN as u64).next_multiple_of(self.shape.unit.into())
    }

    fn merge_one(
        &self,
        all: &[Source<V>],
        weighed: &mut BTreeMap<SegmentId, Weighed<V>>,
        policy: &MergePolicy,
        pace: &mut dyn Pace,
    ) -> Attempt<bool> {
        let mut candidates = Vec::new();
        for source in all {
            let lasting =
                if source.is_dying { self.left_to_slow_groups(source, all) } else { source.entries };
            if lasting == 0 {
                candidates.push(Candidate { len: 0, least: 0, most: 0, lasting: 0, movable: false });
                continue;
            }
            let known = match weighed.entry(source.trailer.segment) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(self.weigh(source, pace)?),
            };
            let (least, most) = (known.least(source), known.weight);
            candidates.push(Candidate {
                len: self.len(&source.trailer),
                least,
                most,
                lasting: most / known.entries * lasting,
                movable: known.failed.is_none() && !source.is_pinned,
            });
        }
        let among = |free| choose(&candidates, policy, self.merged(), free);
        let choice = match among(u64::MAX) {
            // If the free space is unknown, try the write.
            Choice::Merge(_) => among(self.segments.vfs.available_space().unwrap_or(u64::MAX)),
            other => other,
        };
        let held = match choice {
            Choice::Nothing | Choice::Merge(_) => None,
            Choice::NoRoom(needed) => {
                Some(format!("the disk is full: free {needed} bytes, and more come back"))
            }
            // Pins must not block writes, so a full disk releases them.
            Choice::Held(at) if all[at].is_pinned && self.is_full() => {
                let catalog = &mut *self.segments.catalog();
                catalog.pins.give_up(catalog.active);
                return Ok(true);
            }
            Choice::Held(at) if all[at].is_pinned => {
                Some(format!("{} waits for a backup or the archive", all[at].reader.path))
            }
            Choice::Held(at) => weighed[&all[at].trailer.segment].failed.as_ref().map(|(why, _)| why.clone()),
        };
        self.tell(held);
        let Choice::Merge(chosen) = choice else { return Ok(false) };
        let mut sources: Vec<_> = all[chosen].iter().collect();
        if V::planted(Bug::MergedPastNeighbour) && sources.len() > 2 {
            sources.remove(sources.len() - 2);
        }
        let Some(moved) = self.merge(&sources, pace)? else { return Ok(false) };
        metrics::counter!("seawall_moved_bytes").increment(moved);
        lock(&self.status).moved_bytes += moved;
        Ok(true)
    }

    /// How many entries of a dying segment will stay live, or 0 while many are left. Compaction drops the
    /// oldest entries first, so an entry stays if its group has older entries in a segment that is not dying.
    fn left_to_slow_groups(&self, source: &Source<V>, all: &[Source<V>]) -> u64 {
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

    /// Updates the space amplification gauge. An unmeasured segment is estimated from its share of live
    /// entries.
    pub(crate) fn measure(&self) {
        // A rewrite is running, and the gauge is updated when it ends.
        let Ok(weighed) = self.weighed.try_lock() else { return };
        let (catalog, mut all, mut live) = (self.segments.catalog(), 0, 0);
        for trailer in catalog.sealed.values().filter_map(|sealed| sealed.trailer) {
            let Some(entries) = catalog.index.live_entries(trailer.segment) else { continue };
            let len = self.len(&trailer);
            let known = weighed.get(&trailer.segment).filter(|known| known.failed.is_none());
            let (whole, of) =
                known.map_or((len, trailer.entries.into()), |known| (known.weight, known.entries));
            (all, live) = (all + len, live + whole * entries / of.max(1));
        }
        metrics::gauge!("seawall_space_amplification").set(all.max(1) as f64 / live.max(1) as f64);
    }

    fn tell(&self, held: Option<String>) {
        let before = std::mem::replace(&mut lock(&self.status).held, held.clone());
        if let (None, Some(why)) = (before, held) {
            tracing::warn!(why, "segments are not merged");
        }
    }

    /// Measures a segment's live entries from its entry table.
    fn weigh(&self, source: &Source<V>, pace: &mut dyn Pace) -> Attempt<Weighed<V>> {
        let (mut weight, mut heaviest, mut ahead) = (0, 0, Ahead::default());
        for run in self.live_runs(source)? {
            for n in 0..run.count {
                let at = source.reader.table_ahead(run.start + n, &mut ahead).map_err(source.unreadable())?;
                // A corrupt row is detected later, when its entry is read.
                let len = if at.end() <= source.trailer.cut.into() { u64::from(at.len) } else { 0 };
                let own = len + ENTRY_WEIGHT + if n == 0 { RUN_WEIGHT } else { 0 };
                (weight, heaviest) = (weight + own, own.max(heaviest));
            }
        }
        pace.spent(u64::from(source.trailer.runs) * RUN_LEN as u64 + source.entries * ENTRY_LEN as u64)?;
        Ok(Weighed {
            reader: Arc::downgrade(&source.reader),
            entries: source.entries,
            weight,
            heaviest,
            failed: None,
        })
    }

    /// The live parts of a segment's runs; some may be dropped concurrently. Reads the segment's run table,
    /// because searching the index would hold its lock across all groups.
    fn live_runs(&self, source: &Source<V>) -> Attempt<Vec<Run>> {
        let Source { reader, trailer, .. } = source;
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

impl<V: Vfs> Source<V> {
    fn unreadable(&self) -> impl Fn(Error) -> Stop {
        |e| Stop::Unreadable(self.trailer.segment, e)
    }
}
