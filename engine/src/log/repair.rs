//! Gives a damaged entry its bytes back.
//!
//! I own the exchange of a sealed segment's file for one that holds. (G5) Only bytes that have the length and the
//! checksum of what was acknowledged are taken, and only where a table that holds says where they belong; a CRC-32
//! finds accidents, not forgeries. (G6) The damaged bytes are in quarantine and the act is in evidence, durably, before
//! the file changes. (G7) The new file is whole and synced before it takes the name, so a crash leaves the one or the
//! other. I do not know who asks.

use seawall_format::evidence::{Act, Event};
use seawall_format::layout::Field;

use super::segments::alone;
use super::{Log, Readable};
use crate::error::{Error, Result};
use crate::footer;
use crate::frame::Place;
use crate::index::Location;
use crate::planted::Bug;
use crate::quarantine;
use crate::record::Kind;
use crate::scan::Window;
use crate::segment::{self, EntryRef, Trailer, TrailerBytes};
use crate::types::{Entry, GroupId, SegmentId};
use crate::vfs::{File, Vfs, read_checked, tell_misread, write_all_at};

/// The name of a repaired segment until it is whole.
pub(crate) const NEW_NAME: &str = "repair.new";
/// Bytes copied at once.
const PIECE: usize = 1 << 20;
const DOING: &str = "repairing a segment";

impl<V: Vfs> Log<V> {
    /// Writes an entry's bytes again if they are damaged; says whether it did. Durable on return. `None` if its segment
    /// must be sealed first. That, `NoSpace` and a refusal change nothing.
    pub(crate) fn repair(&self, group: GroupId, entry: &Entry) -> Result<Option<bool>> {
        let _no_merge = alone(&self.segments.exchanging)?;
        let mismatch = |why| Error::RepairMismatch { group, offered: entry.id, why };
        let found = self.segments.catalog().locate(group, entry.id.index);
        let (reader, location) = found.ok_or_else(|| mismatch("no such entry is in the log"))?;
        let name = *location.name();
        if (name.id, name.leader, name.kind) != (entry.id, entry.leader, Kind::of_entry(entry.kind)) {
            return Err(mismatch("an entry of another term, leader or kind is at this index"));
        }
        match reader.read(&location) {
            Ok(present) if present == *entry => return Ok(Some(false)),
            Ok(_) => return Err(Error::Conflict { group, id: entry.id }),
            Err(Error::Damaged { .. }) => {}
            Err(e) => return Err(e),
        }
        let at = self.place(&reader, &location)?;
        let holds = name.checksum(reader.salt, &entry.data) == at.crc || V::planted(Bug::RepairUnchecked);
        if at.len as usize != entry.data.len() || !holds {
            return Err(mismatch("these are not the bytes that were acknowledged"));
        }
        let Location::Sealed(_, segment, _) = location else { return Ok(None) };
        let bytes = u64::from(at.offset)..u64::from(at.offset) + u64::from(at.len);
        quarantine::keep(&self.segments.vfs, &reader.path, &*reader.file()?, bytes.clone())?;
        let (group, index) = (name.group, name.id.index);
        self.journal.note(Event { group, index, ..Event::new(Act::Restored, &reader.path, bytes) })?;
        self.exchange(&reader, segment, Some((at, &entry.data)))?;
        metrics::counter!("seawall_entries_repaired").increment(1);
        tracing::warn!(group = group.0, index = entry.id.index.0, segment = segment.0, "repaired an entry");
        Ok(Some(true))
    }

    /// Where the bytes of an entry are, by a table that holds: another may name those of another entry, which would be
    /// written over. The entry itself may be sound.
    fn place(&self, reader: &Readable<V>, location: &Location) -> Result<EntryRef> {
        let (Some(trailer), Location::Sealed(_, _, n)) = (&reader.trailer, location) else {
            return Ok(reader.place(location)?.1);
        };
        let Trailer { store, segment, epoch, .. } = *trailer;
        let place = Place { store, segment, epoch, unit: self.shape.unit };
        let ([part, ..], file, mut misread) = (trailer.parts(), reader.file()?, Vec::new());
        let table = read_checked(&*file, part, &mut misread, Option::is_some, || {
            footer::read_table(&*file, trailer, &place)
        });
        let table = table.map_err(Error::io("read", &reader.path))?;
        tell_misread(&reader.path, &misread);
        if let Some(table) = table {
            return Ok(table[*n as usize]);
        }
        let what = "the entry table is damaged: after a scrub, the next open makes it anew";
        Err(Error::Damaged { file: reader.path.clone(), offset: u64::from(trailer.footer), what })
    }

    /// Puts a copy of the segment, with an entry's bytes if there is one, in its place.
    pub(crate) fn exchange(
        &self,
        reader: &Readable<V>,
        segment: SegmentId,
        entry: Option<(EntryRef, &[u8])>,
    ) -> Result<()> {
        let path = segment::file_name(segment);
        let vfs = &self.segments.vfs;
        match vfs.remove(NEW_NAME) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(Error::io("remove", NEW_NAME)(e));
            }
            _ => {}
        }
        let file = vfs.create(NEW_NAME).map_err(Error::space(DOING, NEW_NAME))?;
        copy::<V>(&path, &*reader.file()?, &file).map_err(Error::space(DOING, &path))?;
        // One damaged entry less.
        let trailer =
            reader.trailer.map(|t| Trailer { lost: t.lost.saturating_sub(entry.is_some().into()), ..t });
        let patch = || {
            if let Some((at, data)) = entry {
                // (G5)
                assert_eq!(data.len(), at.len as usize, "a repair has the length of what was acknowledged");
                write_all_at::<V>(&file, data, u64::from(at.offset))?;
            }
            if let Some(trailer) = &trailer {
                let end = file.len()? - TrailerBytes::LEN as u64;
                write_all_at::<V>(&file, &trailer.encode(reader.salt), end)?;
            }
            file.sync_all()
        };
        patch().map_err(Error::space(DOING, NEW_NAME))?;
        vfs.rename(NEW_NAME, &path).map_err(Error::io("rename to", &path))?;
        vfs.sync_dir("").map_err(Error::io("sync the directory for", &path))?;
        // Not through the description of the damaged file.
        let stale = V::planted(Bug::StaleDescription);
        let cached = if stale { reader.cached.clone() } else { self.segments.cache.hold(path) };
        let readable = Readable::new(cached, reader.salt, trailer);
        let before = self.segments.catalog().sealed.insert(segment, std::sync::Arc::new(readable));
        drop(before);
        Ok(())
    }
}

/// Copies a file that may be damaged elsewhere too. So checksums do not say whether it was read right: two reads in a
/// row must agree, or a misread would be there for good.
fn copy<V: Vfs>(path: &str, from: &V::File, to: &V::File) -> std::io::Result<()> {
    let mut window = Window::new(from)?;
    let mut at = 0;
    while at < window.file_len() {
        while window.was_misread(at, PIECE)? {}
        let piece = window.get(at, PIECE)?;
        write_all_at::<V>(to, piece, at)?;
        at += piece.len() as u64;
    }
    tell_misread(path, &window.misread);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;

    #[test]
    fn a_copy_has_every_byte_and_no_more() {
        for len in [0, 1, PIECE, 2 * PIECE + 7] {
            let vfs = MemVfs::new();
            let bytes: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
            let [from, to] = ["from", "to"].map(|name| vfs.create(name).unwrap());
            write_all_at::<MemVfs>(&from, &bytes, 0).unwrap();
            copy::<MemVfs>("from", &from, &to).unwrap();
            assert!(vfs.image().read("to").unwrap() == bytes, "{len} bytes");
        }
    }
}
