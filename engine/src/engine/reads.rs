//! Reads of a group's log, concurrent with appends, truncations and compactions.
//!
//! Every result is part of one log that the group had. Entries are looked up in rounds to keep the lock hold time short, and
//! each round checks that the entries before it are still in the log. Otherwise a new leader could replace them between two
//! rounds, and the result would continue the old leader's entries with its own.
//!
//! An entry that is removed between its lookup and the disk read is reported as missing, never as corrupt.

use std::ops::{ControlFlow, Range};

use seawall_format::types::{
    Entry, EntryView, GroupId, Incarnation, Index, LeaderTag, LogId, Position, Term,
};
use smallvec::SmallVec;

use super::RawEngine;
use super::submitted::{Buffers, EntrySource, finder};
use crate::commit::State;
use crate::failpoints::capacity;
use crate::sync::lock;
use crate::types::error::{Error, Result};

/// How often a read starts before it gives up. From the second attempt on it has only one round, and fails only if its
/// entries are replaced and their segment is recycled meanwhile.
const ATTEMPTS: usize = 16;

/// How much is looked up under one acquisition of the lock.
#[derive(Clone, Copy)]
enum Rounds {
    /// A fixed number of entries.
    Short,
    /// Like `Short` for committed entries. Those that can be truncated are looked up together, up to a number of runs.
    Scan,
    /// This many entries.
    Of(u64),
}

/// The locations of a range of entries at one instant.
struct EntryLocations {
    /// Runs of adjacent entries, each with the location of its first entry.
    runs: SmallVec<(Range<u64>, EntrySource), 1>,
    /// The error for the first entry that was not found, if any.
    end: Result<()>,
}

/// A group at the time of a round.
#[derive(Clone, Copy)]
struct Seen {
    incarnation: Incarnation,
    commit: Index,
    position: Position,
}

/// Walks over a range of one log.
struct Cursor<'a> {
    engine: &'a RawEngine,
    group: GroupId,
    /// The entries that have not been looked up.
    rest: Range<Index>,
    rounds: Rounds,
    seen: Option<Seen>,
}

impl<'a> Cursor<'a> {
    fn new(engine: &'a RawEngine, group: GroupId, range: Range<Index>, rounds: Rounds) -> Self {
        Self { engine, group, rest: range, rounds, seen: None }
    }

    fn next_round(&mut self) -> Result<Option<EntryLocations>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        self.engine.shared.queue.read(|state| self.look_up(state)).map(Some)
    }

    fn look_up(&mut self, state: &State) -> Result<EntryLocations> {
        let Range { start, end } = self.rest;
        let line = &state.groups.get(self.group).ok_or(Error::UnknownGroup { group: self.group })?.state;
        let short = start.0.saturating_add(capacity("entries of a read round", 1..=1024) as u64);
        let (end, max_runs) = match self.rounds {
            Rounds::Scan if short > line.commit.0 => (end, capacity("runs of a scan round", 1..=8192)),
            Rounds::Scan | Rounds::Short => (end.min(Index(short)), usize::MAX),
            Rounds::Of(entries) => (end.min(Index(start.0.saturating_add(entries))), usize::MAX),
        };
        let mut find = finder(&self.engine.shared, state, self.group);
        let mut found = EntryLocations { runs: SmallVec::new(), end: Ok(()) };
        let mut at = start;
        while at < end && found.runs.len() < max_runs {
            match find(at) {
                Ok((source, last)) => {
                    assert!(at <= last, "a run holds the entry that was asked for");
                    let next = last.next().min(end);
                    found.runs.push((at.0..next.0, source));
                    at = next;
                }
                Err(e) if at == start => return Err(e),
                Err(e) => {
                    found.end = Err(e);
                    break;
                }
            }
        }
        if !self.is_unchanged(state, start) {
            return Err(Error::LogChanged { group: self.group, index: start });
        }
        self.rest.start = at;
        self.seen = Some(Seen {
            incarnation: line.incarnation,
            commit: line.commit,
            position: state.frames.submitted,
        });
        Ok(found)
    }

    /// Whether no entry below `end` has been replaced since the last round.
    fn is_unchanged(&self, state: &State, end: Index) -> bool {
        let Some(seen) = self.seen else { return true };
        state.groups.get(self.group).is_some_and(|line| {
            line.state.incarnation == seen.incarnation
                && (end <= seen.commit.next() || !line.truncations.may_have_removed(seen.position, end))
        })
    }

    /// Reads an entry of this round that has failed its checksum. Its segment may have been recycled, whereas real
    /// corruption shows again after a new lookup.
    #[cold]
    fn read_again(&self, index: Index) -> Result<Entry> {
        let entry = self.engine.entry(self.group, index)?;
        let is_same = self.engine.shared.queue.read(|state| self.is_unchanged(state, index.next()));
        if is_same { Ok(entry) } else { Err(Error::LogChanged { group: self.group, index }) }
    }
}

impl RawEngine {
    pub(crate) fn read(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        let mut rounds = Rounds::Short;
        let mut attempt = 1;
        loop {
            match self.try_read(Cursor::new(self, group, range.clone(), rounds), max_bytes) {
                Err(Error::LogChanged { .. }) if attempt < ATTEMPTS => attempt += 1,
                read => return read,
            }
            // The most entries that fit, and the one that shows that the limit is reached.
            rounds = Rounds::Of(max_bytes / Entry::OVERHEAD + 2);
        }
    }

    fn try_read(&self, mut cursor: Cursor<'_>, max_bytes: u64) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let compressor = &self.shared.compressor;
        let mut buffers = Buffers::new(&self.shared, &cursor.rest);
        let mut left = max_bytes;
        while let Some(EntryLocations { runs, end }) = cursor.next_round()? {
            let mut runs = runs.into_iter();
            while let Some((mut indexes, mut source)) = runs.next() {
                while let Some(index) = indexes.next().map(Index) {
                    let entry = match source.take(compressor, &mut buffers) {
                        Err(Error::Damaged { .. }) => {
                            let again = cursor.read_again(index);
                            failpoint!(DamageEndsRead if matches!(again, Err(Error::Damaged { .. })), return Ok(entries));
                            again?
                        }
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
        let mut attempt = 1;
        loop {
            match self.try_scan(Cursor::new(self, group, range.clone(), Rounds::Scan), each) {
                // Only a scan that has not passed on an entry can start again.
                Err(Error::LogChanged { index, .. }) if index == range.start && attempt < ATTEMPTS => {
                    attempt += 1
                }
                scanned => return scanned,
            }
        }
    }

    fn try_scan(
        &self,
        mut cursor: Cursor<'_>,
        each: &mut dyn FnMut(EntryView<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        let compressor = &self.shared.compressor;
        let mut buffers = Buffers::new(&self.shared, &cursor.rest);
        'round: while let Some(EntryLocations { runs, end }) = cursor.next_round()? {
            let mut runs = runs.into_iter();
            while let Some((mut indexes, mut source)) = runs.next() {
                while let Some(index) = indexes.next().map(Index) {
                    let flow = match source.payload(compressor, &mut buffers) {
                        Err(Error::Damaged { .. }) => {
                            let Entry { id, leader, kind, data } = cursor.read_again(index)?;
                            if each(EntryView { id, leader, kind, data: &data }).is_break() {
                                return Ok(());
                            }
                            // The other locations in this segment are outdated too.
                            cursor.rest.start = index.next();
                            continue 'round;
                        }
                        Err(e) => return Err(e),
                        Ok((kind, data)) => {
                            let (id, leader) = source.name();
                            each(EntryView { id, leader, kind, data })
                        }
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
