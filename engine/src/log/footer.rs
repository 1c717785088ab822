//! Reads and validates the trailer and tables of a segment's footer.
//!
//! Rows are checked against the file and against each other as they are read, so a corrupt count cannot cause
//! a large allocation.

use std::ops::Range;

use seawall_format::checksum::{crc, seed};
use seawall_format::envelope::DictionaryTag;
use seawall_format::frame::Place;
use seawall_format::layout::Field;
use seawall_format::segment::{EntryRef, Run, Trailer, TrailerBytes};

use crate::vfs::{File, read_or_fill};

/// A trailer is intact, but has an unknown format version. Carried by an [`std::io::Error`].
#[derive(Debug, thiserror::Error)]
#[error("the trailer has format version {0}")]
struct UnknownVersion(u32);

/// The format version that made [`read_trailer`] fail, if one did.
pub(crate) fn unknown_version(error: &std::io::Error) -> Option<u32> {
    error.get_ref()?.downcast_ref().map(|UnknownVersion(version)| *version)
}

/// Reads the trailer of a file; `None` unless it is that of this segment. An unknown format version is an error.
pub fn read_trailer(file: &dyn File, place: &Place) -> std::io::Result<Option<Trailer>> {
    let len = file.len()?;
    let Some(at) = len.checked_sub(TrailerBytes::LEN as u64) else { return Ok(None) };
    let mut raw = [0; TrailerBytes::LEN];
    read_or_fill(file, &mut raw, at)?;
    match Trailer::unknown_version(&raw, place) {
        Some(version) => Err(std::io::Error::new(std::io::ErrorKind::Unsupported, UnknownVersion(version))),
        None => Ok(Trailer::decode(&raw, place, len)),
    }
}

/// How many rows of a footer's table are read at once.
const ROWS: u64 = 1024;

/// Passes a table's rows to `take`, reading them in batches. Returns the table's CRC, or `None` as soon as
/// `take` rejects a row.
fn read_rows<const LEN: usize>(
    file: &dyn File,
    part: Range<u64>,
    seed: u32,
    mut take: impl FnMut(&[u8; LEN]) -> bool,
) -> std::io::Result<Option<u32>> {
    assert!((part.end - part.start).is_multiple_of(LEN as u64), "a table has no partial row");
    let mut raw = Vec::new();
    let (mut at, mut sum) = (part.start, seed);
    while at < part.end {
        let len = (part.end - at).min(ROWS * LEN as u64);
        raw.resize(usize::try_from(len).expect("a bounded number of rows"), 0);
        read_or_fill(file, &mut raw, at)?;
        if !raw.as_chunks::<LEN>().0.iter().all(&mut take) {
            return Ok(None);
        }
        sum = crc(sum, &raw);
        at += len;
    }
    Ok(Some(sum))
}

/// Reads a run table. `None` if it fails its checksum, a run is invalid, or two runs share entries.
pub fn read_runs(file: &dyn File, trailer: &Trailer, place: &Place) -> std::io::Result<Option<Vec<Run>>> {
    Ok(read_tagged_runs(file, trailer, place)?.map(|(runs, _)| runs))
}

/// Like [`read_runs`], and also returns the highest dictionary tag of the rows.
pub(crate) fn read_tagged_runs(
    file: &dyn File,
    trailer: &Trailer,
    place: &Place,
) -> std::io::Result<Option<(Vec<Run>, DictionaryTag)>> {
    let [_, part, _] = trailer.parts();
    let (mut runs, mut end, mut tag) = (Vec::new(), 0, DictionaryTag::NONE);
    let sum = read_rows(file, part, seed(place.salt()), |raw| {
        let run = Run::decode(raw, trailer.entries).filter(|run| run.start >= end);
        end = run.map_or(end, |run| run.start + run.count);
        runs.extend(run);
        tag = tag.max(Run::dictionary_tag(raw));
        run.is_some()
    })?;
    assert!(sum.is_none() || runs.len() == trailer.runs as usize, "each row gives a run");
    Ok((sum == Some(trailer.runs_crc)).then_some((runs, tag)))
}

/// Reads an entry table. `None` if it fails its checksum, or if entries overlap or lie outside the frames.
pub fn read_table(
    file: &dyn File,
    trailer: &Trailer,
    place: &Place,
) -> std::io::Result<Option<Vec<EntryRef>>> {
    let [part, ..] = trailer.parts();
    let frames = u64::from(place.unit)..=u64::from(trailer.cut);
    let mut table = Vec::new();
    let sum = read_rows(file, part, seed(place.salt()), |raw| {
        let at = EntryRef::decode(raw);
        table.push(at);
        frames.contains(&u64::from(at.offset)) && frames.contains(&at.end())
    })?;
    assert!(sum.is_none() || table.len() == trailer.entries as usize, "each row gives a location");
    if sum != Some(trailer.table_crc) {
        return Ok(None);
    }
    let mut places: Vec<_> = table.iter().map(|at| (u64::from(at.offset), at.end())).collect();
    places.sort_unstable();
    let apart = places.is_sorted_by(|(_, end), (next, _)| end <= next);
    Ok(apart.then_some(table))
}
