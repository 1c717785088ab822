//! Reads of a group's log.
//!
//! I own what a reader sees while others append, truncate and compact. (E9) A read without a limit is one
//! view of the log: every entry of the range as of one moment. It is looked up in rounds, so that nobody waits
//! for a long one, and begun again if the group's entries were replaced meanwhile. (E10) An entry that went away between the
//! view and the read of its bytes is missing, never damaged. I do not know where an entry is (see
//! submitted).

use std::ops::{ControlFlow, Range};

use smallvec::SmallVec;

use super::Engine;
use super::submitted::{Source, finder, read_found};
use crate::error::{Error, Result};
use crate::log::readable::Ahead;
use crate::planted::Bug;
use crate::sync::lock;
use crate::types::{Entry, EntryView, GroupId, Index, LeaderTag, LogId, Position, Term};
use crate::vfs::Vfs;

/// Entries that are looked up at once.
const ROUND: u64 = 1024;

/// Where the entries of a range are, as of one moment.
struct View<V: Vfs> {
    /// The last record that may have replaced entries of the group.
    cut: Option<Position>,
    /// Neighbours, each with where the first of them is.
    runs: SmallVec<[(Range<u64>, Source<V>); 1]>,
    /// Why the entry after them is nowhere, if they are not all.
    end: Result<()>,
}

impl<V: Vfs> Engine<V> {
    /// Reads a range of entries: all of it, or as many from its start as fit `max_bytes`, at least
    /// one. Each counts as its bytes and [`Entry::OVERHEAD`], so that many empty ones are bounded too.
    ///
    /// # Errors
    /// [`Error::Damaged`] for a corrupt entry. It is added to [`Engine::lost`], and its group is blocked until it is repaired.
    pub fn read(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut ahead = Ahead::default();
        let mut left = max_bytes;
        let mut at = range.start;
        let mut first_cut = None;
        'view: while at < range.end {
            let to = Index(range.end.0.min(at.0.saturating_add(ROUND)));
            let View { cut, runs, end } = self.view(group, at..to);
            if max_bytes == u64::MAX && cut != *first_cut.get_or_insert(cut) {
                entries.clear();
                (at, first_cut) = (range.start, None);
                continue;
            }
            at = to;
            for (indexes, mut source) in runs {
                for index in indexes.map(Index) {
                    let entry = match source.take(&mut ahead) {
                        // Its segment may have been recycled. If the damage is real, a second look says so too.
                        Err(Error::Damaged { .. }) => match self.entry(group, index) {
                            Err(Error::Damaged { .. }) if V::planted(Bug::DamageEndsRead) => {
                                return Ok(entries);
                            }
                            // Another is there now.
                            Ok(now) if max_bytes == u64::MAX && (now.id, now.leader) != source.name() => {
                                entries.clear();
                                (at, first_cut) = (range.start, None);
                                continue 'view;
                            }
                            now => now?,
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
                }
            }
            end?;
        }
        Ok(entries)
    }

    /// Reads a range of entries one after the other into the same memory, until `each` breaks: for who looks
    /// at many and keeps few. The log is viewed 1,024 entries at a time; entries that were truncated or
    /// compacted away meanwhile end it with an error.
    ///
    /// # Errors
    /// As [`Engine::read`], after the entries before.
    pub fn scan(
        &self,
        group: GroupId,
        range: Range<Index>,
        mut each: impl FnMut(EntryView<'_>) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut ahead = Ahead::default();
        let mut at = range.start;
        while at < range.end {
            let to = Index(range.end.0.min(at.0.saturating_add(ROUND)));
            let View { runs, end, .. } = self.view(group, at..to);
            at = to;
            for (indexes, mut source) in runs {
                for index in indexes.map(Index) {
                    let flow = match source.view(&mut ahead) {
                        // Recycled, or damaged: a second look says which.
                        Err(Error::Damaged { .. }) => {
                            let again = Source::<V>::Memory(self.entry(group, index)?);
                            each(again.view(&mut Ahead::default())?)
                        }
                        view => each(view?),
                    };
                    if flow.is_break() {
                        return Ok(());
                    }
                    source.step();
                }
            }
            end?;
        }
        Ok(())
    }

    /// As [`Engine::read`], of what the log holds of the range: nothing where it ends before the range or
    /// begins after it.
    pub fn read_present(&self, group: GroupId, range: Range<Index>, max_bytes: u64) -> Result<Vec<Entry>> {
        loop {
            let status = self.group(group)?;
            let present = range.start.max(status.first)..range.end.min(status.last.index.next());
            match self.read(group, present, max_bytes) {
                // The log became shorter since.
                Err(Error::Compacted { .. } | Error::PastEnd { .. }) => {}
                other => return other,
            }
        }
    }

    fn view(&self, group: GroupId, range: Range<Index>) -> View<V> {
        let front = self.shared.front();
        let mut find = finder(&self.shared, &front, group);
        let cut = front.groups.get(group).map(|line| line.cut);
        let (mut runs, mut at) = (SmallVec::new(), range.start);
        while at < range.end {
            match find(at) {
                Ok((source, last)) => {
                    assert!(at <= last, "a run holds the entry that was asked for");
                    runs.push((at.0..last.next().min(range.end).0, source));
                    at = last.next();
                }
                Err(e) => return View { cut, runs, end: Err(e) },
            }
        }
        View { cut, runs, end: Ok(()) }
    }

    fn source(&self, group: GroupId, index: Index) -> Result<Source<V>> {
        Ok(finder(&self.shared, &self.shared.front(), group)(index)?.0)
    }

    /// Reads one entry, and records it as lost if it is corrupt.
    fn entry(&self, group: GroupId, index: Index) -> Result<Entry> {
        let read = self.entry_unrecorded(group, index);
        // The group is blocked even if the audit log cannot be written. The caller needs the read's own error.
        if let Err(Error::Damaged { .. }) = read
            && let Ok(Some(lost)) = self.record_corrupt(group, index)
        {
            lock(&self.found_by_reads).insert((group, index), lost);
        }
        read
    }

    pub(super) fn entry_unrecorded(&self, group: GroupId, index: Index) -> Result<Entry> {
        read_found(|| self.source(group, index))
    }

    /// The term of an entry, or of the last one that was compacted away.
    pub fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        let front = self.shared.front();
        let g = &front.groups.get(group).ok_or(Error::UnknownGroup { group })?.state;
        if index == g.purged.index {
            return Ok(g.purged.term);
        }
        drop(front);
        self.name(group, index).map(|(id, _)| id.term)
    }

    /// The identity of an entry and who led then. Reads no byte of the entry, so that rot in it is no
    /// obstacle.
    pub fn name(&self, group: GroupId, index: Index) -> Result<(LogId, LeaderTag)> {
        Ok(self.source(group, index)?.name())
    }
}
