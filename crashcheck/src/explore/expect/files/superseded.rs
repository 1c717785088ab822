//! The rule that a crash leaves the old or the new data of a file that the program supersedes.
//!
//! It covers a file from before the run that is emptied or removed and then written again, or that is removed after a copy or a
//! conversion. Any name may hold the data, so a backup counts. A file that is updated in place belongs to a store with its own
//! recovery, and is not judged.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;

use super::lives::{Life, Lives};
use super::{Bytes, agree_up_to, bodies_at, bytes, files};
use crate::explore::expect::Reason;
use crate::trace::crash_states::{MicroTrace, State};
use crate::trace::ignored::Ignored;
use crate::trace::recording::Recording;
use crashcheck_core::body::Body;
use crashcheck_core::trace::Ino;

/// One superseded file.
#[derive(Debug)]
struct Versions {
    path: String,
    /// The files that hold its new data.
    heirs: BTreeSet<Ino>,
    /// The old data, and each complete form of the new.
    bodies: Vec<Body>,
}

#[derive(Debug, Default)]
pub(super) struct Superseded(Vec<Versions>);

impl Superseded {
    pub(super) fn new(recording: &Recording, micro: &MicroTrace, lives: &Lives, ignored: &Ignored) -> Self {
        let search = HeirSearch { recording, micro, lives };
        let mut all = Vec::new();
        for (path, ino) in recording.trace.inos.iter().filter(|(path, _)| !ignored.matches(path)) {
            let Some(old) = micro.tree.bodies.get(ino).filter(|old| old.sum != 0) else { continue };
            let heirs = search.heirs(path, &lives.files[ino], old);
            if !heirs.is_empty() {
                all.push(Versions { path: path.clone(), heirs, bodies: vec![old.clone()] });
            }
        }
        let moments = |ino: &Ino| {
            let steps = complete_before(&lives.files[ino]).chain([micro.steps.len()]);
            Vec::from_iter(steps.map(|step| (step, *ino)))
        };
        let bodies = bodies_at(micro, all.iter().flat_map(|it| &it.heirs).flat_map(moments));
        for versions in &mut all {
            let new = versions.heirs.iter().flat_map(moments).map(|moment| &bodies[&moment]);
            versions.bodies.extend(new.filter(|body| body.len > 0).cloned());
        }
        Self(all)
    }

    pub(super) fn covers(&self, ino: Ino) -> bool {
        self.0.iter().any(|versions| versions.heirs.contains(&ino))
    }

    pub(super) fn judge(&self, state: &State<'_>) -> Result<(), Reason> {
        if self.0.is_empty() {
            return Ok(());
        }
        let present: HashSet<Bytes> = files(state).map(|(.., body)| bytes(body)).collect();
        for Versions { path, heirs, bodies } in &self.0 {
            // The program may have gone on to append.
            let continues =
                |found: &Body| bodies.iter().any(|it| it.len <= found.len && agree_up_to(found, it, it.len));
            let is_kept = bodies.iter().any(|body| present.contains(&bytes(Some(body))))
                || files(state).any(|(_, ino, body)| heirs.contains(&ino) && body.is_some_and(continues));
            if !is_kept {
                return Err(format!("neither the old data of {path} nor the new is left"));
            }
        }
        Ok(())
    }
}

/// The steps that show that the program has finished writing a file.
fn complete_before(life: &Life) -> impl Iterator<Item = usize> {
    let emptied = life.changes.iter().filter(|change| change.empties()).map(|change| change.step);
    emptied.chain(life.syncs.iter().copied()).chain(life.arrivals.iter().map(|arrival| arrival.step))
}

struct HeirSearch<'a> {
    recording: &'a Recording,
    micro: &'a MicroTrace,
    lives: &'a Lives,
}

impl HeirSearch<'_> {
    fn final_body(&self, ino: Ino) -> Option<&Body> {
        self.micro.split.last.bodies.get(&ino).filter(|body| body.sum != 0)
    }

    /// The files that take over from an initial one. There are none if the rule does not apply to it.
    fn heirs(&self, path: &str, life: &Life, old: &Body) -> BTreeSet<Ino> {
        let end = match life.changes.first() {
            Some(first) => first.empties().then_some(first.step),
            None => life.departures.first().copied(),
        };
        let Some(end) = end else { return BTreeSet::new() };
        let heirs = match self.lives.paths.get(path) {
            Some(last) if self.final_body(*last).is_none() || self.is_checkpointed(*last, end, old) => {
                BTreeSet::new()
            }
            Some(_) => self.lives.holders[path].iter().copied().collect(),
            None => self.conversions(path, old, end),
        };
        if heirs.iter().any(|ino| self.is_updated_in_place(*ino, end)) { BTreeSet::new() } else { heirs }
    }

    /// The lasting new files that were written before a removal, and have the same data or a related name.
    fn conversions(&self, path: &str, old: &Body, removal: usize) -> BTreeSet<Ino> {
        let is_conversion = |(new, ino): &(&String, &Ino)| {
            self.lives.files[ino].changes.first().is_some_and(|change| change.step < removal)
                && !self.recording.trace.inos.contains_key(*new)
                && self
                    .final_body(**ino)
                    .is_some_and(|body| bytes(Some(body)) == bytes(Some(old)) || are_related(path, new))
        };
        self.lives.paths.iter().filter(is_conversion).map(|(_, ino)| *ino).collect()
    }

    /// Whether it looks like a log that starts afresh: it is synced later, and other data than a backup was synced before.
    fn is_checkpointed(&self, log: Ino, step: usize, old: &Body) -> bool {
        let is_checkpoint = |ino: &Ino| {
            let Life { changes, syncs, .. } = &self.lives.files[ino];
            *ino != log
                && changes
                    .first()
                    .is_some_and(|change| syncs.iter().any(|sync| (change.step..step).contains(sync)))
                && bytes(self.final_body(*ino)) != bytes(Some(old))
        };
        self.lives.files[&log].syncs.last() > Some(&step) && self.lives.paths.values().any(is_checkpoint)
    }

    /// Whether a file is overwritten after it was synced and the old data is gone.
    fn is_updated_in_place(&self, ino: Ino, step: usize) -> bool {
        let Life { changes, syncs, .. } = &self.lives.files[&ino];
        let Some(synced) = syncs.first() else { return false };
        changes.windows(2).any(|pair| {
            let is_rewrite = pair.iter().any(|change| change.empties());
            pair[1].step > step.max(*synced)
                && !is_rewrite
                && !pair[0].sets_length
                && pair[1].offset <= pair[0].offset
        })
    }
}

/// Whether two paths differ only in an extension.
fn are_related(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(Path::new);
    let [one_stem, other_stem] = [one, other].map(|path| path.with_extension(""));
    // Numbers distinguish the segments of a log.
    let is_numbered =
        |path: &Path| path.extension().is_some_and(|it| it.as_encoded_bytes().iter().all(u8::is_ascii_digit));
    one_stem == other || other_stem == one || (one_stem == other_stem && !is_numbered(one))
}
