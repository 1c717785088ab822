//! Reads the entries of many groups from a backup in one sequential pass.
//!
//! Entries come in the order in which they are stored, so each byte is read once however the groups are interleaved. The
//! entries of each group come in index order. Memory is one entry table, and one cursor for each group.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use seawall_format::legacy::Checksums;

use super::files::Files;
use super::{Backup, Purpose};
use crate::checksum::{crc, crc_suffix};
use crate::error::{Error, Result};
use crate::footer;
use crate::index::Location;
use crate::record::Name;
use crate::recovery::View;
use crate::recovery::facts::SegmentFact;
use crate::recovery::scan::{corrupt_payloads, places};
use crate::segment::{EntryRef, file_name};
use crate::types::{Entry, GroupId, Index, SegmentId, Shape};
use crate::vfs::{Vfs, read_checked};
use crate::window::Window;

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

impl Backup {
    /// Calls `visit` with each wanted entry, or with a placeholder for a corrupt one. Returns the corrupt ones.
    pub(crate) fn visit_entries(
        &self,
        wanted: impl Iterator<Item = Wanted>,
        mut visit: impl FnMut(GroupId, Entry) -> Result<()>,
    ) -> Result<Vec<CorruptEntry>> {
        let (mut waiting, mut corrupt) = (BTreeMap::<SegmentId, Vec<Wanted>>::new(), Vec::new());
        for wanted in wanted.filter(|(_, range)| !range.is_empty()) {
            waiting.entry(self.locate(&wanted)?.0).or_default().push(wanted);
        }
        while let Some((id, mut advanced)) = waiting.pop_first() {
            let (fact, path) =
                (self.fact(id).expect("the index was built from these segments"), file_name(id));
            let salt = fact.known_header().expect("it has entries").place().salt();
            let (file, corrupt_before) = (&self.files[&path], corrupt.len());
            let table = entry_table::<Files>(file, fact, &self.view, &self.shape)?;
            let mut window = Window::new(file).map_err(Error::io("read", &path))?.accepting(fact.checksums);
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
                let (entry, tail) =
                    read(&mut window, &name, at, salt).map_err(|e| Error::io("read", &path)(e))?;
                if let Some(tail) = tail {
                    // The placeholder might get a checksum that the lost payload does not have, and no peer could repair it.
                    if fact.checksums != Checksums::Current {
                        let what = "an entry is corrupt, and may have the checksum of release 948f855";
                        return Err(damaged(id, at.offset, what));
                    }
                    self.carry_over(
                        damaged(id, at.offset, "an entry fails its checksum"),
                        Purpose::Replacement,
                    )?;
                    corrupt.push(CorruptEntry { group: name.group, index: name.id.index, tail });
                }
                visit(name.group, entry)?;
                advanced.push((name.group, name.id.index.next()..=last));
            }
            if corrupt.len() > corrupt_before && !self.is_unchanged(fact)? {
                return Err(damaged(id, 0, "a writer reused the segment while it was read"));
            }
        }
        Ok(corrupt)
    }

    /// Where the first wanted entry is.
    fn locate(&self, (group, range): &Wanted) -> Result<(SegmentId, Location)> {
        match self.view.index.locate(*group, *range.start()) {
            Some(location @ Location::Sealed(_, segment, _)) => Ok((segment, location)),
            Some(location) => Ok((self.newest().id, location)),
            None => Err(damaged(self.newest().id, 0, "an entry is missing from the index")),
        }
    }
}

fn damaged(segment: SegmentId, offset: u32, what: &'static str) -> Error {
    Error::Damaged { file: file_name(segment), offset: offset.into(), what }
}

/// Reads an entry. For a corrupt one, returns a placeholder and the bytes that were replaced to make it.
fn read(
    window: &mut Window<'_, super::BackupFile>,
    name: &Name,
    at: EntryRef,
    salt: u64,
) -> std::io::Result<(Entry, Option<Vec<u8>>)> {
    let is_corrupt = !corrupt_payloads(window, std::iter::once((*name, at)), salt)?.is_empty();
    let stored = window.get(at.offset.into(), at.len as usize)?;
    let (data, tail) = if is_corrupt {
        let (head, tail) = stored.split_at(stored.len().saturating_sub(4));
        // A stored checksum is the payload's CRC, xor a value that depends only on the name and the salt.
        let suffix = crc_suffix(crc(0, head), at.crc ^ name.checksum(salt, &[]), tail.len());
        let placeholder = [head, &suffix[..tail.len()]].concat();
        if placeholder.len() != at.len as usize || name.checksum(salt, &placeholder) != at.crc {
            return Err(std::io::Error::other("an entry's stored length and checksum are inconsistent"));
        }
        (placeholder.into(), Some(tail.to_vec()))
    } else {
        (stored.into(), None)
    };
    let kind = name.kind.entry().expect("the index holds entries");
    Ok((Entry { id: name.id, leader: name.leader, kind, data }, tail))
}

/// The entry table of a segment. A corrupt table is rebuilt from the frames.
pub(super) fn entry_table<V: Vfs>(
    file: &V::File,
    fact: &SegmentFact,
    view: &View,
    shape: &Shape,
) -> Result<Vec<EntryRef>> {
    let (Some(footer), Some(header)) = (&fact.footer, fact.known_header()) else {
        return Ok(view.tables.get(&fact.id).cloned().unwrap_or_default());
    };
    let [part, ..] = footer.trailer.parts();
    let read = || footer::read_table(file, &footer.trailer, &header.place());
    let table = read_checked(file, part, &mut Vec::new(), Option::is_some, read);
    if let Some(table) = table.map_err(Error::io("read", file_name(fact.id)))? {
        return Ok(table);
    }
    let frames = fact
        .walk_to::<V>(file, shape, footer.trailer.position)?
        .filter(|scan| scan.position >= footer.trailer.position);
    let lost = || damaged(fact.id, footer.trailer.footer, "the entry table and a frame are damaged");
    let frames = frames.ok_or_else(lost)?.frames;
    let sealed = frames.iter().take_while(|frame| frame.header.first <= footer.trailer.position);
    // Of two entries with one index, the later one is live.
    let mut found = BTreeMap::new();
    for (name, at) in sealed.flat_map(places).filter(|(name, _)| name.kind.is_entry()) {
        found.insert((name.group, name.id.index), at);
    }
    let mut table = vec![EntryRef { offset: 0, len: 0, crc: 0 }; footer.trailer.entries as usize];
    for (run, n) in footer.runs.iter().flat_map(|run| (0..run.count).map(move |n| (run, n))) {
        let at = found.get(&(run.name.group, run.name.at(n).id.index));
        table[(run.start + n) as usize] = *at.ok_or_else(lost)?;
    }
    Ok(table)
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
