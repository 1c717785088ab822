//! Decides which files a program supersedes, and which files take over their data.

use std::collections::BTreeSet;
use std::path::Path;

use super::{Versions, begins_with};
use crate::explore::expect::files::lives::{Change, Life, Lives};
use crate::explore::expect::files::{bodies_at, bytes};
use crate::trace::crash_states::MicroTrace;
use crate::trace::recording::Recording;
use crashcheck_core::body::Body;
use crashcheck_core::trace::Ino;

pub(super) struct HeirSearch<'a> {
    pub(super) recording: &'a Recording,
    pub(super) micro: &'a MicroTrace,
    pub(super) lives: &'a Lives,
}

impl HeirSearch<'_> {
    fn final_body(&self, ino: Ino) -> Option<&Body> {
        self.micro.split.last.bodies.get(&ino).filter(|body| body.sum != 0)
    }

    /// The files that take over from an initial one. There are none if the rule does not apply to it.
    pub(super) fn heirs(&self, path: &str, life: &Life, old: &Body) -> BTreeSet<Ino> {
        let end = match life.changes.first() {
            Some(first) => first.empties().then_some(first.step),
            None => life.departures.first().copied().or_else(|| self.replaced_too_early(path)),
        };
        let Some(end) = end else { return BTreeSet::new() };
        let heirs = match self.lives.paths.get(path) {
            Some(last) if self.final_body(*last).is_none() => self.conversions(path, old, end),
            Some(last) if self.is_checkpointed(*last, end, old) || self.is_backup(path, *last) => {
                BTreeSet::new()
            }
            Some(_) => self.lives.holders[path].iter().copied().collect(),
            None => self.conversions(path, old, end),
        };
        if heirs.iter().any(|ino| self.is_updated_in_place(*ino, end)) { BTreeSet::new() } else { heirs }
    }

    /// The step that renames a file over a path before it has any data, as when a buffer has not been flushed.
    fn replaced_too_early(&self, path: &str) -> Option<usize> {
        let new = &self.lives.files[self.lives.holders[path].get(1)?];
        let renamed = new.arrivals.first()?.step;
        let written = new.changes.iter().find(|change| !change.empties())?.step;
        let is_one_update = self.recording.acks_before(renamed) == self.recording.acks_before(written);
        (new.is_new && renamed < written && is_one_update).then_some(renamed)
    }

    /// The versions that were synced and acknowledged, and then rewritten or converted.
    pub(super) fn acknowledged_versions(&self) -> impl Iterator<Item = Versions> {
        let ends = Vec::from_iter(
            self.lives.files.iter().filter_map(|(ino, life)| Some((self.acknowledged_until(life)?, *ino))),
        );
        bodies_at(self.micro, ends.into_iter()).into_iter().filter_map(|((end, ino), old)| {
            let path = self.lives.names.get(&ino)?;
            let heirs = if self.lives.paths.get(path) != Some(&ino) {
                self.conversions(path, &old, end)
            } else {
                BTreeSet::from_iter(
                    (self.is_rewritten_at(ino, end) && !self.is_checkpointed(ino, end, &old)).then_some(ino),
                )
            };
            let applies = old.sum != 0
                && !heirs.is_empty()
                && !heirs.iter().any(|ino| self.is_updated_in_place(*ino, end));
            applies.then(|| Versions { path: path.clone(), since: end, heirs, bodies: vec![old] })
        })
    }

    /// The first step that empties or removes a file after its last change was synced and acknowledged.
    fn acknowledged_until(&self, life: &Life) -> Option<usize> {
        let emptied = life.changes.iter().filter(|change| change.empties()).map(|change| change.step);
        emptied.chain(life.departures.last().copied()).find(|end| {
            let changed = life.changes[..life.changes.partition_point(|change| change.step < *end)].last();
            let synced = changed
                .and_then(|change| life.syncs.get(life.syncs.partition_point(|sync| *sync < change.step)));
            synced.is_some_and(|sync| self.recording.acks_before(*sync) < self.recording.acks_before(*end))
        })
    }

    /// Whether a step empties a file in order to fill it again. An acknowledgement in between makes that two updates.
    fn is_rewritten_at(&self, ino: Ino, step: usize) -> bool {
        let acks = |change: &Change| self.recording.acks_before(change.step);
        let mut pairs = self.lives.files[&ino].changes.windows(2);
        self.final_body(ino).is_some()
            && pairs.any(|pair| pair[0].step == step && acks(&pair[0]) == acks(&pair[1]))
    }

    /// Whether a file gets the old data of another, which the program changes and whose name it extends.
    fn is_backup(&self, path: &str, ino: Ino) -> bool {
        let copy = bytes(self.final_body(ino));
        self.recording.trace.inos.iter().any(|(original, old)| {
            (path.starts_with(original) || are_related(path, original))
                && bytes(self.micro.tree.bodies.get(old)) == copy
                && self.lives.paths.get(original).is_some_and(|new| bytes(self.final_body(*new)) != copy)
        })
    }

    /// The lasting new files that were written before a removal, and begin with the same data or have a related name.
    fn conversions(&self, path: &str, old: &Body, removal: usize) -> BTreeSet<Ino> {
        let is_conversion = |(new, ino): &(&String, &Ino)| {
            self.lives.files[ino].changes.first().is_some_and(|change| change.step < removal)
                && *new != path
                && !self.recording.trace.inos.contains_key(*new)
                && self.final_body(**ino).is_some_and(|body| begins_with(body, old) || are_related(path, new))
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
