//! The first step of recovery: reads a store's directory into [`Facts`], without interpreting them.
//!
//! Nothing here writes, and a read error is never treated as the end of a file. Of most sealed segments only
//! the header, trailer and run table are read. Frames are scanned if a segment has no valid footer or if the
//! final state must be replayed from them. Payloads are verified in segments that are known to hold corrupt
//! entries.

use std::io;
use std::sync::Arc;

use seawall_format::FORMAT_VERSION;
use seawall_format::checksum::{crc, seed};
use seawall_format::control::{self, Groups};
use seawall_format::envelope::DictionaryTag;
use seawall_format::layout::Field;
use seawall_format::legacy::Checksums;
use seawall_format::record::{Item, Name};
use seawall_format::segment::{
    EntryRef, Header, HeaderFact, Run, Trailer, TrailerBytes, file_name, is_spare, parse_name,
};
use seawall_format::types::{Epoch, Position, SegmentId, Shape};

use super::scan::{Scan, corrupt_payloads, scan};
use crate::log::file_cache::{CachedFile, FileCache};
use crate::log::footer;
use crate::log::repair;
use crate::log::window::{Visitor, Window};
use crate::metadata::audit_log::{self, Evidence, Findings};
use crate::metadata::highwater::{self, HighWater};
use crate::metadata::identity;
use crate::metadata::quarantine;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::types::error::{Error, Result};
use crate::types::report::Misread;
use crate::vfs::{Access, File, Vfs, read_checked, read_or_fill};

/// A footer whose trailer and run table are valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FooterFact {
    /// The trailer.
    pub trailer: Trailer,
    /// The run table.
    pub runs: Vec<Run>,
    /// The highest dictionary tag of its rows.
    pub dictionary_tag: DictionaryTag,
}

impl FooterFact {
    /// The entries with their rows of `table`, in file order. In the table's order, each group would read the whole segment.
    pub(crate) fn entries(&self, table: &[EntryRef]) -> impl Iterator<Item = (Name, EntryRef)> {
        let place_of = |(run, n): &(&Run, u32)| table[(run.start + n) as usize];
        let mut rows: Vec<_> =
            self.runs.iter().flat_map(|run| (0..run.count).map(move |n| (run, n))).collect();
        rows.sort_unstable_by_key(|row| place_of(row).offset);
        rows.into_iter().map(move |row| (row.0.name.at(row.1), place_of(&row)))
    }
}

/// What was found in a segment's file.
pub struct SegmentFact {
    /// The number in its file name.
    pub id: SegmentId,
    /// The file's length.
    pub len: u64,
    /// A position that the high-water file, the successor or the trailer proves durable; 0 if none.
    pub known_durable: Position,
    /// The result of decoding its header.
    pub header: HeaderFact,
    /// Its footer, if it is sealed and the run table is valid.
    pub footer: Option<FooterFact>,
    /// The trailer of a damaged footer.
    pub bad_footer: Option<Trailer>,
    /// The state at its end. Read only for a sealed segment that may be the newest.
    pub state: Option<Groups>,
    /// The corrupt entries of a sealed segment that is known to have some.
    pub corrupt_payloads: Vec<Name>,
    /// Its frames, if it has no valid footer.
    pub scan: Option<Scan>,
    /// Offsets outside the frames at which a first read returned wrong bytes.
    pub misread: Vec<u64>,
    /// The payload checksums that it may contain.
    pub checksums: Checksums,
    /// The record headers in the high-water file, and the last one's position. Read only to identify a gap.
    pub recent: Option<(Position, Vec<Item>)>,
}

impl SegmentFact {
    /// The header, as stored or as rebuilt from the state header. Without one, the segment's place in the log
    /// is unknown.
    #[must_use]
    pub fn known_header(&self) -> Option<&Header> {
        match (&self.header, &self.scan) {
            (HeaderFact::Ours(h), _) => Some(h),
            (_, Some(scan)) if scan.state_header.is_some() => Some(&scan.header),
            _ => None,
        }
    }

    /// The file's maximum valid length.
    #[must_use]
    pub(crate) fn most(&self, shape: &Shape) -> u64 {
        if let HeaderFact::Ours(header) = &self.header {
            header.size.max(shape.size)
        } else {
            shape.longest()
        }
    }

    /// Whether the file is too long. One extra byte is allowed, which an open adds while it resets the
    /// length.
    #[must_use]
    pub(crate) fn is_overlong(&self, shape: &Shape) -> bool {
        self.len > self.most(shape) + 1
    }

    /// Whether `len` is the full length of this segment.
    #[must_use]
    pub(crate) fn is_whole_at(&self, len: u64, shape: &Shape) -> bool {
        if let HeaderFact::Ours(header) = &self.header { header.size == len } else { shape.has_length(len) }
    }

    /// The trailer, even if the tables before it are corrupt.
    #[must_use]
    pub fn trailer(&self) -> Option<&Trailer> {
        self.footer.as_ref().map(|footer| &footer.trailer).or(self.bad_footer.as_ref())
    }

    /// Reads the state that a clean close wrote to the footer.
    pub fn sealed_state<F: File>(&self, file: &F) -> Result<Option<Groups>> {
        let (Some(footer), HeaderFact::Ours(header)) = (&self.footer, &self.header) else { return Ok(None) };
        let [_, _, part] = footer.trailer.parts();
        let raw = read_part(file, self.id, part)?;
        let holds = crc(seed(header.place().salt()), &raw) == footer.trailer.state_crc;
        Ok(holds.then(|| control::decode(&raw)).flatten())
    }

    /// Verifies the footer's entry table and state, and describes the first that is corrupt.
    pub fn footer_fault<F: File>(&self, file: &F) -> Result<Option<&'static str>> {
        let (Some(footer), HeaderFact::Ours(header)) = (&self.footer, &self.header) else { return Ok(None) };
        let table = footer::read_table(file, &footer.trailer, &header.place());
        if table.map_err(Error::io("read", file_name(self.id)))?.is_none() {
            return Ok(Some("the entry table is damaged"));
        }
        Ok((footer.trailer.state_len > 0 && self.sealed_state(file)?.is_none())
            .then_some("the state is damaged"))
    }

    /// Scans the segment's frames, ignoring its footer.
    pub fn walk<V: Vfs>(&self, file: &V::File, shape: &Shape) -> Result<Option<Scan>> {
        self.walk_to::<V>(file, shape, Position(0))
    }

    /// Like [`SegmentFact::walk`], when the segment is also known to be durable up to `durable`.
    pub(crate) fn walk_to<V: Vfs>(
        &self,
        file: &V::File,
        shape: &Shape,
        durable: Position,
    ) -> Result<Option<Scan>> {
        self.visit::<V>(file, shape, durable, None)
    }

    /// Like [`SegmentFact::walk_to`], with a visitor of the entries.
    pub(crate) fn visit<'a, V: Vfs>(
        &'a self,
        file: &'a V::File,
        shape: &Shape,
        durable: Position,
        visitor: Option<Visitor<'a>>,
    ) -> Result<Option<Scan>> {
        let size = shape.at_least(self.len.saturating_sub(1));
        let template = Header { segment: self.id, size, ..Header::first(shape) };
        let mut window =
            Window::up_to(file, self.most(shape)).map_err(Error::io("read", file_name(self.id)))?;
        (window.visitor, window.recent) = (visitor, self.recent.as_ref());
        let known_durable = self.known_durable.max(durable);
        let walked = scan::<V>(&mut window.accepting(self.checksums), &self.header, &template, known_durable);
        failpoint!(ReadErrorIsEnd if walked.is_err(), return Ok(None));
        walked.map_err(Error::io("read", file_name(self.id)))
    }
}

/// What was found in a store's directory.
#[derive(Default)]
pub(crate) struct Facts {
    /// The segments, ascending.
    pub segments: Vec<SegmentFact>,
    /// The name and length of each usable preallocated segment.
    pub preallocated: Vec<(String, u64)>,
    /// Files to remove: unusable spares, and the temporary file of an interrupted repair or segment rewrite.
    pub stunted: Vec<String>,
    /// The name and length of each spare with holes. A sparse file reserves no space.
    pub sparse: Vec<(String, u64)>,
    /// The highest segment whose header was found in a spare or in a lower segment's file; 0 if none.
    pub stray: SegmentId,
    /// File names that are not part of a store.
    pub unknown: Vec<String>,
    /// Whether the snapshot directory exists.
    pub has_snapshots: bool,
    /// Whether the directory is a mirror member.
    pub is_mirror_member: bool,
    /// Whether the directory is a backup (a checkpoint).
    pub is_backup: bool,
    /// The newest epoch in any header.
    pub epoch: Epoch,
    /// The contents of the high-water file; `None` if it is missing or corrupt.
    pub high: Option<HighWater>,
    /// The audit log.
    pub evidence: Evidence,
    /// Transient misreads of the high-water file and the audit log.
    pub misread: Vec<Misread>,
}

impl Facts {
    /// The newest audit event that the high-water file records.
    #[must_use]
    pub(crate) fn audit_log_reached(&self) -> u64 {
        self.high.map_or(0, |high| high.evidence)
    }

    /// The files that were found corrupt, and that an open therefore verifies.
    pub(crate) fn findings(&self) -> Findings {
        Findings::of(&self.evidence, self.audit_log_reached())
    }

    /// The dictionary tag of each segment that has one.
    pub(crate) fn dictionary_tags(&self) -> impl Iterator<Item = DictionaryTag> {
        let of_footers = self.segments.iter().filter_map(|fact| Some(fact.footer.as_ref()?.dictionary_tag));
        let of_frames = self.segments.iter().filter_map(|fact| Some(fact.scan.as_ref()?.dictionary_tag));
        of_footers.chain(of_frames).filter(|tag| *tag != DictionaryTag::NONE)
    }

    /// Every place where a first read returned wrong bytes.
    pub(crate) fn misread(&self) -> impl Iterator<Item = Misread> {
        let of_segments = self.segments.iter().flat_map(|fact| {
            let places = fact.misread.iter().chain(fact.scan.iter().flat_map(|scan| &scan.misread));
            places.map(|offset| Misread { file: file_name(fact.id), offset: *offset })
        });
        self.misread.iter().cloned().chain(of_segments)
    }
}

/// The facts of a store, and its segment files for further reads.
pub(crate) struct StoreScan<V: Vfs> {
    pub cache: Arc<FileCache<V>>,
    /// The file of each segment, in the order of `facts.segments`.
    pub files: Vec<Arc<CachedFile<V>>>,
    pub facts: Facts,
}

impl<V: Vfs> StoreScan<V> {
    pub(crate) fn file(&self, at: usize) -> Result<Arc<V::File>> {
        self.files[at].open().map_err(Error::io("open", self.files[at].path()))
    }

    /// Rescans a segment whose scan stopped before its successor's cut. The cut is a durable watermark too,
    /// and may be the only one that covers the last frame once the high-water file has moved on.
    fn walk_to_cuts(&mut self, shape: &Shape) -> Result<()> {
        for at in 1..self.files.len() {
            let (fact, next) = (&self.facts.segments[at - 1], self.facts.segments[at].header);
            let (Some(scan), HeaderFact::Ours(next)) = (&fact.scan, next) else { continue };
            if next.previous == fact.id && !next.is_merged() && scan.position < next.cut {
                let (file, fact) = (self.file(at - 1)?, &mut self.facts.segments[at - 1]);
                fact.known_durable = fact.known_durable.max(next.cut);
                fact.scan = fact.walk::<V>(&file, shape)?;
            }
        }
        Ok(())
    }

    /// Rescans the segment that the high-water file refers to with the record headers in that file, if a gap needs them.
    fn identify_tail(&mut self, vfs: &V, shape: &Shape) -> Result<()> {
        let Some(high) = self.facts.high else { return Ok(()) };
        let has_unidentified = |scan: &Scan| scan.gaps.iter().any(|gap| !gap.unidentified.is_empty());
        let is_needy =
            |fact: &SegmentFact| fact.id == high.segment && fact.scan.as_ref().is_some_and(has_unidentified);
        let Some(at) = self.facts.segments.iter().position(is_needy) else { return Ok(()) };
        let (file, fact) = (self.file(at)?, &mut self.facts.segments[at]);
        fact.recent = highwater::recent_headers(vfs, &shape.identity.store, &high)?;
        fact.scan = fact.walk::<V>(&file, shape)?;
        Ok(())
    }

    /// Reads the final state of sealed segments, from the footer or by replay, from the newest down to the
    /// first in which the log can end. A segment whose state cannot be read is treated as unsealed.
    fn read_states(&mut self, shape: &Shape) -> Result<()> {
        for at in (0..self.files.len()).rev() {
            let trailer = self.facts.segments[at].footer.as_ref().map(|footer| footer.trailer);
            if let Some(trailer) = trailer {
                let (file, [_, _, part]) = (self.file(at)?, trailer.parts());
                let fact = &mut self.facts.segments[at];
                let mut misread = std::mem::take(&mut fact.misread);
                fact.state = if part.is_empty() {
                    // All its frames were synced before the trailer.
                    fact.known_durable = fact.known_durable.max(trailer.position);
                    fact.walk::<V>(&file, shape)?.and_then(|scan| {
                        let state = scan.state_at(trailer.position);
                        failpoint!(SealedStateNotReplayed, let state = scan.state_at(scan.header.cut));
                        state.inspect(|_| misread.extend(scan.misread))
                    })
                } else {
                    read_checked(&*file, part, &mut misread, Option::is_some, || fact.sealed_state(&*file))?
                };
                fact.misread = misread;
                if fact.state.is_none() {
                    (fact.footer, fact.bad_footer) = (None, Some(trailer));
                    fact.corrupt_payloads.clear();
                    fact.scan = fact.walk::<V>(&file, shape)?;
                }
            }
            let fact = &self.facts.segments[at];
            if fact.state.is_some() || fact.scan.as_ref().is_some_and(Scan::is_complete) {
                break;
            }
        }
        Ok(())
    }
}

/// The store's other file names.
const OTHERS: [&str; 6] = [
    identity::NAME,
    identity::NEW_NAME,
    highwater::NAME,
    audit_log::NAME,
    quarantine::DIR,
    crate::vfs::os::SHARED,
];

/// The marker file of a backup.
pub(crate) const BACKUP: &str = "BACKUP";

/// Present at the root of a fresh volume, and ignored.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// Reads the facts of every file in the directory.
pub(crate) fn gather<V: Vfs>(vfs: &V, shape: &Shape, checksums: Checksums) -> Result<StoreScan<V>> {
    let (cache, mut files) = (FileCache::accepting(vfs, checksums), Vec::new());
    let (mut in_high, mut in_audit_log) = <(Vec<u64>, Vec<u64>)>::default();
    let mut facts = Facts {
        // Read these before the segments: a concurrent writer may advance the high-water file.
        high: highwater::look(vfs, &shape.identity.store, &mut in_high)?,
        evidence: audit_log::look(vfs, &shape.identity.store, &mut in_audit_log)?,
        ..Facts::default()
    };
    facts.misread.extend(Misread::all(highwater::NAME, &in_high));
    facts.misread.extend(Misread::all(audit_log::NAME, &in_audit_log));
    let findings = facts.findings();
    failpoint!(FindingForgotten, let findings = Findings::default());
    let names = vfs.list("").map_err(Error::io("list", "."))?;
    let ids: Vec<_> = names.iter().filter_map(|name| parse_name(name)).collect();
    // Prefetch in batches: enough to overlap the reads, and few enough to stay in the file cache.
    for ids in ids.chunks(V::OPEN_FILES.div_ceil(4)) {
        let some = ids.iter().map(|id| begin_scan(&cache, *id, shape)).collect::<Result<Vec<_>>>()?;
        for (&id, cached) in ids.iter().zip(some) {
            let own = facts.high.filter(|high| high.segment == id);
            let known_durable = own.map_or(Position(0), |high| high.position);
            let file = cached.open().map_err(Error::io("open", cached.path()))?;
            let fact =
                scan_with::<V>(&file, id, shape, known_durable, findings.suspects(cached.path()), checksums)?;
            facts.epoch = fact.known_header().map_or(facts.epoch, |h| h.epoch.max(facts.epoch));
            // An unfinished file may be renamed to a higher number, but never to a lower one.
            if let HeaderFact::Recycled(from) = fact.header
                && from > id
            {
                facts.stray = facts.stray.max(from);
            }
            facts.segments.push(fact);
            files.push(cached);
        }
    }
    for name in names.into_iter().filter(|name| parse_name(name).is_none()) {
        if is_spare(&name) {
            scan_spare(vfs, name, shape, &mut facts)?;
        } else if name == repair::NEW_NAME || name == seawall_format::merged::NEW_NAME {
            facts.stunted.push(name);
        } else if name == SNAPSHOTS {
            facts.has_snapshots = true;
        } else if name == seawall_format::mirror::NAME {
            facts.is_mirror_member = true;
        } else if name == BACKUP {
            facts.is_backup = true;
        } else if !OTHERS.contains(&name.as_str()) && name != LOST_AND_FOUND {
            facts.unknown.push(name);
        }
    }
    let mut look = StoreScan { cache, files, facts };
    look.walk_to_cuts(shape)?;
    look.read_states(shape)?;
    look.identify_tail(vfs, shape)?;
    Ok(look)
}

/// Opens a segment, and prefetches its header and trailer.
fn begin_scan<V: Vfs>(cache: &Arc<FileCache<V>>, id: SegmentId, shape: &Shape) -> Result<Arc<CachedFile<V>>> {
    let (name, unit) = (file_name(id), u64::from(shape.unit));
    let cached = cache.find(name.clone()).map_err(Error::io("open", &name))?;
    let file = cached.open().map_err(Error::io("open", &name))?;
    file.begin_read(0, unit);
    file.begin_read(file.len().map_err(Error::io("stat", &name))?.saturating_sub(unit), unit);
    Ok(cached)
}

/// Classifies a preallocated segment as usable, sparse or unusable.
fn scan_spare<V: Vfs>(vfs: &V, name: String, shape: &Shape, facts: &mut Facts) -> Result<()> {
    let file = match vfs.open(&name, Access::Read) {
        // Another user created it by running a command on the store. It cannot be used.
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            facts.stunted.push(name);
            return Ok(());
        }
        file => file.map_err(Error::io("open", &name))?,
    };
    let len = file.len().map_err(Error::io("stat", &name))?;
    if let HeaderFact::Recycled(from) = read_header(&file, &name, len, SegmentId(0), shape)? {
        facts.stray = facts.stray.max(from);
    }
    let has_hole = file.has_hole().map_err(Error::io("stat", &name))?;
    match (shape.has_length(len), has_hole) {
        (true, false) => facts.preallocated.push((name, len)),
        (true, true) => facts.sparse.push((name, len)),
        (false, _) => facts.stunted.push(name),
    }
    Ok(())
}

/// Reads the facts of one segment file. `known_durable` is a position in it that is known to be durable. If `suspect`
/// is set, every entry of a sealed segment is verified.
pub fn look<V: Vfs>(
    file: &V::File,
    id: SegmentId,
    shape: &Shape,
    known_durable: Position,
    suspect: bool,
) -> Result<SegmentFact> {
    scan_with::<V>(file, id, shape, known_durable, suspect, Checksums::Current)
}

/// Like [`look`], in a store that may contain these payload checksums.
pub(crate) fn scan_with<V: Vfs>(
    file: &V::File,
    id: SegmentId,
    shape: &Shape,
    known_durable: Position,
    suspect: bool,
    checksums: Checksums,
) -> Result<SegmentFact> {
    let name = file_name(id);
    let len = file.len().map_err(Error::io("stat", &name))?;
    let mut misread = Vec::new();
    let is_ours = |header: &HeaderFact| matches!(header, HeaderFact::Ours(_));
    let unit = 0..u64::from(shape.unit);
    let header =
        read_checked(file, unit, &mut misread, is_ours, || read_header(file, &name, len, id, shape))?;
    match header {
        HeaderFact::Newer(found) => {
            return Err(Error::UnsupportedVersion { file: name, found, supported: FORMAT_VERSION });
        }
        HeaderFact::Foreign(found) => {
            let expected = (shape.identity.cluster, shape.identity.node);
            return Err(Error::WrongIdentity { expected, found });
        }
        _ => {}
    }
    let mut fact = SegmentFact {
        id,
        len,
        known_durable,
        header,
        footer: None,
        bad_footer: None,
        state: None,
        corrupt_payloads: Vec::new(),
        scan: None,
        misread,
        checksums,
        recent: None,
    };
    let mut without_table = None;
    if let HeaderFact::Ours(header) = header
        && !fact.is_overlong(shape)
    {
        without_table = read_footer(&mut fact, file, &header, suspect).map_err(|e| {
            match footer::unknown_version(&e) {
                Some(found) => {
                    Error::UnsupportedVersion { file: name.clone(), found, supported: FORMAT_VERSION }
                }
                None => Error::io("read", &name)(e),
            }
        })?;
    }
    if fact.footer.is_none() {
        fact.scan = fact.walk::<V>(file, shape)?;
    }
    // If the frames cannot replace the entry table, the run table still names every entry.
    if let (Some(footer), Some(scan)) = (without_table, &fact.scan)
        && !(scan.state_header.is_some()
            && scan.has_all_records()
            && scan.position >= footer.trailer.position)
    {
        let salt = scan.header.place().salt();
        let [part, ..] = footer.trailer.parts();
        let mut table: Vec<_> =
            read_part(file, id, part)?.as_chunks().0.iter().map(EntryRef::decode).collect();
        // Intact rows do not overlap, which bounds what corrupt ones can make this read.
        let mut budget = 2 * len;
        for row in &mut table {
            match budget.checked_sub(row.len.into()).filter(|_| row.end() <= len) {
                Some(left) => budget = left,
                None => row.len = 0,
            }
        }
        verify_entries(&mut fact, file, &footer, &table, salt).map_err(Error::io("read", &name))?;
        (fact.footer, fact.bad_footer, fact.scan) = (Some(footer), None, None);
    }
    Ok(fact)
}

pub(crate) fn read_header<F: File>(
    file: &F,
    name: &str,
    len: u64,
    id: SegmentId,
    shape: &Shape,
) -> Result<HeaderFact> {
    let mut raw = vec![0; usize::try_from(len.min(u64::from(shape.unit))).expect("a unit is small")];
    read_or_fill(file, &mut raw, 0).map_err(Error::io("read", name))?;
    Ok(match Header::decode(&raw, id, &shape.identity) {
        // The identity file fixes the store's geometry, so a header that disagrees with it is invalid.
        HeaderFact::Ours(h) if h.unit != shape.unit || !shape.has_length(h.size) => HeaderFact::Damaged,
        fact => fact,
    })
}

/// Reads the trailer and the run table. If the segment is known to have corrupt entries, verifies every
/// entry. Returns the footer instead of accepting it if its entry table then turns out to be corrupt.
fn read_footer<F: File>(
    fact: &mut SegmentFact,
    file: &F,
    header: &Header,
    suspect: bool,
) -> io::Result<Option<FooterFact>> {
    let (place, misread) = (header.place(), &mut fact.misread);
    let end = fact.len.saturating_sub(TrailerBytes::LEN as u64)..fact.len;
    let trailer = read_checked(file, end, misread, Option::is_some, || footer::read_trailer(file, &place))?;
    let Some(trailer) = trailer else { return Ok(None) };
    fact.bad_footer = Some(trailer);
    let [table, runs, _] = trailer.parts();
    let runs = read_checked(file, runs, misread, Option::is_some, || {
        footer::read_tagged_runs(file, &trailer, &place)
    })?;
    let Some((runs, dictionary_tag)) = runs else { return Ok(None) };
    let found = FooterFact { trailer, runs, dictionary_tag };
    if trailer.lost > 0 || suspect {
        let table = read_checked(file, table, misread, Option::is_some, || {
            footer::read_table(file, &trailer, &place)
        })?;
        let Some(table) = table else { return Ok(Some(found)) };
        verify_entries(fact, file, &found, &table, place.salt())?;
    }
    fact.bad_footer = None;
    fact.footer = Some(found);
    Ok(None)
}

fn verify_entries<F: File>(
    fact: &mut SegmentFact,
    file: &F,
    footer: &FooterFact,
    table: &[EntryRef],
    salt: u64,
) -> io::Result<()> {
    let mut window = Window::new(file)?.accepting(fact.checksums);
    let corrupt_payloads = corrupt_payloads(&mut window, footer.entries(table), salt)?;
    fact.corrupt_payloads = corrupt_payloads.into_iter().map(|(name, _)| name).collect();
    fact.corrupt_payloads.sort_unstable_by_key(|name| (name.group, name.id.index));
    fact.misread.append(&mut window.misread);
    Ok(())
}

fn read_part<F: File>(file: &F, id: SegmentId, part: std::ops::Range<u64>) -> Result<Vec<u8>> {
    // The trailer is valid, so its parts lie within the file, and the file is no longer than a segment.
    let mut raw = vec![0; usize::try_from(part.end - part.start).expect("within a segment")];
    read_or_fill(file, &mut raw, part.start).map_err(Error::io("read", file_name(id)))?;
    Ok(raw)
}
