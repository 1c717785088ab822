//! The format of `EVIDENCE`, the audit log of everything done to stored bytes other than appending.
//!
//! The file is two rings of one-sector slots. Each event is stored in both, 32 KiB apart, so one fault loses
//! no event. Each also holds its predecessor's hash, which reveals a missing or altered event. After a loss,
//! the next event starts a new chain.

use std::ops::Range;

use serde::Serialize;

use crate::checksum::{holds, seal};
use crate::layout::{Field, layout, numbered};
use crate::types::{END, Epoch, GroupId, Index, Position};

/// The file's name.
pub const NAME: &str = "EVIDENCE";
/// The number of events that are kept.
pub const SLOTS: u64 = 64;
/// Where the second ring starts.
pub const SECOND_RING: u64 = SLOTS * SlotBytes::LEN as u64;
/// The file's length.
pub const FILE_LEN: u64 = 2 * SECOND_RING;
/// The predecessor hash of the event that starts a chain.
pub const NOTHING: [u8; 32] = [0; 32];

const MAGIC: [u8; 8] = *b"SEAWEVID";
/// The space for an event's text: the rest of the sector.
const TEXT_LEN: usize = 388;

layout! {
    /// The bytes of a slot.
    pub struct SlotBytes {
        /// `SEAWEVID`.
        magic: [u8; 8],
        /// The store.
        store: [u8; 16],
        /// The event's sequence number, starting at 1.
        sequence: u64,
        /// The epoch in which it happened.
        epoch: Epoch,
        /// What was done.
        act: Act,
        /// The length of the text.
        text_len: u32,
        /// The start of the affected byte range.
        from: u64,
        /// The end of that range, exclusive.
        to: u64,
        /// The group, for an entry.
        group: GroupId,
        /// The index, for an entry.
        index: Index,
        /// The last log position that is kept.
        position: Position,
        /// BLAKE3 of the previous event's slot; zeros at the start of a chain.
        previous: [u8; 32],
        /// The file's name and a description, padded with zeros.
        text: [u8; TEXT_LEN],
        /// CRC-32 of the preceding bytes.
        crc: u32,
    }
}

const _: () = assert!(SlotBytes::LEN == 512, "an event has a sector of its own");
const _: () = assert!(SECOND_RING == 32 << 10, "the copies of an event are 32 KiB apart");

/// An encoded event.
pub type Slot = [u8; SlotBytes::LEN];

/// The kind of an event in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[repr(u32)]
pub enum Act {
    /// The store was created. The text lists any options that are weaker than the defaults.
    Created = 1,
    /// A torn tail was dropped. Nothing on disk shows that it had been acknowledged.
    Cut,
    /// Corruption was repaired from a redundant copy.
    Mended,
    /// A corrupt entry was repaired with a peer's copy.
    Restored,
    /// A scrub or a read found corruption. Nothing was changed.
    Found,
    /// A corrupt snapshot chunk was repaired with a peer's copy.
    RestoredChunk,
    /// An open read wrong bytes, and a second read returned the right ones. Nothing was changed.
    Misread,
}

numbered!(Act: u32 { Created Cut Mended Restored Found RestoredChunk Misread });

/// An event in the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// What happened.
    pub act: Act,
    /// The affected byte range of the file.
    pub bytes: Range<u64>,
    /// The entry's group; 0 if the event does not concern an entry.
    pub group: GroupId,
    /// The entry's index; 0 if the event does not concern an entry.
    pub index: Index,
    /// For [`Act::Cut`], the last position that is kept; otherwise 0.
    pub position: Position,
    /// The file's name, and possibly a description.
    pub text: String,
}

impl Event {
    /// An event that concerns a file rather than one entry.
    #[must_use]
    pub fn new(act: Act, text: impl Into<String>, bytes: Range<u64>) -> Self {
        let (group, index, position) = (GroupId(0), Index(0), Position(0));
        Self { act, bytes, group, index, position, text: text.into() }
    }
}

/// An event as it is stored, with its sequence number and epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Noted {
    /// The sequence number, starting at 1.
    pub sequence: u64,
    /// The epoch in which it happened.
    pub epoch: Epoch,
    /// The event.
    #[serde(flatten)]
    pub event: Event,
}

/// The decoded audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// The events, oldest first.
    pub events: Vec<Noted>,
    /// Sequence numbers of events that are missing or that break the hash chain.
    pub gone: Vec<u64>,
    /// Sequence numbers of events with one corrupt copy. The newest is exempt, because a crash may have torn
    /// it.
    pub half: Vec<u64>,
    /// Whether the file is missing or too short.
    pub missing: bool,
    /// The bytes of each event.
    #[serde(skip)]
    pub slots: Vec<Slot>,
}

impl Evidence {
    /// The number of the newest event; 0 for none.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.events.last().map_or(0, |noted| noted.sequence)
    }

    /// The latest finding for each corrupt entry that has not been repaired since.
    pub fn unanswered(&self) -> impl Iterator<Item = &Noted> {
        let entry = |noted: &Noted| (noted.event.group, noted.event.index);
        self.events.iter().enumerate().filter(|(_, found)| found.event.act == Act::Found).filter_map(
            move |(at, found)| {
                let answers = |later: &Noted| {
                    matches!(later.event.act, Act::Restored | Act::Found) && entry(later) == entry(found)
                };
                (!self.events[at + 1..].iter().any(answers)).then_some(found)
            },
        )
    }

    /// Describes the repair that the file needs, if any. `reached` is the newest event that the high-water
    /// file records.
    #[must_use]
    pub fn fault(&self, reached: u64) -> Option<&'static str> {
        if self.missing {
            Some("the audit log, recreated empty: its events are gone")
        } else if !self.gone.is_empty() || self.newest() < reached {
            Some("the audit log's hash chain, restarted: events are gone")
        } else if !self.half.is_empty() {
            Some("a copy of an event, from the other")
        } else {
            None
        }
    }
}

/// Encodes an event. `previous` is the BLAKE3 hash of the preceding slot. Overlong text is truncated.
#[must_use]
pub fn encode(noted: &Noted, store: &[u8; 16], previous: &[u8; 32]) -> Slot {
    assert!(noted.sequence < END, "the value is within the decoder's limit");
    assert!(noted.epoch.0 < END, "the value is within the decoder's limit");
    let event = &noted.event;
    let mut len = event.text.len().min(TEXT_LEN);
    while !event.text.is_char_boundary(len) {
        len -= 1;
    }
    let mut text = [0; TEXT_LEN];
    text[..len].copy_from_slice(&event.text.as_bytes()[..len]);
    let mut raw = [0; SlotBytes::LEN];
    let slot = SlotBytes {
        magic: MAGIC,
        store: *store,
        sequence: noted.sequence,
        epoch: noted.epoch,
        act: event.act,
        text_len: u32::try_from(len).expect("the text fits a slot"),
        from: event.bytes.start,
        to: event.bytes.end,
        group: event.group,
        index: event.index,
        position: event.position,
        previous: *previous,
        text,
        crc: 0,
    };
    slot.put(&mut &mut raw[..]);
    seal(&mut raw, 0);
    raw
}

/// Decodes a slot; `None` unless it is valid and belongs to this store.
fn decode(raw: &Slot, store: &[u8; 16]) -> Option<(Noted, [u8; 32])> {
    let slot = SlotBytes::take(&mut &raw[..])?;
    if (slot.magic, slot.store) != (MAGIC, *store) || !holds(raw, 0) || slot.sequence.max(slot.epoch.0) >= END
    {
        return None;
    }
    let text = slot.text.get(..usize::try_from(slot.text_len).ok()?)?;
    let event = Event {
        act: slot.act,
        bytes: slot.from..slot.to,
        group: slot.group,
        index: slot.index,
        position: slot.position,
        text: String::from_utf8_lossy(text).into_owned(),
    };
    Some((Noted { sequence: slot.sequence, epoch: slot.epoch, event }, slot.previous))
}

/// The offset of an event's slot within a ring.
#[must_use]
pub fn place(sequence: u64) -> u64 {
    assert!(sequence > 0, "events count from 1");
    (sequence - 1) % SLOTS * SlotBytes::LEN as u64
}

/// Decodes the file, orders its events, and checks both copies and the hash chain.
#[must_use]
pub fn examine(raw: &[u8], store: &[u8; 16]) -> Evidence {
    let (slots, _) = raw.as_chunks::<{ SlotBytes::LEN }>();
    let half = slots.len() / 2;
    let good = |slot: &Slot, at: usize| {
        let (noted, previous) = decode(slot, store)?;
        let placed = noted.sequence > 0 && place(noted.sequence) == (at % half * SlotBytes::LEN) as u64;
        placed.then_some((noted, previous, *slot))
    };
    let copies: Vec<_> = slots.iter().enumerate().map(|(at, slot)| good(slot, at)).collect();
    let newest = copies.iter().flatten().map(|(noted, ..)| noted.sequence).max().unwrap_or(0);
    let begins = copies.iter().flatten().filter(|(_, previous, _)| *previous == NOTHING);
    let begun = begins.map(|(noted, ..)| noted.sequence).max().unwrap_or(1);
    let mut out = Evidence::default();
    let mut before: Option<Slot> = None;
    for sequence in newest.saturating_sub(SLOTS - 1).max(1)..=newest {
        // Losses before the start of the chain were reported at that time. A crash may have torn the next event into the
        // slots of the oldest.
        let counts = sequence >= begun && newest - sequence < SLOTS - 1;
        let at = usize::try_from(place(sequence)).expect("small") / SlotBytes::LEN;
        let mut own =
            [&copies[at], &copies[at + half]].into_iter().flatten().filter(|(n, ..)| n.sequence == sequence);
        let Some((noted, previous, slot)) = own.next() else {
            out.gone.extend(counts.then_some(sequence));
            before = None;
            continue;
        };
        if counts && own.next().is_none() && sequence < newest {
            out.half.push(sequence);
        }
        let follows = before.is_none_or(|before| previous == blake3::hash(&before).as_bytes());
        if counts && sequence > begun && !follows {
            out.gone.push(sequence);
        }
        out.events.push(noted.clone());
        out.slots.push(*slot);
        before = Some(*slot);
    }
    assert_eq!(out.slots.len(), out.events.len(), "each event has one raw slot");
    assert!(out.events.len() as u64 <= SLOTS, "a ring has no more events than slots");
    out
}
