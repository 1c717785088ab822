//! The rule that a crash leaves the old or the new data of a file that the program supersedes.
//!
//! It covers a file from before the run that is emptied or removed and then written again, or that is removed after a copy or a
//! conversion. It also covers a version that the run has synced and acknowledged. Any file that the program touches may hold the data,
//! so a backup counts. A file that is updated in place belongs to a store with its own
//! recovery, and is not judged.

use std::collections::{BTreeSet, HashSet};

use super::lives::{Life, Lives};
use super::{Bytes, agree_up_to, bodies_at, bytes, files};
use crate::explore::expect::Reason;
use crate::trace::crash_states::{MicroTrace, State};
use crate::trace::ignored::Ignored;
use crate::trace::recording::Recording;
use crashcheck_core::body::Body;
use crashcheck_core::trace::Ino;

mod heirs;

use heirs::HeirSearch;

/// One superseded file.
#[derive(Debug)]
struct Versions {
    path: String,
    /// The first crash point at which the rule applies.
    since: usize,
    /// The files that hold its new data.
    heirs: BTreeSet<Ino>,
    /// The old data, and each complete form of the new.
    bodies: Vec<Body>,
}

#[derive(Debug, Default)]
pub(super) struct Superseded {
    files: Vec<Versions>,
    /// The files that the program writes, moves or removes.
    touched: HashSet<Ino>,
}

impl Superseded {
    pub(super) fn new(recording: &Recording, micro: &MicroTrace, lives: &Lives, ignored: &Ignored) -> Self {
        let search = HeirSearch { recording, micro, lives };
        let mut all = Vec::new();
        for (path, ino) in recording.trace.inos.iter().filter(|(path, _)| !ignored.matches(path)) {
            let Some(old) = micro.tree.bodies.get(ino).filter(|old| old.sum != 0) else { continue };
            let heirs = search.heirs(path, &lives.files[ino], old);
            if !heirs.is_empty() {
                all.push(Versions { path: path.clone(), since: 0, heirs, bodies: vec![old.clone()] });
            }
        }
        all.extend(search.acknowledged_versions().filter(|versions| !ignored.matches(&versions.path)));
        let moments = |ino: &Ino| {
            let steps = complete_before(&lives.files[ino]).chain([micro.steps.len()]);
            Vec::from_iter(steps.map(|step| (step, *ino)))
        };
        let bodies = bodies_at(micro, all.iter().flat_map(|it| &it.heirs).flat_map(moments));
        for versions in &mut all {
            let new = versions.heirs.iter().flat_map(moments).map(|moment| &bodies[&moment]);
            versions.bodies.extend(new.filter(|body| body.len > 0).cloned());
        }
        let is_touched = |life: &Life| {
            !(life.changes.is_empty() && life.arrivals.is_empty() && life.departures.is_empty())
        };
        let touched = lives.files.iter().filter(|(_, life)| is_touched(life)).map(|(ino, _)| *ino).collect();
        Self { files: all, touched }
    }

    pub(super) fn covers(&self, ino: Ino) -> bool {
        self.files.iter().any(|versions| versions.heirs.contains(&ino))
    }

    pub(super) fn covers_path(&self, path: &str) -> bool {
        self.files.iter().any(|versions| versions.path == path)
    }

    pub(super) fn judge(&self, state: &State<'_>) -> Result<(), Reason> {
        if self.files.is_empty() {
            return Ok(());
        }
        let touched = files(state).filter(|(_, ino, _)| self.touched.contains(ino));
        let present: HashSet<Bytes> = touched.map(|(.., body)| bytes(body)).collect();
        for Versions { path, heirs, bodies, .. } in self.files.iter().filter(|it| it.since <= state.cut) {
            // The program may have gone on to append.
            let continues = |found: &Body| bodies.iter().any(|it| begins_with(found, it));
            let is_kept = bodies.iter().any(|body| present.contains(&bytes(Some(body))))
                || files(state).any(|(_, ino, body)| heirs.contains(&ino) && body.is_some_and(continues));
            if !is_kept {
                return Err(format!("neither the old data of {path} nor the new is left"));
            }
        }
        Ok(())
    }
}

fn begins_with(body: &Body, start: &Body) -> bool {
    start.len <= body.len && agree_up_to(body, start, start.len)
}

/// The steps that show that the program has finished writing a file.
fn complete_before(life: &Life) -> impl Iterator<Item = usize> {
    let emptied = life.changes.iter().filter(|change| change.empties()).map(|change| change.step);
    emptied.chain(life.syncs.iter().copied()).chain(life.arrivals.iter().map(|arrival| arrival.step))
}
