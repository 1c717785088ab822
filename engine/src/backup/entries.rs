//! Reads the entries of many groups from a backup or a damaged store in one sequential pass.
//!
//! Entries come in the order in which they are stored, so each byte is read once however the groups are interleaved. The
//! entries of each group come in index order. Memory is one entry table, and one cursor for each group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use seawall_format::checksum::{crc, crc_suffix};
use seawall_format::legacy::Checksums;
use seawall_format::record::Name;
use seawall_format::segment::{EntryRef, file_name};
use seawall_format::types::{Entry, GroupId, Index, SegmentId, Shape};

use super::Backup;
use crate::inspect::contents::{Part, parts};
use crate::log::footer;
use crate::log::window::Window;
use crate::recovery::View;
use crate::recovery::facts::{FooterFact, SegmentFact};
use crate::recovery::remnants::remnants;
use crate::recovery::scan::{holds, places};
use crate::state::index::{Index as EntryIndex, Location};
use crate::types::error::{Error, Result};
use crate::vfs::{Access, DynFile, DynVfs, read_checked};

/// An entry whose payload fails its checksum in the backup.
///
/// A repair accepts only bytes with the stored length and checksum, and the log computes the checksum of whatever is
/// appended. So a restore appends a placeholder: the corrupt payload, with its last bytes changed so that it has the CRC of
/// the lost one. Before the store gets its identity file, `tail` is written over those bytes, and the entry is corrupt again.
pub(crate) struct CorruptEntry {
    pub group: GroupId,
    pub index: Index,
    pub tail: Vec<u8>,
}

/// The entries of a group that are still to come.
pub(crate) type Wanted = (GroupId, RangeInclusive<Index>);

/// Where an entry is stored.
pub(crate) struct StoredEntry {
    pub segment: SegmentId,
    pub salt: u64,
    pub name: Name,
    pub at: EntryRef,
}

impl StoredEntry {
    /// The entry with this payload.
    pub(crate) fn with(&self, data: Arc<[u8]>) -> Entry {
        let kind = self.name.kind.entry().expect("the index holds entries");
        Entry { id: self.name.id, leader: self.name.leader, kind, data }
    }
}

/// The segments of a store, and the index of their entries.
pub(crate) struct StoredLog<'a> {
    pub vfs: &'a DynVfs,
    pub shape: &'a Shape,
    /// Ascending. Entries at a [`Location::Active`] are in the last.
    pub segments: &'a [SegmentFact],
    pub index: &'a EntryIndex,
    /// The entry tables of the segments that have no footer.
    pub tables: &'a BTreeMap<SegmentId, Vec<EntryRef>>,
    /// The file that holds a segment.
    pub path: &'a dyn Fn(SegmentId) -> String,
}

impl StoredLog<'_> {
    /// Calls `visit` with each wanted entry, unverified. Once it returns `false`, the rest of that group is skipped.
    pub(crate) fn visit(
        &self,
        wanted: impl Iterator<Item = Wanted>,
        mut visit: impl FnMut(&mut Window<'_>, &StoredEntry) -> Result<bool>,
    ) -> Result<()> {
        let mut waiting = BTreeMap::<SegmentId, Vec<Wanted>>::new();
        for wanted in wanted.filter(|(_, range)| !range.is_empty()) {
            waiting.entry(self.locate(&wanted)?.0).or_default().push(wanted);
        }
        while let Some((id, mut advanced)) = waiting.pop_first() {
            let fact = self.fact(id);
            let path = (self.path)(id);
            let header = fact.known_header().or(fact.scan.as_ref().map(|scan| &scan.header));
            let salt = header.expect("it has entries").place().salt();
            let file = self.vfs.open(&path, Access::Read).map_err(Error::io("open", &path))?;
            let read = entry_table(&file, fact, self.shape)?;
            let table = read.as_ref().or(self.tables.get(&id)).map_or(&[][..], Vec::as_slice);
            let end = fact.footer.as_ref().map_or(u64::MAX, |footer| footer.trailer.cut.into());
            let window = Window::up_to(&file, end).map_err(Error::io("read", &path))?;
            let mut window = window.accepting(fact.checksums);
            let mut copies = None;
            // The next entry of each group in this segment, by offset.
            let mut next = BTreeMap::new();
            loop {
                for wanted in advanced.drain(..).filter(|(_, range)| !range.is_empty()) {
                    let (name, at) = match self.locate(&wanted)? {
                        (segment, _) if segment != id => {
                            waiting.entry(segment).or_default().push(wanted);
                            continue;
                        }
                        (_, Location::Sealed(name, _, row)) => (name, table[row as usize]),
                        (_, Location::Active(name, at)) => (name, at),
                    };
                    next.insert((at.offset, name.group), (name, at, *wanted.1.end()));
                }
                let Some((_, (name, at, last))) = next.pop_first() else { break };
                let mut stored = StoredEntry { segment: id, salt, name, at };
                use_intact_copy(&mut window, &mut stored, &mut copies, self.shape)
                    .map_err(Error::io("read", &path))?;
                if visit(&mut window, &stored)? {
                    advanced.push((name.group, name.id.index.next()..=last));
                }
            }
        }
        Ok(())
    }

    /// A segment that the index refers to.
    pub(crate) fn fact(&self, id: SegmentId) -> &SegmentFact {
        let at = self.segments.binary_search_by_key(&id, |fact| fact.id);
        &self.segments[at.expect("the index was built from these segments")]
    }

    /// Where the first wanted entry is.
    fn locate(&self, (group, range): &Wanted) -> Result<(SegmentId, Location)> {
        let newest = self.segments.last().expect("there is at least one segment").id;
        match self.index.locate(*group, *range.start()) {
            Some(location @ Location::Sealed(_, segment, _)) => Ok((segment, location)),
            Some(location) => Ok((newest, location)),
            None => Err(damaged(newest, 0, "an entry is missing from the index")),
        }
    }
}

impl Backup {
    /// Calls `visit` with each wanted entry, or with a placeholder for a corrupt one. Returns the corrupt ones.
    ///
    /// A group's entries end before one that is missing or has lost its checksum, because a placeholder needs that checksum.
    pub(crate) fn visit_entries(
        &self,
        wanted: impl Iterator<Item = Wanted>,
        mut visit: impl FnMut(GroupId, Entry) -> Result<()>,
    ) -> Result<Vec<CorruptEntry>> {
        let View { index, tables, newest, .. } = &self.view;
        let shape = &self.shape;
        let log = StoredLog {
            vfs: &self.files.as_vfs(),
            shape,
            segments: &self.facts.segments[..=*newest],
            index,
            tables,
            path: &file_name,
        };
        let (mut corrupt, mut corrupt_segments) = (Vec::new(), BTreeSet::new());
        let has_holes = self.view.has_holes();
        let before_hole = |(group, range): Wanted| {
            let mut indexes = (range.start().0..=range.end().0).take_while(|_| has_holes);
            let hole = indexes.find(|at| index.locate(group, Index(*at)).is_none());
            (group, *range.start()..=hole.map_or(*range.end(), |hole| Index(hole - 1)))
        };
        log.visit(wanted.map(before_hole), |window, stored| {
            let StoredEntry { segment, salt, name, at } = *stored;
            let failed = |e| Error::io("read", file_name(segment))(e);
            let is_intact = holds(window, &name, at, salt).map_err(failed)?;
            let checksums = window.checksums;
            let bytes = window.get(at.offset.into(), at.len as usize).map_err(failed)?;
            if is_intact {
                return visit(name.group, stored.with(bytes.into())).map(|()| true);
            }
            if corrupt_segments.insert(segment) {
                self.carry_over(damaged(segment, at.offset, "an entry fails its checksum"))?;
            }
            // The stored checksum may be that of release 948f855, which a placeholder would not get.
            let found = placeholder(bytes, stored).filter(|_| checksums == Checksums::Current);
            let Some((placeholder, tail)) = found else { return Ok(false) };
            corrupt.push(CorruptEntry { group: name.group, index: name.id.index, tail });
            visit(name.group, stored.with(placeholder.into())).map(|()| true)
        })?;
        for id in corrupt_segments {
            if !self.is_unchanged(log.fact(id))? {
                return Err(damaged(id, 0, "a writer reused the segment while it was read"));
            }
        }
        Ok(corrupt)
    }
}

/// The intact entries of a segment, by group and index.
type Copies = BTreeMap<(GroupId, Index), (Name, EntryRef)>;

/// If an entry is corrupt, looks for a copy elsewhere in its segment, such as in a duplicate frame. `copies` is filled once.
fn use_intact_copy(
    window: &mut Window<'_>,
    stored: &mut StoredEntry,
    copies: &mut Option<Copies>,
    shape: &Shape,
) -> std::io::Result<()> {
    let StoredEntry { segment, salt, name, at } = *stored;
    if holds(window, &name, at, salt)? {
        return Ok(());
    }
    if copies.is_none() {
        let checksums = window.checksums;
        let found = remnants(window.get(0, shape.longest() as usize)?, segment, shape, checksums);
        *copies =
            Some(found.iter().map(|it| ((it.name.group, it.name.id.index), (it.name, it.at))).collect());
    }
    let copy = copies.as_ref().and_then(|copies| copies.get(&(name.group, name.id.index)));
    if let Some((_, copy)) =
        copy.filter(|(found, copy)| *found == name && (at.len == 0 || copy.crc == at.crc))
    {
        stored.at = *copy;
    }
    Ok(())
}

fn damaged(segment: SegmentId, offset: u32, what: &'static str) -> Error {
    Error::Damaged { file: file_name(segment), offset: offset.into(), what }
}

/// The placeholder for a corrupt payload, and the bytes that were replaced to make it. `None` if no payload of the stored
/// length has the stored checksum, as for an entry whose frame is destroyed.
fn placeholder(
    corrupt: &[u8],
    StoredEntry { salt, name, at, .. }: &StoredEntry,
) -> Option<(Vec<u8>, Vec<u8>)> {
    let (head, tail) = corrupt.split_at(corrupt.len().saturating_sub(4));
    // A stored checksum is the payload's CRC, xor a value that depends only on the name and the salt.
    let suffix = crc_suffix(crc(0, head), at.crc ^ name.checksum(*salt, &[]), tail.len());
    let placeholder = [head, &suffix[..tail.len()]].concat();
    let matches = placeholder.len() == at.len as usize && name.checksum(*salt, &placeholder) == at.crc;
    matches.then(|| (placeholder, tail.to_vec()))
}

/// The entry table of a segment, or `None` if it has no footer. A corrupt table is rebuilt from the frames, with an empty row
/// for each entry whose frame is destroyed too.
pub(super) fn entry_table(
    file: &DynFile,
    fact: &SegmentFact,
    shape: &Shape,
) -> Result<Option<Vec<EntryRef>>> {
    let (Some(FooterFact { trailer, runs, .. }), Some(header)) = (&fact.footer, fact.known_header()) else {
        return Ok(None);
    };
    let [part, ..] = trailer.parts();
    let read = || footer::read_table(file, trailer, &header.place());
    let table = read_checked(file, part, &mut Vec::new(), Option::is_some, read);
    if let Some(table) = table.map_err(Error::io("read", file_name(fact.id)))? {
        return Ok(Some(table));
    }
    let scan = fact.walk_to(file, shape, trailer.position)?;
    let mut found = BTreeMap::new();
    for part in scan.into_iter().flat_map(|scan| parts(scan, trailer.position, trailer.cut.into())) {
        if let Part::Frame(frame) = part
            && frame.header.first <= trailer.position
        {
            let entries = places(&frame).filter(|(name, _)| name.kind.is_entry());
            found.extend(entries.map(|(name, at)| ((name.group, name.id.index), (name, at))));
        }
    }
    let mut table = vec![EntryRef { offset: 0, len: 0, crc: 0 }; trailer.entries as usize];
    for (run, n) in runs.iter().flat_map(|run| (0..run.count).map(move |n| (run, n))) {
        let name = run.name.at(n);
        // Of two entries with one index, the later one is live, unless a destroyed frame replaced it.
        if let Some((_, at)) = found.get(&(name.group, name.id.index)).filter(|(found, _)| *found == name) {
            table[(run.start + n) as usize] = *at;
        }
    }
    Ok(Some(table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suffix_gives_a_payload_any_crc_that_its_length_allows() {
        for len in 0..12_usize {
            let lost: Vec<u8> = (1..=u8::MAX).step_by(17).take(len).collect();
            let (head, tail) = (vec![0xa5; len.saturating_sub(4)], len.min(4));
            let suffix = crc_suffix(crc(0, &head), crc(0, &lost), tail);
            assert_eq!(crc(0, &[&head, &suffix[..tail]].concat()), crc(0, &lost), "{len} bytes");
        }
    }
}
