//! Finds the files in which a program replaces durable bytes. A crash can mix their old and new data, so a pass needs a
//! check that judges them.
//!
//! Bytes are durable if they are from before the run, or were synced. Zeros do not count, because they are preallocated space.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use crate::trace::recording::Recording;
use crashcheck_core::image::{Content, PAGE, bytes_of};
use crashcheck_core::trace::{Ino, Op};

#[derive(Debug, Default)]
pub(super) struct Overwritten {
    /// The files that still had those bytes.
    pub(super) in_place: BTreeSet<Ino>,
    /// The files that were truncated first.
    pub(super) refilled: BTreeSet<Ino>,
}

#[derive(Default)]
struct History {
    /// The last value of each byte, whatever was truncated since.
    bytes: Content,
    len: u64,
    /// The greatest length that was ever durable.
    durable: u64,
    /// How many of the durable bytes the file still has.
    kept: u64,
}

impl History {
    /// The first durable byte in a range that gets another value. `new` returns the value for an offset.
    fn first_replaced(&self, range: Range<u64>, new: impl Fn(u64) -> u8) -> Option<u64> {
        let range = range.start..range.end.min(self.durable);
        let pages = self.bytes.pages.from((range.start / PAGE as u64) as usize);
        let pages = pages.map(|(index, page)| ((index * PAGE) as u64, bytes_of(page.as_ref())));
        let mut old =
            pages.take_while(|(start, _)| *start < range.end).flat_map(|(start, page)| (start..).zip(page));
        old.find(|(at, byte)| range.contains(at) && **byte != 0 && **byte != new(*at)).map(|(at, _)| at)
    }
}

impl Overwritten {
    pub(super) fn of(recording: &Recording) -> Self {
        let initial = recording.trace.inos.iter().map(|(path, ino)| {
            let bytes = recording.trace.initial.files[path].clone();
            (*ino, History { len: bytes.len, durable: bytes.len, kept: bytes.len, bytes })
        });
        let mut files: HashMap<Ino, History> = initial.collect();
        let mut found = Self::default();
        for step in &recording.trace.steps {
            match &step.op {
                Op::Write { ino, offset, data } if !found.in_place.contains(ino) => {
                    let file = files.entry(*ino).or_default();
                    let end = offset + data.len() as u64;
                    found.note(
                        *ino,
                        file,
                        file.first_replaced(*offset..end, |at| data[(at - offset) as usize]),
                    );
                    file.bytes.write(*offset, data);
                    file.len = file.len.max(end);
                }
                Op::Zero { ino, offset, len, .. } => {
                    let file = files.entry(*ino).or_default();
                    found.note(
                        *ino,
                        file,
                        file.first_replaced(*offset..offset.saturating_add(*len).min(file.kept), |_| 0),
                    );
                }
                Op::SetLen { ino, len } => {
                    let file = files.entry(*ino).or_default();
                    file.len = *len;
                    file.kept = file.kept.min(*len);
                }
                Op::SyncAll { ino } | Op::SyncData { ino } | Op::SyncRange { ino, .. } => {
                    let file = files.entry(*ino).or_default();
                    file.kept = file.len;
                    file.durable = file.durable.max(file.len);
                }
                _ => {}
            }
        }
        found
    }

    fn note(&mut self, ino: Ino, file: &History, replaced: Option<u64>) {
        match replaced {
            Some(at) if at < file.kept => self.in_place.insert(ino),
            Some(_) => self.refilled.insert(ino),
            None => false,
        };
    }
}
