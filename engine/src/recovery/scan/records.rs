//! Locates, verifies and replays the records of scanned frames.

use std::io;
use std::sync::Arc;

use seawall_format::control::Groups;
use seawall_format::frame::{self, Frame};
use seawall_format::record::{Item, Name, Record};
use seawall_format::segment::EntryRef;
use seawall_format::types::{GroupId, Position};

use super::{RecordEvicted, Stopped};
use crate::log::window::Window;
use crate::state::transition;
use crate::vfs::forget_around;

/// Reads and verifies a frame's records in order to rewrite them. The rewrite computes new checksums, which
/// would hide a misread.
pub(crate) fn whole_records(window: &mut Window<'_>, frame: &Frame, salt: u64) -> io::Result<Vec<Record>> {
    let read = |(name, at): (Name, EntryRef)| {
        if !holds(window, &name, at, salt)? {
            return Err(io::Error::new(io::ErrorKind::InvalidData, RecordEvicted));
        }
        Ok(Record { name, data: window.get(u64::from(at.offset), at.len as usize)?.into() })
    };
    places(frame).map(read).collect()
}

/// Whether a record passes its checksum, re-reading it if necessary. On success its bytes are in the buffer.
pub(crate) fn holds(window: &mut Window<'_>, name: &Name, at: EntryRef, salt: u64) -> io::Result<bool> {
    let offset = u64::from(at.offset);
    let len = at.len as usize;
    let checksums = window.checksums;
    loop {
        let data = window.get(offset, len)?;
        if data.len() == len && checksums.verify(name, salt, data, at.crc) {
            return Ok(true);
        }
        forget_around(window.file, offset..at.end());
        if !window.was_misread(offset, len)? {
            return Ok(false);
        }
    }
}

/// Applies the frames' records to the state. Returns the first record that is not valid in the state before
/// it. `controls` starts at the first frame's control payloads. Of a run of entries, only the last name is
/// applied.
pub(crate) fn replay(
    frames: &[Frame],
    controls: &mut &[u8],
    groups: &mut Groups,
    stopped: &Stopped,
) -> Option<(Position, GroupId)> {
    let mut unsound = None;
    for frame in frames {
        let mut first = frame.header.first;
        for item in &frame.items {
            let Item { name, count, .. } = item;
            let data = control_len(item).map_or_else(Arc::default, |len| {
                let (bytes, rest) = controls.split_at(len as usize);
                *controls = rest;
                bytes.into()
            });
            let mut record = Record { name: *name, data };
            let group = name.group;
            let last = Position(first.0 + u64::from(count - 1));
            if !stopped.ignores(name, first) {
                if unsound.is_none() && !transition::follows(groups.get(&group), first, &record) {
                    unsound = Some((first, group));
                }
                record.name = name.at(count - 1);
                transition::apply(groups, last, &record);
            }
            first = last.next();
        }
        assert_eq!(first, frame.header.last().next(), "the record index lists each record");
    }
    unsound
}

/// The offset of a frame's first copy.
pub(crate) fn start_of(header: &frame::Header) -> u32 {
    header.offset - if header.is_twin { header.twin } else { 0 }
}

/// The payload length of a control record; `None` for entries.
pub(super) fn control_len(item: &Item) -> Option<u32> {
    (!item.name.kind.is_entry()).then(|| item.sizes.iter().map(|(len, _)| len).sum())
}

/// Returns the entries that fail their checksum.
pub(crate) fn corrupt_payloads(
    window: &mut Window<'_>,
    entries: impl Iterator<Item = (Name, EntryRef)>,
    salt: u64,
) -> io::Result<Vec<(Name, EntryRef)>> {
    let mut corrupt_payloads = Vec::new();
    for (name, at) in entries {
        if !holds(window, &name, at, salt)? {
            corrupt_payloads.push((name, at));
        }
    }
    Ok(corrupt_payloads)
}

/// The items of a frame, each with the offset of its payload.
pub(crate) fn items(frame: &Frame) -> impl Iterator<Item = (&Item, u32)> {
    frame.items.iter().scan(frame.payload_offset, |next, item| {
        let begin = *next;
        *next += item.sizes.iter().map(|(len, _)| len).sum::<u32>();
        Some((item, begin))
    })
}

/// The records of a frame, each with the location of its payload.
pub(crate) fn places(frame: &Frame) -> impl Iterator<Item = (Name, EntryRef)> {
    items(frame).flat_map(|(item, begin)| {
        let names = (0..item.count).map(|n| item.name.at(n));
        names.zip(EntryRef::following(&item.sizes, begin))
    })
}
