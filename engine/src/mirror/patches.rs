//! Decides which bytes of one member's file may overwrite the other's. Does no I/O.
//!
//! Only bytes with a valid checksum are copied, and only over bytes without one. Two copies of a
//! segment with the same timeline were given the same frames. Any other copy supplies only the frames that the chain values
//! confirm.

use std::collections::BTreeSet;
use std::ops::Range;

use seawall_format::checksum::{crc, seed};
use seawall_format::control::StateHeader;
use seawall_format::frame::{self, FrameKind, HEADER_LEN, Probe};
use seawall_format::layout::Field;
use seawall_format::legacy::Checksums;
use seawall_format::merged::RECOVERED_TO;
use seawall_format::segment::{Header, HeaderFact, Seal, Trailer, TrailerBytes, parse_name};
use seawall_format::snapshot::{ChunkBytes, ChunkHeader, FileName, Manifest};
use seawall_format::timeline::{Comparison, UNKNOWN, compare_ids, id_of_segment};
use seawall_format::types::{SegmentId, Shape};

use crate::metadata::identity;
use crate::recovery::remnants::{footer_rows, header_at};
use crate::snapshot::parse_path;

/// How much of the other member's copy a file may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Take {
    /// Every part and the length, because it is known to be the same version of the file.
    All,
    /// Every frame, because the log ends in this segment.
    Frames,
    /// Only frames between its own. Those after them may have been cut off by a recovery.
    Gaps,
    /// Nothing, because it is from another past.
    Nothing,
}

/// The ranges that a corrupt copy takes from the other.
#[derive(Default)]
pub(super) struct Patches {
    pub parts: Vec<Range<usize>>,
    /// Whether it also takes the other's length.
    pub length: bool,
}

/// What `damaged` takes from `other`.
pub(super) fn patches(path: &str, shape: &Shape, damaged: &[u8], other: &[u8], take: Take) -> Patches {
    let whole = || Patches { parts: std::iter::once(0..other.len()).collect(), length: true };
    let is_identity = |bytes| identity::from_bytes(bytes).is_ok();
    match (parse_name(path), parse_path(path)) {
        _ if damaged == other || take == Take::Nothing => Patches::default(),
        (Some(id), _) => of_segment(id, shape, damaged, other, take).unwrap_or_default(),
        (_, Some(name)) if holds(name, shape, other) && !holds(name, shape, damaged) => whole(),
        _ if take == Take::All && path == identity::NAME && is_identity(other) && !is_identity(damaged) => {
            whole()
        }
        _ => Patches::default(),
    }
}

/// Whether these bytes are an intact copy of a snapshot file.
pub(super) fn holds(name: FileName, shape: &Shape, bytes: &[u8]) -> bool {
    match name {
        FileName::Manifest(digest) | FileName::Offer(digest) => Manifest::decode(bytes, &digest).is_ok(),
        FileName::Chunk(hash) => bytes.split_at_checked(ChunkBytes::LEN).is_some_and(|(head, stored)| {
            let found = (shape.identity.store, hash, stored.len() as u64, crc32fast::hash(stored));
            ChunkHeader::decode(head).is_ok_and(|h| (h.store, h.hash, h.stored_len, h.stored_crc) == found)
        }),
    }
}

pub(super) fn header_of(id: SegmentId, shape: &Shape, bytes: &[u8]) -> Option<Header> {
    match Header::decode(bytes.get(..shape.unit as usize)?, id, &shape.identity) {
        HeaderFact::Ours(header) if header.unit == shape.unit => Some(header),
        _ => None,
    }
}

/// A substitute for a lost header. Unless a state header shows otherwise, the segment counts as rewritten, which allows less.
fn header_from_frames(id: SegmentId, shape: &Shape, bytes: &[u8]) -> Option<Header> {
    let mut offsets = (0..bytes.len()).step_by(shape.unit as usize);
    let (first, place) = offsets.find_map(|at| header_at(bytes, at, id, shape))?;
    let state =
        frame::open_with(&bytes[first.offset as usize..], &first, place.salt(), Checksums::CurrentOrLegacy)
            .ok()
            .filter(|_| first.kind == FrameKind::Checkpoint)
            .and_then(|frame| {
                StateHeader::decode(&bytes[frame.payload_offset as usize..][..first.payload_len as usize])
            });
    let recovered_to = state.map_or(RECOVERED_TO, |(state, _)| state.recovered_to);
    Some(Header { segment: id, epoch: place.epoch, recovered_to, ..Header::first(shape) })
}

fn of_segment(id: SegmentId, shape: &Shape, damaged: &[u8], other: &[u8], take: Take) -> Option<Patches> {
    let headers = [damaged, other].map(|bytes| header_of(id, shape, bytes));
    let header = match headers {
        // One member has a segment from before its rewrite. The offsets of the two files have nothing in common.
        [Some(one), Some(two)] if one != two => return None,
        [Some(header), _] | [_, Some(header)] => header,
        [None, None] => {
            header_from_frames(id, shape, damaged).or_else(|| header_from_frames(id, shape, other))?
        }
    };
    let (sound, trailer) = vouched(&header, headers[0].is_some(), damaged);
    let (mut parts, other_trailer) = vouched(&header, headers[1].is_some(), other);
    // A footer that ends before this copy's own frames is a checkpoint's. Only a recovery leaves frames after its cut.
    let would_cut_frames = trailer.is_none()
        && other_trailer.zip(sound.last()).is_some_and(|(other, last)| {
            last.end > if other.seal == Seal::Recovered { other.footer } else { other.cut } as usize
        });
    let take = if take == Take::All && would_cut_frames { Take::Frames } else { take };
    let is_current = take == Take::All;
    // A copy with this name may predate a segment rewrite.
    let is_shared = |part: &&Range<usize>| damaged.get((*part).clone()) == other.get((*part).clone());
    let frames_end = |trailer: Option<Trailer>| trailer.map_or(usize::MAX, |trailer| trailer.cut as usize);
    // Both have a valid frame in one place, with other bytes: one of them was rolled back, and wrote that segment again.
    let conflicts = |part: &Range<usize>| {
        let overlapping = parts
            .get(parts.partition_point(|other| other.end <= part.start))
            .filter(|other| other.start < part.end);
        overlapping.is_some_and(|other| part.start > 0 && other.end <= frames_end(other_trailer))
            && part.end <= frames_end(trailer)
            && !is_shared(&part)
    };
    let timelines = [damaged, other].map(|bytes| id_of_segment(bytes, &header));
    if sound.iter().any(conflicts) || (!is_current && !sound.iter().any(|part| is_shared(&part))) {
        return None;
    }
    // An interrupted open can repeat the header of a segment that has no stamp, but it accepts no batch. A state header
    // repeats the stamp.
    let shows_writer = |part: &Range<usize>| {
        frame_header(&header, damaged, part.start)
            .is_some_and(|it| it.kind == FrameKind::Batch || timelines != [UNKNOWN; 2])
    };
    let has_same_writer = match compare_ids(timelines[0], timelines[1]) {
        Comparison::Forked | Comparison::Ahead => return None,
        // One open may rewrite a segment several times.
        _ if header.is_merged() => false,
        Comparison::Same | Comparison::Behind => true,
        Comparison::Unknown => sound.iter().filter(is_shared).any(shows_writer),
    };
    let listed = entries_without_frame(&header, &parts, [damaged, other]);
    parts.extend(intact_parts_of_corrupt_frames(&header, &parts, [damaged, other]));
    parts.extend(listed);
    let end = match (trailer, take) {
        (Some(_), _) if trailer == other_trailer => None,
        (Some(_), _) => Some(frames_end(trailer)),
        (None, Take::All) => None,
        (None, Take::Frames) => Some(frames_end(other_trailer)),
        (None, Take::Gaps | Take::Nothing) => Some(sound.last()?.start),
    };
    let end = match end {
        // Without timelines, two pasts can share the start of a segment. Only the chain values show where they part.
        Some(end) if !is_current && !has_same_writer => {
            end.min(confirmed_end(&header, trailer, [damaged, other]))
        }
        _ => end.unwrap_or(usize::MAX),
    };
    // Never overwrite a valid range: if the two copies do differ there, this one may be the last of an acknowledged frame.
    parts.retain(|part| {
        let next = sound.get(sound.partition_point(|sound| sound.end <= part.start));
        let is_other = damaged.get(part.clone()) != other.get(part.clone());
        part.end <= end && next.is_none_or(|next| part.end <= next.start) && is_other
    });
    let length = is_current && trailer.is_none() && other_trailer.is_some() && damaged.len() != other.len();
    Some(Patches { parts, length })
}

/// The offset up to which the chain values in `damaged` prove that `other` was given the same frames.
fn confirmed_end(header: &Header, trailer: Option<Trailer>, [damaged, other]: [&[u8]; 2]) -> usize {
    // The offsets at which frames start and end, each with the chain value there. A duplicate frame starts where its
    // original does.
    let links = |bytes: &[u8]| -> Vec<(u32, u64)> {
        let starts = (0..bytes.len()).step_by(header.unit as usize);
        let frames = starts.filter_map(|at| frame_header(header, bytes, at));
        frames
            .flat_map(|it| {
                [
                    (it.offset.saturating_sub(if it.is_twin { it.twin } else { 0 }), it.chain),
                    (it.offset + it.frame_len, it.chain_after()),
                ]
            })
            .collect()
    };
    let known: BTreeSet<_> =
        links(damaged).into_iter().map(|(_, chain)| chain).chain(trailer.map(|it| it.chain)).collect();
    let confirmed = links(other).into_iter().filter(|(_, chain)| known.contains(chain));
    confirmed.map(|(at, _)| at).fold(header.unit, u32::max) as usize
}

fn frame_header(header: &Header, bytes: &[u8], at: usize) -> Option<frame::Header> {
    match frame::probe(bytes.get(at..)?, &header.place(), u32::try_from(at).ok()?) {
        Probe::Frame(found) => Some(*found),
        Probe::Blank | Probe::Other => None,
    }
}

/// The record indexes, payloads and padding that are valid in `other` although their frame is not among its `valid`
/// ranges. Either copy may supply the record index that verifies them.
fn intact_parts_of_corrupt_frames(
    header: &Header,
    valid: &[Range<usize>],
    [damaged, other]: [&[u8]; 2],
) -> Vec<Range<usize>> {
    let (place, checksums) = (header.place(), Checksums::CurrentOrLegacy);
    let (mut parts, mut at, salt) = (Vec::new(), place.unit as usize, place.salt());
    let probe = |bytes, at| frame_header(header, bytes, at);
    while at < other.len() {
        let Some(found) = probe(other, at).or_else(|| probe(damaged, at)) else {
            at += place.unit as usize;
            continue;
        };
        let (start, end) = (at, at + found.frame_len as usize);
        at = end;
        if end > other.len() || valid.binary_search_by_key(&start, |part| part.start).is_ok() {
            continue;
        }
        let index = |bytes: &[u8]| {
            let items = frame::open_with(bytes.get(start..)?, &found, salt, checksums)
                .map_or_else(|bad| bad.items, |frame| frame.items);
            Some(items).filter(|items| !items.is_empty())
        };
        let (own, mut next) =
            (index(other), start + HEADER_LEN + (found.directory_len + found.echo_len) as usize);
        parts.extend(probe(other, start).map(|_| start..start + HEADER_LEN));
        parts.extend(own.is_some().then_some(start + HEADER_LEN..next));
        let Some(items) = own.or_else(|| index(damaged)) else { continue };
        for (name, (len, sum)) in
            items.iter().flat_map(|item| (0..).map(|n| item.name.at(n)).zip(&item.sizes))
        {
            let payload = next..next + *len as usize;
            next = payload.end;
            parts.extend(checksums.verify(&name, salt, &other[payload.clone()], *sum).then_some(payload));
        }
        parts.extend(frame::is_zero(&other[next..end]).then_some(next..end));
    }
    parts
}

/// The payloads outside the `valid` ranges of `other` that the footer of either copy verifies there.
fn entries_without_frame(
    header: &Header,
    valid: &[Range<usize>],
    [damaged, other]: [&[u8]; 2],
) -> Vec<Range<usize>> {
    let place = header.place();
    let footer = footer_rows(damaged, &place).or_else(|| footer_rows(other, &place));
    let rows = footer.into_iter().flat_map(|(_, rows)| rows);
    rows.filter_map(|(name, at)| {
        let payload = at.offset as usize..at.end() as usize;
        let next = valid.get(valid.partition_point(|part| part.end <= payload.start));
        let is_outside = next.is_none_or(|next| payload.end <= next.start);
        (is_outside
            && Checksums::CurrentOrLegacy.verify(&name, place.salt(), other.get(payload.clone())?, at.crc))
        .then_some(payload)
    })
    .collect()
}

/// The valid ranges of a segment in ascending order, and its trailer.
fn vouched(header: &Header, has_header: bool, bytes: &[u8]) -> (Vec<Range<usize>>, Option<Trailer>) {
    let (place, unit) = (header.place(), header.unit as usize);
    let trailer = bytes
        .last_chunk::<{ TrailerBytes::LEN }>()
        .and_then(|raw| Trailer::decode(raw, &place, bytes.len() as u64));
    let frames = &bytes[..trailer.map_or(bytes.len(), |trailer| bytes.len().min(trailer.cut as usize))];
    let mut parts: Vec<_> = has_header.then_some(0..unit).into_iter().collect();
    // Real frames never overlap, so the corrupt ones cannot add up to more than the file.
    let (mut at, mut broken) = (unit, 0);
    while at < frames.len() && broken <= frames.len() {
        let offset = u32::try_from(at).expect("within a segment");
        // This only selects what to copy. Recovery verifies the result with the checksums that the store allows.
        let open =
            |header| frame::open_with(&frames[at..], &header, place.salt(), Checksums::CurrentOrLegacy);
        at = match frame::probe(&frames[at..], &place, offset) {
            Probe::Frame(found) if open(*found).is_ok() => {
                parts.push(at..at + found.frame_len as usize);
                at + found.frame_len as usize
            }
            Probe::Frame(found) => {
                broken += (found.frame_len as usize).min(frames.len() - at);
                at + unit
            }
            Probe::Blank | Probe::Other => at + unit,
        };
    }
    if let Some(trailer) = trailer {
        let tables = trailer.parts().map(|part| part.start as usize..part.end as usize);
        for (part, sum) in tables.into_iter().zip([trailer.table_crc, trailer.runs_crc, trailer.state_crc]) {
            // An empty table would match any file.
            if bytes
                .get(part.clone())
                .is_some_and(|table| !table.is_empty() && crc(seed(place.salt()), table) == sum)
            {
                parts.push(part);
            }
        }
        parts.push(bytes.len() - TrailerBytes::LEN..bytes.len());
    }
    (parts, trailer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use seawall_format::segment::{Ending, Footer, file_name};
    use seawall_format::types::{Identity, Position};

    /// An empty table matches in any two files, so it does not prove that they are copies of each other.
    #[test]
    fn an_older_copy_that_shares_no_byte_repairs_nothing() {
        let identity = Identity { store: [1; 16], cluster: 1, node: 1 };
        let shape = Shape { identity, unit: 512, size: 16 << 10, halvings: 0 };
        let header = Header::first(&shape);
        let (seal, next, position) = (Seal::Rotated, SegmentId(2), Position(0));
        let ending = Ending { seal, next, position, chain: 0, cut: 512, lost: 0 };
        let (footer, _) = Footer::default().encode(&header.place(), &ending, 512);
        let (damaged, older) = ([vec![0xff; 512], footer].concat(), [header.encode(), vec![0; 512]].concat());
        let healed = |take| patches(&file_name(header.segment), &shape, &damaged, &older, take).parts.len();
        assert_eq!([Take::All, Take::Frames, Take::Gaps].map(healed), [1, 0, 0]);
    }
}
