//! What a recording does to each file, whatever its names are.

use std::collections::BTreeMap;

use crate::trace::recording::Recording;
use crashcheck_core::replay::take_out;
use crashcheck_core::trace::{Ino, Op};

/// A name that a file gets by a rename or a link, of itself or of a directory above it.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) step: usize,
    /// `None` if it had no name.
    pub(super) from: Option<String>,
    pub(super) to: String,
}

/// A change of a file's data or length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    pub(super) step: usize,
    /// The first byte that it affects.
    pub(super) offset: u64,
    pub(super) sets_length: bool,
}

impl Change {
    pub(super) fn empties(&self) -> bool {
        self.sets_length && self.offset == 0
    }
}

/// The steps of one file, each list in order.
#[derive(Debug, Default)]
pub(super) struct Life {
    pub(super) is_new: bool,
    pub(super) arrivals: Vec<Arrival>,
    /// The steps that take a name from it and leave that name unused.
    pub(super) departures: Vec<usize>,
    pub(super) changes: Vec<Change>,
    pub(super) syncs: Vec<usize>,
}

#[derive(Debug, Default)]
pub(super) struct Lives {
    pub(super) files: BTreeMap<Ino, Life>,
    /// The files after the last step.
    pub(super) paths: BTreeMap<String, Ino>,
    /// The files that each path has had.
    pub(super) holders: BTreeMap<String, Vec<Ino>>,
    /// The name that each file has got last.
    pub(super) names: BTreeMap<Ino, String>,
}

impl Lives {
    pub(super) fn of(recording: &Recording) -> Self {
        let mut lives = Self::default();
        recording.trace.inos.iter().for_each(|(path, ino)| lives.name(*ino, path));
        recording.trace.steps.iter().enumerate().for_each(|(at, step)| lives.pass(at, &step.op));
        lives
    }

    fn life(&mut self, ino: Ino) -> &mut Life {
        self.files.entry(ino).or_default()
    }

    fn name(&mut self, ino: Ino, path: &str) {
        self.life(ino);
        self.paths.insert(path.to_owned(), ino);
        self.holders.entry(path.to_owned()).or_default().push(ino);
        self.names.insert(ino, path.to_owned());
    }

    fn pass(&mut self, step: usize, op: &Op) {
        match op {
            Op::Create { path, ino } => {
                self.life(*ino).is_new = true;
                self.name(*ino, path);
            }
            Op::CreateUnnamed { ino } => self.life(*ino).is_new = true,
            Op::Link { path, ino } => {
                let from = self.names.get(ino).cloned();
                self.arrive(*ino, Arrival { step, from, to: path.clone() });
            }
            Op::Rename { from, to } => {
                let moved = self.take(from);
                moved.iter().for_each(|(_, ino)| self.life(*ino).departures.push(step));
                self.put(step, moved, from, to);
            }
            Op::Exchange { one, other } => {
                let [first, second] = [one, other].map(|path| self.take(path));
                self.put(step, first, one, other);
                self.put(step, second, other, one);
            }
            Op::Remove { path } | Op::RemoveDir { path } => {
                self.take(path).iter().for_each(|(_, ino)| self.life(*ino).departures.push(step));
            }
            Op::Write { ino, offset, .. } | Op::Zero { ino, offset, .. } => {
                self.life(*ino).changes.push(Change { step, offset: *offset, sets_length: false });
            }
            Op::SetLen { ino, len } => {
                self.life(*ino).changes.push(Change { step, offset: *len, sets_length: true })
            }
            Op::SyncData { ino } | Op::SyncAll { ino } | Op::SyncRange { ino, .. } => {
                self.life(*ino).syncs.push(step)
            }
            Op::CreateDir { .. } | Op::Symlink { .. } | Op::SyncDir { .. } | Op::Mark(_) => {}
        }
    }

    /// Removes the files at or below a path, and returns each with the rest of its own.
    fn take(&mut self, path: &str) -> Vec<(String, Ino)> {
        match self.paths.remove(path) {
            Some(ino) => vec![(String::new(), ino)],
            None => take_out(&mut self.paths, path),
        }
    }

    fn put(&mut self, step: usize, files: Vec<(String, Ino)>, from: &str, to: &str) {
        for (rest, ino) in files {
            self.arrive(
                ino,
                Arrival { step, from: Some(format!("{from}{rest}")), to: format!("{to}{rest}") },
            );
        }
    }

    fn arrive(&mut self, ino: Ino, arrival: Arrival) {
        self.name(ino, &arrival.to);
        self.life(ino).arrivals.push(arrival);
    }
}
