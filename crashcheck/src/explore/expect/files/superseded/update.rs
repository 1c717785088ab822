//! Decides what kind of update each emptying or removal of a path is, from that update alone.
//!
//! Where the steps fit both an unsafe rewrite and something harmless, the update is [`Kind::Unclear`]. That neither accuses
//! the program nor lets it pass.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use super::begins_with;
use crate::explore::expect::files::lives::{Gap, Life, Lives};
use crate::explore::expect::files::{Bytes, Unjudged, bodies_at, bytes};
use crate::trace::crash_states::MicroTrace;
use crate::trace::recording::Recording;
use crashcheck_core::body::Body;
use crashcheck_core::trace::Ino;

/// How executables, object files and static libraries begin.
const COMPILED: [&[u8]; 2] = [b"\x7fELF", b"!<arch>\n"];
/// The endings of the files that git rewrites for each command, and does not need afterwards.
const GIT_SCRATCH: [&str; 3] = ["_EDITMSG", "FETCH_HEAD", "ORIG_HEAD"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// New data takes the place of the old, at this path or in a converted file.
    Rewrite,
    /// The data is dropped, or moves to another lasting name as a rotated log does.
    Removal,
    /// The path gets the data of another one after which it is named, and which then changes.
    Backup,
    Unclear(Unjudged),
}

#[derive(Debug)]
pub(super) struct Update {
    pub(super) kind: Kind,
    pub(super) old: Bytes,
    /// The step that has completed the old data, unless it is from before the run.
    pub(super) written: Option<usize>,
    /// The first crash point at which the path is known to have durable data, if it is by this update.
    pub(super) durable_since: Option<usize>,
    pub(super) conversions: Vec<Ino>,
}

/// Data that a lasting path has held.
struct Source<'a> {
    path: &'a str,
    /// The first step before which it was complete.
    written: usize,
    /// The last step that changes what the path holds.
    changed: Option<usize>,
}

pub(super) struct Updates<'a> {
    recording: &'a Recording,
    micro: &'a MicroTrace,
    pub(super) lives: &'a Lives,
    /// The contents of each file before the steps at which they are complete, unless it has no data then.
    forms: HashMap<Ino, BTreeMap<usize, Body>>,
    sources: HashMap<Bytes, Vec<Source<'a>>>,
}

impl<'a> Updates<'a> {
    pub(super) fn new(recording: &'a Recording, micro: &'a MicroTrace, lives: &'a Lives) -> Self {
        let ends = lives.files.iter().flat_map(|(ino, life)| {
            complete_before(life).chain([0, micro.steps.len()]).map(|step| (step, *ino))
        });
        let gaps = lives.gaps.values().flatten().map(|gap| (gap.step, gap.ino));
        let mut forms: HashMap<Ino, BTreeMap<usize, Body>> = HashMap::new();
        for ((step, ino), body) in bodies_at(micro, ends.chain(gaps)) {
            forms.entry(ino).or_default().extend((body.sum != 0).then_some((step, body)));
        }
        let mut sources: HashMap<Bytes, Vec<Source<'_>>> = HashMap::new();
        for path in lives.paths.keys() {
            let changed = lives.last_change(path);
            for holder in &lives.holders[path] {
                for (step, body) in &forms[&holder.ino] {
                    let written =
                        lives.files[&holder.ino].changes_before(*step).last().map_or(0, |it| it.step + 1);
                    sources.entry(bytes(Some(body))).or_default().push(Source { path, written, changed });
                }
            }
        }
        Self { recording, micro, lives, forms, sources }
    }

    pub(super) fn forms(&self, ino: Ino) -> impl Iterator<Item = &Body> {
        self.forms[&ino].values()
    }

    /// The complete data that the program has written to each file, with the last step that has completed it.
    pub(super) fn written(&self) -> HashMap<(Ino, Bytes), usize> {
        let mut all = HashMap::new();
        for (ino, forms) in &self.forms {
            for (step, body) in forms {
                all.extend(self.last_change(*ino, *step).map(|change| ((*ino, bytes(Some(body))), change)));
            }
        }
        all
    }

    fn last_change(&self, ino: Ino, before: usize) -> Option<usize> {
        self.lives.files[&ino].changes_before(before).last().map(|change| change.step)
    }

    /// The updates that take data from a path, in order.
    pub(super) fn of(&self, path: &str) -> Vec<Update> {
        self.lives.gaps[path].iter().filter_map(|gap| self.update(path, gap)).collect()
    }

    fn update(&self, path: &str, gap: &Gap) -> Option<Update> {
        let old = self.forms[&gap.ino].get(&gap.step)?;
        let has_data = self.lives.paths.get(path).is_some_and(|ino| self.final_body(*ino).is_some());
        let is_converted = !has_data || gap.moved_to.is_some();
        let conversions = if is_converted { self.conversions(gap, old) } else { Vec::new() };
        let kind = match &gap.moved_to {
            Some(to) if self.lives.paths.contains_key(to) => Kind::Removal,
            _ if has_data => self.refill(path, gap, old).unwrap_or(Kind::Rewrite),
            _ if conversions.is_empty() => Kind::Removal,
            _ => Kind::Rewrite,
        };
        let was_there =
            self.recording.trace.inos.get(path).is_some_and(|ino| self.forms[ino].contains_key(&0));
        let durable_since = if was_there { Some(0) } else { self.is_acknowledged(gap).then_some(gap.step) };
        let written = self.last_change(gap.ino, gap.step);
        Some(Update { kind, old: bytes(Some(old)), written, durable_since, conversions })
    }

    fn final_body(&self, ino: Ino) -> Option<&Body> {
        self.forms[&ino].get(&self.micro.steps.len())
    }

    /// Whether the last change before a gap was synced and then acknowledged.
    fn is_acknowledged(&self, gap: &Gap) -> bool {
        let life = &self.lives.files[&gap.ino];
        let changed = life.changes_before(gap.step).last();
        let synced = changed.and_then(|change| life.syncs.iter().find(|sync| **sync > change.step));
        synced.is_some_and(|sync| self.recording.acks_before(*sync) < self.recording.acks_before(gap.step))
    }

    /// The kind of an update after which the path gets data again.
    fn refill(&self, path: &str, gap: &Gap, old: &Body) -> Option<Kind> {
        let refill = self.lives.refill(path, gap)?;
        let (_, new) = self.forms[&refill.ino].range(refill.step + usize::from(refill.is_write)..).next()?;
        let sources = self.sources.get(&bytes(Some(new))).into_iter().flatten();
        let sources = Vec::from_iter(sources.filter(|it| it.path != path && it.written <= refill.step));
        let changes = |source: &Source<'_>| source.changed >= Some(refill.step);
        let is_compiled = |body: &Body| COMPILED.iter().any(|magic| body.bytes(0).starts_with(magic));
        let stays_empty = self.recording.acks_before(gap.step) < self.recording.acks_before(refill.step)
            || (refill.is_write && self.lives.files[&refill.ino].is_synced_in(gap.step..refill.step));
        // Either sign alone also fits a file that is overwritten from a draft, or that has the same bytes by chance.
        Some(if sources.iter().any(|source| changes(source) && is_named_after(path, source.path)) {
            Kind::Backup
        } else if sources.iter().any(|source| changes(source) || may_be_named_after(path, source.path)) {
            Kind::Unclear(Unjudged::Backup)
        } else if (is_compiled(old) && is_compiled(new)) || GIT_SCRATCH.iter().any(|end| path.ends_with(end))
        {
            Kind::Unclear(Unjudged::Output)
        } else if refill.is_write && (stays_empty || has_grown(&self.lives.files[&gap.ino], gap.step)) {
            Kind::Unclear(Unjudged::Log)
        } else {
            Kind::Rewrite
        })
    }

    /// The lasting new files that were written before a file lost its data, and begin with that data or have a related name.
    fn conversions(&self, gap: &Gap, old: &Body) -> Vec<Ino> {
        let name = &self.lives.names[&gap.ino];
        let departures = &self.lives.files[&gap.ino].departures;
        let end = departures.last().filter(|_| gap.moved_to.is_some()).unwrap_or(&gap.step);
        let is_conversion = |(new, ino): &(&String, &Ino)| {
            !self.lives.files[ino].changes_before(*end).is_empty()
                && *new != name
                && !self.recording.trace.inos.contains_key(*new)
                && self.final_body(**ino).is_some_and(|body| begins_with(body, old) || are_related(name, new))
        };
        self.lives.paths.iter().filter(is_conversion).map(|(_, ino)| *ino).collect()
    }
}

/// The steps that show that the program has finished writing a file.
fn complete_before(life: &Life) -> impl Iterator<Item = usize> {
    let emptied = life.changes.iter().filter(|change| change.empties()).map(|change| change.step);
    emptied.chain(life.syncs.iter().copied()).chain(life.arrivals.iter().map(|arrival| arrival.step))
}

/// Whether the program has added to durable data in a file since it was last empty, as it does to a log.
fn has_grown(life: &Life, step: usize) -> bool {
    let changes = life.changes_before(step);
    let emptied = changes.iter().rposition(|change| change.empties());
    match &changes[emptied.map_or(0, |at| at + 1)..] {
        [] => false,
        _ if emptied.is_none() && !life.is_new => true,
        [first, .., last] => life.is_synced_in(first.step..last.step),
        [_] => false,
    }
}

/// Whether a path extends another, as `conf.bak`, `conf~` and `old/conf` extend `conf`.
fn is_named_after(copy: &str, original: &str) -> bool {
    copy.starts_with(original) || copy.strip_suffix(original).is_some_and(|dir| dir.ends_with('/'))
}

/// Also allows `a.bak` for `a.json`. Those names do not show which of the files is the copy.
fn may_be_named_after(copy: &str, original: &str) -> bool {
    is_named_after(copy, original) || (are_related(copy, original) && !original.starts_with(copy))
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
