//! Determines what a corrupted store can still prove, with a minimal parser that shares no code with the engine.
//!
//! A durable watermark survives if the bytes that hold it are unchanged. Everything below it was acknowledged, so
//! recovery must report any of it that is missing.

use std::ops::Range;

use seawall::Position;
use seawall::vfs::mem::{Image, PAGE};

/// The high-water file, which records how far the log had reached.
const HIGHWATER: &str = "HIGHWATER";
/// The position field within a slot of that file, and the slot's length.
const SLOT: (Range<usize>, u64) = (40..48, 52);
/// Where its slots start.
const SLOTS: [u64; 2] = [0, 4096];
/// A frame's magic number and header length.
const FRAME: (&[u8; 4], u64) = (b"SWFR", 104);
/// The offsets of fields in a frame header.
const COPY: usize = 9;
const FRAME_LEN: Range<usize> = 16..20;
const RECORDS: Range<usize> = 32..36;
const TWIN: Range<usize> = 36..40;
const FIRST: Range<usize> = 80..88;
const OFFSET: Range<usize> = 44..48;
const SEGMENT: Range<usize> = 48..56;
const MARK: Range<usize> = 88..96;

/// A durable watermark and the bytes that hold it.
#[derive(Clone, Debug)]
struct Watermark {
    position: Position,
    file: String,
    at: u64,
    bytes: Vec<u8>,
}

/// Every durable watermark of an intact store, highest first.
#[derive(Clone, Debug)]
pub struct Marks(Vec<Watermark>);

impl Marks {
    /// Reads the watermarks. For a closed store, `closed` is its last position, which its high-water file must prove
    /// regardless of what the engine wrote there.
    #[must_use]
    pub fn of(image: &Image, closed: Option<Position>) -> Self {
        let mut marks = Vec::new();
        for (file, content) in &image.files {
            if file == HIGHWATER {
                for at in SLOTS {
                    let bytes = read(image, file, at, SLOT.1);
                    let position = closed.unwrap_or_else(|| Position(number(&bytes[SLOT.0])));
                    marks.push(Watermark { position, file: file.clone(), at, bytes });
                }
            }
            let Some(id) = file.strip_suffix(".seg") else { continue };
            let id = u64::from_str_radix(id, 16).expect("a segment's name is a number");
            for at in (0..content.len).step_by(PAGE) {
                let bytes = read(image, file, at, FRAME.1);
                let ours = bytes.starts_with(FRAME.0)
                    && number(&bytes[OFFSET]) == at
                    && number(&bytes[SEGMENT]) == id;
                if ours {
                    let position = Position(number(&bytes[MARK]));
                    marks.push(Watermark { position, file: file.clone(), at, bytes });
                }
            }
        }
        marks.sort_by_key(|mark| std::cmp::Reverse(mark.position));
        Self(marks)
    }

    /// The highest position that the damaged bytes still prove to have been acknowledged.
    #[must_use]
    pub fn proven(&self, damaged: &Image) -> Position {
        let stands =
            |mark: &&Watermark| read(damaged, &mark.file, mark.at, mark.bytes.len() as u64) == mark.bytes;
        self.0.iter().find(stands).map_or(Position(0), |mark| mark.position)
    }
}

fn read(image: &Image, file: &str, at: u64, len: u64) -> Vec<u8> {
    let mut bytes = vec![0; usize::try_from(len).expect("small")];
    if let Some(content) = image.files.get(file) {
        content.read(at, &mut bytes);
    }
    bytes
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |n, byte| n << 8 | u64::from(*byte))
}

/// If the images differ in exactly one sector and in no name or length, returns that sector's file.
#[must_use]
pub fn one_sector(before: &Image, after: &Image) -> Option<String> {
    let mut found = None;
    if before.files.len() != after.files.len() || before.dirs != after.dirs {
        return None;
    }
    for (name, old) in &before.files {
        let new = after.files.get(name).filter(|new| new.len == old.len)?;
        for _ in old.pages.differing(&new.pages) {
            if found.replace(name.clone()).is_some() {
                return None;
            }
        }
    }
    found
}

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
