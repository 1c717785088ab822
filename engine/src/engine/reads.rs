//! Reads of a group's log, concurrent with appends, truncations and compactions.
//!
//! A read without a byte limit returns the whole range as of one instant. Entries are looked up in rounds to keep the lock
//! hold time short, and the read restarts if entries were replaced between rounds. An entry that is removed between its
//! lookup and the disk read is reported as missing, never as corrupt.

use std::ops::{ControlFlow, Range};

use seawall_format::types::{Entry, EntryView, GroupId, Index, LeaderTag, LogId, Position, Term};
use smallvec::SmallVec;

use super::RawEngine;
use super::submitted::{Buffers, EntrySource, finder};
use crate::commit::State;
use crate::failpoints::capacity;
use crate::sync::lock;
use crate::types::error::{Error, Result};

/// The number of entries that are looked up under one acquisition of the lock.
fn round() -> u64 {
    capacity("entries of a read round", 1..=1024) as u64
}

/// The locations of a range of entries at one instant.
struct EntryLocations {
    /// The last record that may have replaced entries of the group.
    cut: Option<Position>,
    /// Runs of adjacent entries, each with the location of its first entry.
    runs: SmallVec<[(Range<u64>, EntrySource); 1]>,
    /// The error for the first entry that was not found, if any.
    end: Result<()>,
}

impl RawEngine {
    pub(crate) fn read(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let compressor = &self.shared.compressor;
        let mut buffers = Buffers::new(&self.shared, &range);
        let mut left = max_bytes;
        let mut at = range.start;
        let mut first_cut = None;
        'view: while at < range.end {
            let to = Index(range.end.0.min(at.0.saturating_add(round())));
            let EntryLocations { cut, runs, end } =
                self.shared.queue.read(|state| self.view(state, group, at..to));
            if max_bytes == u64::MAX && cut != *first_cut.get_or_insert(cut) {
                entries.clear();
                (at, first_cut) = (range.start, None);
                continue;
            }
            at = to;
            let mut runs = runs.into_iter();
            while let Some((mut indexes, mut source)) = runs.next() {
                while let Some(index) = indexes.next().map(Index) {
                    let entry = match source.take(compressor, &mut buffers) {
                        // The segment may have been recycled. Real corruption shows again after a new lookup.
                        Err(Error::Damaged { .. }) => match self.entry(group, index) {
                            // The entry was replaced concurrently.
                            Ok(now) if max_bytes == u64::MAX && (now.id, now.leader) != source.name() => {
                                entries.clear();
                                (at, first_cut) = (range.start, None);
                                continue 'view;
                            }
                            now => {
                                failpoint!(DamageEndsRead if matches!(now, Err(Error::Damaged { .. })), return Ok(entries));
                                now?
                            }
                        },
                        entry => entry?,
                    };
                    let size = entry.cost();
                    if size > left && !entries.is_empty() {
                        return Ok(entries);
                    }
                    left = left.saturating_sub(size);
                    entries.push(entry);
                    source.step();
                    buffers.prefetch_if_cold((indexes.clone(), &source), runs.as_slice(), left);
                }
            }
            end?;
        }
        Ok(entries)
    }

    pub(crate) fn scan(
        &self,
        group: GroupId,
        range: Range<Index>,
        each: &mut dyn FnMut(EntryView<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        let compressor = &self.shared.compressor;
        let mut buffers = Buffers::new(&self.shared, &range);
        let mut at = range.start;
        while at < range.end {
            let to = Index(range.end.0.min(at.0.saturating_add(round())));
            let EntryLocations { runs, end, .. } =
                self.shared.queue.read(|state| self.view(state, group, at..to));
            at = to;
            let mut runs = runs.into_iter();
            while let Some((mut indexes, mut source)) = runs.next() {
                while let Some(index) = indexes.next().map(Index) {
                    let flow = match source.view(compressor, &mut buffers) {
                        // A new lookup distinguishes a recycled segment from corruption.
                        Err(Error::Damaged { .. }) => {
                            let Entry { id, leader, kind, data } = self.entry(group, index)?;
                            each(EntryView { id, leader, kind, data: &data })
                        }
                        view => each(view?),
                    };
                    if flow.is_break() {
                        return Ok(());
                    }
                    source.step();
                    buffers.prefetch_if_cold((indexes.clone(), &source), runs.as_slice(), u64::MAX);
                }
            }
            end?;
        }
        Ok(())
    }

    pub(crate) fn enable_mapped_reads(&self) {
        self.shared.segments.cache.allow_mapping();
    }

    pub(crate) fn read_present(
        &self,
        group: GroupId,
        range: Range<Index>,
        max_bytes: u64,
    ) -> Result<Vec<Entry>> {
        loop {
            let status = self.group(group)?;
            let present = range.start.max(status.first)..range.end.min(status.last.index.next());
            match self.read(group, present, max_bytes) {
                // The log was truncated or compacted concurrently.
                Err(Error::Compacted { .. } | Error::PastEnd { .. }) => {}
                other => return other,
            }
        }
    }

    fn view(&self, state: &State, group: GroupId, range: Range<Index>) -> EntryLocations {
        let mut find = finder(&self.shared, state, group);
        let cut = state.groups.get(group).map(|line| line.cut);
        let (mut runs, mut at) = (SmallVec::new(), range.start);
        while at < range.end {
            match find(at) {
                Ok((source, last)) => {
                    assert!(at <= last, "a run holds the entry that was asked for");
                    runs.push((at.0..last.next().min(range.end).0, source));
                    at = last.next();
                }
                Err(e) => return EntryLocations { cut, runs, end: Err(e) },
            }
        }
        EntryLocations { cut, runs, end: Ok(()) }
    }

    /// Reads one entry, and records it as lost if it is corrupt.
    fn entry(&self, group: GroupId, index: Index) -> Result<Entry> {
        let read = self.shared.entry_unrecorded(group, index);
        // The group is blocked even if the audit log cannot be written. The caller needs the read's own error.
        if let Err(Error::Damaged { .. }) = read
            && let Ok(Some(lost)) = self.shared.record_corrupt(group, index)
        {
            lock(&self.shared.found_by_reads).insert((group, index), lost);
        }
        read
    }

    pub(crate) fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        let purged = self.shared.queue.read(|state| state.groups.get(group).map(|g| g.state.purged));
        let purged = purged.ok_or(Error::UnknownGroup { group })?;
        if index == purged.index {
            return Ok(purged.term);
        }
        self.entry_id(group, index).map(|(id, _)| id.term)
    }

    pub(crate) fn entry_id(&self, group: GroupId, index: Index) -> Result<(LogId, LeaderTag)> {
        Ok(self.shared.source(group, index)?.name())
    }
}
