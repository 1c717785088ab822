//! Records `sync` and `syncfs` as one sync of each file and directory that has unsynced changes.
//!
//! A crash can fall between those steps, as it can during a real `sync`.

use std::collections::BTreeMap;

use super::{TraceWriter, Who};
use crate::trace::recording::{names, parent};
use crashcheck_core::replay::take_out;
use crashcheck_core::trace::{Ino, Op, Step};

impl TraceWriter {
    /// Records a `sync` or `syncfs` that returned. It began when there were `who.entered` steps.
    pub fn note_whole_sync(&mut self, who: Who, failed: bool) {
        let unsynced = Unsynced::after(&self.recording.trace.steps);
        for op in unsynced.syncs() {
            self.note_sync(who, op, failed);
        }
    }
}

/// What was changed and not synced since, with the step that changed it last.
#[derive(Debug, Default)]
struct Unsynced {
    files: BTreeMap<Ino, usize>,
    dirs: BTreeMap<String, usize>,
}

impl Unsynced {
    fn after(steps: &[Step]) -> Self {
        let mut unsynced = Self::default();
        steps.iter().enumerate().for_each(|(at, step)| unsynced.pass(at, step));
        unsynced
    }

    fn syncs(&self) -> impl Iterator<Item = Op> + use<> {
        let files: Vec<Ino> = self.files.keys().copied().collect();
        let dirs: Vec<String> = self.dirs.keys().cloned().collect();
        let files = files.into_iter().map(|ino| Op::SyncAll { ino });
        files.chain(dirs.into_iter().map(|path| Op::SyncDir { path }))
    }

    fn pass(&mut self, at: usize, step: &Step) {
        let covered = step.since.unwrap_or(at);
        match &step.op {
            Op::Write { ino, .. }
            | Op::SetLen { ino, .. }
            | Op::Zero { ino, .. }
            | Op::CreateUnnamed { ino }
            | Op::Create { ino, .. }
            | Op::Link { ino, .. } => {
                self.files.insert(*ino, at);
            }
            Op::CreateDir { path } => {
                self.dirs.insert(path.clone(), at);
            }
            Op::RemoveDir { path } => {
                // A directory that was moved out of the recorded one can have subdirectories.
                take_out(&mut self.dirs, path);
            }
            Op::Rename { from, to } => {
                take_out(&mut self.dirs, to);
                let moved = take_out(&mut self.dirs, from);
                self.put(to, moved);
            }
            Op::Exchange { one, other } => {
                let [first, second] = [one, other].map(|path| take_out(&mut self.dirs, path));
                self.put(other, first);
                self.put(one, second);
            }
            Op::SyncAll { ino } if !step.failed => {
                self.files.retain(|file, changed| file != ino || *changed >= covered);
            }
            Op::SyncDir { path } if !step.failed => {
                self.dirs.retain(|dir, changed| dir != path || *changed >= covered);
            }
            _ => {}
        }
        // Changing a name dirties its directory.
        self.dirs.extend(names(&step.op).into_iter().map(|name| (parent(name).to_owned(), at)));
    }

    fn put(&mut self, path: &str, dirs: Vec<(String, usize)>) {
        self.dirs.extend(dirs.into_iter().map(|(rest, at)| (format!("{path}{rest}"), at)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(path: &str) -> String {
        path.to_owned()
    }

    fn left(steps: &[Step]) -> Vec<Op> {
        Unsynced::after(steps).syncs().collect()
    }

    #[test]
    fn files_that_are_already_synced_are_skipped() {
        let write = |n| Step::from(Op::Write { ino: Ino(n), offset: 0, data: b"x"[..].into() });
        let sync = |n| Step::from(Op::SyncAll { ino: Ino(n) });
        assert_eq!(left(&[write(1), write(2), sync(1)]), [Op::SyncAll { ino: Ino(2) }]);
        assert_eq!(left(&[write(1), sync(1), write(1)]), [Op::SyncAll { ino: Ino(1) }]);
        let failed = Step { failed: true, ..sync(1) };
        assert_eq!(left(&[write(1), failed]), [Op::SyncAll { ino: Ino(1) }]);
        // It began before the write.
        let early = Step { since: Some(0), ..sync(1) };
        assert_eq!(left(&[write(1), early]), [Op::SyncAll { ino: Ino(1) }]);
    }

    #[test]
    fn a_renamed_directory_is_synced_at_its_new_path() {
        let steps = [
            Op::CreateDir { path: path("a") },
            Op::Create { path: path("a/f"), ino: Ino(7) },
            Op::Rename { from: path("a"), to: path("b") },
        ];
        let steps = steps.map(Step::from);
        let dirs = ["", "b"].map(|dir| Op::SyncDir { path: path(dir) });
        assert_eq!(left(&steps), [&[Op::SyncAll { ino: Ino(7) }][..], &dirs].concat());
    }
}
