//! The rule that a directory has all of its files once it has moved from a temporary name to a lasting one.

use std::collections::{BTreeMap, HashSet};

use super::files;
use super::lives::Lives;
use super::published::publishes;
use crate::explore::expect::Reason;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace, State};
use crate::trace::recording::Recording;
use crashcheck_core::body::Entry;
use crashcheck_core::trace::Op;

#[derive(Debug)]
struct Directory {
    path: String,
    /// Distinguishes it from another directory that has had this path.
    entry: Entry,
    /// The paths of the files that it brings along, and that stay there.
    files: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct Staged(Vec<Directory>);

impl Staged {
    pub(super) fn new(recording: &Recording, micro: &MicroTrace, lives: &Lives) -> Self {
        let mut renames: BTreeMap<(usize, &str), Vec<String>> = BTreeMap::new();
        for (path, ino) in &lives.paths {
            let life = &lives.files[ino];
            if let [arrival] = &life.arrivals[..]
                && let Op::Rename { to, .. } = &recording.trace.steps[arrival.step].op
                && to != path
                && arrival.to == *path
                && publishes(recording, lives, life, arrival)
            {
                renames.entry((arrival.step + 1, to)).or_default().push(path.clone());
            }
        }
        let mut point = CrashPoint::new(micro);
        let directories = renames.into_iter().filter_map(|((cut, path), files)| {
            point.go(cut);
            let entry = entry_at(&point.state(&Loss { cut, ..Loss::default() }), path)?.clone();
            Some(Directory { path: path.to_owned(), entry, files })
        });
        Self(directories.collect())
    }

    pub(super) fn judge(&self, state: &State<'_>) -> Result<(), Reason> {
        let arrived = self.0.iter().filter(|dir| entry_at(state, &dir.path) == Some(&dir.entry));
        let mut missing: HashSet<&str> = arrived.flat_map(|dir| &dir.files).map(String::as_str).collect();
        files(state).for_each(|(path, ..)| _ = missing.remove(path));
        missing
            .into_iter()
            .min()
            .map_or(Ok(()), |path| Err(format!("{path} is missing from its renamed directory")))
    }
}

fn entry_at<'s>(state: &'s State<'_>, path: &str) -> Option<&'s Entry> {
    state.list.iter().find(|listed| &*listed.path == path).map(|listed| &listed.entry)
}
