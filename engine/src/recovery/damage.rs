//! Finds all the damage in one sealed segment of an open store, and the places where its entries may still be intact.
//! Of the active segment, it finds only whether the frames are damaged.

use std::collections::BTreeMap;
use std::ops::Range;

use seawall_format::frame::Place;
use seawall_format::layout::Field;
use seawall_format::legacy::Checksums;
use seawall_format::record::Name;
use seawall_format::segment::{EntryRef, HeaderFact, Trailer, TrailerBytes, file_name};
use seawall_format::types::{GroupId, Index, Shape};

use super::facts::{self, SegmentFact};
use super::scan::{Scan, is_stand_in, places, scan, start_of};
use crate::log::Written;
use crate::log::footer;
use crate::log::window::Window;
use crate::types::error::{Error, Result};
use crate::vfs::{DynFile, PAGE, read_checked};

/// The condition of a sealed segment.
pub(crate) struct SegmentDamage {
    /// The corrupt byte ranges, in no particular order.
    pub ranges: Vec<Range<u64>>,
    /// The entry table, if it is intact.
    pub table: Option<Vec<EntryRef>>,
    /// Whether the file has grown or has another valid trailer, so that it was replaced from outside.
    pub is_other_file: bool,
    scan: Option<Scan>,
    trailer: Trailer,
}

impl SegmentDamage {
    /// Reads the whole segment that was sealed with `trailer`.
    pub(crate) fn find(
        file: &DynFile,
        trailer: &Trailer,
        shape: &Shape,
        checksums: Checksums,
    ) -> Result<Self> {
        let Trailer { store, segment, epoch, position, .. } = *trailer;
        let mut fact = facts::scan_with(file, segment, shape, position, false, checksums)?;
        let scan = fact.scan.take().map_or_else(|| fact.walk(file, shape), |scan| Ok(Some(scan)))?;
        let (place, [part, _, state]) = (Place { store, segment, epoch, unit: shape.unit }, trailer.parts());
        let is_longer = fact.len > (state.end + TrailerBytes::LEN as u64).next_multiple_of(PAGE);
        let is_cut_off = fact.len < part.end;
        let table = read_checked(file, part, &mut Vec::new(), Option::is_some, || {
            if is_cut_off { Ok(None) } else { footer::read_table(file, trailer, &place) }
        });
        let table = table.map_err(Error::io("read", file_name(segment)))?;
        let has_state = state.is_empty()
            || read_checked(file, state, &mut Vec::new(), Option::is_some, || fact.sealed_state(file))?
                .is_some();
        let mut ranges =
            scan.as_ref().map_or(Vec::from_iter(Some(0..fact.len)), |scan| of_frames(&fact, scan, trailer));
        // A mirror may have restored a destroyed frame, whose entries the table still lists without a payload.
        let has_empty_row = trailer.lost > 0 && table.iter().flatten().any(|row| row.len == 0);
        if (has_empty_row && ranges.is_empty()) || table.is_none() || !has_state || fact.footer.is_none() {
            ranges.push(fact.len.min(trailer.footer.into())..fact.len);
        }
        let is_other_file = fact.trailer().map_or(is_longer, |found| found != trailer);
        Ok(Self { ranges, table, is_other_file, scan, trailer: *trailer })
    }

    /// Where the frames have each entry, as of the seal. That may be a duplicate frame, which the entry table lacks.
    /// A destroyed frame may have replaced one of them, but Raft never gives two entries the same name.
    pub(crate) fn places(&self) -> BTreeMap<(GroupId, Index), (Name, EntryRef)> {
        let frames = self.scan.iter().flat_map(|scan| &scan.frames);
        let sealed = frames.filter(|frame| frame.header.first <= self.trailer.position);
        let entries = sealed.flat_map(places).filter(|(name, _)| name.kind.is_entry());
        entries.map(|(name, at)| ((name.group, name.id.index), (name, at))).collect()
    }
}

/// Whether the written part of the active segment is damaged anywhere but in the payloads of entries.
pub(crate) fn has_damaged_frames(
    file: &DynFile,
    written: Written,
    checksums: Checksums,
) -> std::io::Result<bool> {
    let Written { header, end, position } = written;
    let mut window = Window::up_to(file, end.into())?.accepting(checksums);
    let is_intact = |scan: Scan| {
        scan.position == position
            && scan.gaps.is_empty()
            && scan.corrected.is_empty()
            && scan.from_twin.is_empty()
            && scan.rebuilt.is_empty()
    };
    Ok(!scan(&mut window, &HeaderFact::Ours(header), &header, position)?.is_some_and(is_intact))
}

/// The corrupt ranges before the footer. Frames beyond the seal are a torn tail, or copies that recovery has made obsolete.
fn of_frames(fact: &SegmentFact, scan: &Scan, trailer: &Trailer) -> Vec<Range<u64>> {
    let unit = scan.header.unit;
    let mut ranges: Vec<_> = scan.gaps.iter().map(|gap| gap.bytes.clone()).collect();
    ranges.extend((!matches!(fact.header, HeaderFact::Ours(_))).then_some(0..unit));
    ranges.extend(scan.from_twin.contains(&unit).then_some(unit..2 * unit));
    ranges.extend(scan.corrected.iter().map(|at| *at..at + unit));
    ranges.extend(
        (scan.position < trailer.position || scan.state_header.is_none()).then_some(scan.offset..trailer.cut),
    );
    for (n, frame) in scan.frames.iter().enumerate().filter(|(_, frame)| !is_stand_in(frame)) {
        let is_corrupt = frame.header.is_twin
            || scan.corrupt_frames.binary_search_by_key(&n, |hollow| hollow.frame).is_ok();
        let start = start_of(&frame.header);
        ranges.extend(
            (is_corrupt && frame.header.first <= trailer.position)
                .then_some(start..start + frame.header.frame_len),
        );
    }
    ranges.into_iter().map(|bytes| bytes.start.into()..bytes.end.into()).chain(scan.rebuilt.clone()).collect()
}
