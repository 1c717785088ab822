//! The causes of failures, and which sync would have prevented a state. None of this runs the checker.
//!
//! A sync prevents a state if it covers a lost operation, returns before the crash, and precedes any failed sync of the
//! same object. A [`Cause`] refers to what steps do and not to their numbers, so its text is stable across recordings.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::explain::classes::names::NameNormalizer;
use crate::explain::classes::{ONLY_TORN, normalised};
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
    /// The first step that changes its object.
    object: usize,
    pub(super) action: ActionId,
}

/// What a step does, with each file named by its role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Action {
    call: String,
    paths: Vec<String>,
    /// The directories whose entries it changes. There are none if it changes a file.
    dirs: Vec<String>,
}

/// The first step with an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ActionId(usize);

/// Why states fail. It identifies their class. An action is `None` for a step that changes nothing, such as an acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// No sync follows the action in time.
    Unsynced(ActionId),
    /// The action is not atomic.
    Partial(Option<ActionId>),
    /// The checker fails from the first action until the second.
    Between(Option<ActionId>, Option<ActionId>),
    /// The checker fails from the start until the action.
    Until(Option<ActionId>),
    /// Another cause, which shows only with a torn sector.
    Torn(Box<Cause>),
    Unknown,
}

/// What the classes have in common that are one fault of the program in different files.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Fault {
    needs_sync: bool,
    /// The call and the call site of the step that the fix is about.
    call: String,
    site: u32,
    /// The role of the file that this step writes: the calls that change or sync it, and whether it moves afterwards.
    calls: BTreeSet<String>,
    is_renamed: bool,
}

/// The lost operations of a state that share an object and an action.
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
    recording: &'s Recording,
    micro: &'s MicroTrace,
    changes: Vec<Option<Change>>,
    objects: HashMap<usize, Object>,
    actions: BTreeMap<ActionId, Action>,
    /// The step and the object of each failed sync.
    failed: Vec<(usize, Object)>,
}

impl<'s> Causes<'s> {
    pub(super) fn new(recording: &'s Recording, micro: &'s MicroTrace) -> Self {
        let alike = NameNormalizer::new(&recording.trace);
        let mut paths = recording.paths();
        let mut objects = BTreeMap::new();
        let mut actions = BTreeMap::new();
        let mut changes = Vec::new();
        for (at, step) in micro.steps.iter().enumerate() {
            paths.pass(step);
            changes.push(object(&step.op).map(|object| {
                let action = Action::new(&object, &step.op, recording.call(at), &paths, &alike);
                let action = *actions.entry(action).or_insert(ActionId(at));
                Change { object: *objects.entry(object).or_insert(at), action }
            }));
        }
        let failed = micro.steps.iter().enumerate().filter(|(_, step)| step.failed);
        let failed = failed.filter_map(|(at, step)| Some((at, synced(&step.op)?))).collect();
        let objects = objects.into_iter().map(|(object, first)| (first, object)).collect();
        let actions = actions.into_iter().map(|(action, id)| (id, action)).collect();
        Self { recording, micro, changes, objects, actions, failed }
    }

    /// A cause as reports and baselines name it.
    pub(super) fn text(&self, cause: &Cause) -> String {
        let action = |id: &ActionId| &self.actions[id];
        let words = |id: &Option<ActionId>| {
            id.as_ref().map_or("what the program says".to_owned(), |id| action(id).text())
        };
        match cause {
            // Stores are only seen at writeback, so it is meaningless to name a particular one.
            Cause::Unsynced(id) if action(id).call == STORE => action(id).sync(),
            Cause::Unsynced(id) => format!("{} after {}", action(id).sync(), action(id).text()),
            Cause::Partial(Some(id)) if action(id).dirs.is_empty() => {
                format!("{} in place", action(id).text())
            }
            Cause::Partial(Some(id)) => format!("{} in part", action(id).text()),
            Cause::Partial(None) => "a part of a step".to_owned(),
            Cause::Between(first, second) => format!("{} before {}", words(first), words(second)),
            Cause::Until(id) => format!("what was there before {}", words(id)),
            Cause::Torn(cause) => format!("{}, {ONLY_TORN}", self.text(cause)),
            Cause::Unknown => "unknown cause".to_owned(),
        }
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
            if step < end && met.insert((change.object, change.action)) {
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
        self.changes[step].map_or(step, |change| change.object)
    }

    fn action(&self, step: usize) -> Option<ActionId> {
        self.changes[step].map(|change| change.action)
    }

    /// The cause when a sync is missing after a step.
    pub(super) fn after(&self, step: usize) -> Cause {
        self.action(step).map_or(Cause::Unknown, Cause::Unsynced)
    }

    /// The step before which `object` must be synced to protect `step`.
    fn end(&self, object: usize, step: usize, cut: usize) -> usize {
        let is_of = |of: &Object| covers(of, &self.objects[&object]);
        let failed = self.failed.iter().find(|(at, of)| *at > step && *at < cut && is_of(of));
        failed.map_or(cut.saturating_sub(1), |(at, _)| *at)
    }

    /// Whether syncing the object of step `after`, right after it, prevents any of these losses.
    pub(super) fn saves(&self, after: usize, all: &[Lost]) -> bool {
        let Some(change) = self.changes[after] else { return false };
        let saves = |lost: &Lost| {
            lost.first <= after
                && after < lost.end
                && covers(&self.objects[&change.object], &self.objects[&lost.change.object])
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
        self.changes[step].map(|change| &self.objects[&change.object])
    }

    /// Whether a step makes or empties the file that another writes.
    pub(super) fn begins(&self, step: usize, other: usize) -> bool {
        let Some(Object::File(written)) = self.object(other) else { return false };
        matches!(&self.micro.steps[step].op, Op::Create { ino, .. } | Op::SetLen { ino, .. } if ino == written)
    }

    /// The sync of what a step changes, in words.
    pub(super) fn sync(&self, step: usize) -> String {
        match self.object(step) {
            Some(Object::File(ino)) => {
                file_sync(self.recording.call(step), paths_after(self.recording, step + 1).of(*ino))
            }
            Some(Object::Dirs(dirs)) => dirs_sync(dirs),
            None => String::new(),
        }
    }

    /// The cause when a step is only partly applied. One step may hold several stores, which a sync can separate.
    pub(super) fn part(&self, step: usize) -> Cause {
        if self.recording.call(step) == STORE { self.after(step) } else { Cause::Partial(self.action(step)) }
    }

    /// The cause when an update from `begin` to `end` is not atomic.
    pub(super) fn between(&self, (begin, end): (Option<usize>, usize)) -> Cause {
        let is_file = matches!(self.object(end), Some(Object::File(_)));
        match begin {
            _ if self.recording.call(end) == STORE => self.part(end),
            Some(begin) if self.begins(begin, end) || (is_file && self.object(begin) == self.object(end)) => {
                self.part(end)
            }
            Some(begin) => Cause::Between(self.action(begin), self.action(end)),
            None => Cause::Until(self.action(end)),
        }
    }
}

impl Action {
    fn new(object: &Object, op: &Op, call: &str, paths: &Paths, alike: &NameNormalizer) -> Self {
        let name = |path: &str| normalised(&alike.path(path));
        let (paths, dirs) = match object {
            Object::File(ino) => (vec![name(paths.of(*ino))], Vec::new()),
            Object::Dirs(dirs) => {
                (names(op).into_iter().map(name).collect(), dirs.iter().map(|dir| name(dir)).collect())
            }
        };
        Self { call: normalised(call), paths, dirs }
    }

    fn text(&self) -> String {
        format!("{} of {}", self.call, self.paths.join(" to "))
    }

    fn sync(&self) -> String {
        if self.dirs.is_empty() { file_sync(&self.call, &self.paths[0]) } else { dirs_sync(&self.dirs) }
    }
}

impl Fault {
    /// The fault whose fix is about a step. Returns `None` if the step has no call site.
    pub(super) fn at(recording: &Recording, step: usize, needs_sync: bool) -> Option<Self> {
        let site = Some(recording.metas.get(step)?.site).filter(|site| *site != 0)?;
        let steps = &recording.trace.steps;
        let mut fault = Self {
            needs_sync,
            call: recording.call(step).to_owned(),
            site,
            calls: BTreeSet::new(),
            is_renamed: false,
        };
        if let Some(file @ Object::File(ino)) = &object(&steps[step].op) {
            let is_own =
                |at: &usize| object(&steps[*at].op).or_else(|| synced(&steps[*at].op)).as_ref() == Some(file);
            fault.calls = (0..steps.len()).filter(is_own).map(|at| recording.call(at).to_owned()).collect();
            fault.is_renamed =
                paths_after(recording, step).of(*ino) != paths_after(recording, steps.len()).of(*ino);
        }
        Some(fault)
    }
}

/// The paths of the files after the first `steps`.
pub(super) fn paths_after(recording: &Recording, steps: usize) -> Paths {
    let mut paths = recording.paths();
    recording.trace.steps[..steps].iter().for_each(|step| paths.pass(step));
    paths
}

/// A number for each step, equal for steps that make the same kind of change from the same call site.
#[must_use]
pub fn kinds(recording: &Recording, micro: &MicroTrace) -> Vec<u32> {
    let causes = Causes::new(recording, micro);
    let mut numbers = BTreeMap::new();
    let kinds = causes.changes.iter().enumerate().map(|(step, change)| {
        let what = change.map(|change| change.action).ok_or_else(|| recording.call(step));
        let next = u32::try_from(numbers.len()).expect("fewer than 2^32 steps");
        *numbers.entry((what, micro.sites.get(step))).or_insert(next)
    });
    kinds.collect()
}

fn covers(sync: &Object, of: &Object) -> bool {
    match (sync, of) {
        (Object::Dirs(synced), Object::Dirs(dirs)) => dirs.iter().all(|dir| synced.contains(dir)),
        _ => sync == of,
    }
}

pub(super) fn synced(op: &Op) -> Option<Object> {
    match op {
        Op::SyncAll { ino } | Op::SyncData { ino } | Op::SyncRange { ino, .. } => Some(Object::File(*ino)),
        Op::SyncDir { path } => Some(Object::Dirs(vec![path.clone()])),
        _ => None,
    }
}

/// What an operation changes.
pub(super) fn object(op: &Op) -> Option<Object> {
    if let Op::Write { ino, .. } | Op::SetLen { ino, .. } | Op::Zero { ino, .. } = op {
        return Some(Object::File(*ino));
    }
    // The directory of the new name comes first.
    let mut dirs: Vec<String> = names(op).into_iter().rev().map(|name| parent(name).to_owned()).collect();
    dirs.dedup();
    (!dirs.is_empty()).then_some(Object::Dirs(dirs))
}

fn file_sync(call: &str, path: &str) -> String {
    format!("{} of {path}", if call == STORE { "msync" } else { "fsync" })
}

fn dirs_sync(dirs: &[String]) -> String {
    let each =
        dirs.iter().map(|dir| format!("of the directory {}", if dir.is_empty() { "itself" } else { dir }));
    format!("fsync {}", Vec::from_iter(each).join(" and "))
}
