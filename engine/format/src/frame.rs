//! Encodes and decodes frames. A frame is the unit in which records are written, synced and recovered.
//!
//! - A frame starts on an alignment unit and fills whole units.
//! - It is valid if its checksums match, its padding is zero, and it is in the store, segment, epoch and
//!   offset that its header names.
//! - The record index (`directory`) and each payload have separate checksums, so a corrupt payload still has
//!   a name. The next frame repeats the names (`echo`), and later ones do if they have room.
//! - A frame that must survive corruption has a duplicate (`twin`) at least [`TWIN_DISTANCE`] bytes later.

use std::ops::Range;

use crate::checksum::{crc, mix, seed};
use crate::envelope::DictionaryTag;
use crate::history::History;
use crate::layout::{Field, Zeros, layout, numbered};
use crate::legacy::Checksums;
use crate::record::{Directory, Item, Name, Record, take_items};
use crate::types::{END, Epoch, Position, SegmentId};

mod damage;

pub use damage::{correct_header, correct_index};

/// The first four bytes of a frame.
pub const MAGIC: [u8; 4] = *b"SWFR";
/// The minimum distance between a frame's start and its duplicate's, so that one bad page cannot affect both.
pub const TWIN_DISTANCE: u32 = 4096;

/// The distance from the start of a frame of this length to the start of its duplicate.
#[must_use]
pub fn twin_distance(frame_len: u64) -> u64 {
    frame_len.max(u64::from(TWIN_DISTANCE))
}

/// What a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// One or more batches, as they were submitted.
    Batch = 1,
    /// A state header: the state of every group at the segment's start, or a part of it.
    Checkpoint = 2,
    /// Batches that a recovery rewrote here, with their original positions.
    Rewritten = 3,
}

numbered!(FrameKind: u8 { Batch Checkpoint Rewritten });

/// The segment that a frame must belong to in order to be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The store.
    pub store: [u8; 16],
    /// The segment.
    pub segment: SegmentId,
    /// The segment's epoch.
    pub epoch: Epoch,
    /// The alignment unit in bytes.
    pub unit: u32,
}

impl Place {
    /// The segment's salt.
    #[must_use]
    pub fn salt(&self) -> u64 {
        crate::checksum::salt(self.store, self.segment.0, self.epoch.0)
    }
}

layout! {
    /// A frame's header.
    pub struct Header {
        /// What the frame holds.
        pub kind: FrameKind,
        /// Whether this is the duplicate.
        pub is_twin: bool,
        /// On disk, the [`dictionary_tag`] and the [`timeline_tag`].
        pub reserved: Zeros<6>,
        /// The frame's length, including padding.
        pub frame_len: u32,
        /// The length of the record index.
        pub directory_len: u32,
        /// The length of the copy of the previous frame's record index.
        pub echo_len: u32,
        /// The total length of the payloads.
        pub payload_len: u32,
        /// The number of records.
        pub records: u32,
        /// The distance from the frame's start to its duplicate's; 0 if it has none.
        pub twin: u32,
        /// CRC-32 of both record indexes (of the payload, in a state header), seeded with the salt.
        pub content_crc: u32,
        /// Where this copy starts in its segment.
        pub offset: u32,
        /// The segment.
        pub segment: SegmentId,
        /// The segment's epoch.
        pub epoch: Epoch,
        /// The store.
        pub store: [u8; 16],
        /// The position of the first record.
        pub first: Position,
        /// The durable watermark: everything up to this position was durable when the frame was written.
        pub mark: Position,
        /// The chain value before this frame.
        pub chain: u64,
    }
}

layout! {
    /// The first bytes of a frame.
    pub struct HeaderBytes {
        /// `SWFR`.
        magic: [u8; 4],
        /// CRC-32 of the rest, seeded with the salt.
        header_crc: u32,
        header: Header,
    }
}

/// The length of a frame's header.
pub const HEADER_LEN: usize = HeaderBytes::LEN;
const _: () = assert!(HEADER_LEN <= 512, "a header is within the first alignment unit");
const _: () = assert!(TWIN_DISTANCE as usize >= ZEROS.len(), "a frame's copies share no alignment unit");
/// The offset at which the header checksum's coverage starts.
const CHECKED: usize = HEADER_LEN - Header::LEN;

/// The offset of the dictionary tag, which takes the first two reserved bytes.
const TAG: usize = CHECKED + 2;

/// The offset of the timeline tag, which takes the other four.
const TIMELINE: usize = TAG + 2;

/// The low half of the timeline id in the frame header at the start of `raw`, or 0. Verify the header with [`probe`] first.
#[must_use]
pub fn timeline_tag(raw: &[u8]) -> u32 {
    raw.get(TIMELINE..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

/// The dictionary tag of the frame header at the start of `raw`. Verify the header with [`probe`] first.
#[must_use]
pub fn dictionary_tag(raw: &[u8]) -> DictionaryTag {
    let bytes = raw.get(TAG..).and_then(<[u8]>::first_chunk);
    bytes.map_or(DictionaryTag::NONE, |bytes| DictionaryTag(u16::from_le_bytes(*bytes)))
}

impl Header {
    /// The position of the last record. For a state header, the position before it.
    #[must_use]
    pub fn last(&self) -> Position {
        assert!(self.first > Position(0), "positions count from 1");
        Position(self.first.0 + u64::from(self.records) - 1)
    }

    /// The length from the frame's start to the end of its last copy.
    #[must_use]
    pub fn span(&self) -> u32 {
        self.twin + self.frame_len
    }

    /// The chain value after this frame.
    #[must_use]
    pub fn chain_after(&self) -> u64 {
        let value = mix(mix(self.chain, u64::from(self.content_crc)), self.first.0);
        mix(mix(value, u64::from(self.records)), self.mark.0)
    }

    /// Whether the header's fields are consistent, in a segment with this alignment unit.
    #[must_use]
    pub fn adds_up(&self, unit: u32) -> bool {
        // In 64 bits, so that no later arithmetic on the lengths can wrap.
        let parts = [self.directory_len, self.echo_len, self.payload_len];
        let inner = HEADER_LEN as u64 + parts.map(u64::from).iter().sum::<u64>();
        let batch = self.kind != FrameKind::Checkpoint;
        let end = u64::from(self.offset) + u64::from(self.twin) + u64::from(self.frame_len);
        let twin_fits = self.twin.is_multiple_of(unit)
            && u64::from(self.twin) >= twin_distance(u64::from(self.frame_len));
        inner.next_multiple_of(u64::from(unit)) == u64::from(self.frame_len)
            && (self.twin == 0 || twin_fits)
            && (self.records > 0) == batch
            && self.first.0.checked_add(u64::from(self.records)).is_some_and(|end| end <= END)
            && self.epoch.0 < END
            && self.mark < self.first
            && end <= u64::from(u32::MAX)
    }

    fn payload(&self) -> Range<usize> {
        let start = HEADER_LEN + self.directory_len as usize + self.echo_len as usize;
        let end = start + self.payload_len as usize;
        assert!(end <= self.frame_len as usize, "a payload ends within its frame");
        start..end
    }
}

/// What was found at the start of an alignment unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// A valid frame header of this segment. The frame's contents may still be corrupt.
    Frame(Box<Header>),
    /// Zeros.
    Blank,
    /// Anything else: stale data in a recycled file, the middle of a frame, or corruption.
    Other,
}

/// Decodes the frame header at the start of `bytes`, which must hold at least one unit.
#[must_use]
pub fn probe(bytes: &[u8], place: &Place, offset: u32) -> Probe {
    let Some(raw) = bytes.first_chunk::<HEADER_LEN>() else { return Probe::Other };
    if !raw.starts_with(&MAGIC) {
        let unit = &bytes[..bytes.len().min(place.unit as usize)];
        return if is_zero(unit) { Probe::Blank } else { Probe::Other };
    }
    match believe(raw, place, offset) {
        Some(header) => Probe::Frame(Box::new(header)),
        None => Probe::Other,
    }
}

/// The epoch in an unverified frame header. Confirm it with [`probe`].
#[must_use]
pub fn claimed_epoch(raw: &[u8]) -> Option<Epoch> {
    HeaderBytes::take(&mut &raw[..]).map(|bytes| bytes.header.epoch)
}

/// Whether bytes that are no valid header were once that of the frame with this first position and chain value. Either of two
/// separate parts identifies it, so damage to one does not hide it.
#[must_use]
pub fn is_damaged_header(raw: &[u8], place: &Place, first: Position, chain: u64) -> bool {
    const SEGMENT: usize = 48;
    const EPOCH: usize = 56;
    const FIRST: usize = 80;
    const CHAIN: usize = 96;
    let has = |offset: usize, value: u64| raw.get(offset..offset + 8) == Some(&value.to_le_bytes());
    (has(SEGMENT, place.segment.0) && has(EPOCH, place.epoch.0) && has(FIRST, first.0))
        || (chain != 0 && has(CHAIN, chain))
}

/// One maximal alignment unit of zeros.
static ZEROS: [u8; 4096] = [0; 4096];

/// Whether all bytes are zero. Compares whole blocks, because most of a segment may be blank.
#[must_use]
pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(ZEROS.len()).all(|block| *block == ZEROS[..block.len()])
}

fn believe(raw: &[u8; HEADER_LEN], place: &Place, offset: u32) -> Option<Header> {
    let HeaderBytes { header_crc, header, .. } = Field::take(&mut &raw[..])?;
    let holds = header_crc == crc(seed(place.salt()), &raw[CHECKED..]);
    (holds && header.adds_up(place.unit) && stands_here(&header, place, offset)).then_some(header)
}

fn stands_here(h: &Header, place: &Place, offset: u32) -> bool {
    h.offset == offset
        && (h.store, h.segment, h.epoch) == (place.store, place.segment, place.epoch)
        && (!h.is_twin || h.twin > 0 && h.twin <= offset)
}

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The header of the copy that was read.
    pub header: Header,
    /// The record index.
    pub items: Vec<Item>,
    /// The record headers of one or more frames that directly precede it, without lengths and checksums.
    pub echo: Vec<Item>,
    /// Where the payload starts in the segment, in the copy that was read.
    pub payload_offset: u32,
}

/// A frame with a valid header and invalid contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadFrame {
    /// What is wrong.
    pub what: &'static str,
    /// The record index; empty if it is corrupt.
    pub items: Vec<Item>,
    /// The decoded frame, if only entry payloads or padding are corrupt.
    pub hollow: Option<Box<Frame>>,
}

/// The reason for a frame in which only the padding is corrupt.
pub const BAD_PADDING: &str = "the padding is not zero";

/// Verifies and decodes a frame. `bytes` must start with the frame and contain all of it.
pub fn open(bytes: &[u8], header: &Header, salt: u64) -> Result<Frame, BadFrame> {
    open_with(bytes, header, salt, Checksums::Current)
}

/// Like [`open`], in a store that may contain these payload checksums.
pub fn open_with(bytes: &[u8], header: &Header, salt: u64, checksums: Checksums) -> Result<Frame, BadFrame> {
    let bad = |what| BadFrame { what, items: Vec::new(), hollow: None };
    let bytes = bytes.get(..header.frame_len as usize).ok_or(bad("the frame is cut short"))?;
    let (inner, padding) = bytes.split_at(header.payload().end);
    let directory = HEADER_LEN..HEADER_LEN + header.directory_len as usize;
    let echo = directory.end..directory.end + header.echo_len as usize;
    let checked =
        if header.kind == FrameKind::Checkpoint { header.payload() } else { directory.start..echo.end };
    if crc(seed(salt), &inner[checked]) != header.content_crc {
        return Err(bad("the record index fails its checksum"));
    }
    let items = take_items(&inner[directory], false).ok_or(bad("the record index does not parse"))?;
    let echo = take_items(&inner[echo], true).ok_or(bad("the repeated record index does not parse"))?;
    let sized: u64 = items.iter().flat_map(|i| &i.sizes).map(|(len, _)| u64::from(*len)).sum();
    let count: u64 = items.iter().map(|i| u64::from(i.count)).sum();
    if count != u64::from(header.records) || (sized != u64::from(header.payload_len) && count > 0) {
        return Err(bad("the record index does not agree with the header"));
    }
    let what = (!is_zero(padding)).then_some(BAD_PADDING);
    let bad = failing_payloads(&items, &inner[header.payload()], salt, checksums);
    let what = if bad.is_empty() { what } else { Some("a payload fails its checksum") };
    let payload_offset = header.offset + u32::try_from(header.payload().start).expect("within the frame");
    let frame = Frame { header: *header, items, echo, payload_offset };
    let Some(what) = what else { return Ok(frame) };
    let items = frame.items.clone();
    let named = header.kind != FrameKind::Checkpoint && bad.iter().all(|name| name.kind.is_entry());
    Err(BadFrame { what, items, hollow: named.then(|| Box::new(frame)) })
}

/// The records whose payload fails its checksum.
#[must_use]
pub fn bad_payloads(items: &[Item], payload: &[u8], salt: u64) -> Vec<Name> {
    failing_payloads(items, payload, salt, Checksums::Current)
}

fn failing_payloads(items: &[Item], mut payload: &[u8], salt: u64, checksums: Checksums) -> Vec<Name> {
    let mut bad = Vec::new();
    for item in items {
        for (n, (len, sum)) in (0u32..).zip(&item.sizes) {
            let (data, rest) = payload.split_at(*len as usize);
            payload = rest;
            let name = item.name.at(n);
            if !checksums.verify(&name, salt, data, *sum) {
                bad.push(name);
            }
        }
    }
    bad
}

/// The input for encoding a frame.
#[derive(Clone, Copy, Debug)]
pub struct Draft<'a> {
    /// What it holds.
    pub kind: FrameKind,
    /// The records; none in a state header.
    pub records: &'a [Record],
    /// The record index of the segment's previous frame, without lengths and checksums.
    pub echo: &'a [u8],
    /// The payload of a state header.
    pub state: &'a [u8],
    /// The position of the first record.
    pub first: Position,
    /// The durable watermark.
    pub mark: Position,
    /// The chain value before it.
    pub chain: u64,
    /// Where it starts.
    pub offset: u32,
    /// Whether to duplicate the frame even if no record requires it.
    pub twin: bool,
    /// The total payload size from which payloads are written in place instead of being copied, unless the
    /// records are small or the frame is duplicated.
    pub apart: usize,
}

/// Records that average less than `apart / SLICES` bytes are copied, which is cheaper than a slice for each.
const SLICES: usize = 512;

/// Buffers to reuse from frame to frame.
#[derive(Clone, Debug, Default)]
pub struct Room {
    directory: Directory,
    bytes: Vec<u8>,
}

/// A frame ready to be written.
#[derive(Clone, Debug)]
pub struct Encoded {
    /// The header of the first copy.
    pub header: Header,
    /// The record index.
    pub directory: Directory,
    /// The first copy. It omits payloads and padding if those are written in place.
    pub bytes: Vec<u8>,
    apart: bool,
}

impl Encoded {
    /// The bytes of the first copy, in slices of at most `piece` bytes.
    pub fn parts<'e>(&'e self, records: &'e [Record], piece: usize) -> impl Iterator<Item = &'e [u8]> {
        let (records, padding) = if self.apart {
            (records, self.header.frame_len as usize - self.header.payload().end)
        } else {
            (&[][..], 0)
        };
        let payloads = records.iter().flat_map(move |record| record.data.chunks(piece));
        self.bytes.chunks(piece).chain(payloads).chain(ZEROS[..padding].chunks(piece))
    }

    /// Where the payload starts in the segment.
    #[must_use]
    pub fn payload_offset(&self) -> u32 {
        self.header.offset + u32::try_from(self.header.payload().start).expect("within the frame")
    }

    /// Records the dictionary that the entries may depend on. Call it before [`Encoded::make_twin`].
    #[inline]
    pub fn set_dictionary_tag(&mut self, tag: DictionaryTag, salt: u64) {
        if tag != dictionary_tag(&self.bytes) {
            put_header(&mut self.bytes, &self.header, tag, salt);
        }
    }

    /// Like [`Encoded::set_dictionary_tag`], and also records the timeline, which then outlasts the start of the segment.
    #[inline]
    pub fn set_tags(&mut self, tag: DictionaryTag, timeline: u64, salt: u64) {
        self.bytes[TIMELINE..][..4].copy_from_slice(&timeline.to_le_bytes()[..4]);
        put_header(&mut self.bytes, &self.header, tag, salt);
    }

    /// Turns the bytes into those of the duplicate.
    ///
    /// # Panics
    /// If the frame has no duplicate.
    pub fn make_twin(&mut self, salt: u64) {
        assert!(self.header.twin > 0, "the frame has no duplicate");
        assert!(!self.apart, "a duplicated frame is encoded in one buffer");
        let (offset, tag) = (self.header.offset + self.header.twin, dictionary_tag(&self.bytes));
        put_header(&mut self.bytes, &Header { is_twin: true, offset, ..self.header }, tag, salt);
    }

    /// Returns the buffers for the next frame.
    #[must_use]
    pub fn into_room(self) -> Room {
        let Self { directory, bytes, .. } = self;
        Room { directory, bytes }
    }
}

/// Writes a header over the first bytes of a frame, with its checksum. The timeline tag stays.
fn put_header(bytes: &mut [u8], header: &Header, tag: DictionaryTag, salt: u64) {
    let (raw, _) = bytes.split_at_mut(HEADER_LEN);
    let timeline = timeline_tag(raw);
    HeaderBytes { magic: MAGIC, header_crc: 0, header: *header }.put(&mut &mut raw[..]);
    raw[TAG..TAG + 2].copy_from_slice(&tag.0.to_le_bytes());
    raw[TIMELINE..][..4].copy_from_slice(&timeline.to_le_bytes());
    let sum = crc(seed(salt), &raw[CHECKED..]);
    raw[MAGIC.len()..CHECKED].copy_from_slice(&sum.to_le_bytes());
}

fn len32(n: usize) -> u32 {
    u32::try_from(n).expect("a frame fits a segment")
}

/// Encodes a frame.
#[must_use]
pub fn encode(draft: &Draft<'_>, place: &Place) -> Encoded {
    encode_in(Room::default(), draft, place)
}

/// Like [`encode`], but reuses buffers.
#[must_use]
pub fn encode_in(room: Room, draft: &Draft<'_>, place: &Place) -> Encoded {
    encode_with_history(room, draft, place, &History::default())
}

/// Like [`encode_in`], and repeats more of `history`, which must end with `draft.echo`, instead of padding.
#[must_use]
pub fn encode_with_history(room: Room, draft: &Draft<'_>, place: &Place, history: &History) -> Encoded {
    assert!(draft.offset.is_multiple_of(place.unit), "a frame starts on an alignment unit");
    assert!(draft.state.is_empty() || draft.kind == FrameKind::Checkpoint, "only state headers hold state");
    assert!(draft.apart > 0, "the zero-copy threshold is positive");
    let salt = place.salt();
    let Room { mut directory, mut bytes } = room;
    bytes.clear();
    bytes.extend_from_slice(&[0; HEADER_LEN]);
    directory.write(&mut bytes, draft.records, salt);
    let directory_len = bytes.len() - HEADER_LEN;
    let payload_len = directory.payload_len + draft.state.len();
    let least = bytes.len() + draft.echo.len();
    let frame_len = (least + payload_len).next_multiple_of(place.unit as usize);
    // Damage to the repeated headers destroys the frame, so they must not spread it over another sector.
    let sector_end = (draft.offset as usize + least).next_multiple_of(ZEROS.len()) - draft.offset as usize;
    let longer = history.newest(sector_end.min(frame_len - payload_len) - bytes.len());
    let echo = if longer.len() > draft.echo.len() { longer } else { draft.echo };
    bytes.extend_from_slice(echo);
    let payload = bytes.len();
    let content = payload + payload_len;
    let twin = draft.twin || directory.wants_twin;
    let apart =
        payload_len >= draft.apart && !twin && draft.records.len() <= payload_len / draft.apart * SLICES;
    if !apart {
        bytes.reserve(frame_len - payload);
        draft.records.iter().for_each(|record| bytes.extend_from_slice(&record.data));
        bytes.extend_from_slice(draft.state);
        // Small steps keep the fill in vector code. A larger fill has a higher start-up cost.
        while bytes.len() < frame_len {
            bytes.resize(frame_len.min(bytes.len() + 1024), 0);
        }
        assert_eq!(bytes.len(), frame_len, "the encoded length matches the header");
    }
    let checked = if draft.kind == FrameKind::Checkpoint { payload..content } else { HEADER_LEN..payload };
    let content_crc = crc(seed(salt), &bytes[checked]);
    let twin = if twin { twin_distance(frame_len as u64) } else { 0 };
    let frame_len = len32(frame_len);
    let header = Header {
        kind: draft.kind,
        is_twin: false,
        reserved: Zeros,
        frame_len,
        directory_len: len32(directory_len),
        echo_len: len32(echo.len()),
        payload_len: len32(payload_len),
        records: len32(draft.records.len()),
        twin: u32::try_from(twin).expect("a frame fits a segment"),
        content_crc,
        offset: draft.offset,
        segment: place.segment,
        epoch: place.epoch,
        store: place.store,
        first: draft.first,
        mark: draft.mark,
        chain: draft.chain,
    };
    put_header(&mut bytes, &header, DictionaryTag::NONE, salt);
    Encoded { header, directory, bytes, apart }
}

#[cfg(test)]
mod tests;
