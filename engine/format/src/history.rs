//! The record headers of a segment's most recent frames, which later frames and the high-water file repeat.
//!
//! They identify the records of frames that are destroyed. A frame must repeat its predecessor's headers. It adds older
//! ones only where it would otherwise have padding, so they cost no I/O.

use std::collections::VecDeque;

use crate::checksum::{holds, seal};
use crate::highwater::{SECOND_SLOT, SlotBytes};
use crate::layout::Field;
use crate::record::{Item, take_items};
use crate::timeline::Stamp;
use crate::types::{END, Position};

/// A frame is forgotten once a later one starts this far behind it. That covers 16 adjacent sectors of 4 KiB.
const REACH: u32 = 64 << 10;
/// The bytes after a slot of the high-water file: the last position, the length, the headers and a checksum.
pub const SLOT_ROOM: usize = SECOND_SLOT as usize - SlotBytes::LEN;
/// The most bytes of headers that are kept.
const CAPACITY: usize = SLOT_ROOM - 16;

/// The encoded record headers of consecutive frames.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Ends with the headers of `frames`. Older bytes are removed in bulk.
    bytes: Vec<u8>,
    /// The offset of each frame, and the length of its headers.
    frames: VecDeque<(u32, usize)>,
    len: usize,
    last: Position,
}

impl History {
    /// Adds the headers of the frame at `offset`, which ends at position `last`.
    #[inline]
    pub fn push(&mut self, offset: u32, last: Position, headers: &[u8]) {
        self.last = last;
        self.frames.push_back((offset, headers.len()));
        self.len += headers.len();
        while let Some(&(at, len)) = self.frames.front()
            && (self.len > CAPACITY || offset.wrapping_sub(at) >= REACH)
        {
            self.frames.pop_front();
            self.len -= len;
        }
        if self.bytes.len() > 2 * CAPACITY {
            self.bytes.drain(..self.bytes.len() - CAPACITY);
        }
        if !self.frames.is_empty() {
            self.bytes.extend_from_slice(headers);
        }
    }

    /// The headers of as many of the newest frames as fit in `most` bytes, oldest first.
    #[must_use]
    #[inline]
    pub fn newest(&self, most: usize) -> &[u8] {
        let (mut len, mut frames) = (self.len, self.frames.iter());
        while len > most {
            len -= frames.next().expect("the lengths add up").1;
        }
        &self.bytes[self.bytes.len() - len..]
    }

    /// The position of the last record.
    #[must_use]
    pub fn last(&self) -> Position {
        self.last
    }

    /// Appends the headers to `slot`, an encoded slot of the high-water file. Adds nothing if there are none.
    pub fn append_to_slot(&self, slot: &mut Vec<u8>) {
        self.append_newest(slot, CAPACITY);
    }

    /// Like [`History::append_to_slot`], and appends the stamp after the headers.
    pub fn append_with_stamp(&self, slot: &mut Vec<u8>, stamp: Stamp) {
        self.append_newest(slot, CAPACITY - Stamp::LEN);
        if stamp != Stamp::default() {
            slot.extend(stamp.encode(seed_of(slot)));
        }
    }

    fn append_newest(&self, slot: &mut Vec<u8>, most: usize) {
        assert_eq!(slot.len(), SlotBytes::LEN, "the headers follow one slot");
        let headers = self.newest(most);
        if !headers.is_empty() {
            let seed = seed_of(slot);
            self.last.append(slot);
            (headers.len() as u32).append(slot);
            slot.extend_from_slice(headers);
            0u32.append(slot);
            seal(&mut slot[SlotBytes::LEN..], seed);
        }
    }
}

/// The slot's own checksum seeds that of the headers, so headers that an earlier update left behind are invalid.
fn seed_of(slot: &[u8]) -> u32 {
    u32::from_le_bytes(*slot[..SlotBytes::LEN].last_chunk().expect("a slot ends with its checksum"))
}

/// Decodes the stamp that follows the slot at the start of `raw`, or its headers.
#[must_use]
pub fn stamp_after_slot(raw: &[u8]) -> Option<Stamp> {
    let body = raw.get(SlotBytes::LEN..)?;
    Stamp::decode(body, seed_of(raw)).or_else(|| {
        let len = u32::take(&mut body.get(Position::LEN..)?)? as usize;
        Stamp::decode(body.get(len + 16..)?, seed_of(raw))
    })
}

/// Decodes the headers after the slot at the start of `raw`. Returns them with the position of their last record.
#[must_use]
pub fn after_slot(raw: &[u8]) -> Option<(Position, Vec<Item>)> {
    let body = raw.get(SlotBytes::LEN..)?;
    let mut rest = body;
    let (last, len) = (Position::take(&mut rest)?, u32::take(&mut rest)? as usize);
    let is_valid = last.0 < END && len <= CAPACITY && holds(body.get(..len + 16)?, seed_of(raw));
    is_valid.then(|| Some((last, take_items(&rest[..len], true)?)))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::highwater::HighWater;
    use crate::record::{Kind, Name, put_items};
    use crate::types::{GroupId, Incarnation, LeaderTag, LogId};

    #[test]
    fn the_newest_whole_frames_within_reach_are_repeated() {
        let mut history = History::default();
        for n in 0..1000_u32 {
            history.push(n * 4096, Position(n.into()), &[n as u8; 10]);
            let frames = |most| history.newest(most).chunks(10).map(|frame| frame[0]).collect::<Vec<_>>();
            assert_eq!(frames(4096), (n.saturating_sub(15)..=n).map(|n| n as u8).collect::<Vec<_>>());
            assert_eq!(frames(19), [n as u8]);
        }
        history.push(1000 * 4096, Position(1000), &[1; CAPACITY + 1]);
        assert!(history.newest(usize::MAX).is_empty(), "older frames are useless without the newest");
        history.push(1001 * 4096, Position(1001), &[2; 3]);
        assert_eq!(history.newest(usize::MAX), [2; 3]);
    }

    #[test]
    fn headers_are_valid_only_after_the_slot_that_they_were_written_with() {
        let (group, incarnation, leader) = (GroupId(1), Incarnation(1), LeaderTag::NONE);
        let name = Name { kind: Kind::Command, group, incarnation, id: LogId::new(5, 2), leader };
        let (items, mut headers) = (vec![Item { name, sizes: Vec::new(), count: 3 }], Vec::new());
        put_items(&mut headers, &items, true);
        let mut history = History::default();
        history.push(8192, Position(9), &headers);
        let slot = |evidence| HighWater { evidence, ..HighWater::default() }.encode(&[7; 16]);
        let mut raw = slot(1).to_vec();
        history.append_to_slot(&mut raw);
        assert_eq!(after_slot(&raw), Some((Position(9), items)));
        raw[..SlotBytes::LEN].copy_from_slice(&slot(2));
        assert_eq!(after_slot(&raw), None);
    }
}
