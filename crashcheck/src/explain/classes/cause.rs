//! Determines which sync would have prevented a state, without running the checker.
//!
//! A sync prevents a state if it covers a lost operation, returns before the crash, and precedes any failed sync of the
//! same object. A cause is named after the object to sync and the operation on it, so its name is stable across
//! recordings.

use std::collections::{BTreeMap, BTreeSet};

use crate::explain::classes::names::NameNormalizer;
use crate::explain::classes::normalised;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::recording::{Recording, names, parent};
use crashcheck_core::replay::Paths;
use crashcheck_core::trace::{Ino, Op};

/// The call name recorded for stores into a mapping.
pub(super) const STORE: &str = "store";

/// Something that can be synced.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Object {
    /// A file.
    File(Ino),
    /// The directories whose names one operation changes.
    Dirs(Vec<String>),
}

/// A change that a sync can make durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// An index into [`Causes::objects`].
    object: usize,
    /// An index into [`Causes::names`].
    pub(super) cause: usize,
}

/// Normalized descriptions of a step and of the sync that is missing if it is lost.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StepDescription {
    deed: String,
    sync: String,
}

/// The lost operations of a state that share an object and a cause.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lost {
    pub(super) change: Change,
    /// The first step that is lost.
    pub(super) first: usize,
    /// The step before which the sync has to be called.
    end: usize,
}

/// The causes that a recording can have.
#[derive(Debug)]
pub(super) struct Causes<'s> {
    micro: &'s MicroTrace,
    changes: Vec<Option<Change>>,
    objects: Vec<Object>,
    /// For each object, the first step that changes it.
    firsts: Vec<usize>,
    /// What a step does, and the name of the cause if that is lost.
    names: Vec<StepDescription>,
    /// The step and the object of each failed sync.
    failed: Vec<(usize, Object)>,
}

impl<'s> Causes<'s> {
    pub(super) fn new(recording: &Recording, micro: &'s MicroTrace) -> Self {
        let alike = NameNormalizer::new(&recording.trace);
        let mut paths = recording.paths();
        let (mut objects, mut names) = (BTreeMap::new(), BTreeMap::new());
        let (mut changes, mut firsts) = (Vec::new(), Vec::new());
        for (at, step) in micro.steps.iter().enumerate() {
            paths.pass(step);
            let change = object(&step.op).map(|object| {
                let name = name(&object, &step.op, recording.call(at), &paths, &alike);
                let (next_object, next_name) = (objects.len(), names.len());
                let object = *objects.entry(object).or_insert(next_object);
                firsts.extend((object == next_object).then_some(at));
                Change { object, cause: *names.entry(name).or_insert(next_name) }
            });
            changes.push(change);
        }
        let failed = micro.steps.iter().enumerate().filter(|(_, step)| step.failed);
        let failed = failed.filter_map(|(at, step)| Some((at, synced(&step.op)?))).collect();
        Self { micro, changes, objects: in_order(objects), firsts, names: in_order(names), failed }
    }

    /// The name of a cause.
    pub(super) fn name(&self, cause: usize) -> &str {
        &self.names[cause].sync
    }

    /// The losses of a state that a sync would have prevented.
    pub(super) fn lost(&self, loss: &Loss) -> Vec<Lost> {
        let mut all: Vec<Lost> = Vec::new();
        let (mut last, mut met) = (None, BTreeSet::new());
        for op in &loss.lost {
            let step = self.micro.op(*op).step;
            if last.replace(step) == Some(step) {
                continue;
            }
            let Some(change) = self.changes[step] else { continue };
            let end = self.end(change.object, step, loss.cut);
            if step < end && met.insert((change.object, change.cause)) {
                all.push(Lost { change, first: step, end });
            }
        }
        all
    }

    /// The steps of which a state loses some parts and keeps others.
    pub(super) fn partial(&self, loss: &Loss) -> BTreeSet<usize> {
        let step = |op: u32| self.micro.op(op).step;
        let steps = loss.lost.chunk_by(|one, next| step(*one) == step(*next));
        let partial = steps.filter(|ops| ops.len() < self.micro.ops(step(ops[0])).len());
        partial.map(|ops| ops[0]).chain(loss.torn.map(|torn| torn.op)).map(step).collect()
    }

    /// The first step that changes the same object as this one.
    pub(super) fn first_change(&self, step: usize) -> usize {
        self.changes[step].map_or(step, |change| self.firsts[change.object])
    }

    /// The name of the cause when a sync is missing after a step.
    pub(super) fn after(&self, step: usize) -> &str {
        self.changes[step].map_or("", |change| self.name(change.cause))
    }

    /// The step before which `object` must be synced to protect `step`.
    fn end(&self, object: usize, step: usize, cut: usize) -> usize {
        let is_of = |of: &Object| covers(of, &self.objects[object]);
        let failed = self.failed.iter().find(|(at, of)| *at > step && *at < cut && is_of(of));
        failed.map_or(cut.saturating_sub(1), |(at, _)| *at)
    }

    /// Whether syncing the object of step `after`, right after it, prevents any of these losses.
    pub(super) fn saves(&self, after: usize, all: &[Lost]) -> bool {
        let Some(change) = self.changes[after] else { return false };
        let saves = |lost: &Lost| {
            lost.first <= after
                && after < lost.end
                && covers(&self.objects[change.object], &self.objects[lost.change.object])
        };
        all.iter().any(saves)
    }

    /// The last step of the same kind as the first lost one after which a sync still prevents the loss.
    pub(super) fn latest(&self, lost: &Lost) -> usize {
        let mut steps = (lost.first..lost.end).rev();
        steps.find(|step| self.changes[*step] == Some(lost.change)).expect("the first lost step matches")
    }

    /// What a step changes.
    pub(super) fn object(&self, step: usize) -> Option<&Object> {
        self.changes[step].map(|change| &self.objects[change.object])
    }

    /// Whether a step makes or empties the file that another writes.
    pub(super) fn begins(&self, step: usize, other: usize) -> bool {
        let Some(Object::File(written)) = self.object(other) else { return false };
        matches!(&self.micro.steps[step].op, Op::Create { ino, .. } | Op::SetLen { ino, .. } if ino == written)
    }

    fn is_same_file(&self, step: usize, other: usize) -> bool {
        self.object(step) == self.object(other) && matches!(self.object(step), Some(Object::File(_)))
    }

    /// The sync of what a step changes, in words.
    pub(super) fn sync(&self, step: usize, recording: &Recording) -> String {
        let (mut paths, call) = (recording.paths(), recording.call(step));
        recording.trace.steps[..=step].iter().for_each(|step| paths.pass(step));
        self.object(step).map_or(String::new(), |object| {
            sync_text(object, call, &|object| match object {
                Object::File(ino) => vec![paths.of(*ino).to_owned()],
                Object::Dirs(dirs) => dirs.clone(),
            })
        })
    }

    /// The name of the cause when a step is only partly applied.
    pub(super) fn part(&self, step: usize) -> String {
        match self.changes[step].map(|change| (&self.names[change.cause], &self.objects[change.object])) {
            Some((name, _)) if name.deed.starts_with(STORE) => name.sync.clone(),
            Some((name, Object::File(_))) => format!("{} in place", name.deed),
            Some((name, Object::Dirs(_))) => format!("{} in part", name.deed),
            None => "a part of a step".to_owned(),
        }
    }

    /// The name of the cause when an update from `begin` to `end` is not atomic.
    pub(super) fn between(&self, (begin, end): (Option<usize>, usize)) -> String {
        let deed =
            |step: usize| self.changes[step].map_or("what the program says", |of| &self.names[of.cause].deed);
        match begin {
            _ if deed(end).starts_with(STORE) => self.part(end),
            Some(begin) if self.begins(begin, end) || self.is_same_file(begin, end) => self.part(end),
            Some(begin) => format!("{} before {}", deed(begin), deed(end)),
            None => format!("what was there before {}", deed(end)),
        }
    }
}

/// A number for each step, equal for steps that make the same kind of change from the same call site.
#[must_use]
pub fn kinds(recording: &Recording, micro: &MicroTrace) -> Vec<u32> {
    let causes = Causes::new(recording, micro);
    let mut numbers = BTreeMap::new();
    let kinds = causes.changes.iter().enumerate().map(|(step, change)| {
        let what = change.map(|change| change.cause).ok_or_else(|| recording.call(step));
        let next = u32::try_from(numbers.len()).expect("fewer than 2^32 steps");
        *numbers.entry((what, micro.sites.get(step))).or_insert(next)
    });
    kinds.collect()
}

fn in_order<T: Ord>(numbered: BTreeMap<T, usize>) -> Vec<T> {
    let mut all: Vec<(usize, T)> = numbered.into_iter().map(|(thing, number)| (number, thing)).collect();
    all.sort_by_key(|(number, _)| *number);
    all.into_iter().map(|(_, thing)| thing).collect()
}

fn covers(sync: &Object, of: &Object) -> bool {
    match (sync, of) {
        (Object::Dirs(synced), Object::Dirs(dirs)) => dirs.iter().all(|dir| synced.contains(dir)),
        _ => sync == of,
    }
}

fn synced(op: &Op) -> Option<Object> {
    match op {
        Op::SyncAll { ino } | Op::SyncData { ino } | Op::SyncRange { ino, .. } => Some(Object::File(*ino)),
        Op::SyncDir { path } => Some(Object::Dirs(vec![path.clone()])),
        _ => None,
    }
}

/// What an operation changes.
fn object(op: &Op) -> Option<Object> {
    if let Op::Write { ino, .. } | Op::SetLen { ino, .. } | Op::Zero { ino, .. } = op {
        return Some(Object::File(*ino));
    }
    // The directory of the new name comes first.
    let mut dirs: Vec<String> = names(op).into_iter().rev().map(|name| parent(name).to_owned()).collect();
    dirs.dedup();
    (!dirs.is_empty()).then_some(Object::Dirs(dirs))
}

/// Describes the sync of an object. `named` gives the object's paths.
pub(super) fn sync_text(object: &Object, call: &str, named: &dyn Fn(&Object) -> Vec<String>) -> String {
    let names = named(object).into_iter().map(|name| match (object, name.is_empty()) {
        (Object::File(_), _) => name,
        (Object::Dirs(_), true) => "the directory itself".to_owned(),
        (Object::Dirs(_), false) => format!("the directory {name}"),
    });
    let sync = if call == STORE { "msync" } else { "fsync" };
    format!("{sync} of {}", names.collect::<Vec<_>>().join(" and of "))
}

/// What a step does, and the sync that saves it.
fn name(object: &Object, op: &Op, call: &str, paths: &Paths, alike: &NameNormalizer) -> StepDescription {
    let named = |object: &Object| match object {
        Object::File(ino) => vec![alike.path(paths.of(*ino))],
        Object::Dirs(dirs) => dirs.iter().map(|dir| alike.path(dir)).collect(),
    };
    let mut names: Vec<String> = names(op).into_iter().map(|name| alike.path(name)).collect();
    if names.is_empty() {
        names = named(object);
    }
    let (deed, sync) = (format!("{call} of {}", names.join(" to ")), sync_text(object, call, &named));
    // Stores are only seen at writeback, so it is meaningless to name a particular one.
    let sync = if call == STORE { sync } else { format!("{sync} after {deed}") };
    StepDescription { deed: normalised(&deed), sync: normalised(&sync) }
}
