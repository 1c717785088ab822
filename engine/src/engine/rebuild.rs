//! Rebuilds a damaged segment from what is intact in it, and from a peer's copies.
//!
//! A repair in place needs an intact entry table and room for each entry, and leaves any other damage where it is. A
//! rebuild has neither limit, but the segment loses its history, as in any segment rewrite. The corrupt bytes are
//! quarantined, and the repair is in the audit log, before the file changes.

use std::collections::BTreeMap;
use std::ops::Range;

use seawall_format::record::{Kind, Name, Record};
use seawall_format::segment::{EntryRef, Run, Trailer, parse_name};
use seawall_format::types::{Entry, GroupId, Index, SegmentId};

use super::Shared;
use crate::log::SegmentReader;
use crate::log::other_past::copied_in;
use crate::log::repair::Proof;
use crate::log::rewrite::{Substitute, Substitutes};
use crate::log::window::Window;
use crate::metadata::audit_log::{Act, Event};
use crate::metadata::quarantine::{self, Contents, Step};
use crate::recovery::SegmentDamage;
use crate::state::index::Location;
use crate::types::error::{Error, Result};
use crate::vfs::DynFile;

/// A peer's copies of entries, by group and index.
pub(crate) type Offers<'a> = BTreeMap<(GroupId, Index), &'a Entry>;

/// The outcome of a rebuild.
#[derive(Default)]
pub(crate) struct Rebuilt {
    /// Whether the segment was replaced.
    pub is_replaced: bool,
    /// The corrupt entries that are now intact.
    pub entries: Vec<(GroupId, Index)>,
    /// The files that hold copies of the corrupt bytes.
    pub quarantined: Vec<String>,
    /// The reason for refusing the first offer that is not the acknowledged entry.
    pub refusal: Option<Error>,
}

/// The entries in the frames of a damaged segment.
struct LocalCopies {
    places: BTreeMap<(GroupId, Index), (Name, EntryRef)>,
    /// Whether the file is a lost one that has come back, and another segment has placeholders for some of its entries.
    are_needed_elsewhere: bool,
}

impl Shared {
    /// Rebuilds a sealed segment if that repairs an entry, or leaves no damage. Reads the whole segment.
    pub(crate) fn rebuild(&self, id: SegmentId, offers: &Offers<'_>, proof: Proof) -> Result<Rebuilt> {
        // A rebuild drops stale frames, which may be the only copies of those entries that a crash would leave.
        self.queue.check_names()?;
        self.restore_name(id).inspect_err(|e| self.poison_on(e))?;
        let mut rebuilt = Rebuilt::default();
        let mut must_poison = false;
        let mut plan = |reader: &SegmentReader, trailer: &Trailer, runs: &[Run]| {
            let damage = self.find_damage(reader, trailer)?;
            if damage.ranges.is_empty() {
                return Ok(None);
            }
            let Some(local) = self.local_copies(reader, trailer, &damage)? else {
                must_poison = true;
                return Err(copied_in(reader));
            };
            if local.are_needed_elsewhere && offers.is_empty() {
                tracing::warn!(
                    segment = id.0,
                    "a lost segment is back; restart the node to use all of its entries"
                );
                return Ok(None);
            }
            let substitutes =
                self.substitutes(reader, runs, &damage, &local, (offers, proof), &mut rebuilt)?;
            // A mirror repairs the file from an intact member. A backup or the archive needs the segment's history more
            // than `verify` needs to pass.
            let is_intact = |cached| self.is_intact(&SegmentReader::new(cached, reader.salt, Some(*trailer)));
            let is_cleanup = substitutes.is_empty()
                && !self.segments.catalog().is_pinned(id)
                && !reader.cached.copies().any(is_intact);
            if rebuilt.entries.is_empty() && !is_cleanup {
                return Ok(None);
            }
            let returned = self.returned_copies(reader, trailer)?;
            must_poison = true;
            self.segments.keep_file_in_place_of(reader)?;
            returned.iter().try_for_each(|copy| self.retire(copy, &[quarantine::ALL]).map(drop))?;
            rebuilt.quarantined = self.record_rebuild(
                reader,
                damage.ranges,
                local.are_needed_elsewhere,
                rebuilt.entries.iter().filter(|key| offers.contains_key(key)),
            )?;
            Ok(Some(substitutes))
        };
        let replaced = self.background.rebuild(id, &mut plan);
        if let (Err(e), true) = (&replaced, must_poison) {
            self.poison_on(e);
        }
        rebuilt.is_replaced = replaced?;
        rebuilt.entries.retain(|_| rebuilt.is_replaced);
        rebuilt.entries.iter().for_each(|(group, index)| self.forget_lost_entry(*group, *index));
        if rebuilt.is_replaced {
            metrics::counter!("seawall_entries_repaired").increment(rebuilt.entries.len() as u64);
            tracing::warn!(segment = id.0, entries = rebuilt.entries.len(), "rebuilt a damaged segment");
        }
        Ok(rebuilt)
    }

    /// Rebuilds a segment from what is intact in it. If that cannot be done now, the damage stays and is not an error.
    pub(crate) fn try_rebuild(&self, id: SegmentId, offers: &Offers<'_>) -> Result<Rebuilt> {
        // Most segments are intact, so look first without the locks, which a slow rewrite may hold.
        let Some(reader) = self.segments.catalog().sealed.get(&id).cloned() else {
            return Ok(Rebuilt::default());
        };
        // A resync replaces intact files too, so in a mirror those count only if they are deleted.
        let is_displaced = |trailer: Trailer| {
            reader.may_have_lost_its_name()
                && (trailer.lost > 0 || reader.cached.probe_name().is_err() || !reader.is_mirrored())
        };
        if reader.trailer.is_none_or(|trailer| self.is_intact(&reader) && !is_displaced(trailer)) {
            return Ok(Rebuilt::default());
        }
        match self.rebuild(id, offers, Proof::Checksum) {
            Err(e) if !matches!(e, Error::Io { .. }) => {
                tracing::warn!(%e, segment = id.0, "a damaged segment was not rebuilt");
                Ok(Rebuilt::default())
            }
            rebuilt => rebuilt,
        }
    }

    /// The corrupt entries that a recovery copied into a segment, from the frames that it left in the one before.
    pub(super) fn originals(&self, id: SegmentId) -> Option<Vec<(GroupId, Entry)>> {
        let reader = self.segments.catalog().sealed.range(..id).next_back()?.1.clone();
        let file = reader.file().ok()?;
        let mut window = Window::up_to(&*file, self.segments.shape.longest()).ok()?;
        let found = self.live_copies(window.get(0, usize::MAX).ok()?, parse_name(&reader.path)?);
        let needed = self.corrupt_among(&found.usable).ok()?.remove(&id)?;
        Some(needed.into_iter().filter_map(|copy| self.decode(copy)).collect())
    }

    /// Whether the members of a mirror have different bytes in a segment, or one of them cannot be read.
    pub(super) fn may_copies_differ(&self, id: SegmentId) -> bool {
        let Some(reader) = self.segments.catalog().sealed.get(&id).cloned() else { return false };
        let hash = |file: &DynFile| {
            let mut window = Window::up_to(file, self.segments.shape.longest()).ok()?;
            window.get(0, usize::MAX).ok().map(blake3::hash)
        };
        let hashes: Vec<_> = reader.cached.copies().map(|copy| hash(&*copy.open().ok()?)).collect();
        matches!(hashes[..], [first, second] if first != second || first.is_none())
    }

    /// Writes back the sealed segments that another program has deleted or replaced. Their cached handles are about to be closed.
    pub(super) fn keep_displaced_segments(&self) {
        let catalog = self.segments.catalog();
        let live = catalog.sealed.iter().filter(|(id, _)| catalog.index.is_live(**id));
        let live: Vec<_> = live.map(|(id, reader)| (*id, reader.clone())).collect();
        drop(catalog);
        for (id, reader) in live.iter().filter(|(_, reader)| reader.cached.is_open()) {
            if !reader.is_mirrored()
                && reader.may_have_lost_its_name()
                && let Err(e) = self.restore_name(*id)
            {
                tracing::error!(%e, path = reader.path, "a deleted or replaced segment was not written back");
            }
        }
    }

    fn restore_name(&self, id: SegmentId) -> Result<()> {
        self.segments.restore_name(id, &self.audit_log, &|reader| self.is_intact(reader))
    }

    /// Whether a sealed segment is known to have no damage.
    fn is_intact(&self, reader: &SegmentReader) -> bool {
        let damage = reader.trailer.map(|trailer| self.find_damage(reader, &trailer));
        matches!(damage, Some(Ok(damage)) if damage.ranges.is_empty())
    }

    fn find_damage(&self, reader: &SegmentReader, trailer: &Trailer) -> Result<SegmentDamage> {
        SegmentDamage::find(&*reader.file()?, trailer, &self.segments.shape, reader.cached.checksums())
    }

    /// Finds the entries in a damaged segment's frames, also beyond the reach of a scan. `None` if it is of another past.
    fn local_copies(
        &self,
        reader: &SegmentReader,
        trailer: &Trailer,
        damage: &SegmentDamage,
    ) -> Result<Option<LocalCopies>> {
        let shape = &self.segments.shape;
        let file = reader.file()?;
        let mut window = Window::up_to(&*file, shape.longest()).map_err(Error::io("read", &reader.path))?;
        let bytes = window.get(0, usize::MAX).map_err(Error::io("read", &reader.path))?;
        if self.segments.is_of_other_past(trailer.segment, bytes) {
            return Ok(None);
        }
        let mut local = LocalCopies { places: damage.places(), are_needed_elsewhere: false };
        for copy in self.live_copies(bytes, trailer.segment).usable {
            let (group, index) = copy.key();
            let Some((home, _)) = self.segments.catalog().locate(group, index) else { continue };
            if home.path == reader.path {
                local.places.insert((group, index), (copy.record.name, copy.at));
            } else {
                local.are_needed_elsewhere |=
                    damage.is_other_file && home.trailer.is_some_and(|it| it.lost > 0);
            }
        }
        Ok(Some(local))
    }

    /// Finds a substitute for each live entry that cannot be read: a local copy first, then an offer.
    fn substitutes(
        &self,
        reader: &SegmentReader,
        runs: &[Run],
        damage: &SegmentDamage,
        local: &LocalCopies,
        (offers, proof): (&Offers<'_>, Proof),
        rebuilt: &mut Rebuilt,
    ) -> Result<Substitutes> {
        let mut substitutes = Substitutes::new();
        let id = reader.trailer.expect("the segment is sealed").segment;
        for (name, row) in runs.iter().flat_map(|run| (0..run.count).map(|n| (run.name.at(n), run.start + n)))
        {
            let key = (name.group, name.id.index);
            let location = Location::Sealed(name, id, row);
            // An offer also replaces an entry that only the other member of a mirror has intact.
            let read = match offers.contains_key(&key) {
                true => if_intact(reader.read_own(&location))?,
                false => read_from_any_member(reader, &location)?,
            };
            if read.is_some_and(|entry| self.decodes(&entry)) {
                // This member has a placeholder, and the other the original segment. The rebuild copies the entry from there.
                let has_placeholders = reader.trailer.is_some_and(|trailer| trailer.lost > 0);
                if has_placeholders && if_intact(reader.read_own(&location))?.is_none() {
                    rebuilt.entries.push(key);
                }
                continue;
            }
            let listed = damage.table.as_ref().map(|table| table[row as usize].crc);
            let listed = listed.filter(|crc| *crc != name.unknown_checksum(reader.salt));
            // The kind of a placeholder is a guess, so the copy's own name counts.
            let in_frame = local
                .places
                .get(&key)
                .filter(|(found, at)| found.has_leader_of(&name) && listed.is_none_or(|crc| crc == at.crc));
            let local = in_frame
                .map_or(Ok(None), |(found, at)| if_intact(reader.read(&Location::Active(*found, *at))))?;
            let checksum = listed
                .or(in_frame.filter(|(found, _)| *found == name).map(|(_, at)| at.crc))
                .unwrap_or(name.unknown_checksum(reader.salt));
            let copy = match (local.filter(|entry| self.decodes(entry)), offers.get(&key)) {
                (Some(entry), _) => {
                    Some(Record { name: Name { kind: Kind::of_entry(entry.kind), ..name }, data: entry.data })
                }
                (None, Some(offer)) => self
                    .verify_offer(reader, name, checksum, offer, proof)
                    .map_err(|e| rebuilt.refusal.get_or_insert(e))
                    .ok(),
                (None, None) => None,
            };
            rebuilt.entries.extend(copy.is_some().then_some(key));
            substitutes.insert(key, copy.map_or(Substitute::Lost(checksum), Substitute::Copy));
        }
        Ok(substitutes)
    }

    fn decodes(&self, stored: &Entry) -> bool {
        self.compressor.codec().is_none_or(|codec| codec.decode(stored.data.clone()).is_some())
    }

    /// Checks a peer's copy against the entry's checksum. If that is lost, the copy's index, term and leader, which the
    /// caller has compared, identify it: that is Raft's Log Matching property.
    fn verify_offer(
        &self,
        reader: &SegmentReader,
        name: Name,
        checksum: u32,
        offer: &Entry,
        proof: Proof,
    ) -> Result<Record> {
        let offered = Name { kind: Kind::of_entry(offer.kind), ..name };
        let is_known = proof == Proof::Checksum && checksum != name.unknown_checksum(reader.salt);
        if is_known
            && !(offered == name
                && reader.cached.checksums().verify(&name, reader.salt, &offer.data, checksum))
        {
            let why = "these are not the bytes that were acknowledged";
            return Err(Error::RepairMismatch { group: name.group, offered: offer.id, why });
        }
        // Only a tag proves that the dictionary is durable.
        let may_compress = self.segments.dictionary_tag() != Default::default();
        let data = self
            .compressor
            .codec()
            .map_or(offer.data.clone(), |codec| codec.encode(&offer.data, may_compress));
        Ok(Record { name: offered, data })
    }

    /// The mirror members' copies of a lost segment that an operator has moved back. Reads may not use that member.
    fn returned_copies(&self, reader: &SegmentReader, trailer: &Trailer) -> Result<Vec<SegmentReader>> {
        let mut returned = Vec::new();
        for cached in (trailer.lost > 0).then(|| reader.cached.copies()).into_iter().flatten() {
            let copy = SegmentReader::new(cached, reader.salt, Some(*trailer));
            if if_intact(self.find_damage(&copy, trailer))?.is_some_and(|damage| damage.is_other_file) {
                returned.push(copy);
            }
        }
        Ok(returned)
    }

    fn retire(&self, reader: &SegmentReader, ranges: &[Range<u64>]) -> Result<Vec<String>> {
        let step = Step::Overwrite(&*reader.file()?, ranges);
        Ok(quarantine::retire(&self.segments.vfs, &reader.path, step, Contents::Needed)?.kept)
    }

    /// Quarantines the ranges and writes the audit events. Returns the quarantine files.
    fn record_rebuild<'a>(
        &self,
        reader: &SegmentReader,
        mut ranges: Vec<Range<u64>>,
        has_other_entries: bool,
        from_peer: impl Iterator<Item = &'a (GroupId, Index)>,
    ) -> Result<Vec<String>> {
        let span =
            ranges.iter().cloned().reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)).unwrap_or(0..0);
        if has_other_entries
            || reader.trailer.is_some_and(|trailer| self.segments.catalog().retained.holds(trailer.segment))
        {
            // The new segment has only its own live entries, and the others may have no second copy.
            ranges = vec![quarantine::ALL];
        }
        let copies = self.retire(reader, &ranges)?;
        // One event for each group, with its first entry, so that a large repair does not push all others out of the log.
        let mut previous = None;
        for &(group, index) in from_peer.filter(|(group, _)| previous.replace(*group) != Some(*group)) {
            self.audit_log.note(Event {
                group,
                index,
                ..Event::new(Act::Restored, &reader.path, span.clone())
            })?;
        }
        let text = format!("{}: rebuilt from its live entries", reader.path);
        self.audit_log.note(Event::new(Act::Mended, text, span)).map(|()| copies)
    }
}

/// An ordinary read ignores a mirror member that fails. But a rebuild replaces that member's file too, so one failed call
/// would destroy an entry that only it has intact.
fn read_from_any_member(reader: &SegmentReader, location: &Location) -> Result<Option<Entry>> {
    if let Some(entry) = if_intact(reader.read(location))? {
        return Ok(Some(entry));
    }
    let members =
        reader.cached.copies().map(|cached| SegmentReader::new(cached, reader.salt, reader.trailer));
    members.filter_map(|member| if_intact(member.read_own(location)).transpose()).next().transpose()
}

fn if_intact<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(Error::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}
