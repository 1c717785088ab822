//! Determines what a corrupted store can still prove, with a minimal parser that shares no code with the engine.
//!
//! A durable watermark survives if the bytes that hold it are unchanged. Everything below it was acknowledged, so
//! recovery must report any of it that is missing.

use std::ops::Range;

use seawall::Position;
use seawall::vfs::mem::{Image, PAGE};

use crate::frames::{FRAME, MARK, OFFSET, SEGMENT, number, read};
#[doc(hidden)]
pub use crate::frames::{Frame, frames};

/// The high-water file, which records how far the log had reached.
const HIGHWATER: &str = "HIGHWATER";
/// The position field within a slot of that file, and the slot's length.
const SLOT: (Range<usize>, u64) = (40..48, 52);
/// Where its slots start.
const SLOTS: [u64; 2] = [0, 4096];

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
