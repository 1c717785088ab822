//! Continues a scan past destroyed frames that a durable watermark covers.
//!
//! Later frames and the high-water file repeat the record headers of the destroyed frames. Each header that is found
//! becomes a stand-in frame of the scan, so the rest of recovery treats it like any other record:
//!
//! - An entry stands in with an empty payload and a checksum that fails, and so is corrupt until a peer supplies it.
//! - A commit index, truncation, compaction, creation or removal has no payload, and is recovered completely.
//! - Any other record has lost its payload. The [`Gap`] lists it, and the positions for which no header was found.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use seawall_format::frame::{self, Frame, FrameKind};
use seawall_format::layout::Zeros;
use seawall_format::record::{Item, Kind, Name};
use seawall_format::segment::Header;
use seawall_format::types::Position;

use super::{TrailingFrame, Walk, start_of};

/// The number of valid frame headers, from the start of a gap, whose frames are asked to identify its records.
pub(super) const WITNESSES: usize = 32;
/// A record takes at least this many bytes of its frame, which bounds what a forged header can make the scan list.
const RECORD_BYTES: u64 = 5;

/// Acknowledged frames that are destroyed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// Where they were. At the end of the log, the range ends with the last bytes that are known to be in use.
    pub bytes: Range<u32>,
    /// The positions of their records.
    pub positions: Range<Position>,
    /// The durable watermark that proves that they were acknowledged.
    pub watermark: Position,
    /// The positions whose record headers are lost too.
    pub unidentified: Vec<Range<Position>>,
    /// The votes, application records and snapshot pointers, which their headers alone cannot replace.
    pub without_payload: Vec<(Position, Name)>,
}

impl Gap {
    /// The stand-in for the `count` records from `name` on, the first of which has the position `first`.
    pub(crate) fn stand_in(&self, segment: &Header, first: Position, name: Name, count: u32) -> Frame {
        let salt = segment.place().salt();
        let sizes = (0..count).map(|n| (0, name.at(n).unknown_checksum(salt))).collect();
        let header = frame::Header {
            kind: FrameKind::Rewritten,
            is_twin: false,
            reserved: Zeros,
            frame_len: self.bytes.end - self.bytes.start,
            directory_len: 0,
            echo_len: 0,
            payload_len: 0,
            records: count,
            twin: 0,
            content_crc: 0,
            offset: self.bytes.start,
            segment: segment.segment,
            epoch: segment.epoch,
            store: segment.identity.store,
            first,
            mark: Position(0),
            chain: 0,
        };
        Frame {
            header,
            items: vec![Item { name, sizes, count }],
            echo: Vec::new(),
            payload_offset: header.offset,
        }
    }
}

/// Whether a frame of a scan stands in for destroyed records. A frame that was read has a record index.
pub(crate) fn is_stand_in(frame: &Frame) -> bool {
    frame.header.directory_len == 0
}

/// The record headers that lie within `positions`, by their first position, according to these frames and to the
/// headers that end at `recent.0`.
pub(crate) fn identify<'a>(
    positions: &Range<Position>,
    frames: &'a [TrailingFrame],
    recent: Option<&'a (Position, Vec<Item>)>,
) -> BTreeMap<Position, &'a Item> {
    let mut found = BTreeMap::new();
    let own = frames.iter().map(|frame| (frame.header.last().next(), &frame.items));
    let repeated = frames.iter().map(|frame| (frame.header.first, &frame.echo));
    for (mut end, items) in own.chain(repeated).chain(recent.map(|(last, items)| (last.next(), items))) {
        for item in items.iter().rev() {
            let Some(first) = end.0.checked_sub(item.count.into()).map(Position) else { break };
            if positions.start <= first && end <= positions.end {
                found.entry(first).or_insert(item);
            }
            end = first;
        }
    }
    let mut next = positions.start;
    found.retain(|first, item| {
        let follows = *first >= next;
        next = if follows { Position(first.0 + u64::from(item.count)) } else { next };
        follows
    });
    found
}

impl Walk<'_, '_> {
    /// Handles an offset with no usable frame. Returns whether the scan continues.
    pub(super) fn bridge(&mut self) -> io::Result<bool> {
        let (at, first) = (self.scan.offset, self.scan.position.next());
        failpoint!(ZerosEndLog if self.window.get(at.into(), 4)? == [0; 4], return Ok(false));
        let watermark = self.scan.known_durable.max(self.survey()?.watermark_from(at));
        failpoint!(GapAboveWatermark, let watermark = self.survey()?.from(at).iter().fold(watermark, |w, l| l.header.last().max(w)));
        if self.scan.state_header.is_none() || watermark < first {
            return Ok(false);
        }
        if let Some(frame) = self.corrected(watermark)? {
            self.scan.corrected.push(at);
            return self.accept(frame, at);
        }
        let (unit, file_len) = (self.place.unit, self.window.file_len());
        let later = self.survey.as_ref().expect("surveyed above").from(at);
        let next = later.iter().map(|frame| frame.header).find(|header| {
            header.kind != FrameKind::Checkpoint && start_of(header) > at && header.first > first
        });
        let next = next.filter(|next| next.first <= watermark.next());
        let positions = first..next.map_or(watermark.next(), |next| next.first);
        let room = next.map_or(file_len, |next| start_of(&next).into()).saturating_sub(at.into());
        if room < unit.into() || positions.end.0 - first.0 > room / RECORD_BYTES {
            return Ok(false);
        }
        // The footer that recovery writes at this offset must spare the frames that identify the gap.
        let last_end = later.last().map_or(0, |last| last.header.offset + last.header.frame_len);
        let used = last_end.min(at + (room / u64::from(unit)) as u32 * unit).max(at + unit);
        let bytes = at..next.map_or(used, |next| start_of(&next));
        let found = identify(&positions, &later[..later.len().min(WITNESSES)], self.window.recent);
        let mut gap = Gap { bytes, positions, watermark, unidentified: vec![], without_payload: vec![] };
        let mut position = first;
        for (first, &Item { name, count, .. }) in found {
            gap.unidentified.extend((position < first).then_some(position..first));
            position = Position(first.0 + u64::from(count));
            failpoint!(TruncationInGapIgnored if name.kind == Kind::Truncate, continue);
            match name.kind {
                Kind::Vote | Kind::Snapshot | Kind::Install => gap.without_payload.push((first, name)),
                _ => self.scan.frames.push(gap.stand_in(&self.scan.header, first, name, count)),
            }
        }
        gap.unidentified.extend((position < gap.positions.end).then_some(position..gap.positions.end));
        (self.scan.offset, self.scan.position) = (gap.bytes.end, Position(gap.positions.end.0 - 1));
        self.scan.chain = next.map_or(self.scan.chain, |next| next.chain);
        self.scan.gaps.push(gap);
        self.reason = None;
        Ok(next.is_some())
    }

    /// The next frame, if the watermark covers it and flipping one bit of its header or record indexes makes it valid.
    fn corrected(&mut self, watermark: Position) -> io::Result<Option<Frame>> {
        let at = self.scan.offset;
        let mut bytes = self.window.get(at.into(), frame::HEADER_LEN)?.to_vec();
        let header = frame::correct_header(&mut bytes, &self.place, at);
        let Some(header) = header.filter(|h| !h.is_twin && self.follows(h) && h.last() <= watermark) else {
            return Ok(None);
        };
        let whole = self.window.get(at.into(), header.frame_len as usize)?;
        bytes.extend_from_slice(&whole[frame::HEADER_LEN..]);
        frame::correct_index(&mut bytes, &header, self.salt);
        self.tags[0] = frame::dictionary_tag(&bytes);
        Ok(frame::open_with(&bytes, &header, self.salt, self.window.checksums).ok())
    }
}
