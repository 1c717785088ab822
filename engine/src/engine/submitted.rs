//! Reads of the submitted state: what is pending, and under it what is written.
//!
//! I own where an entry that a caller may see is found. (E4) Pending entries of a poisoned handle are
//! not shown: they may be gone after the next open. I do not know batches.

use std::sync::Arc;

use crate::commit::{Frames, Front, Shared};
use crate::error::{Error, Result};
use crate::index::Location;
use crate::log::Readable;
use crate::log::readable::Ahead;
use crate::record::Record;
use crate::state::Group;
use crate::submit::Present;
use crate::types::{Entry, EntryView, GroupId, Index, LeaderTag, LogId, Position, Term};
use crate::vfs::Vfs;

pub(super) fn check_bounds(group: GroupId, g: &Group, index: Index) -> Result<()> {
    if index < g.first() {
        return Err(Error::Compacted { group, index, first: g.first() });
    }
    if index > g.last.index {
        return Err(Error::PastEnd { group, index, last: g.last.index });
    }
    Ok(())
}

/// Where an entry of the submitted state is.
pub(super) enum Source<V: Vfs> {
    Memory(Entry),
    Disk(Arc<Readable<V>>, Location),
}

impl<V: Vfs> Source<V> {
    pub(super) fn name(&self) -> (LogId, LeaderTag) {
        match self {
            Source::Memory(entry) => (entry.id, entry.leader),
            Source::Disk(_, location) => (location.name().id, location.name().leader),
        }
    }

    /// Goes to the next entry of those that were found together.
    #[inline]
    pub(super) fn step(&mut self) {
        if let Source::Disk(_, location) = self {
            location.step();
        }
    }

    /// The entry, with bytes in `ahead` if they are on disk.
    #[inline]
    pub(super) fn view<'a>(&'a self, ahead: &'a mut Ahead) -> Result<EntryView<'a>> {
        match self {
            Source::Memory(entry) => {
                let Entry { id, leader, kind, data } = entry;
                Ok(EntryView { id: *id, leader: *leader, kind: *kind, data })
            }
            Source::Disk(reader, location) => {
                let (kind, data) = reader.read_ahead(location, ahead)?;
                let (id, leader) = self.name();
                Ok(EntryView { id, leader, kind, data })
            }
        }
    }

    /// As [`Source::read`], for who reads entries one after the other.
    #[inline]
    pub(super) fn take(&self, ahead: &mut Ahead) -> Result<Entry> {
        let Source::Disk(reader, location) = self else { return self.read() };
        let (kind, data) = reader.read_ahead(location, ahead)?;
        let (id, leader) = self.name();
        Ok(Entry { id, leader, kind, data: data.into() })
    }

    pub(super) fn read(&self) -> Result<Entry> {
        match self {
            Source::Memory(entry) => Ok(entry.clone()),
            Source::Disk(reader, location) => reader.read(location),
        }
    }
}

/// Reads the entry that `find` gives. A segment may be recycled or merged between the look-up and the read, so damage
/// counts when the next look-up leads to the same file.
pub(super) fn read_found<V: Vfs>(find: impl Fn() -> Result<Source<V>>) -> Result<Entry> {
    let mut source = find()?;
    loop {
        let read = source.read();
        let (Err(Error::Damaged { .. }), Source::Disk(reader, location)) = (&read, &source) else {
            return read;
        };
        source = match find()? {
            Source::Disk(now, there) if Arc::ptr_eq(reader, &now) && there == *location => return read,
            other => other,
        };
    }
}

/// What finds an entry of a group in the submitted state, and the last that [`Source::step`] reaches from there. It
/// locks the catalog when it first needs that, and until it is dropped.
pub(super) fn finder<V: Vfs>(
    shared: &Shared<V>,
    front: &Front,
    group: GroupId,
) -> impl FnMut(Index) -> Result<(Source<V>, Index)> {
    let (line, mut catalog) = (front.groups.get(group), None);
    let poisoned = || front.poison.clone().map(|cause| Err(Error::Poisoned { cause }));
    move |index| {
        let line = line.ok_or(Error::UnknownGroup { group })?;
        check_bounds(group, &line.state, index)?;
        if let Some(position) = line.pending(index, front.durable) {
            let entry = || front.frames.record(position).entry().expect("an entry is pending");
            return poisoned().unwrap_or_else(|| Ok((Source::Memory(entry()), index)));
        }
        let catalog = catalog.get_or_insert_with(|| shared.segments.catalog());
        match catalog.locate(group, index) {
            Some((reader, location @ Location::Active(..))) => Ok((Source::Disk(reader, location), index)),
            Some((reader, location)) => {
                let end = catalog.index.end_of_run(group, index).expect("it was just found");
                // What is not written yet may have replaced the rest of the run.
                Ok((Source::Disk(reader, location), end.min(line.durable_last(front.durable))))
            }
            // Written but not durable operations of a poisoned handle took it away.
            None => poisoned().unwrap_or_else(|| nowhere(group, index)),
        }
    }
}

fn nowhere(group: GroupId, index: Index) -> ! {
    panic!("entry {index} of group {group} is within its bounds and nowhere")
}

/// What was submitted before.
pub(super) struct Written<'a, V: Vfs> {
    pub(super) shared: &'a Shared<V>,
    pub(super) frames: &'a Frames,
}

impl<V: Vfs> Written<'_, V> {
    /// Submission asks for nothing else, and of a handle that is not poisoned.
    fn known(&self, group: GroupId, index: Index) -> Source<V> {
        let found = self.shared.segments.catalog().locate(group, index);
        found.map_or_else(|| nowhere(group, index), |(reader, location)| Source::Disk(reader, location))
    }
}

impl<V: Vfs> Present for Written<'_, V> {
    fn pending(&self, position: Position) -> &Record {
        self.frames.record(position)
    }

    fn term(&self, group: GroupId, index: Index) -> Result<Term> {
        Ok(self.known(group, index).name().0.term)
    }

    fn entry(&self, group: GroupId, index: Index) -> Result<Entry> {
        read_found(|| Ok(self.known(group, index)))
    }
}
