//! The timeline of a finding: the steps before the crash, and whether each survived.

use std::collections::BTreeSet;

use crate::console::count;
use crate::explain::classes::cause::{Object, STORE, object, paths_after, synced};
use crate::explain::classes::{Fate, Line};
use crate::explain::symbols::Symbols;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::recording::{Recording, is_sync, parent};
use crashcheck_core::replay::{Paths, step_text};
use crashcheck_core::trace::Op;

/// How many lost steps, and how many surviving ones, are listed.
const MOST_LISTED: usize = 16;

/// Describes one crash state.
pub(super) struct Timeline<'s> {
    recording: &'s Recording,
    micro: &'s MicroTrace,
    state: &'s Loss,
    free: BTreeSet<u32>,
}

impl<'s> Timeline<'s> {
    pub(super) fn new(recording: &'s Recording, micro: &'s MicroTrace, state: &'s Loss) -> Self {
        let free = CrashPoint::at(micro, state.cut).free().into_iter().collect();
        Self { recording, micro, state, free }
    }

    /// The lost steps, and the later steps that survived.
    pub(super) fn losses(&self) -> (Vec<String>, Vec<String>) {
        let steps = |ops: Vec<u32>| ops.iter().map(|op| self.micro.op(*op).step).collect::<BTreeSet<usize>>();
        let lost = steps(self.state.lost.clone());
        let first = lost.first().copied().unwrap_or(self.state.cut);
        let is_kept = |op: &u32| self.state.lost.binary_search(op).is_err();
        let mut kept = steps(self.free.iter().copied().filter(is_kept).collect());
        kept.retain(|step| *step > first && !lost.contains(step));
        (self.describe(&lost), self.describe(&kept))
    }

    fn describe(&self, steps: &BTreeSet<usize>) -> Vec<String> {
        let all = phrases(self.recording, steps.iter().copied().take(MOST_LISTED));
        let texts = steps.iter().zip(all).map(|(step, words)| format!("step {step}: {words}"));
        let more = steps.len().saturating_sub(MOST_LISTED);
        texts.chain((more > 0).then(|| format!("and {}", count(more, "more step")))).collect()
    }

    /// The steps from just before the first loss to just after the crash.
    pub(super) fn timeline(&self, symbols: &Symbols<'_>) -> Vec<Line> {
        const BEFORE: usize = 3;
        const MOST: usize = 40;
        let state = self.state;
        let first = state.lost.first().map_or(state.cut.saturating_sub(1), |op| self.micro.op(*op).step);
        let from = first.saturating_sub(BEFORE).max(state.cut.saturating_sub(MOST));
        let from = from.min(first);
        let mut paths = paths_after(self.recording, from);
        let mut lines = Vec::new();
        for at in from..(state.cut + 1).min(self.micro.steps.len()) {
            let step = &self.recording.trace.steps[at];
            paths.pass(step);
            let fate = if at >= state.cut { Fate::After } else { self.fate(at) };
            let is_near = at < first + MOST / 2 || at + MOST / 2 > state.cut;
            if is_near || fate == Fate::Lost || fate == Fate::Partly {
                let task = self.recording.who(at);
                let call = self.recording.call(at).to_owned();
                let text = match &step.op {
                    Op::Mark(n) => self.recording.notes[*n as usize].text().to_owned(),
                    _ => step_text(step, &paths),
                };
                let about = about(&step.op, &paths);
                let (site, stack) = (symbols.place(at), symbols.stack(at));
                lines.push(Line { step: at, fate, about, call, task, text, site, stack });
            }
        }
        lines
    }

    fn fate(&self, at: usize) -> Fate {
        match &self.micro.steps[at].op {
            op if is_sync(op) => return Fate::Sync,
            Op::Mark(n) if self.recording.notes[*n as usize].ack().is_none() => return Fate::Begin,
            Op::Mark(_) => return Fate::Ack,
            _ => {}
        }
        let ops: Vec<u32> = self.micro.ops(at).collect();
        let lost = ops.iter().filter(|op| self.state.lost.binary_search(op).is_ok()).count();
        match lost {
            0 if ops.iter().all(|op| !self.free.contains(op)) => Fate::Durable,
            0 => Fate::Kept,
            _ if lost == ops.len() && self.state.torn.is_none_or(|torn| !ops.contains(&torn.op)) => {
                Fate::Lost
            }
            _ => Fate::Partly,
        }
    }
}

/// Describes steps, given in ascending order, with the file names of their time.
pub(super) fn phrases(recording: &Recording, steps: impl IntoIterator<Item = usize>) -> Vec<String> {
    let mut paths = recording.paths();
    let (trace, mut passed) = (&recording.trace.steps, 0);
    let texts = steps.into_iter().map(|at| {
        trace[passed..at].iter().for_each(|step| paths.pass(step));
        passed = at;
        phrase(recording, at, &paths)
    });
    texts.collect()
}

/// Describes a step as a noun phrase without an article.
fn phrase(recording: &Recording, at: usize, paths: &Paths) -> String {
    let step = &recording.trace.steps[at];
    match &step.op {
        Op::Mark(n) => format!("{} {}", recording.call(at), recording.notes[*n as usize].text()),
        Op::CreateDir { path } => format!("creation of the directory {path}"),
        Op::Link { path, ino } => format!("link {path} to {}", paths.of(*ino)),
        Op::SetLen { ino, len } => format!("resize of {} to {}", paths.of(*ino), count(len, "byte")),
        Op::Write { ino, offset, data } => {
            let how = if recording.call(at) == STORE { STORE } else { "write" };
            format!("{how} of {} to {} at offset {offset}", count(data.len(), "byte"), paths.of(*ino))
        }
        _ => {
            let text = step_text(step, paths);
            text.strip_prefix("the ").unwrap_or(&text).to_owned()
        }
    }
}

/// The file, or the directory whose names change.
fn about(op: &Op, paths: &Paths) -> String {
    let dir = match (op, object(op).or_else(|| synced(op))) {
        (_, Some(Object::File(ino))) => return paths.of(ino).to_owned(),
        (Op::Exchange { one, .. }, _) => parent(one).to_owned(),
        (_, Some(Object::Dirs(dirs))) => dirs[0].clone(),
        (Op::Mark(_), None) => return "said".to_owned(),
        (_, None) => return "files without a name".to_owned(),
    };
    if dir.is_empty() { "names in the directory".to_owned() } else { format!("names in {dir}/") }
}
