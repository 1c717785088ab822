//! The layout of a segment file: a header, a state header, frames and, once it is sealed, a footer.
//!
//! - The header fills the first alignment unit. It records the predecessor's cut: its last position and chain
//!   value.
//! - The state header (`Checkpoint`) holds every group's state at that cut, duplicated or split into parts.
//! - Bytes below the durable watermark never change while they are needed.
//! - The footer holds the entry table, the run table and optionally the state. Its trailer ends the file,
//!   which is never longer than the header's `size`. Decoders check every claim of a footer against the file.

use std::borrow::BorrowMut;
use std::ops::Range;

use crate::FORMAT_VERSION;
use crate::checksum::{crc, holds, seal, seed};
use crate::envelope::DictionaryTag;
use crate::frame::{self, Place};
use crate::layout::{Field, layout, numbered};
use crate::record::{Kind, Name};
use crate::types::{
    END, Epoch, GroupId, Identity, Incarnation, Index, LeaderTag, LogId, Position, SegmentId, Shape, Term,
};

/// The first bytes of a segment.
pub const HEADER_MAGIC: [u8; 8] = *b"SEAWSEG\0";
/// The first bytes of a trailer.
pub const TRAILER_MAGIC: [u8; 8] = *b"SEAWEND\0";
/// The length of a row of the entry table.
pub const ENTRY_LEN: usize = EntryRef::LEN;
/// The length of a row of the run table.
pub const RUN_LEN: usize = Row::LEN;

/// The name of a segment's file.
#[must_use]
pub fn file_name(id: SegmentId) -> String {
    format!("{:016x}.seg", id.0)
}

/// The segment that a file name stands for.
#[must_use]
pub fn parse_name(name: &str) -> Option<SegmentId> {
    let id = SegmentId(u64::from_str_radix(name.strip_suffix(".seg")?, 16).ok()?);
    (file_name(id) == name && id.0 < END).then_some(id)
}

/// The file name of a preallocated segment.
#[must_use]
pub fn spare_name(n: u64) -> String {
    format!("spare-{n:016x}")
}

/// Whether `name` is exactly that of a preallocated segment.
#[must_use]
pub fn is_spare(name: &str) -> bool {
    let number = name.strip_prefix("spare-").and_then(|hex| u64::from_str_radix(hex, 16).ok());
    number.is_some_and(|n| spare_name(n) == name)
}

layout! {
    /// A segment's header.
    pub struct Header {
        /// The store's identity.
        pub identity: Identity,
        /// The segment's preallocated length.
        pub size: u64,
        /// The segment's number.
        pub segment: SegmentId,
        /// Its epoch.
        pub epoch: Epoch,
        /// The predecessor; 0 for none.
        pub previous: SegmentId,
        /// The predecessor's cut: the last position that counts in it. It is also a durable watermark.
        pub cut: Position,
        /// The chain value at the cut.
        pub chain: u64,
        /// The last position that recovery rewrote into this segment; `cut` if there is none.
        pub recovered_to: Position,
        /// The alignment unit.
        pub unit: u32,
    }
}

layout! {
    /// The first bytes of a segment.
    pub struct HeaderBytes {
        /// `SEAWSEG` and a zero.
        magic: [u8; 8],
        /// The format version.
        version: u32,
        /// The length of the header, including its final checksum.
        length: u32,
        pub(crate) header: Header,
        /// CRC-32 of the preceding bytes.
        crc: u32,
    }
}

const _: () = assert!(HeaderBytes::LEN <= 512, "a header is within the first alignment unit");

/// The result of decoding a segment's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderFact {
    /// A valid header of this segment.
    Ours(Header),
    /// A header of another segment of this store. An older number means a recycled file whose new header is
    /// not durable, and a newer one means a misplaced file.
    Recycled(SegmentId),
    /// A header of another store.
    Foreign(Identity),
    /// A header of a newer format.
    Newer(u32),
    /// Zeros.
    Blank,
    /// None of these.
    Damaged,
}

fn len32(n: usize) -> u32 {
    u32::try_from(n).expect("a footer fits a segment")
}

impl Header {
    /// The [`Place`] of this segment's frames.
    #[must_use]
    pub fn place(&self) -> Place {
        Place { store: self.identity.store, segment: self.segment, epoch: self.epoch, unit: self.unit }
    }

    /// The header of a store's first segment.
    #[must_use]
    pub fn first(shape: &Shape) -> Self {
        Self {
            identity: shape.identity,
            size: shape.at_least(0),
            segment: SegmentId(1),
            epoch: Epoch(1),
            previous: SegmentId(0),
            cut: Position(0),
            chain: 0,
            recovered_to: Position(0),
            unit: shape.unit,
        }
    }

    /// The header's bytes, one alignment unit.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut raw = vec![0; self.unit as usize];
        let (magic, version, length) = (HEADER_MAGIC, FORMAT_VERSION, len32(HeaderBytes::LEN));
        HeaderBytes { magic, version, length, header: *self, crc: 0 }.put(&mut &mut raw[..]);
        seal(&mut raw[..HeaderBytes::LEN], 0);
        raw
    }

    /// Reads the first bytes of the file that is named for `segment` in the store of `identity`.
    #[must_use]
    pub fn decode(raw: &[u8], segment: SegmentId, identity: &Identity) -> HeaderFact {
        if raw.len() >= HEADER_MAGIC.len() && frame::is_zero(raw) {
            return HeaderFact::Blank;
        }
        let Some(HeaderBytes { magic: HEADER_MAGIC, version, length, header: found, .. }) =
            Field::take(&mut &raw[..])
        else {
            return HeaderFact::Damaged;
        };
        // Trust the version only if the checksum, at the length that the header gives, is valid.
        let body = raw.get(..length as usize).filter(|body| body.len() >= HeaderBytes::LEN);
        if !body.is_some_and(|body| holds(body, 0)) {
            return HeaderFact::Damaged;
        }
        if version != FORMAT_VERSION {
            return HeaderFact::Newer(version);
        }
        let numbers = [found.segment.0, found.epoch.0, found.previous.0, found.cut.0, found.recovered_to.0];
        if numbers.iter().any(|n| *n >= END) {
            return HeaderFact::Damaged;
        }
        if found.identity != *identity {
            return HeaderFact::Foreign(found.identity);
        }
        if found.segment != segment { HeaderFact::Recycled(found.segment) } else { HeaderFact::Ours(found) }
    }
}

/// Why a segment was sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Seal {
    /// It was full; the successor's name is durable.
    Rotated = 1,
    /// The store was closed.
    Closed = 2,
    /// A recovery sealed it; the successor is durable.
    Recovered = 3,
}

numbered!(Seal: u32 { Rotated Closed Recovered });

layout! {
    /// Where an entry's bytes are in its segment.
    pub struct EntryRef {
        /// Offset in the file.
        pub offset: u32,
        /// Length in bytes.
        pub len: u32,
        /// As [`Name::checksum`] gives it with the segment's salt.
        pub crc: u32,
    }
}

impl EntryRef {
    /// Decodes a row of the entry table.
    #[must_use]
    #[inline]
    pub fn decode(raw: &[u8; ENTRY_LEN]) -> Self {
        Self::take(&mut &raw[..]).expect("any bytes are valid here")
    }

    /// Where the entry's bytes end in the file.
    #[must_use]
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }

    /// The locations of consecutive payloads with these lengths and checksums, starting at `offset`. A
    /// borrowed offset is advanced.
    pub fn following(sizes: &[(u32, u32)], mut offset: impl BorrowMut<u32>) -> impl Iterator<Item = Self> {
        sizes.iter().map(move |(len, crc)| {
            let offset = offset.borrow_mut();
            let at = Self { offset: *offset, len: *len, crc: *crc };
            *offset += len;
            at
        })
    }
}

/// Entries of one group, kind, term and leader with consecutive indexes in one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The name of the first entry.
    pub name: Name,
    /// How many entries.
    pub count: u32,
    /// The first entry's place in the entry table.
    pub start: u32,
    /// One plus the term's increase since the previous entry, if an earlier segment holds that entry;
    /// otherwise 0.
    pub step: u32,
}

impl Run {
    /// The term of the entry before the run, if it is recorded.
    #[must_use]
    pub fn term_before(&self) -> Option<Term> {
        self.name.id.term.0.checked_sub(self.step.checked_sub(1)?.into()).map(Term)
    }

    /// Records the term of the entry before the run, unless it is 2^32 - 1 or more terms older.
    pub fn set_term_before(&mut self, term: Term) {
        let risen = self.name.id.term.0.checked_sub(term.0).and_then(|risen| u32::try_from(risen).ok());
        self.step = risen.map_or(0, |risen| risen.wrapping_add(1));
    }

    /// The last index.
    #[must_use]
    pub fn last(&self) -> Index {
        assert!(self.count > 0, "a run has an entry");
        Index(self.name.id.index.0 + u64::from(self.count) - 1)
    }

    /// How many of its entries are below an index.
    #[must_use]
    pub fn below(&self, index: Index) -> u32 {
        let below = index.0.saturating_sub(self.name.id.index.0);
        u32::try_from(below).map_or(self.count, |n| n.min(self.count))
    }

    /// The offset of `index` within the run, if the run contains it.
    #[must_use]
    pub fn number(&self, index: Index) -> Option<u32> {
        let n = u32::try_from(index.0.checked_sub(self.name.id.index.0)?).ok()?;
        (n < self.count).then_some(n)
    }

    /// Drops the entries below `index`, which must not be above the last.
    pub fn skip_to(&mut self, index: Index) {
        assert!(index <= self.last(), "at least one entry must remain");
        let gone = self.below(index);
        let step = if gone == 0 { self.step } else { 0 };
        *self = Self { name: self.name.at(gone), count: self.count - gone, start: self.start + gone, step };
    }

    fn encode(&self, dictionary: DictionaryTag, out: &mut Vec<u8>) {
        assert!(self.count > 0, "a run has an entry");
        assert!(self.name.kind.is_entry(), "only entries form runs");
        assert!(self.name.fits(self.count), "the value is within the decoder's limit");
        let Name { kind, group, incarnation, id, leader } = self.name;
        let mut tag = [0; 16];
        tag[..leader.as_bytes().len()].copy_from_slice(leader.as_bytes());
        let tag_len = u8::try_from(leader.as_bytes().len()).expect("a tag has up to 16 bytes");
        let Self { count, start, step, .. } = *self;
        Row {
            group,
            incarnation,
            id,
            count,
            start,
            kind,
            tag_len,
            dictionary: dictionary.0.to_le_bytes(),
            step,
            tag,
        }
        .append(out);
    }

    /// The dictionary tag in a row of the run table.
    #[must_use]
    pub fn dictionary_tag(raw: &[u8; RUN_LEN]) -> DictionaryTag {
        Row::take(&mut &raw[..])
            .map_or(DictionaryTag::NONE, |row| DictionaryTag(u16::from_le_bytes(row.dictionary)))
    }

    /// Decodes a row of the run table. `entries` is the length of the segment's entry table.
    #[must_use]
    pub fn decode(raw: &[u8; RUN_LEN], entries: u32) -> Option<Self> {
        let Row { group, incarnation, id, count, start, kind, tag_len, step, tag, .. } =
            Field::take(&mut &raw[..])?;
        let leader = LeaderTag::new(tag.get(..usize::from(tag_len))?)?;
        let name = Name { kind, group, incarnation, id, leader };
        let fits = start.checked_add(count).is_some_and(|end| end <= entries);
        (kind.is_entry() && count > 0 && fits && name.fits(count)).then_some(Self {
            name,
            count,
            start,
            step,
        })
    }
}

layout! {
    /// A row of the run table.
    struct Row {
        group: GroupId,
        incarnation: Incarnation,
        id: LogId,
        count: u32,
        start: u32,
        kind: Kind,
        tag_len: u8,
        dictionary: [u8; 2],
        step: u32,
        tag: [u8; 16],
    }
}

layout! {
    /// The end of a footer. Writing it commits the footer.
    pub struct Trailer {
        /// Why the segment was sealed.
        pub seal: Seal,
        /// The store.
        pub store: [u8; 16],
        /// This segment.
        pub segment: SegmentId,
        /// Its epoch.
        pub epoch: Epoch,
        /// The successor, whose name is durable; 0 after a close.
        pub next: SegmentId,
        /// The last position in this segment.
        pub position: Position,
        /// The chain value after it.
        pub chain: u64,
        /// Where the frames end.
        pub cut: u32,
        /// Where the footer starts.
        pub footer: u32,
        /// Entries in the entry table.
        pub entries: u32,
        /// Runs in the run table.
        pub runs: u32,
        /// The length of the encoded state.
        pub state_len: u32,
        /// CRC-32 of the entry table, seeded with the salt.
        pub table_crc: u32,
        /// CRC-32 of the run table, seeded with the salt.
        pub runs_crc: u32,
        /// CRC-32 of the state, seeded with the salt.
        pub state_crc: u32,
        /// The number of entries that were corrupt when the segment was sealed or last repaired.
        pub lost: u32,
    }
}

layout! {
    /// The last bytes of a sealed segment.
    pub struct TrailerBytes {
        /// `SEAWEND` and a zero.
        magic: [u8; 8],
        /// The format version.
        version: u32,
        trailer: Trailer,
        /// CRC-32 of the preceding bytes, seeded with the salt.
        crc: u32,
    }
}

const _: () = assert!(TrailerBytes::LEN <= 512, "a trailer is within the last alignment unit");

impl Trailer {
    /// Where the parts of the footer are in the file: entries, runs, state.
    #[must_use]
    pub fn parts(&self) -> [Range<u64>; 3] {
        let table =
            u64::from(self.footer)..u64::from(self.footer) + u64::from(self.entries) * ENTRY_LEN as u64;
        let runs = table.end..table.end + u64::from(self.runs) * RUN_LEN as u64;
        let state = runs.end..runs.end + u64::from(self.state_len);
        [table, runs, state]
    }

    /// Encodes the trailer.
    #[must_use]
    pub fn encode(&self, salt: u64) -> [u8; TrailerBytes::LEN] {
        assert!(self.cut <= self.footer, "the footer comes after the frames");
        assert!(self.position.0 < END, "the value is within the decoder's limit");
        assert!(self.next.0 < END, "the value is within the decoder's limit");
        let mut raw = [0; TrailerBytes::LEN];
        TrailerBytes { magic: TRAILER_MAGIC, version: FORMAT_VERSION, trailer: *self, crc: 0 }
            .put(&mut &mut raw[..]);
        seal(&mut raw, seed(salt));
        raw
    }

    /// The epoch in an unverified trailer. Confirm it with [`Trailer::decode`].
    #[must_use]
    pub fn claimed_epoch(raw: &[u8; TrailerBytes::LEN]) -> Option<Epoch> {
        let bytes = TrailerBytes::take(&mut &raw[..]).filter(|bytes| bytes.magic == TRAILER_MAGIC)?;
        Some(bytes.trailer.epoch).filter(|epoch| epoch.0 < END)
    }

    /// Whether `raw` is a valid trailer of the same segment with other runs, from before or after a rewrite.
    #[must_use]
    pub fn has_other_runs_than(&self, raw: &[u8; TrailerBytes::LEN], salt: u64) -> bool {
        holds(raw, seed(salt))
            && TrailerBytes::take(&mut &raw[..]).is_some_and(|it| it.trailer.runs_crc != self.runs_crc)
    }

    /// The format version of a trailer that passes this segment's checksum, unless it is the current one.
    #[must_use]
    pub fn unknown_version(raw: &[u8; TrailerBytes::LEN], place: &Place) -> Option<u32> {
        let version = u32::take(&mut raw.strip_prefix(&TRAILER_MAGIC)?)?;
        (version != FORMAT_VERSION && holds(raw, seed(place.salt()))).then_some(version)
    }

    /// Reads the last bytes of a file of `file_len` bytes; `None` unless they are the trailer of
    /// this segment.
    #[must_use]
    pub fn decode(raw: &[u8; TrailerBytes::LEN], place: &Place, file_len: u64) -> Option<Self> {
        let TrailerBytes { magic, version, trailer: found, .. } = Field::take(&mut &raw[..])?;
        let ours = (magic, version) == (TRAILER_MAGIC, FORMAT_VERSION)
            && holds(raw, seed(place.salt()))
            && (found.store, found.segment, found.epoch) == (place.store, place.segment, place.epoch);
        let [_, _, state] = found.parts();
        let fits = state.end + TrailerBytes::LEN as u64 <= file_len && found.cut <= found.footer;
        (ours && fits && found.position.0.max(found.next.0) < END).then_some(found)
    }
}

/// The contents of a footer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footer {
    /// Where each live entry is, in the order of the runs.
    pub entries: Vec<EntryRef>,
    /// The live runs.
    pub runs: Vec<Run>,
    /// The state of every group at the end of the segment. Empty unless the store was closed.
    pub state: Vec<u8>,
}

/// The trailer's fields that do not describe the footer's tables.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// Why it is sealed.
    pub seal: Seal,
    /// The successor.
    pub next: SegmentId,
    /// The last position.
    pub position: Position,
    /// The chain value after it.
    pub chain: u64,
    /// Where the frames end.
    pub cut: u32,
    /// The number of corrupt entries.
    pub lost: u32,
}

impl Footer {
    /// Whether the runs refer to disjoint, ascending ranges of the entry table, as a reader requires.
    #[must_use]
    pub fn adds_up(&self) -> bool {
        let mut end = 0;
        let apart = self.runs.iter().all(|run| {
            let follows = run.count > 0 && run.start >= end;
            end = run.start + run.count;
            follows
        });
        apart && end as usize <= self.entries.len()
    }

    /// The encoded length, padded to whole units.
    #[must_use]
    pub fn span(&self, unit: u32) -> usize {
        let tables = self.entries.len() * ENTRY_LEN + self.runs.len() * RUN_LEN;
        (tables + self.state.len() + TrailerBytes::LEN).next_multiple_of(unit as usize)
    }

    /// Encodes the footer for offset `at`. Returns its padded bytes and its trailer.
    #[must_use]
    pub fn encode(&self, place: &Place, ending: &Ending, at: u32) -> (Vec<u8>, Trailer) {
        self.encode_tagged(place, ending, at, DictionaryTag::NONE)
    }

    /// Like [`Footer::encode`], and records the dictionary that the entries may depend on.
    #[must_use]
    pub fn encode_tagged(
        &self,
        place: &Place,
        ending: &Ending,
        at: u32,
        tag: DictionaryTag,
    ) -> (Vec<u8>, Trailer) {
        assert!(ending.cut.is_multiple_of(place.unit), "frames fill whole alignment units");
        assert!(at.is_multiple_of(place.unit), "a footer starts on an alignment unit");
        let salt = seed(place.salt());
        let mut out = Vec::with_capacity(self.span(place.unit));
        self.entries.iter().for_each(|entry| entry.append(&mut out));
        let runs = out.len();
        self.runs.iter().for_each(|run| run.encode(tag, &mut out));
        let state = out.len();
        out.extend_from_slice(&self.state);
        let trailer = Trailer {
            seal: ending.seal,
            store: place.store,
            segment: place.segment,
            epoch: place.epoch,
            next: ending.next,
            position: ending.position,
            chain: ending.chain,
            cut: ending.cut,
            footer: at,
            entries: len32(self.entries.len()),
            runs: len32(self.runs.len()),
            state_len: len32(self.state.len()),
            table_crc: crc(salt, &out[..runs]),
            runs_crc: crc(salt, &out[runs..state]),
            state_crc: crc(salt, &out[state..]),
            lost: ending.lost,
        };
        out.resize(self.span(place.unit), 0);
        let start = out.len() - TrailerBytes::LEN;
        let [.., last] = trailer.parts();
        assert!(last.end <= u64::from(at) + start as u64, "the trailer follows the parts it describes");
        out[start..].copy_from_slice(&trailer.encode(place.salt()));
        (out, trailer)
    }
}

#[cfg(test)]
mod tests;
