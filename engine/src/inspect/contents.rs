//! Divides a scanned segment into frames and gaps. Does no I/O.
//!
//! A scan ends early if its state header is destroyed, or its frames are not chained. Listing and verification then continue
//! with the frames that it found beyond its end, for as long as the damage is below the durable watermark.

use std::ops::Range;

use seawall_format::frame::{Frame, FrameKind, HEADER_LEN};
use seawall_format::record::Item;
use seawall_format::types::Position;

use crate::recovery::scan::{Scan, TrailingFrame, identify, is_stand_in, start_of};

/// What is reported for a [`Part::Gap`].
pub(super) const GAP: &str = "acknowledged records are damaged";
/// What is reported for a file without a segment header or a frame.
pub(super) const NO_DATA: &str = "the file contains no valid data of this segment";

pub(crate) enum Part {
    /// A frame with an intact record index. Its payloads may be corrupt.
    Frame(Frame),
    /// Bytes that held acknowledged frames.
    Gap(Range<u64>),
    /// Record headers of a gap, from their copies in later frames.
    Destroyed { first: Position, offset: u32, items: Vec<Item> },
}

/// The parts of a segment in log order. It was acknowledged up to `durable`, and its frames end at the offset `end` at
/// the latest.
pub(crate) fn parts(scan: Scan, durable: Position, end: u64) -> Vec<Part> {
    let (mut next, mut offset, mut later) = (scan.position.next(), scan.offset, scan.later);
    let (mut parts, mut gaps) = (Vec::new(), scan.gaps.into_iter().peekable());
    let gap_part = |bytes: Range<u32>| Part::Gap(bytes.start.into()..bytes.end.into());
    for frame in scan.frames {
        let Frame { header, .. } = frame;
        parts.extend(
            std::iter::from_fn(|| gaps.next_if(|gap| gap.positions.start <= header.first))
                .map(|gap| gap_part(gap.bytes)),
        );
        if scan.corrected.binary_search(&header.offset).is_ok() {
            parts.push(gap_part(header.offset..frame.payload_offset));
        }
        parts.push(match is_stand_in(&frame) {
            true => Part::Destroyed { first: header.first, offset: header.offset, items: frame.items },
            false => Part::Frame(frame),
        });
    }
    parts.extend(gaps.map(|gap| gap_part(gap.bytes)));
    if next > durable {
        return parts;
    }
    later.retain(|frame| frame.header.kind != FrameKind::Checkpoint && !frame.items.is_empty());
    // Of a frame's two copies, an intact one comes first.
    later.sort_by_key(|frame| (frame.header.first, !frame.whole));
    for frame in later {
        let TrailingFrame { header, whole, .. } = frame;
        if header.first < next || start_of(&header) < offset {
            continue;
        }
        if next > durable && (header.first > next || !whole) {
            break;
        }
        if header.first > next {
            parts.push(Part::Gap(offset.into()..start_of(&header).into()));
            // A record takes at least one byte, which bounds what a forged count can list.
            if header.first.0 - next.0 <= (start_of(&header) - offset).into() {
                let found = identify(&(next..header.first), std::slice::from_ref(&frame), None);
                parts.extend(found.into_iter().map(|(first, item)| Part::Destroyed {
                    first,
                    offset,
                    items: vec![item.clone()],
                }));
            }
        }
        (next, offset) = (header.last().next(), start_of(&header) + header.span());
        let payload_offset = header.offset + HEADER_LEN as u32 + header.directory_len + header.echo_len;
        parts.push(Part::Frame(Frame { header, items: frame.items, echo: Vec::new(), payload_offset }));
    }
    if next <= durable {
        parts.push(Part::Gap(offset.into()..end.max(offset.into())));
    }
    parts
}
