//! Mutation testing: removes each sync in turn, and checks whether the checker notices.
//!
//! Only states that the removal makes possible are tried, until one fails or the budget for that sync is spent. A
//! failure counts only if the state passes once the sync has done its work.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::bail;
use serde::Serialize;

use crate::campaign::explore::Options;
use crate::console::Missing;
use crate::explain::classes::{kinds, words};
use crate::explore::expect::Expect;
use crate::explore::rerun::{Rerun, Reruns};
use crate::explore::search::{Search, Space, Stage};
use crate::explore::worker::WorkerPool;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crate::trace::file;
use crate::trace::recording::is_sync;
use crashcheck_core::trace::Trace;

/// The stages to search: first losing everything unsynced, then the finer ones.
const STAGES: [&[Stage]; 2] =
    [&[Stage::Unsynced], &[Stage::Operation, Stage::File, Stage::Part, Stage::Unit, Stage::Kept]];

/// The result of removing one sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Dropped {
    /// Its step.
    pub step: usize,
    /// A description of the sync.
    pub sync: String,
    /// What failed without it, if something did.
    pub symptom: Option<String>,
    /// The ID of the failing state, in the recording without the sync.
    pub state: Option<String>,
    /// How many states were tried.
    pub states: u64,
    /// Whether the budget ended during the first stage, in which case the absence of failures means nothing.
    pub cut_short: bool,
    /// The message of a failure that did not repeat, and so does not count as a detection.
    pub flaky: Option<String>,
}

/// Drops each sync of a recording in turn; at most `budget` states are tried for each.
///
/// # Errors
/// If the recording cannot be used, or the checker cannot be run or fails with nothing lost, or if failures
/// that do not need a removal hide its effect.
pub fn mutate(
    options: &Options,
    budget: u64,
    stop: &AtomicBool,
    each: &mut dyn FnMut(&Dropped),
) -> anyhow::Result<Vec<Dropped>> {
    let recording = &file::read(&options.trace)?;
    let mut workers = WorkerPool::start(options)?;
    let whole = micro(&recording.trace, options);
    let (mut reruns, limit) = (Reruns::default(), Duration::from_millis(options.checker.limit_millis));
    let complete = Loss { cut: whole.steps.len(), ..Loss::default() };
    if let Some(Err(reason)) = reruns.control(complete, limit, &mut |loss| workers.ask(loss))? {
        bail!("the checker fails on the complete state: {reason}; make it pass there first");
    }
    let kinds = kinds(recording, &whole);
    let mut paths = recording.paths();
    let mut all = Vec::new();
    for (step, done) in recording.trace.steps.iter().enumerate() {
        paths.pass(done);
        if !is_sync(&done.op) || done.failed || stop.load(Ordering::Relaxed) {
            continue;
        }
        let without = micro(&recording.trace.without_sync(step), options);
        let mut dropped =
            Dropped { step, sync: words(recording, &done.op, step, &paths), ..Dropped::default() };
        workers.drop_sync(Some(step));
        let space = Space::new(&without, &kinds, step + 1, options.reach);
        let search = Search::new(&space);
        find_failure(&mut dropped, search, CrashPoint::new(&whole), (&mut workers, &mut reruns), budget)?;
        dropped.flaky = reruns.flakes.first.take();
        each(&dropped);
        all.push(dropped);
    }
    Ok(all)
}

fn micro(trace: &Trace, options: &Options) -> MicroTrace {
    MicroTrace::new(trace, options.profile, options.unit)
        .tracking_files(options.checker.expect == Some(Expect::Files))
}

/// Looks for a failing state that `whole`, the trace with the sync, does not allow.
fn find_failure(
    dropped: &mut Dropped,
    mut search: Search<'_>,
    mut whole: CrashPoint<'_>,
    (workers, reruns): (&mut WorkerPool, &mut Reruns),
    budget: u64,
) -> anyhow::Result<()> {
    let mut failure = |loss: &Loss| -> anyhow::Result<_> {
        let Some(Err(reason)) = workers.ask(loss)? else { return Ok(None) };
        let repeats = reruns.settle(loss, &reason, &mut |loss| workers.ask(loss))? == Rerun::Repeats;
        Ok(repeats.then_some(reason))
    };
    let mut unrelated = None;
    'search: for stages in STAGES {
        search.add(stages);
        for loss in search.by_ref().flatten().filter(|met| met.is_new).map(|met| met.loss) {
            whole.go(loss.cut);
            if whole.allows(&loss) {
                continue;
            }
            if dropped.states >= budget {
                dropped.cut_short = stages == STAGES[0];
                break 'search;
            }
            dropped.states += 1;
            let Some(reason) = failure(&loss)? else { continue };
            let (mut with_sync, free) = (loss.clone(), whole.free());
            with_sync.lost.retain(|op| free.binary_search(op).is_ok());
            let Some(other) = failure(&with_sync)? else {
                (dropped.symptom, dropped.state) = (Some(reason), Some(loss.to_string()));
                return Ok(());
            };
            unrelated.get_or_insert(other);
        }
    }
    let Some(reason) = unrelated else { return Ok(()) };
    bail!(Missing(format!(
        "a state fails even with all syncs ({reason}), which hides the effect of removing step {}: first fix what \
         `crashcheck explore` finds",
        dropped.step
    )))
}
