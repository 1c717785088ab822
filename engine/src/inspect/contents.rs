//! Divides a scanned segment into frames and gaps. Does no I/O.
//!
//! Recovery stops at a destroyed frame. Listing and verification continue after it, with the frames that the scan found
//! beyond its end, for as long as the damage is below the durable watermark.

use std::ops::Range;

use crate::frame::{Frame, FrameKind, HEADER_LEN};
use crate::record::Item;
use crate::recovery::scan::{Scan, TrailingFrame, start_of};
use crate::types::Position;

/// What is reported for a [`Part::Gap`].
pub(super) const GAP: &str = "acknowledged records are damaged";
/// What is reported for a file without a segment header or a frame.
pub(super) const NO_DATA: &str = "the file contains no valid data of this segment";

pub(super) enum Part {
    /// A frame with an intact record index. Its payloads may be corrupt.
    Frame(Frame),
    /// Bytes that held acknowledged frames.
    Gap(Range<u64>),
    /// The record headers of the last frame of a gap, from the copy in the next frame.
    Destroyed { first: Position, offset: u32, items: Vec<Item> },
}

/// The parts of a segment in log order. It was acknowledged up to `durable`, and its frames end at the offset `end` at
/// the latest.
pub(super) fn parts(scan: Scan, durable: Position, end: u64) -> Vec<Part> {
    let (mut next, mut offset, mut later) = (scan.position.next(), scan.offset, scan.later);
    let mut parts: Vec<_> = scan.frames.into_iter().map(Part::Frame).collect();
    if next > durable {
        return parts;
    }
    later.retain(|frame| frame.header.kind != FrameKind::Checkpoint && !frame.items.is_empty());
    // Of a frame's two copies, an intact one comes first.
    later.sort_by_key(|frame| (frame.header.first, !frame.whole));
    for TrailingFrame { header, whole, items, echo } in later {
        if header.first < next || start_of(&header) < offset {
            continue;
        }
        if next > durable && (header.first > next || !whole) {
            break;
        }
        if header.first > next {
            parts.push(Part::Gap(offset.into()..start_of(&header).into()));
            let repeated: u64 = echo.iter().map(|item| u64::from(item.count)).sum();
            // A record takes at least one byte, which bounds what a forged count can list.
            if repeated <= (header.first.0 - next.0).min((start_of(&header) - offset).into()) {
                parts.push(Part::Destroyed {
                    first: Position(header.first.0 - repeated),
                    offset,
                    items: echo,
                });
            }
        }
        (next, offset) = (header.last().next(), start_of(&header) + header.span());
        let payload_offset = header.offset + HEADER_LEN as u32 + header.directory_len + header.echo_len;
        parts.push(Part::Frame(Frame { header, items, echo: Vec::new(), payload_offset }));
    }
    if next <= durable {
        parts.push(Part::Gap(offset.into()..end.max(offset.into())));
    }
    parts
}
