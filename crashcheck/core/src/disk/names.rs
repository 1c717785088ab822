//! The namespace of a simulated disk, in a live and a durable view.
//!
//! A change becomes durable, atomically, once every directory it touches has been synced. Earlier changes to the same
//! paths become durable with it.

use std::collections::{BTreeMap, BTreeSet};

use super::fault::{Fate, SyncFailure};
use crate::trace::Ino;

/// Directories and files by path.
#[derive(Clone, Debug, Default)]
pub(super) struct Tree {
    pub(super) dirs: BTreeSet<String>,
    pub(super) files: BTreeMap<String, Ino>,
}

/// A namespace change.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Dir(String),
    Add(String, Ino),
    Move { from: String, to: String, ino: Ino },
    Remove(String),
}

impl Change {
    fn paths(&self) -> Vec<&str> {
        match self {
            Self::Dir(path) | Self::Add(path, _) | Self::Remove(path) => vec![path],
            Self::Move { from, to, .. } => vec![from, to],
        }
    }

    fn apply(&self, tree: &mut Tree) {
        match self {
            Self::Dir(path) => {
                tree.dirs.insert(path.clone());
            }
            Self::Add(path, ino) => {
                tree.files.insert(path.clone(), *ino);
            }
            Self::Move { from, to, ino } => {
                tree.files.remove(from);
                tree.files.insert(to.clone(), *ino);
            }
            Self::Remove(path) => {
                tree.files.remove(path);
            }
        }
    }
}

/// A change that is not durable yet.
#[derive(Clone, Debug)]
struct Pending {
    change: Change,
    /// The affected directories that have not been synced since the change.
    waits: BTreeSet<String>,
    /// Whether a sync that covered this change failed. Only a later change to the same path can then make it durable.
    doomed: bool,
}

/// The live namespace, the durable namespace and the changes between them.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    pub(super) live: Tree,
    /// The durable namespace; `None` if it equals `live`.
    kept: Option<Tree>,
    pending: Vec<Pending>,
    /// Directories whose next sync reports an earlier failure.
    late: BTreeSet<String>,
}

/// Returns the parent directory of a path.
pub(super) fn parent(path: &str) -> &str {
    path.rfind('/').map_or("", |at| &path[..at])
}

impl Names {
    pub(super) fn new(live: Tree) -> Self {
        Self { live, ..Self::default() }
    }

    pub(super) fn has_dir(&self, path: &str) -> bool {
        path.is_empty() || self.live.dirs.contains(path)
    }

    /// The entries of a directory, sorted.
    pub(super) fn list(&self, dir: &str) -> Vec<String> {
        let entry = |path: &String| (parent(path) == dir).then(|| last_part(path).to_owned());
        let files = self.live.files.keys().filter_map(entry);
        let mut names: Vec<String> = files.chain(self.live.dirs.iter().filter_map(entry)).collect();
        names.sort_unstable();
        names
    }

    /// Applies a change. With `tracking`, it stays pending until the affected directories are synced.
    pub(super) fn change(&mut self, change: Change, tracking: bool) {
        if tracking {
            self.kept.get_or_insert_with(|| self.live.clone());
        }
        change.apply(&mut self.live);
        if tracking {
            let paths = change.paths().into_iter();
            let waits = paths.map(|path| parent(path).to_owned()).collect();
            self.pending.push(Pending { change, waits, doomed: false });
        }
    }

    /// Marks the live namespace as durable.
    pub(super) fn settle(&mut self) {
        self.kept = None;
        self.pending.clear();
        self.late.clear();
    }

    /// Reverts to the durable namespace, with the pending changes that `fate` selects.
    pub(super) fn lose_power(&mut self, fate: &mut impl FnMut() -> Fate) {
        for pending in self.pending.iter_mut().filter(|_| fate() == Fate::Kept) {
            pending.waits.clear();
        }
        self.keep_what_is_ready();
        let durable = self.durable();
        let mut reachable = durable.clone();
        reachable.dirs.retain(|path| durable.reaches(path));
        reachable.files.retain(|path, _| durable.reaches(path));
        *self = Self::new(reachable);
    }

    pub(super) fn durable(&self) -> &Tree {
        self.kept.as_ref().unwrap_or(&self.live)
    }

    /// Syncs a directory, and returns `false` on error.
    pub(super) fn sync(&mut self, dir: &str, failure: Option<SyncFailure>) -> bool {
        let mut nth = 0_usize;
        for pending in &mut self.pending {
            if pending.doomed || !pending.waits.contains(dir) {
                continue;
            }
            nth += 1;
            pending.doomed = match failure {
                None => false,
                Some(SyncFailure::Partial) => nth % 2 == 1,
                Some(_) => true,
            };
            if !pending.doomed {
                pending.waits.remove(dir);
            }
        }
        self.keep_what_is_ready();
        let was_late = self.late.remove(dir);
        match failure {
            None => !was_late,
            Some(SyncFailure::Late) => {
                self.late.insert(dir.to_owned());
                !was_late
            }
            Some(_) => false,
        }
    }

    /// Makes every fully synced change durable, along with earlier changes to the same paths.
    fn keep_what_is_ready(&mut self) {
        let Some(kept) = &mut self.kept else { return };
        let mut touched = BTreeSet::new();
        let mut ready = vec![false; self.pending.len()];
        for (pending, ready) in self.pending.iter().zip(&mut ready).rev() {
            let paths = pending.change.paths();
            *ready = pending.waits.is_empty() || paths.iter().any(|path| touched.contains(*path));
            if *ready {
                touched.extend(paths);
            }
        }
        for (pending, _) in self.pending.iter().zip(&ready).filter(|(_, ready)| **ready) {
            pending.change.apply(kept);
        }
        let mut ready = ready.into_iter();
        self.pending.retain(|_| !ready.next().expect("one flag per pending operation"));
    }
}

impl Tree {
    /// Returns whether all ancestors of a path exist.
    pub(super) fn reaches(&self, path: &str) -> bool {
        path.match_indices('/').all(|(at, _)| self.dirs.contains(&path[..at]))
    }
}

fn last_part(path: &str) -> &str {
    path.rfind('/').map_or(path, |at| &path[at + 1..])
}
