//! Locates an entry: in the commit queue if it is pending, otherwise in a segment.
//!
//! A poisoned handle does not return pending entries, because they may be gone after the next open.

use std::ops::Range;
use std::sync::Arc;

use seawall_format::control::Group;
use seawall_format::record::Record;
use seawall_format::types::{Entry, EntryKind, GroupId, Index, LeaderTag, LogId, Position, Term};

use super::Shared;
use super::compression::Compressor;
use crate::commit::{Frames, State};
use crate::log::SegmentReader;
use crate::log::compression::UNDECODABLE;
use crate::log::reader::ReadBuffers;
use crate::state::index::Location;
use crate::state::submit::RecordLookup;
use crate::types::error::{Error, Result};

pub(super) fn check_bounds(group: GroupId, g: &Group, index: Index) -> Result<()> {
    if index < g.first() {
        return Err(Error::Compacted { group, index, first: g.first() });
    }
    if index > g.last.index {
        return Err(Error::PastEnd { group, index, last: g.last.index });
    }
    Ok(())
}

/// The location of an entry, which is in its stored form there.
pub(super) enum EntrySource {
    Memory(Entry),
    Disk(Arc<SegmentReader>, Location),
}

impl EntrySource {
    #[inline]
    pub(super) fn name(&self) -> (LogId, LeaderTag) {
        match self {
            EntrySource::Memory(entry) => (entry.id, entry.leader),
            EntrySource::Disk(_, location) => (location.name().id, location.name().leader),
        }
    }

    /// Advances to the next entry of the run.
    #[inline]
    pub(super) fn step(&mut self) {
        if let EntrySource::Disk(_, location) = self {
            location.step();
        }
    }

    /// The locations of this entry and the next ones, which have these indexes, unless it is in memory.
    fn on_disk(&self, indexes: Range<u64>) -> impl Iterator<Item = (&SegmentReader, Location)> {
        let mut next = match self {
            EntrySource::Memory(_) => None,
            EntrySource::Disk(reader, location) => Some((&**reader, *location)),
        };
        indexes.map_while(move |_| {
            let (reader, location) = next.as_mut()?;
            let this = (*reader, *location);
            location.step();
            Some(this)
        })
    }

    /// Borrows the entry's payload, which may be in one of the buffers.
    ///
    /// The caller adds the entry's name. Moving that into and out of a `Result` would slow down a scan.
    #[inline(always)]
    pub(super) fn payload<'a>(
        &'a self,
        compressor: &Compressor,
        buffers: &'a mut Buffers,
    ) -> Result<(EntryKind, &'a [u8])> {
        let (kind, mut data) = match self {
            EntrySource::Memory(entry) => (entry.kind, &*entry.data),
            EntrySource::Disk(reader, location) => reader.read_ahead(location, &mut buffers.ahead)?,
        };
        if let Some(codec) = compressor.codec().filter(|codec| codec.marks(data)) {
            data = codec.open(data, &mut buffers.decoded).ok_or_else(|| self.undecodable())?;
        }
        Ok((kind, data))
    }

    /// Like [`EntrySource::read`], with read-ahead for sequential access.
    #[inline]
    pub(super) fn take(&self, compressor: &Compressor, buffers: &mut Buffers) -> Result<Entry> {
        let EntrySource::Disk(..) = self else { return self.read(compressor) };
        let (kind, data) = self.payload(compressor, buffers)?;
        let (id, leader) = self.name();
        Ok(Entry { id, leader, kind, data: data.into() })
    }

    /// Reads the entry, and decompresses it if necessary.
    pub(super) fn read(&self, compressor: &Compressor) -> Result<Entry> {
        let entry = match self {
            EntrySource::Memory(entry) => entry.clone(),
            EntrySource::Disk(reader, location) => reader.read(location)?,
        };
        let Some(codec) = compressor.codec() else { return Ok(entry) };
        Ok(Entry { data: codec.decode(entry.data).ok_or_else(|| self.undecodable())?, ..entry })
    }

    #[cold]
    fn undecodable(&self) -> Error {
        let file = match self {
            EntrySource::Memory(_) => "the commit queue".into(),
            EntrySource::Disk(reader, _) => reader.path.clone(),
        };
        Error::Damaged { file, offset: 0, what: UNDECODABLE }
    }
}

/// The buffers that a sequential reader reuses.
pub(super) struct Buffers {
    ahead: ReadBuffers,
    decoded: Vec<u8>,
}

impl Buffers {
    #[inline]
    pub(super) fn new(shared: &Shared, range: &Range<Index>) -> Self {
        let mut ahead = ReadBuffers::for_application(&shared.segments.cache, range.end);
        // With two entries, the first has been read before the other could be announced.
        if range.end.0.saturating_sub(range.start.0) > 2 {
            ahead.watch_for_misses();
        }
        Self { ahead, decoded: Vec::new() }
    }

    /// If the last read has waited for the disk, prefetches the rest of its run and the later runs.
    #[inline]
    pub(super) fn prefetch_if_cold(
        &mut self,
        (rest, source): (Range<u64>, &EntrySource),
        later: &[(Range<u64>, EntrySource)],
        max_bytes: u64,
    ) {
        if self.ahead.is_prefetch_due() {
            let later = later.iter().flat_map(|(indexes, source)| source.on_disk(indexes.clone()));
            self.ahead.prefetch(source.on_disk(rest).chain(later), max_bytes);
        }
    }
}

/// Reads the entry that `find` locates. Its segment may be recycled or rewritten between the lookup and the read, so
/// corruption is reported only if a second lookup returns the same location.
pub(super) fn read_found(compressor: &Compressor, find: impl Fn() -> Result<EntrySource>) -> Result<Entry> {
    let mut source = find()?;
    loop {
        let read = source.read(compressor);
        let (Err(Error::Damaged { .. }), EntrySource::Disk(reader, location)) = (&read, &source) else {
            return read;
        };
        source = match find()? {
            EntrySource::Disk(now, there) if Arc::ptr_eq(reader, &now) && there == *location => return read,
            other => other,
        };
    }
}

/// Returns a function that locates an entry of a group, along with the last index that [`EntrySource::step`] can reach from it.
/// The function locks the segment catalog on first need, and holds the lock until it is dropped.
pub(super) fn finder(
    shared: &Shared,
    state: &State,
    group: GroupId,
) -> impl FnMut(Index) -> Result<(EntrySource, Index)> {
    let (line, mut catalog) = (state.groups.get(group), None);
    let poisoned = || state.check_poison().err().map(Err);
    move |index| {
        let line = line.ok_or(Error::UnknownGroup { group })?;
        check_bounds(group, &line.state, index)?;
        if let Some(position) = line.pending(index, state.frames.durable) {
            let entry = || state.frames.record(position).entry().expect("an entry is pending");
            return poisoned().unwrap_or_else(|| Ok((EntrySource::Memory(entry()), index)));
        }
        let catalog = catalog.get_or_insert_with(|| shared.segments.catalog());
        match catalog.locate(group, index) {
            Some((reader, location @ Location::Active(..))) => {
                Ok((EntrySource::Disk(reader, location), index))
            }
            Some((reader, location)) => {
                let end = catalog.index.end_of_run(group, index).expect("it was just found");
                // Pending writes may have replaced the rest of the run.
                Ok((EntrySource::Disk(reader, location), end.min(line.durable_last(state.frames.durable))))
            }
            // On a poisoned handle, an operation that was written but never synced may have removed the entry.
            None => poisoned().unwrap_or_else(|| nowhere(group, index)),
        }
    }
}

impl Shared {
    pub(super) fn source(&self, group: GroupId, index: Index) -> Result<EntrySource> {
        Ok(self.queue.read(|state| finder(self, state, group)(index))?.0)
    }

    /// Reads one entry, and records no corruption.
    pub(super) fn entry_unrecorded(&self, group: GroupId, index: Index) -> Result<Entry> {
        read_found(&self.compressor, || self.source(group, index))
    }
}

fn nowhere(group: GroupId, index: Index) -> ! {
    panic!("entry {index} of group {group} is within the log's bounds but missing from the index")
}

/// Gives batch validation access to the records of earlier batches.
pub(super) struct EarlierRecords<'a> {
    pub(super) shared: &'a Shared,
    pub(super) frames: &'a Frames,
}

impl EarlierRecords<'_> {
    /// Locates an entry that must exist: validation asks only for such entries, and only on a healthy handle.
    fn known(&self, group: GroupId, index: Index) -> EntrySource {
        let found = self.shared.segments.catalog().locate(group, index);
        found.map_or_else(|| nowhere(group, index), |(reader, location)| EntrySource::Disk(reader, location))
    }
}

impl RecordLookup for EarlierRecords<'_> {
    fn pending(&self, position: Position) -> &Record {
        self.frames.record(position)
    }

    fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        Ok(self.known(group, index).name().0.term)
    }

    fn entry(&self, group: GroupId, index: Index) -> Result<Entry> {
        read_found(&self.shared.compressor, || Ok(self.known(group, index)))
    }

    fn decode(&self, entry: Entry) -> Result<Entry> {
        EntrySource::Memory(entry).read(&self.shared.compressor)
    }
}
