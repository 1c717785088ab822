//! Replaces a sealed segment with a copy in which corrupt entries are repaired.
//!
//! Bytes are accepted only if they have the length and checksum of the acknowledged entry, and only at an
//! offset from an intact entry table. The corrupt bytes are quarantined, and the repair is in the audit log,
//! before the file changes. The copy is complete and synced before it takes the segment's name, so a crash
//! leaves the old file or the new one. Copying holds no lock that an append takes.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use seawall_format::evidence::{Act, Event};
use seawall_format::frame::Place;
use seawall_format::layout::Field;
use seawall_format::record::Kind;
use seawall_format::segment::{self, EntryRef, Trailer, TrailerBytes};
use seawall_format::types::{Entry, GroupId, SegmentId};

use super::SegmentReader;
use super::segments::{Segments, alone};
use crate::failpoints::capacity;
use crate::log::compression::Codec;
use crate::log::footer;
use crate::log::window::Window;
use crate::metadata::audit_log::AuditLog;
use crate::metadata::quarantine::{self, Contents, Step};
use crate::state::index::Location;
use crate::sync::AbortableGuard;
use crate::types::error::{Error, Result};
use crate::vfs::write::write_all_at;
use crate::vfs::{Access, DynFile, DynVfs, File, read_checked, tell_misread};

/// The temporary name of the repaired copy.
pub(crate) const NEW_NAME: &str = "repair.new";
/// Bytes copied at once.
const PIECE: usize = 1 << 20;
/// The audit event that spares the next open from repeating the rename of a repair, and so from copying the segment.
pub(crate) const REPAIR_IS_DURABLE: &str = "its repair is durable";
/// A shorter segment is cheap to copy, and gets no such event.
const MAX_REPEATED_BYTES: usize = 256 << 10;
const DOING: &str = "repairing a segment";

/// A verified copy of a corrupt entry, and where it belongs.
pub(crate) struct Patch<'a> {
    pub group: GroupId,
    pub entry: &'a Entry,
    /// The bytes to write: the entry's payload, or an envelope of it.
    pub stored: Arc<[u8]>,
    pub at: EntryRef,
}

impl Patch<'_> {
    fn bytes(&self) -> Range<u64> {
        u64::from(self.at.offset)..self.at.end()
    }
}

/// What identifies a peer's copy as the corrupt entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// Its id, and its checksum unless that is lost.
    Checksum,
    /// Its index, term and leader alone, by Raft's Log Matching property.
    Id,
}

/// What a peer's copy of an entry is needed for.
pub(crate) enum Need<'a> {
    /// The stored entry is intact.
    Nothing,
    Patch(Patch<'a>),
    /// The entry's place is unknown, or the copy does not fit there. The copy's bytes have not been verified.
    Rebuild,
}

/// The entry tables that have been verified, so that a repair reads each one once.
#[derive(Default)]
pub(crate) struct Tables(BTreeMap<SegmentId, Option<Vec<EntryRef>>>);

impl Segments {
    /// Keeps merges and other repairs from replacing a sealed segment.
    pub(crate) fn exclude_merges(&self) -> Result<AbortableGuard<'_>> {
        alone(&self.replace_lock)
    }

    /// Checks a peer's copy against the entry at `location`.
    pub(crate) fn examine<'a>(
        &self,
        reader: &SegmentReader,
        location: &Location,
        entry: &'a Entry,
        proof: Proof,
        codec: Option<&Codec>,
        tables: &mut Tables,
    ) -> Result<Need<'a>> {
        let name = *location.name();
        let mismatch = |why| Error::RepairMismatch { group: name.group, offered: entry.id, why };
        const ANOTHER: &str = "an entry of another term, leader or kind is at this index";
        if (name.id, name.leader) != (entry.id, entry.leader) {
            return Err(mismatch(ANOTHER));
        }
        // The kind of an entry that was identified from its neighbours is a guess.
        let check_kind =
            || (name.kind == Kind::of_entry(entry.kind)).then_some(()).ok_or_else(|| mismatch(ANOTHER));
        let decode =
            |stored: Entry| codec.map_or(Some(stored.data.clone()), |codec| codec.decode(stored.data));
        match reader.read(location).map(decode) {
            Ok(Some(present)) if present == entry.data => return check_kind().map(|()| Need::Nothing),
            Ok(Some(_)) => return check_kind().and(Err(Error::Conflict { group: name.group, id: entry.id })),
            Ok(None) | Err(Error::Damaged { .. }) => {}
            Err(e) => return Err(e),
        }
        let Some(at) =
            self.place(reader, location, tables)?.filter(|at| at.len > 0 && proof == Proof::Checksum)
        else {
            return Ok(Need::Rebuild);
        };
        check_kind()?;
        // An envelope has the checksum of the original bytes.
        let holds = reader.cached.checksums().verify(&name, reader.salt, &entry.data, at.crc);
        failpoint!(RepairUnchecked, let holds = true);
        let stored = match codec {
            Some(codec) if holds && at.len as usize != entry.data.len() => {
                let Some(stored) = codec.encode_to_len(&entry.data, at.len as usize) else {
                    return Ok(Need::Rebuild);
                };
                stored
            }
            _ => entry.data.clone(),
        };
        failpoint!(RepairNotCompressed if codec.is_some(), let stored = entry.data.iter().copied().take(at.len as usize).collect());
        if at.len as usize != stored.len() || !holds {
            return Err(mismatch("these are not the bytes that were acknowledged"));
        }
        Ok(Need::Patch(Patch { group: name.group, entry, stored, at }))
    }

    /// Where the bytes of an entry are. The whole table is verified first: a corrupt row may point at another entry, which
    /// the repair would overwrite. `None` if the table is corrupt.
    fn place(
        &self,
        reader: &SegmentReader,
        location: &Location,
        tables: &mut Tables,
    ) -> Result<Option<EntryRef>> {
        let (Some(trailer), Location::Sealed(_, _, n)) = (&reader.trailer, location) else {
            return Ok(Some(reader.place(location)?.1));
        };
        let Trailer { store, segment, epoch, .. } = *trailer;
        if let Some(table) = tables.0.get(&segment) {
            return Ok(table.as_ref().map(|table| table[*n as usize]));
        }
        let place = Place { store, segment, epoch, unit: self.shape.unit };
        let ([part, ..], file, mut misread) = (trailer.parts(), reader.file()?, Vec::new());
        let table = read_checked(&*file, part, &mut misread, Option::is_some, || {
            footer::read_table(&*file, trailer, &place)
        });
        let table = match table {
            Err(e) if e.kind() == ErrorKind::UnexpectedEof => None,
            table => table.map_err(Error::io("read", &reader.path))?,
        };
        tell_misread(&reader.path, &misread);
        Ok(tables.0.entry(segment).or_insert(table).as_ref().map(|table| table[*n as usize]))
    }

    /// Repairs entries of one sealed segment, given in the order of their offsets. Durable on return. `false` if a
    /// compaction has recycled the segment meanwhile. After `NoSpace` the segment is unchanged.
    pub(crate) fn repair(
        &self,
        _no_merge: &AbortableGuard<'_>,
        audit_log: &AuditLog,
        segment: SegmentId,
        patches: &[Patch<'_>],
    ) -> Result<bool> {
        let Some(reader) = self.catalog().sealed.get(&segment).cloned() else { return Ok(false) };
        let ranges: Vec<_> = patches.iter().map(Patch::bytes).collect();
        let retired = reader.file().and_then(|file| {
            self.keep_file_in_place_of(&reader)?;
            quarantine::retire(&self.vfs, &reader.path, Step::Overwrite(&file, &ranges), Contents::Needed)
        });
        if retired.is_err() && !self.catalog().sealed.contains_key(&segment) {
            return Ok(false);
        }
        retired?;
        for patch in patches {
            let (group, index) = (patch.group, patch.entry.id.index);
            audit_log.note(Event {
                group,
                index,
                ..Event::new(Act::Restored, &reader.path, patch.bytes())
            })?;
        }
        let is_replaced = self.replace(&reader, segment, patches)?;
        if is_replaced {
            let most = capacity("bytes of a repair that is repeated", 1..=MAX_REPEATED_BYTES);
            if reader.trailer.is_some_and(|trailer| trailer.footer as usize > most) {
                audit_log.note(Event::new(
                    Act::Mended,
                    format!("{}: {REPAIR_IS_DURABLE}", reader.path),
                    0..0,
                ))?;
            }
            metrics::counter!("seawall_entries_repaired").increment(patches.len() as u64);
            tracing::warn!(segment = segment.0, entries = patches.len(), "repaired entries");
        }
        Ok(is_replaced)
    }

    /// Replaces a sealed segment with a patched copy. `false` if the segment was recycled meanwhile.
    pub(crate) fn replace(
        &self,
        reader: &SegmentReader,
        segment: SegmentId,
        patches: &[Patch<'_>],
    ) -> Result<bool> {
        let (path, vfs) = (segment::file_name(segment), &self.vfs);
        remove_leftover(vfs, NEW_NAME)?;
        let repaired = u32::try_from(patches.len()).expect("a segment has 32-bit offsets");
        let trailer = reader.trailer.map(|t| Trailer { lost: t.lost.saturating_sub(repaired), ..t });
        let written = write_copy(vfs, reader, patches, trailer);
        // Nothing recycles the segment from here on.
        let spares_lock = alone(&self.spares_lock)?;
        let is_recycled = !self.catalog().sealed.contains_key(&segment);
        if is_recycled || matches!(written, Err(Error::NoSpace { .. })) {
            drop(vfs.remove(NEW_NAME));
            return if is_recycled { Ok(false) } else { written.map(|()| false) };
        }
        written?;
        vfs.rename(NEW_NAME, &path).map_err(Error::io("rename to", &path))?;
        vfs.sync_dir("").map_err(Error::io("sync the directory for", &path))?;
        // Open a new handle: the cached one refers to the corrupt file.
        let cached = self.cache.hold(path);
        failpoint!(StaleDescription, let cached = reader.cached.clone());
        let before =
            self.catalog().sealed.insert(segment, Arc::new(SegmentReader::new(cached, reader.salt, trailer)));
        // Freeing the old file may take long.
        drop(spares_lock);
        drop(before);
        Ok(true)
    }

    /// Gives a sealed segment its file again if that was deleted or replaced from outside: a copy if it is still open, or else an
    /// empty one.
    pub(crate) fn restore_name(
        &self,
        segment: SegmentId,
        audit_log: &AuditLog,
        is_intact: &dyn Fn(&SegmentReader) -> bool,
    ) -> Result<()> {
        let _no_merge = self.exclude_merges()?;
        let _no_recycling = alone(&self.spares_lock)?;
        let Some(reader) = self.catalog().sealed.get(&segment).cloned() else { return Ok(()) };
        let path = &reader.path;
        if !reader.cached.probe_name().is_err_and(|e| e.kind() == ErrorKind::NotFound) {
            let has_placeholders = reader.trailer.is_some_and(|trailer| trailer.lost > 0);
            if !reader.may_have_lost_its_name() || (reader.is_mirrored() && !has_placeholders) {
                return Ok(());
            }
            // An operator has moved a lost segment back over its placeholders, or an intact copy over a damaged one.
            // That file stays out of the cache, where it could evict the handle to a last copy.
            let named = self.vfs.open(path, Access::Again).map(|file| {
                SegmentReader::new(self.cache.pin(path.clone(), file.into()), reader.salt, reader.trailer)
            });
            if has_placeholders || named.is_ok_and(|named| is_intact(&named)) {
                reader.cached.close();
                return Ok(());
            }
            // Otherwise an older copy may have been renamed over it, as rsync does.
            if !is_intact(&reader) {
                return Ok(());
            }
        }
        if reader.file().is_err() {
            return self.vfs.create(path).map(drop).map_err(Error::space(DOING, path));
        }
        let mut noted = Ok(());
        self.write_back(&reader, NEW_NAME, |event| noted = audit_log.note(event))?;
        reader.cached.close();
        noted
    }

    /// Quarantines a file that has taken the name of an open segment, before a repaired copy of that segment replaces it.
    ///
    /// An operator may have moved a backup's copy over a damaged segment. It may have entries that the repair leaves corrupt.
    pub(crate) fn keep_file_in_place_of(&self, segment: &SegmentReader) -> Result<()> {
        failpoint!(RepairOverwritesCopy, return Ok(()));
        if segment.may_have_lost_its_name() {
            quarantine::retire(&self.vfs, &segment.path, Step::Replace, Contents::Needed)?;
        }
        Ok(())
    }

    /// Copies a segment from its open handle to its name, through a `temporary` file. Another file there is quarantined.
    /// Durable on return. `note` records the audit event, and cannot stop the copy: the handle may be all that is left.
    pub(crate) fn write_back(
        &self,
        segment: &SegmentReader,
        temporary: &str,
        note: impl FnOnce(Event),
    ) -> Result<()> {
        let vfs = &self.vfs;
        let path = &segment.path;
        let file = segment.file()?;
        let len = file.len().map_err(Error::io("stat", path))?;
        if vfs.available_space().is_ok_and(|free| free < len) {
            return Err(Error::NoSpace { doing: "writing back a deleted segment" });
        }
        // A lagging mirror member may still have the file, and its copy may be the better one.
        let of_member = || vfs.copies(path).iter().find_map(|member| member.open(path, Access::Again).ok());
        let lagging = vfs.open(path, Access::Again).err().and_then(|_| of_member());
        let step = lagging
            .as_ref()
            .map_or(Step::DisplaceByLastCopy, |other| Step::Overwrite(other, &[quarantine::ALL]));
        tracing::warn!(path, "another program deleted or replaced an open segment, so it is written back");
        // The event also makes the next open repeat the rename, in case its sync fails.
        note(Event::new(Act::Mended, format!("{path}: from the open file"), 0..len));
        replace_with_copy_of(vfs, path, temporary, &file, || {
            quarantine::retire(vfs, path, step, Contents::Needed).map(drop)
        })
    }
}

/// Removes the temporary file of an interrupted attempt, if there is one.
pub(crate) fn remove_leftover(vfs: &DynVfs, name: &str) -> Result<()> {
    match vfs.remove(name) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io("remove", name)(e)),
        _ => Ok(()),
    }
}

/// Replaces a file that no writer has open with a copy of itself. The copy has a durable name, and no other hard link.
/// After `NoSpace` the file is unchanged.
pub(crate) fn replace_with_copy(vfs: &DynVfs, path: &str) -> Result<()> {
    let new_name = if path.contains('/') { format!("{path}.part") } else { NEW_NAME.to_owned() };
    let old = vfs.open(path, Access::Again).map_err(Error::io("open", path))?;
    replace_with_copy_of(vfs, path, &new_name, &old, || Ok(()))
}

/// Like [`replace_with_copy`], from an open file that need not have that name. `before_rename` runs once the copy is durable.
fn replace_with_copy_of(
    vfs: &DynVfs,
    path: &str,
    new_name: &str,
    old: &DynFile,
    before_rename: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
    remove_leftover(vfs, new_name)?;
    let new = vfs.create(new_name).map_err(Error::space(DOING, new_name))?;
    let copied = copy(path, old, &new).and_then(|()| new.sync_all()).map_err(Error::space(DOING, path));
    copied.and_then(|()| before_rename()).inspect_err(|_| drop(remove_leftover(vfs, new_name)))?;
    vfs.rename(new_name, path).map_err(Error::io("rename to", path))?;
    vfs.sync_dir(dir).map_err(Error::io("sync the directory for", path))
}

fn write_copy(
    vfs: &DynVfs,
    reader: &SegmentReader,
    patches: &[Patch<'_>],
    trailer: Option<Trailer>,
) -> Result<()> {
    let file = vfs.create(NEW_NAME).map_err(Error::space(DOING, NEW_NAME))?;
    copy(&reader.path, &*reader.file()?, &file).map_err(Error::space(DOING, &reader.path))?;
    let patch = || {
        for Patch { stored, at, .. } in patches {
            assert_eq!(stored.len(), at.len as usize, "a repair has the length of what was acknowledged");
            write_all_at(&file, stored, u64::from(at.offset))?;
        }
        if let Some(trailer) = &trailer {
            let end = file.len()? - TrailerBytes::LEN as u64;
            write_all_at(&file, &trailer.encode(reader.salt), end)?;
        }
        file.sync_all()
    };
    patch().map_err(Error::space(DOING, NEW_NAME))
}

/// Copies a file that may be corrupt elsewhere too, so checksums cannot verify the copy. Instead, two
/// consecutive reads must agree, or a transient misread would become permanent.
fn copy(path: &str, from: &DynFile, to: &DynFile) -> std::io::Result<()> {
    let mut window = Window::new(from)?;
    let mut at = 0;
    while at < window.file_len() {
        while window.was_misread(at, PIECE)? {}
        let piece = window.get(at, PIECE)?;
        write_all_at(to, piece, at)?;
        at += piece.len() as u64;
        // Sync each piece, so that a concurrent append's fsync waits for at most one.
        if at < window.file_len() {
            to.sync_data()?;
        }
    }
    tell_misread(path, &window.misread);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vfs::mem::MemVfs;

    #[test]
    fn a_copy_is_identical_to_its_source() {
        for len in [0, 1, PIECE, 2 * PIECE + 7] {
            let vfs = MemVfs::new();
            let bytes: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
            let [from, to] = ["from", "to"].map(|name| vfs.erased().create(name).unwrap());
            write_all_at(&from, &bytes, 0).unwrap();
            copy("from", &from, &to).unwrap();
            assert!(vfs.image().read("to").unwrap() == bytes, "{len} bytes");
        }
    }
}
