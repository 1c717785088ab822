//! Locates the frames of a segment, with a minimal parser that shares no code with the engine.

use std::ops::Range;

use seawall::Position;
use seawall::vfs::mem::{Image, PAGE};

/// A frame's magic number and header length.
pub(crate) const FRAME: (&[u8; 4], u64) = (b"SWFR", 104);
/// The offsets of fields in a frame header.
const COPY: usize = 9;
const FRAME_LEN: Range<usize> = 16..20;
const RECORDS: Range<usize> = 32..36;
const TWIN: Range<usize> = 36..40;
const FIRST: Range<usize> = 80..88;
pub(crate) const OFFSET: Range<usize> = 44..48;
pub(crate) const SEGMENT: Range<usize> = 48..56;
pub(crate) const MARK: Range<usize> = 88..96;

/// The location of a frame in a segment.
#[derive(Clone, Copy, Debug)]
pub struct Frame {
    /// Where it starts.
    pub at: u64,
    /// Its length, including padding and any duplicate.
    pub len: u64,
    /// The position of its last record.
    pub last: Position,
}

/// Returns the batch frames of a segment, in order.
#[must_use]
pub fn frames(image: &Image, file: &str) -> Vec<Frame> {
    let len = image.files.get(file).map_or(0, |content| content.len);
    let found = (0..len).step_by(PAGE).filter_map(|at| {
        let bytes = read(image, file, at, FRAME.1);
        let records = number(&bytes[RECORDS]);
        let ours = bytes.starts_with(FRAME.0) && number(&bytes[OFFSET]) == at && bytes[COPY] == 0;
        (ours && records > 0).then(|| Frame {
            at,
            len: number(&bytes[FRAME_LEN]) + number(&bytes[TWIN]),
            last: Position(number(&bytes[FIRST]) + records - 1),
        })
    });
    found.collect()
}

/// Returns the start of the frame that holds the byte at `offset`, if that frame is stored twice.
pub(crate) fn duplicated_frame(image: &Image, file: &str, offset: u64) -> Option<u64> {
    let starts = (0..=offset).step_by(PAGE).filter(|at| {
        let header = read(image, file, *at, FRAME.1);
        let is_first_copy =
            header.starts_with(FRAME.0) && number(&header[OFFSET]) == *at && header[COPY] == 0;
        is_first_copy && number(&header[TWIN]) > 0 && offset < at + number(&header[FRAME_LEN])
    });
    starts.last()
}

pub(crate) fn read(image: &Image, file: &str, at: u64, len: u64) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(len).expect("small")];
    if let Some(content) = image.files.get(file) {
        content.read(at, &mut bytes);
    }
    bytes
}

pub(crate) fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |n, byte| n << 8 | u64::from(*byte))
}
