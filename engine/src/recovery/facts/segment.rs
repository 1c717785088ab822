//! Reads the facts of one segment file: its header and footer or, without a usable footer, its frames.

use std::io;

use seawall_format::FORMAT_VERSION;
use seawall_format::checksum::{crc, seed};
use seawall_format::control::{self, Groups};
use seawall_format::envelope::DictionaryTag;
use seawall_format::layout::Field;
use seawall_format::legacy::Checksums;
use seawall_format::log_manifest::LogManifest;
use seawall_format::merged::RECOVERED_TO;
use seawall_format::record::{Item, Name};
use seawall_format::segment::{EntryRef, Header, HeaderFact, Run, Trailer, TrailerBytes, file_name};
use seawall_format::timeline::{Stamp, id_of_segment};
use seawall_format::types::{Position, SegmentId, Shape};

use crate::log::footer;
use crate::log::window::{Visitor, Window};
use crate::recovery::scan::{Hints, Scan, corrupt_payloads, scan};
use crate::types::error::{Error, Result};
use crate::vfs::{File, read_checked, read_or_fill};

/// Stands for any timeline of a release without stamps. It differs from each real id, because those are odd.
const EARLIER_RELEASE: u64 = 2;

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
    /// The stamp after the header.
    pub(crate) stamp: Stamp,
    /// A substitute for a lost header, if only the footer describes the segment.
    pub(crate) header_from_trailer: Option<Box<Header>>,
    /// Its footer, if it is sealed and the run table is valid.
    pub footer: Option<FooterFact>,
    /// The trailer of a damaged footer.
    pub bad_footer: Option<Trailer>,
    /// The state at its end. Read only for a sealed segment that may be the newest.
    pub state: Option<Groups>,
    /// The log manifest that was read with that state.
    pub(crate) manifest: Option<Box<LogManifest>>,
    /// What its frames say about the entries of other segments. Read only if neither a manifest nor the footers do.
    pub(crate) hints: Option<Box<Hints>>,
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
            _ => self.header_from_trailer.as_deref().filter(|_| self.footer.is_some()),
        }
    }

    /// Its log manifest, if its state has been read and has one.
    pub(crate) fn manifest(&self) -> Option<&LogManifest> {
        self.manifest.as_deref().or_else(|| self.scan.as_ref()?.state_header.as_ref()?.manifest.as_deref())
    }

    /// The stamp of the open that wrote it, from either copy.
    pub(crate) fn stamp(&self) -> Stamp {
        self.manifest().map_or(self.stamp, |manifest| manifest.stamp)
    }

    /// Reads the stamp from the state header or, if that is destroyed, the timeline from a frame.
    pub(crate) fn find_stamp(&self, file: &dyn File, header: &Header, shape: &Shape) -> Result<Stamp> {
        let state = self.walk(file, shape)?.and_then(|scan| scan.state_header);
        if let Some(state) = state.filter(|state| !state.groups.is_empty()) {
            return Ok(state.manifest.map_or(Stamp::new(EARLIER_RELEASE, false), |it| it.stamp));
        }
        let bytes = read_part(file, self.id, 0..self.len.min(self.most(shape)))?;
        Ok(Stamp::new(id_of_segment(&bytes, header), false))
    }

    /// Whether it stands in for a lost segment, and none of its entries is repaired yet.
    pub(crate) fn has_only_placeholders(&self) -> bool {
        self.footer.as_ref().is_some_and(|it| it.trailer.lost > 0 && it.trailer.lost == it.trailer.entries)
            && self.known_header().is_some_and(Header::is_merged)
    }

    /// The last position that it is known to hold.
    pub(crate) fn end(&self) -> Option<Position> {
        self.trailer().map(|trailer| trailer.position).max(self.scan.as_ref().map(|scan| scan.position))
    }

    /// The runs of its footer or, without one, of its frames. Only those of a footer have rows.
    pub(crate) fn runs(&self) -> impl Iterator<Item = Run> {
        let items = self.scan.iter().flat_map(|scan| &scan.frames).flat_map(|frame| &frame.items);
        let entries = items.filter(|item| item.name.kind.is_entry());
        let scanned = entries.map(|item| Run { name: item.name, count: item.count, start: 0, step: 0 });
        self.footer.iter().flat_map(|footer| &footer.runs).copied().chain(scanned)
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
    pub fn sealed_state(&self, file: &dyn File) -> Result<Option<Groups>> {
        Ok(self.encoded_state(file)?.and_then(|raw| control::decode(&raw)))
    }

    pub(super) fn encoded_state(&self, file: &dyn File) -> Result<Option<Vec<u8>>> {
        let (Some(footer), Some(header)) = (&self.footer, self.known_header()) else { return Ok(None) };
        let [_, _, part] = footer.trailer.parts();
        let raw = read_part(file, self.id, part)?;
        let holds = crc(seed(header.place().salt()), &raw) == footer.trailer.state_crc;
        Ok(holds.then_some(raw))
    }

    /// Verifies the footer's entry table and state, and describes the first that is corrupt.
    pub fn footer_fault(&self, file: &dyn File) -> Result<Option<&'static str>> {
        let (Some(footer), Some(header)) = (&self.footer, self.known_header()) else { return Ok(None) };
        let table = footer::read_table(file, &footer.trailer, &header.place());
        if table.map_err(Error::io("read", file_name(self.id)))?.is_none() {
            return Ok(Some("the entry table is damaged"));
        }
        Ok((footer.trailer.state_len > 0 && self.sealed_state(file)?.is_none())
            .then_some("the state is damaged"))
    }

    /// Scans the segment's frames, ignoring its footer.
    pub fn walk(&self, file: &dyn File, shape: &Shape) -> Result<Option<Scan>> {
        self.walk_to(file, shape, Position(0))
    }

    /// Like [`SegmentFact::walk`], when the segment is also known to be durable up to `durable`.
    pub(crate) fn walk_to(&self, file: &dyn File, shape: &Shape, durable: Position) -> Result<Option<Scan>> {
        self.visit(file, shape, durable, None)
    }

    /// Like [`SegmentFact::walk_to`], with a visitor of the entries.
    pub(crate) fn visit<'a>(
        &'a self,
        file: &'a dyn File,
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
        let walked = scan(&mut window.accepting(self.checksums), &self.header, &template, known_durable);
        failpoint!(ReadErrorIsEnd if walked.is_err(), return Ok(None));
        walked.map_err(Error::io("read", file_name(self.id)))
    }
}

/// Reads the facts of one segment file. `known_durable` is a position in it that is known to be durable. If `suspect`
/// is set, every entry of a sealed segment is verified.
pub fn look(
    file: &dyn File,
    id: SegmentId,
    shape: &Shape,
    known_durable: Position,
    suspect: bool,
) -> Result<SegmentFact> {
    scan_with(file, id, shape, known_durable, suspect, Checksums::Current)
}

/// Like [`look`], in a store that may contain these payload checksums.
pub(crate) fn scan_with(
    file: &dyn File,
    id: SegmentId,
    shape: &Shape,
    known_durable: Position,
    suspect: bool,
    checksums: Checksums,
) -> Result<SegmentFact> {
    let name = file_name(id);
    let len = file.len().map_err(Error::io("stat", &name))?;
    let mut misread = Vec::new();
    let is_ours = |(header, _): &(HeaderFact, Stamp)| matches!(header, HeaderFact::Ours(_));
    let unit = 0..u64::from(shape.unit);
    let (header, stamp) =
        read_checked(file, unit, &mut misread, is_ours, || read_start(file, &name, len, id, shape))?;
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
        stamp,
        header_from_trailer: None,
        manifest: None,
        hints: None,
        footer: None,
        bad_footer: None,
        state: None,
        corrupt_payloads: Vec::new(),
        scan: None,
        misread,
        checksums,
        recent: None,
    };
    let header = match header {
        _ if fact.is_overlong(shape) => None,
        HeaderFact::Ours(header) => Some(header),
        _ => {
            fact.header_from_trailer = header_from_trailer(&fact, file, shape)?.map(Box::new);
            fact.header_from_trailer.as_deref().copied()
        }
    };
    let incomplete = header.map_or(Ok(None), |header| read_footer(&mut fact, file, &header, suspect));
    let incomplete = incomplete.map_err(|e| match footer::unknown_version(&e) {
        Some(found) => Error::UnsupportedVersion { file: name.clone(), found, supported: FORMAT_VERSION },
        None => Error::io("read", &name)(e),
    })?;
    if fact.footer.is_none() {
        fact.scan = fact.walk(file, shape)?;
    }
    if let Some((footer, header)) = incomplete.zip(header) {
        let is_whole = |scan: &Scan| {
            scan.state_header.is_some() && scan.has_all_records() && scan.position >= footer.trailer.position
        };
        // If the frames cannot replace the footer, its run table still names every entry.
        if !fact.scan.as_ref().is_some_and(is_whole) {
            use_run_table(&mut fact, file, footer, header.place().salt())?;
        }
    }
    Ok(fact)
}

/// Accepts a footer whose entry table may be corrupt, and checks each row by itself.
fn use_run_table(fact: &mut SegmentFact, file: &dyn File, footer: FooterFact, salt: u64) -> Result<()> {
    let [part, ..] = footer.trailer.parts();
    let mut table: Vec<_> =
        read_part(file, fact.id, part)?.as_chunks().0.iter().map(EntryRef::decode).collect();
    // Intact rows do not overlap, which bounds what corrupt ones can make this read.
    let mut budget = 2 * fact.len;
    for row in &mut table {
        match budget.checked_sub(row.len.into()).filter(|_| row.end() <= fact.len) {
            Some(left) => budget = left,
            None => row.len = 0,
        }
    }
    verify_entries(fact, file, &footer, &table, salt).map_err(Error::io("read", file_name(fact.id)))?;
    fact.stamp = fact.stamp();
    (fact.footer, fact.bad_footer, fact.scan) = (Some(footer), None, None);
    Ok(())
}

pub(crate) fn read_header(
    file: &dyn File,
    name: &str,
    len: u64,
    id: SegmentId,
    shape: &Shape,
) -> Result<HeaderFact> {
    read_start(file, name, len, id, shape).map(|(header, _)| header)
}

fn read_start(
    file: &dyn File,
    name: &str,
    len: u64,
    id: SegmentId,
    shape: &Shape,
) -> Result<(HeaderFact, Stamp)> {
    let mut raw = vec![0; usize::try_from(len.min(u64::from(shape.unit))).expect("a unit is small")];
    read_or_fill(file, &mut raw, 0).map_err(Error::io("read", name))?;
    Ok(match Header::decode(&raw, id, &shape.identity) {
        // The identity file fixes the store's geometry, so a header that disagrees with it is invalid.
        HeaderFact::Ours(h) if h.unit != shape.unit || !shape.has_length(h.size) => {
            (HeaderFact::Damaged, Stamp::default())
        }
        fact @ HeaderFact::Ours(header) => (fact, Stamp::of_segment(&raw, &header)),
        fact => (fact, Stamp::default()),
    })
}

/// A substitute for a lost header, if the trailer is valid. It has the form of a rewritten segment's, which promises no state.
fn header_from_trailer(fact: &SegmentFact, file: &dyn File, shape: &Shape) -> Result<Option<Header>> {
    let Some(at) = fact.len.checked_sub(TrailerBytes::LEN as u64) else { return Ok(None) };
    let raw = read_part(file, fact.id, at..fact.len)?.try_into().expect("the length of a trailer");
    Ok(Trailer::claimed_epoch(&raw).and_then(|epoch| {
        let size = shape.at_least(fact.len);
        let header =
            Header { segment: fact.id, epoch, size, recovered_to: RECOVERED_TO, ..Header::first(shape) };
        let trailer = Trailer::decode(&raw, &header.place(), fact.len)?;
        Some(Header { cut: Position(trailer.position.0.saturating_sub(trailer.entries.into())), ..header })
    }))
}

/// Reads the trailer and the run table. If the segment is known to have corrupt entries, verifies every
/// entry. Returns the footer instead of accepting it if the header or the entry table is corrupt.
fn read_footer(
    fact: &mut SegmentFact,
    file: &dyn File,
    header: &Header,
    suspect: bool,
) -> io::Result<Option<FooterFact>> {
    let place = header.place();
    let misread = &mut fact.misread;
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
    if fact.header_from_trailer.is_some() {
        return Ok(Some(found));
    }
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

fn verify_entries(
    fact: &mut SegmentFact,
    file: &dyn File,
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

fn read_part(file: &dyn File, id: SegmentId, part: std::ops::Range<u64>) -> Result<Vec<u8>> {
    // The trailer is valid, so its parts lie within the file, and the file is no longer than a segment.
    let mut raw = vec![0; usize::try_from(part.end - part.start).expect("within a segment")];
    read_or_fill(file, &mut raw, part.start).map_err(Error::io("read", file_name(id)))?;
    Ok(raw)
}
