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
use seawall_format::timeline::Lineage;
use seawall_format::types::{Entry, GroupId, Index, SegmentId, Shape};

use super::Backup;
use crate::inspect::contents::{Part, parts};
use crate::log::footer;
use crate::log::window::Window;
use crate::recovery::View;
use crate::recovery::facts::{FooterFact, SegmentFact};
use crate::recovery::remnants::{EntryCopy, Search};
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
    fn with(&self, data: Arc<[u8]>) -> Entry {
        let kind = self.name.kind.entry().expect("the index holds entries");
        Entry { id: self.name.id, leader: self.name.leader, kind, data }
    }
}

/// What is left of an entry.
pub(crate) enum Payload<'a> {
    Intact(Entry),
    /// No file has an intact copy. These are its stored bytes, and the checksums that its segment may have.
    Corrupt(&'a [u8], Checksums),
}

/// The other copies of the entries of one segment, as far as they have been searched for.
#[derive(Default)]
struct OtherCopies {
    searched: BTreeSet<SegmentId>,
    /// Each with the segment that it is in.
    found: BTreeMap<(GroupId, Index), Vec<(SegmentId, EntryCopy)>>,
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
    /// The past that the index describes.
    pub lineage: Lineage,
    /// The file that holds a segment.
    pub path: &'a dyn Fn(SegmentId) -> String,
}

impl StoredLog<'_> {
    /// Calls `visit` with each wanted entry. Once it returns `false`, the rest of that group is skipped.
    pub(crate) fn visit(
        &self,
        wanted: impl Iterator<Item = Wanted>,
        mut visit: impl FnMut(&StoredEntry, Payload<'_>) -> Result<bool>,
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
            let mut others = OtherCopies::default();
            let failed = |e| Error::io("read", &path)(e);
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
                let stored = StoredEntry { segment: id, salt, name, at };
                let is_intact = holds(&mut window, &name, at, salt).map_err(failed)?;
                let bytes = window.get(at.offset.into(), at.len as usize).map_err(failed)?;
                let entry = if is_intact {
                    Some(stored.with(bytes.into()))
                } else {
                    self.other_copy(&stored, &mut others)?
                };
                if visit(&stored, entry.map_or(Payload::Corrupt(bytes, fact.checksums), Payload::Intact))? {
                    advanced.push((name.group, name.id.index.next()..=last));
                }
            }
        }
        Ok(())
    }

    /// An intact copy of a corrupt entry: in a duplicate frame, or in another segment, such as a rewrite's source that was put back.
    fn other_copy(&self, stored: &StoredEntry, others: &mut OtherCopies) -> Result<Option<Entry>> {
        let StoredEntry { segment: home, name, at, .. } = *stored;
        let is_wanted = |copy: &Name| {
            let live = self.locate(&(copy.group, copy.id.index..=copy.id.index));
            live.is_ok_and(|(segment, at)| segment == home && at.name().has_leader_of(copy))
        };
        // A copy in the entry's own segment is of this past, but may have been truncated and replaced under the same name.
        let is_same = |(segment, copy): &&(SegmentId, EntryCopy)| {
            *segment != home || at.len == 0 || copy.at.crc == at.crc
        };
        let lists_it = |fact: &&SegmentFact| {
            fact.runs().any(|run| run.name.has_leader_of(&name) && run.number(name.id.index).is_some())
        };
        let mut candidates = std::iter::once(self.fact(home)).chain(self.segments.iter().filter(lists_it));
        loop {
            let copies = others.found.get(&(name.group, name.id.index));
            if let Some((_, copy)) = copies.and_then(|copies| copies.iter().rfind(is_same)) {
                return Ok(copy.record.entry());
            }
            let Some(fact) = candidates.find(|fact| others.searched.insert(fact.id)) else { return Ok(None) };
            failpoint!(SalvageIgnoresCopy if fact.id != home, return Ok(None));
            let path = (self.path)(fact.id);
            let file = self.vfs.open(&path, Access::Read).map_err(Error::io("open", &path))?;
            let search = Search {
                shape: self.shape,
                checksums: fact.checksums,
                lineage: &self.lineage,
                is_wanted: &is_wanted,
            };
            let found = search.in_file(&file, fact.id)?;
            for copy in found.unproven.into_iter().filter(|_| fact.id == home).chain(found.usable) {
                others.found.entry(copy.key()).or_default().push((fact.id, copy));
            }
        }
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
            None => Err(Error::entry_in_no_segment()),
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
            lineage: lineage_through(self.newest()).unwrap_or_default(),
            path: &file_name,
        };
        let (mut corrupt, mut corrupt_segments) = (Vec::new(), BTreeSet::new());
        let has_holes = self.view.has_holes();
        let before_hole = |(group, range): Wanted| {
            let mut indexes = (range.start().0..=range.end().0).take_while(|_| has_holes);
            let hole = indexes.find(|at| index.locate(group, Index(*at)).is_none());
            (group, *range.start()..=hole.map_or(*range.end(), |hole| Index(hole - 1)))
        };
        log.visit(wanted.map(before_hole), |stored, payload| {
            let StoredEntry { segment, name, at, .. } = *stored;
            let (bytes, checksums) = match payload {
                Payload::Intact(entry) => return visit(name.group, entry).map(|()| true),
                Payload::Corrupt(bytes, checksums) => (bytes, checksums),
            };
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

/// The timelines that lead to the end of a segment, including its own.
pub(crate) fn lineage_through(fact: &SegmentFact) -> Option<Lineage> {
    let epoch = fact.known_header()?.epoch;
    let mut lineage = fact.manifest().map_or(Lineage::since(epoch), |it| it.lineage.without_segments());
    lineage.set_timeline(epoch, fact.stamp().timeline, fact.end()?);
    Some(lineage)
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
