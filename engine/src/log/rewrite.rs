//! Segment rewrite (garbage collection): copies the live entries of sparse segments into one new segment, so
//! that a slow group cannot keep the disk full.
//!
//! A step lists the sealed segments (`sources`), measures their live bytes (`live_bytes`), picks some (`choose`)
//! and rewrites them (`write`). A segment that cannot be read is left alone, and the status reports it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use seawall_format::layout::Field;
use seawall_format::merged::Merged;
use seawall_format::segment::{Trailer, TrailerBytes};
use seawall_format::types::{Position, SegmentId, Shape};

use super::reader::SegmentReader;
use super::segments::{Segments, alone};
use crate::sync::{Mutex, lock};
use crate::types::error::{Error, Result};
use crate::types::options::MergePolicy;
use crate::types::status::MergeStatus;

mod choose;
mod live_bytes;
pub(crate) mod output;
mod rebuild;
mod sources;
mod write;

use choose::{Choice, RewriteCandidate, choose};
use live_bytes::LiveSize;
pub(crate) use rebuild::{RebuildPlanner, Substitute, Substitutes};
use sources::DropRate;

/// The caller's clock and throttle for a rewrite. An error aborts the rewrite.
pub(crate) trait RewritePacer {
    fn since_rotation(&self) -> Duration;
    /// As [`LogTail::quarter`](super::LogTail::quarter).
    fn quarter(&self) -> u64;
    /// Accounts for bytes read or written.
    fn spent(&mut self, bytes: u64) -> Result<()>;
    /// Whether the log is durable up to `position`, which has been written. If so, the stored watermark covers it too.
    fn is_durable(&mut self, position: Position) -> Result<bool>;
}

/// A sealed segment with live entries.
struct SourceSegment {
    reader: Arc<SegmentReader>,
    trailer: Trailer,
    entries: u64,
    is_pinned: bool,
    /// Its entries are likely to be compacted soon, so copying them would be wasted work.
    is_dying: bool,
}

/// Why a rewrite ended early.
enum Interruption {
    /// A source cannot be read.
    Unreadable(SegmentId, Error),
    Other(Error),
}

type Attempt<T> = std::result::Result<T, Interruption>;

impl From<Error> for Interruption {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Rewrites the sparse segments of a store.
pub(crate) struct Merger {
    segments: Arc<Segments>,
    shape: Shape,
    weighed: Mutex<BTreeMap<SegmentId, LiveSize>>,
    decays: Mutex<BTreeMap<SegmentId, DropRate>>,
    status: Mutex<MergeStatus>,
}

impl Merger {
    pub(crate) fn new(segments: Arc<Segments>, shape: Shape) -> Self {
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
    /// doubt. The error of a source that cannot be read goes to `unreadable`.
    pub(crate) fn step(
        &self,
        policy: &MergePolicy,
        pace: &mut dyn RewritePacer,
        unreadable: &mut Option<Error>,
    ) -> Result<bool> {
        let _alone = alone(&self.segments.rewrite_lock)?;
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
            Err(Interruption::Unreadable(id, e)) => {
                let source = &all[find(&id).expect("only source segments are read")];
                let (reader, entries) = (Arc::downgrade(&source.reader), source.entries);
                let weight = weighed.get(&id).map_or(0, |known| known.least(source));
                let failed = Some((e.to_string(), 0));
                *unreadable = Some(e);
                weighed.insert(id, LiveSize { reader, entries, weight, heaviest: 0, failed });
                Ok(true)
            }
            Err(Interruption::Other(e)) => {
                lock(&self.status).held = Some(e.to_string());
                Err(e)
            }
        }
    }

    /// Whether the disk has no room for another segment.
    fn is_full(&self) -> bool {
        let len = self.shape.size.max(self.segments.catalog().policy.min_segment_len);
        self.segments.free_for_log().is_ok_and(|free| free < len)
    }

    fn len(&self, trailer: &Trailer) -> u64 {
        let [.., state] = trailer.parts();
        (state.end + TrailerBytes::LEN as u64).next_multiple_of(self.shape.unit.into())
    }

    fn merge_one(
        &self,
        all: &[SourceSegment],
        weighed: &mut BTreeMap<SegmentId, LiveSize>,
        policy: &MergePolicy,
        pace: &mut dyn RewritePacer,
    ) -> Attempt<bool> {
        let mut candidates = Vec::new();
        for source in all {
            let lasting =
                if source.is_dying { self.left_to_slow_groups(source, all) } else { source.entries };
            if lasting == 0 {
                candidates.push(RewriteCandidate { len: 0, least: 0, most: 0, lasting: 0, movable: false });
                continue;
            }
            let known = match weighed.entry(source.trailer.segment) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(self.weigh(source, pace)?),
            };
            let (least, most) = (known.least(source), known.weight);
            candidates.push(RewriteCandidate {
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
        let is_held_by_pins = |at: usize| self.segments.catalog().pins.holds(all[at].trailer.segment);
        let held = match choice {
            Choice::Nothing | Choice::Merge(_) => None,
            Choice::OutOfSpace(needed) => {
                Some(format!("the disk is full: free {needed} bytes so that a rewrite can reclaim more"))
            }
            // Pins must not block writes, so a full disk releases them.
            Choice::Held(at) if is_held_by_pins(at) && self.is_full() => {
                let catalog = &mut *self.segments.catalog();
                catalog.pins.give_up(catalog.active);
                return Ok(true);
            }
            Choice::Held(at) if self.segments.catalog().retained.holds(all[at].trailer.segment) => {
                Some(format!("{} waits for a group to catch up", all[at].reader.path))
            }
            Choice::Held(at) if all[at].is_pinned => {
                Some(format!("{} waits for a backup or the archive", all[at].reader.path))
            }
            Choice::Held(at) => weighed[&all[at].trailer.segment].failed.as_ref().map(|(why, _)| why.clone()),
        };
        self.tell(held);
        let Choice::Merge(chosen) = choice else { return Ok(false) };
        let sources: Vec<_> = all[chosen].iter().collect();
        failpoint!(MergedPastNeighbour if sources.len() > 2, let sources = [&sources[..sources.len() - 2], &sources[sources.len() - 1..]].concat());
        let Some(moved) = self.merge(&sources, pace)? else { return Ok(false) };
        metrics::counter!("seawall_moved_bytes").increment(moved);
        lock(&self.status).moved_bytes += moved;
        Ok(true)
    }

    fn tell(&self, held: Option<String>) {
        let before = std::mem::replace(&mut lock(&self.status).held, held.clone());
        if let (None, Some(why)) = (before, held) {
            tracing::warn!(target: "seawall::log::merge", why, "segment rewrite is held up");
        }
    }
}

impl SourceSegment {
    fn unreadable(&self) -> impl Fn(Error) -> Interruption {
        |e| Interruption::Unreadable(self.trailer.segment, e)
    }
}
