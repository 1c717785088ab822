//! Scans a segment's frames in order, then searches the rest of the file for frame headers. Writes nothing.
//!
//! - A frame is accepted if it is valid and its position and chain value follow the previous frame's.
//! - A frame with corrupt entry payloads is also accepted if a durable watermark covers it: it was
//!   acknowledged, and a peer can supply the payloads.
//! - Destroyed frames that a durable watermark covers become a [`Gap`], and the scan continues after them.
//! - A frame counts as missing or corrupt only after a second read, past the page cache, agrees.
//! - The scan reports where it stopped and what lies beyond. `recovery` decides whether that is a torn tail.
//! - Memory is bounded by one read buffer plus the record names and control records of one segment.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use seawall_format::envelope::DictionaryTag;

use seawall_format::control::{self, Groups, StateHeader};
use seawall_format::frame::{self, BadFrame, Frame, FrameKind, Place, Probe};
use seawall_format::log_manifest::LogManifest;
use seawall_format::parts::Parts;
use seawall_format::record::{Item, Name};
use seawall_format::segment::{EntryRef, Header, HeaderFact};
use seawall_format::types::{Epoch, Position};

use crate::log::window::Window;
use crate::vfs::bad_sectors::SECTOR;

mod gaps;
mod hints;
mod neighbours;
mod records;

pub(crate) use gaps::{Gap, identify, is_stand_in};
pub(crate) use hints::Hints;
pub(crate) use neighbours::Stopped;
use records::control_len;
pub(crate) use records::{corrupt_payloads, holds, items, places, replay, start_of, whole_records};

/// The least that one failed sector destroys.
const MIN_SECTOR_BYTES: usize = 512;

/// A record that was valid can no longer be read, as the payload of an [`io::Error`]. After a failed fsync, a
/// frame may exist only in the page cache, which can drop it at any time.
#[derive(Debug, thiserror::Error)]
#[error("a record became unreadable during recovery")]
pub(crate) struct RecordEvicted;

/// A valid frame header found beyond the end of the scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrailingFrame {
    /// The header.
    pub header: frame::Header,
    /// Whether the rest of the frame is valid too.
    pub whole: bool,
    /// Its record index.
    pub items: Vec<Item>,
    /// The record headers that it repeats. They are kept only for frames that closely follow damage.
    pub echo: Vec<Item>,
}

/// A frame that is accepted although its entry payloads or its padding are corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptFrame {
    /// Its index in `Scan::frames`.
    pub frame: usize,
    /// The corrupt entries and their locations. Empty if only the padding is corrupt.
    pub corrupt_payloads: Vec<(Name, EntryRef)>,
}

/// The result of scanning a segment.
#[derive(Clone, Debug)]
pub struct Scan {
    /// The header, as stored or as rebuilt from the state header.
    pub header: Header,
    /// Whether the stored header was valid.
    pub header_good: bool,
    /// A position of this segment that is known to be durable; 0 if none.
    pub known_durable: Position,
    /// The state header.
    pub state_header: Option<StateHeader>,
    /// The batches in order, with stand-ins for the identified records of `gaps`.
    pub frames: Vec<Frame>,
    /// The offset at which the scan stopped.
    pub offset: u32,
    /// The last position of the accepted frames.
    pub position: Position,
    /// The chain value there.
    pub chain: u64,
    /// The frame that stopped the scan, if its header is valid and in sequence but its contents are not.
    pub broken: Option<BadFrame>,
    /// The verified payloads of the frames' control records, concatenated.
    pub controls: Vec<u8>,
    /// The accepted frames that are partly corrupt.
    pub corrupt_frames: Vec<CorruptFrame>,
    /// The acknowledged frames that are destroyed, in order.
    pub gaps: Vec<Gap>,
    /// The groups that cannot be followed across a gap.
    pub stopped: Stopped,
    /// Offsets of the frames in which one flipped bit was corrected.
    pub corrected: Vec<u32>,
    /// Offsets of the frames that were read from their duplicate.
    pub from_twin: Vec<u32>,
    /// Parts of the state header that were rebuilt from the other parts.
    pub rebuilt: Vec<Range<u64>>,
    /// The highest dictionary tag of the batches.
    pub dictionary_tag: DictionaryTag,
    /// Whether the scan was stopped by a sector that cannot be read, which a torn write does not explain.
    pub ends_in_bad_sector: bool,
    /// Whether it was stopped by the remains of the next frame's header, or by zeros that data follows.
    pub ends_in_damaged_header: bool,
    /// Headers beyond the end.
    pub later: Vec<TrailingFrame>,
    /// Offsets at which a first read returned wrong bytes.
    pub misread: Vec<u64>,
}

impl Scan {
    /// The records of the first `frames` frames whose payload is corrupt, or was destroyed with its frame.
    pub(crate) fn corrupt_records(&self, frames: usize) -> impl Iterator<Item = (Name, EntryRef)> {
        let corrupt = self.corrupt_frames.iter().filter(move |corrupt| corrupt.frame < frames);
        let destroyed = self.frames[..frames].iter().filter(|frame| is_stand_in(frame)).flat_map(places);
        corrupt.flat_map(|corrupt| corrupt.corrupt_payloads.iter().copied()).chain(destroyed)
    }

    /// The durable watermark: the highest that any valid header, or `known_durable`, records.
    #[must_use]
    pub fn mark(&self) -> Position {
        let walked = self.frames.iter().map(|f| f.header.mark);
        let later = self.later.iter().map(|l| l.header.mark);
        walked
            .chain(later)
            .chain(self.gaps.iter().map(|gap| gap.watermark))
            .fold(self.header.cut.max(self.known_durable), Position::max)
    }

    /// The highest position in any valid header.
    #[must_use]
    pub fn observed(&self) -> Position {
        self.later.iter().map(|l| l.header.last()).fold(self.position, Position::max)
    }

    /// Whether the segment has everything that was written to it before it entered service.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.state_header.is_some() && self.position >= self.header.recovered_to
    }

    /// Whether every record is present, or its header is and says all that it does to the state.
    #[must_use]
    pub fn has_all_records(&self) -> bool {
        self.gaps.iter().all(|gap| gap.unidentified.is_empty() && gap.without_payload.is_empty())
    }

    /// The state after the frame that ends at `position`, if all records up to it are present and consistent.
    #[must_use]
    pub fn state_at(&self, position: Position) -> Option<Groups> {
        let frames = &self.frames[..self.frames.partition_point(|frame| frame.header.first <= position)];
        let end = frames.last().map_or(self.header.cut, |frame| frame.header.last());
        let mut groups = self.state_header.as_ref()?.groups.clone();
        let is_sound = replay(frames, &mut &self.controls[..], &mut groups, &self.stopped).is_none();
        (self.is_complete() && self.has_all_records() && end == position && is_sound).then_some(groups)
    }

    /// Whether a batch was submitted to this segment, which proves that it was once complete.
    #[must_use]
    pub fn was_live(&self) -> bool {
        let walked = self.frames.iter().any(|f| f.header.kind == FrameKind::Batch);
        walked || self.later.iter().any(|l| l.header.kind == FrameKind::Batch)
    }
}

/// Scans a segment. `fact` is its decoded header; if that is invalid, the epoch is taken from the frames.
/// Returns `None` if there is neither a header nor a frame of this segment.
pub fn scan(
    window: &mut Window<'_>,
    fact: &HeaderFact,
    template: &Header,
    known_durable: Position,
) -> io::Result<Option<Scan>> {
    let unit = template.unit;
    let (header, header_good) = match fact {
        HeaderFact::Ours(h) => (*h, true),
        _ => match find_epoch(window, template)? {
            Some(epoch) => (Header { epoch, ..*template }, false),
            None => return Ok(None),
        },
    };
    assert_eq!(header.unit, unit, "all segments of a store have one alignment unit");
    let mut walk = Walk {
        window,
        place: header.place(),
        salt: header.place().salt(),
        anchored: header_good,
        survey: None,
        scan: Scan {
            header,
            header_good,
            known_durable,
            state_header: None,
            frames: Vec::new(),
            offset: unit,
            position: header.cut,
            chain: header.chain,
            broken: None,
            controls: Vec::new(),
            corrupt_frames: Vec::new(),
            gaps: Vec::new(),
            stopped: Stopped::default(),
            corrected: Vec::new(),
            from_twin: Vec::new(),
            rebuilt: Vec::new(),
            dictionary_tag: DictionaryTag::NONE,
            ends_in_bad_sector: false,
            ends_in_damaged_header: false,
            later: Vec::new(),
            misread: Vec::new(),
        },
        reason: None,
        tags: Default::default(),
        is_header_zero: false,
    };
    while walk.step()? {}
    walk.finish().map(Some)
}

/// The epoch of the first valid frame header that belongs to this segment.
fn find_epoch(window: &mut Window<'_>, template: &Header) -> io::Result<Option<Epoch>> {
    let mut at = template.unit;
    while u64::from(at) < window.file_len() {
        let raw = window.get(u64::from(at), template.unit as usize)?;
        if let Some(epoch) = frame::claimed_epoch(raw) {
            let place = Place { epoch, ..template.place() };
            if matches!(frame::probe(raw, &place, at), Probe::Frame(_)) {
                return Ok(Some(epoch));
            }
        }
        let Some(next) = at.checked_add(template.unit) else { break };
        at = next;
    }
    Ok(None)
}

/// The frame headers beyond a failed frame, indexed to look up duplicates and watermarks.
struct TrailingFrames {
    /// In the order of their offsets.
    found: Vec<TrailingFrame>,
    /// For each header, the highest watermark in it or any later one.
    marks: Vec<Position>,
    /// The first duplicate of each frame, keyed by the original's offset.
    twins: BTreeMap<u32, frame::Header>,
}

impl TrailingFrames {
    fn new(found: Vec<TrailingFrame>) -> Self {
        let mut marks: Vec<_> = found.iter().map(|l| l.header.mark).collect();
        for n in (1..marks.len()).rev() {
            marks[n - 1] = marks[n - 1].max(marks[n]);
        }
        let twins = found.iter().rev().map(|l| l.header).filter(|h| h.is_twin);
        let twins = twins.map(|h| (h.offset - h.twin, h)).collect();
        Self { found, marks, twins }
    }

    fn duplicate_of(&self, at: u32) -> Option<frame::Header> {
        self.twins.get(&at).copied()
    }

    /// The highest watermark in a header at or after an offset; 0 if none.
    fn watermark_from(&self, at: u32) -> Position {
        self.marks.get(self.found.len() - self.from(at).len()).copied().unwrap_or(Position(0))
    }

    /// The headers at or after an offset.
    fn from(&self, at: u32) -> &[TrailingFrame] {
        &self.found[self.found.partition_point(|l| l.header.offset < at)..]
    }
}

struct Walk<'a, 'b> {
    window: &'a mut Window<'b>,
    place: Place,
    salt: u64,
    /// Whether position and chain value are known. Without a segment header, the state header supplies them.
    anchored: bool,
    survey: Option<TrailingFrames>,
    scan: Scan,
    reason: Option<BadFrame>,
    /// The dictionary tags of the next frame and of its duplicate, once their headers have been read.
    tags: [DictionaryTag; 2],
    /// Whether the first sector of the next frame is all zeros, and so is all that has been probed after it.
    is_header_zero: bool,
}

impl Walk<'_, '_> {
    /// Accepts the next frame or its duplicate. Returns `false` at the end of the scan.
    fn step(&mut self) -> io::Result<bool> {
        let at = self.scan.offset;
        self.reason = None;
        self.scan.ends_in_damaged_header = false;
        let mut len = self.place.unit;
        if let Some(header) = self.probe(at)?.filter(|h| !h.is_twin && self.follows(h)) {
            match self.open(&header)? {
                Ok(frame) => return self.accept(frame, at),
                Err(bad) => self.reason = Some(bad),
            }
            len = header.frame_len;
        }
        // Rule out a transient misread first.
        if self.window.was_misread(u64::from(at), len as usize)? {
            return Ok(true);
        }
        failpoint!(TwinIgnored, return Ok(false));
        let twin = self.survey()?.duplicate_of(at);
        if let Some(header) = twin.filter(|h| self.follows(h)) {
            self.probe(header.offset)?;
            match self.open(&header)? {
                Ok(frame) => {
                    self.scan.from_twin.push(at);
                    return self.accept(frame, at);
                }
                Err(bad) => self.reason = self.reason.take().or(Some(bad)),
            }
        }
        failpoint!(RotTakenForTorn, return Ok(false));
        let Some(frame) = self.reason.as_mut().and_then(|bad| bad.hollow.take()) else {
            return self.bridge();
        };
        let last = frame.header.last();
        let marked = self.scan.known_durable >= last || self.survey()?.watermark_from(at) >= last;
        failpoint!(HollowAboveMark, let marked = true);
        if !marked {
            return Ok(false);
        }
        let corrupt_payloads = corrupt_payloads(self.window, places(&frame), self.salt)?;
        self.scan.corrupt_frames.push(CorruptFrame { frame: self.scan.frames.len(), corrupt_payloads });
        self.accept(*frame, at)
    }

    fn probe(&mut self, at: u32) -> io::Result<Option<frame::Header>> {
        let bytes = self.window.get(u64::from(at), self.place.unit as usize)?;
        if at == self.scan.offset {
            self.is_header_zero = bytes.get(..MIN_SECTOR_BYTES).is_some_and(frame::is_zero);
        }
        // Unused space is all zeros, or holds old frames. Those seldom have a sector of zeros, except before a duplicate.
        let is_near = at.checked_sub(self.scan.offset).is_some_and(|distance| u64::from(distance) <= SECTOR);
        if self.is_header_zero && is_near && !frame::is_zero(bytes) {
            self.is_header_zero = false;
            self.scan.ends_in_damaged_header |= !bytes.starts_with(&frame::MAGIC);
        }
        Ok(match frame::probe(bytes, &self.place, at) {
            Probe::Frame(header) => {
                if start_of(&header) == self.scan.offset {
                    self.tags[usize::from(header.is_twin)] = frame::dictionary_tag(bytes);
                }
                Some(*header)
            }
            Probe::Other if at == self.scan.offset => {
                let Scan { position, chain, .. } = self.scan;
                self.scan.ends_in_damaged_header |=
                    frame::is_damaged_header(bytes, &self.place, position.next(), chain);
                None
            }
            Probe::Blank | Probe::Other => None,
        })
    }

    fn follows(&self, header: &frame::Header) -> bool {
        let first = self.scan.state_header.is_none();
        if (header.kind == FrameKind::Checkpoint) != first {
            return false;
        }
        (!self.anchored && first)
            || (header.first, header.chain) == (self.scan.position.next(), self.scan.chain)
    }

    fn open(&mut self, header: &frame::Header) -> io::Result<Result<Frame, BadFrame>> {
        let checksums = self.window.checksums;
        let bytes = self.window.get(u64::from(header.offset), header.frame_len as usize)?;
        let opened = frame::open_with(bytes, header, self.salt, checksums);
        failpoint!(PaddingAsserted if opened.as_ref().is_err_and(|bad| bad.what == frame::BAD_PADDING), panic!("padding is zero"));
        Ok(opened)
    }

    /// Adds a frame to the scan. Returns `false` for a state header with too many missing parts.
    fn accept(&mut self, frame: Frame, at: u32) -> io::Result<bool> {
        let header = frame.header;
        let mut end = at + header.span();
        if header.kind == FrameKind::Checkpoint {
            assert!(self.scan.state_header.is_none(), "a segment has one state header");
            let unparsed = || io::Error::new(io::ErrorKind::InvalidData, "a state header does not parse");
            let payload = self.window.get(u64::from(frame.payload_offset), header.payload_len as usize)?;
            let (mut checkpoint, parts) = StateHeader::decode(payload).ok_or_else(unparsed)?;
            if let Some(parts) = parts {
                let Some(coded) = self.join(parts, &mut end)? else { return Ok(false) };
                checkpoint.groups = control::decode(&coded).ok_or_else(unparsed)?;
                checkpoint.manifest = LogManifest::of_state(&coded).map(Box::new);
            }
            if !self.anchored {
                self.anchored = true;
                self.scan.header.previous = checkpoint.previous;
                self.scan.header.recovered_to = checkpoint.recovered_to;
                self.scan.header.cut = header.mark;
                self.scan.header.chain = header.chain;
            }
            self.scan.state_header = Some(checkpoint);
            self.scan.position = self.scan.header.cut;
        } else {
            assert_eq!(header.first, self.scan.position.next(), "positions follow one another");
            assert_eq!(header.chain, self.scan.chain, "a frame is chained to the one before");
            self.scan.dictionary_tag = self.scan.dictionary_tag.max(self.tags[usize::from(header.is_twin)]);
            for (item, begin) in items(&frame) {
                if let Some(len) = control_len(item) {
                    // Verify again: in a partly corrupt frame, the buffer may have been refilled since the
                    // first check.
                    let at =
                        EntryRef::following(&item.sizes, begin).next().expect("a control record has a size");
                    if !holds(self.window, &item.name, at, self.salt)? {
                        return Err(io::Error::new(io::ErrorKind::InvalidData, RecordEvicted));
                    }
                    let bytes = self.window.get(u64::from(begin), len as usize)?;
                    self.scan.controls.extend_from_slice(bytes);
                }
            }
            if let Some(visit) = self.window.visitor.take() {
                for (_, at) in places(&frame).filter(|(name, _)| name.kind.is_entry()) {
                    visit(at, self.window.get(at.offset.into(), at.len as usize)?);
                }
                self.window.visitor = Some(visit);
            }
            self.scan.position = header.last();
            self.scan.frames.push(Frame { echo: Vec::new(), ..frame });
        }
        self.scan.chain = header.chain_after();
        self.scan.offset = end;
        assert!(self.scan.offset.is_multiple_of(self.place.unit), "frames fill whole alignment units");
        Ok(true)
    }

    /// Reassembles the encoded state from the parts at `at`, and advances `at`. `None` if too many are
    /// missing.
    fn join(&mut self, parts: Parts, at: &mut u32) -> io::Result<Option<Vec<u8>>> {
        let stride = parts.stride(self.place.unit);
        if u64::from(*at) + parts.span(self.place.unit) > self.window.file_len() {
            return Ok(None);
        }
        let (mut bytes, mut missing, mut rebuilt) = (vec![0; parts.count() * parts.each()], vec![], vec![]);
        for (place, part) in bytes.chunks_mut(parts.each()).enumerate() {
            while !self.read_part(*at, part)? {
                if !self.window.was_misread(u64::from(*at), stride as usize)? {
                    missing.push(place);
                    rebuilt.push(u64::from(*at)..u64::from(*at + stride));
                    break;
                }
            }
            *at += stride;
        }
        failpoint!(PartsNotRebuilt, missing.clear());
        Ok(parts.join(bytes, &missing).inspect(|_| self.scan.rebuilt = rebuilt))
    }

    /// Reads one part of the state header. Returns `false` if no valid frame of that length is at `at`.
    fn read_part(&mut self, at: u32, part: &mut [u8]) -> io::Result<bool> {
        let is_part =
            |h: &frame::Header| h.kind == FrameKind::Checkpoint && h.payload_len as usize == part.len();
        let Some(header) = self.probe(at)?.filter(is_part) else { return Ok(false) };
        let Ok(frame) = self.open(&header)? else { return Ok(false) };
        part.copy_from_slice(self.window.get(u64::from(frame.payload_offset), part.len())?);
        Ok(true)
    }

    /// Finds every valid header from here to the end of the file, skipping the inside of valid frames, whose
    /// payload may look like a header. Real frames never overlap, so corrupt frames share a budget of one
    /// file length. That way no header can make the search verify more than twice the file's bytes.
    fn survey(&mut self) -> io::Result<&TrailingFrames> {
        if self.survey.is_none() {
            let mut found = Vec::new();
            let mut at = self.scan.offset;
            let mut broken = self.window.file_len();
            // The number of headers since the last place that may be a gap.
            let mut since_damage = 0;
            while u64::from(at) < self.window.file_len() {
                let mut taken = self.place.unit;
                if let Some(header) = self.probe(at)? {
                    let mut later = match self.open(&header)? {
                        Ok(f) => TrailingFrame { header, whole: true, items: f.items, echo: f.echo },
                        Err(bad) => {
                            let echo = bad.hollow.map_or(Vec::new(), |frame| frame.echo);
                            TrailingFrame { header, whole: false, items: bad.items, echo }
                        }
                    };
                    since_damage = if later.whole { since_damage + 1 } else { 1 };
                    if since_damage > gaps::WITNESSES {
                        later.echo = Vec::new();
                    }
                    match broken.checked_sub(u64::from(header.frame_len)) {
                        Some(left) if !later.whole => broken = left,
                        _ => taken = header.frame_len,
                    }
                    assert!(taken > 0, "the search for later frames advances");
                    found.push(later);
                } else {
                    since_damage = 0;
                }
                let Some(next) = at.checked_add(taken) else { break };
                at = next;
            }
            self.survey = Some(TrailingFrames::new(found));
        }
        Ok(self.survey.as_ref().expect("just made"))
    }

    fn finish(mut self) -> io::Result<Scan> {
        let end = self.scan.offset;
        assert!(self.scan.header.cut <= self.scan.position, "the scan is not before the segment's start");
        failpoint!(ZerosEndLog if self.window.get(u64::from(end), 4)?.iter().all(|b| *b == 0), return Ok(self.scan));
        self.survey()?;
        let survey = self.survey.take().expect("just made");
        self.scan.misread = std::mem::take(&mut self.window.misread);
        // A gap at the end of the log extends over the frames above the watermark.
        let last_gap = self.scan.gaps.last().filter(|gap| gap.positions.end > self.scan.position);
        let is_after = |gap: &Gap, l: &TrailingFrame| {
            l.header.offset >= gap.bytes.start && l.header.first >= gap.positions.end
        };
        let is_later =
            |l: &TrailingFrame| l.header.offset >= end || last_gap.is_some_and(|gap| is_after(gap, l));
        self.scan.later = survey.found.into_iter().filter(is_later).collect();
        let next = self.scan.later.first().filter(|next| next.header.offset == end);
        let stop = u64::from(end) / SECTOR * SECTOR
            ..u64::from(end) + next.map_or(1, |next| next.header.frame_len.into());
        self.scan.ends_in_bad_sector = self.window.bad_sectors.range(stop).next().is_some();
        self.scan.broken = self.reason;
        neighbours::infer(&mut self.scan);
        Ok(self.scan)
    }
}
