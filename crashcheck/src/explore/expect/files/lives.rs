//! What a recording does to each file, whatever its names are.

use std::collections::BTreeMap;
use std::ops::Range;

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

impl Life {
    pub(super) fn changes_before(&self, step: usize) -> &[Change] {
        &self.changes[..self.changes.partition_point(|change| change.step < step)]
    }

    pub(super) fn is_synced_in(&self, steps: Range<usize>) -> bool {
        self.syncs
            .get(self.syncs.partition_point(|sync| *sync < steps.start))
            .is_some_and(|sync| *sync < steps.end)
    }
}

/// A file that has had a path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub(super) ino: Ino,
    /// The step that gave it the path, unless it had that before the run.
    since: Option<usize>,
}

/// A step that leaves a path without data: it empties, removes or renames the file, or replaces it with an empty one.
#[derive(Debug)]
pub(super) struct Gap {
    pub(super) step: usize,
    /// The file that had the data.
    pub(super) ino: Ino,
    pub(super) moved_to: Option<String>,
}

/// The step that ends a [`Gap`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Refill {
    pub(super) step: usize,
    pub(super) ino: Ino,
    /// Whether it writes to the file. Otherwise it gives the path to a file with data.
    pub(super) is_write: bool,
}

#[derive(Debug, Default)]
pub(super) struct Lives {
    pub(super) files: BTreeMap<Ino, Life>,
    /// The files after the last step.
    pub(super) paths: BTreeMap<String, Ino>,
    /// The files that each path has had.
    pub(super) holders: BTreeMap<String, Vec<Holder>>,
    pub(super) gaps: BTreeMap<String, Vec<Gap>>,
    /// The name that each file has got last.
    pub(super) names: BTreeMap<Ino, String>,
}

impl Lives {
    pub(super) fn of(recording: &Recording) -> Self {
        let mut lives = Self::default();
        recording.trace.inos.iter().for_each(|(path, ino)| lives.name(*ino, path, None));
        recording.trace.steps.iter().enumerate().for_each(|(at, step)| lives.pass(at, &step.op));
        lives
    }

    /// The last step that changes what a path holds.
    pub(super) fn last_change(&self, path: &str) -> Option<usize> {
        let last = self.holders[path].last()?;
        last.since.max(self.files[&last.ino].changes.last().map(|change| change.step))
    }

    pub(super) fn refill(&self, path: &str, gap: &Gap) -> Option<Refill> {
        let holders = &self.holders[path];
        let first = holders.iter().rposition(|holder| holder.since <= Some(gap.step))?;
        let refill = |Holder { ino, since }: &Holder| {
            let life = &self.files[ino];
            let has_data =
                |step: &usize| !life.is_new || life.changes_before(*step).iter().any(|it| !it.empties());
            if let Some(step) = since.filter(|step| *step > gap.step).filter(has_data) {
                return Some(Refill { step, ino: *ino, is_write: false });
            }
            let write = life.changes.iter().find(|change| change.step > gap.step && !change.empties());
            let has_left = *ino == gap.ino && life.departures.contains(&gap.step);
            write.filter(|_| !has_left).map(|write| Refill { step: write.step, ino: *ino, is_write: true })
        };
        holders[first..].iter().find_map(refill)
    }

    fn gap(&mut self, path: String, step: usize, ino: Ino, moved_to: Option<String>) {
        self.gaps.entry(path).or_default().push(Gap { step, ino, moved_to });
    }

    /// The files at or below `from` lose their names, and get those at `to`, if any.
    fn depart(&mut self, step: usize, from: &str, to: Option<&str>) -> Vec<(String, Ino)> {
        let files = self.take(from);
        for (rest, ino) in &files {
            self.life(*ino).departures.push(step);
            self.gap(format!("{from}{rest}"), step, *ino, to.map(|to| format!("{to}{rest}")));
        }
        files
    }

    fn life(&mut self, ino: Ino) -> &mut Life {
        self.files.entry(ino).or_default()
    }

    fn name(&mut self, ino: Ino, path: &str, since: Option<usize>) {
        self.life(ino);
        self.paths.insert(path.to_owned(), ino);
        self.holders.entry(path.to_owned()).or_default().push(Holder { ino, since });
        self.names.insert(ino, path.to_owned());
    }

    fn pass(&mut self, step: usize, op: &Op) {
        match op {
            Op::Create { path, ino } => {
                self.life(*ino).is_new = true;
                self.name(*ino, path, Some(step));
            }
            Op::CreateUnnamed { ino } => self.life(*ino).is_new = true,
            Op::Link { path, ino } => {
                let from = self.names.get(ino).cloned();
                self.arrive(*ino, Arrival { step, from, to: path.clone() });
            }
            Op::Rename { from, to } => {
                let moved = self.depart(step, from, Some(to));
                self.put(step, moved, from, to);
            }
            Op::Exchange { one, other } => {
                let [first, second] = [one, other].map(|path| self.take(path));
                self.put(step, first, one, other);
                self.put(step, second, other, one);
            }
            Op::Remove { path } | Op::RemoveDir { path } => {
                self.depart(step, path, None);
            }
            Op::Write { ino, offset, .. } | Op::Zero { ino, offset, .. } => {
                self.life(*ino).changes.push(Change { step, offset: *offset, sets_length: false });
            }
            Op::SetLen { ino, len } => {
                self.life(*ino).changes.push(Change { step, offset: *len, sets_length: true });
                if let Some(path) =
                    self.names.get(ino).filter(|path| *len == 0 && self.paths.get(*path) == Some(ino))
                {
                    self.gap(path.clone(), step, *ino, None);
                }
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
        let life = self.life(ino);
        if life.is_new
            && life.changes.iter().all(Change::empties)
            && let Some(old) = self.paths.get(&arrival.to)
        {
            self.gap(arrival.to.clone(), arrival.step, *old, None);
        }
        self.name(ino, &arrival.to, Some(arrival.step));
        self.life(ino).arrivals.push(arrival);
    }
}
