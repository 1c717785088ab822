//! Explores a recording: checks the final state and the negative controls, searches until the budget ends, and
//! classifies the failures.
//!
//! If the checker fails on the final state with nothing lost, the harness is broken and nothing else is tried. The
//! budget limits how far the search goes but not its order, so equal state budgets give equal states. The time budget
//! also covers classification and nested crashes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::campaign::controls;
use crate::console::count;
use crate::explain::classes;
use crate::explain::coverage::Coverage;
pub use crate::explain::summary::{Explored, Progress};
use crate::explore::expect::files::Files;
use crate::explore::expect::{Expect, sqlite};
pub use crate::explore::options::{Failure, GRACE, Options, Tally};
use crate::explore::rerun::Reruns;
use crate::explore::search::Space;
use crate::explore::worker::WorkerPool;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::file;
use crate::trace::recording::Recording;
use crashcheck_core::doubt::{Advance, Doubt};

mod artifacts;
mod budget;
mod diagnosis;
mod nested;
mod pruning;
mod scope;

use budget::Run;
pub use nested::descend;
use pruning::Pruning;
pub(crate) use scope::{Prune, Scope};

/// Explores a recording, and reports progress to `watch`. Call [`sandbox::enter`](crate::program::sandbox::enter)
/// first.
///
/// # Errors
/// If the recording cannot be used, or the checker cannot be run.
pub fn explore(
    options: &Options,
    stop: &AtomicBool,
    watch: &mut dyn FnMut(&Explored),
) -> anyhow::Result<Explored> {
    Ok(explore_within(options, &Scope::default(), stop, watch)?.0)
}

/// Explores one of many recordings, without negative controls.
pub(crate) fn explore_part(options: &Options, stop: &AtomicBool) -> anyhow::Result<Explored> {
    let scope = Scope { without_controls: true, ..Scope::default() };
    Ok(explore_within(options, &scope, stop, &mut |_| ())?.0)
}

/// Like [`explore`], and also returns what was covered.
pub(crate) fn explore_within(
    options: &Options,
    scope: &Scope,
    stop: &AtomicBool,
    watch: &mut dyn FnMut(&Explored),
) -> anyhow::Result<(Explored, Coverage)> {
    let begun = Instant::now();
    // Nested crashes get half of each budget.
    let parts = if options.nested > 0 { 2 } else { 1 };
    let (time, states) = (options.time.map(|time| time / parts), options.states);
    let own = Options { time, states: states.map(|most| most.div_ceil(parts.into())), ..options.clone() };
    let recording = file::read(&options.trace)?;
    let [cuts, first] = scope.cuts(&recording, options.from)?;
    scope.check_ignored(&recording, &options.checker)?;
    let rules = scope.rules();
    let mut workers = WorkerPool::start_with(&recording, options, &rules)?;
    let end = time.map(|time| begun + time + GRACE);
    workers.until(end);
    let micro = MicroTrace::of(&recording, options.profile, options.unit)
        .ignoring(&scope.ignored, &recording.trace)
        .tracking_files(options.checker.expect == Some(Expect::Files));
    let complete = Loss { cut: micro.steps.len(), ..Loss::default() };
    let (mut reruns, limit) = (Reruns::default(), Duration::from_millis(options.checker.limit_millis));
    let mut control = reruns.control(complete, limit, &mut |loss| workers.ask(loss))?;
    if scope.is_default_check && control == Some(Ok(())) && options.checker.then.is_none() {
        // The command may have to write outside the directory only while it has work to do.
        control = workers.ask(&Loss::default())?;
    }
    let mut coverage = Coverage {
        crash_points: cuts.clone().count(),
        crash_points_left_out: (options.from..=micro.steps.len()).filter(|cut| !cuts.contains(cut)).count(),
        ignored: scope.ignored.texts(),
        acknowledgements: recording.acks().count(),
        ..Coverage::default()
    };
    let wrong_path = sqlite::wrong_path(&options.checker, &recording);
    let idle = recording.idle().or(wrong_path.clone()).or_else(|| scope.idle(&recording));
    let most_free = most_free(&micro);
    let mut explored = Explored { recording, idle, most_free, ..Explored::default() };
    if !matches!(control, Some(Ok(()))) {
        explored.broken = control
            .and_then(Result::err)
            .map(|reason| wrong_path.iter().fold(reason, |reason, why| format!("{reason}; {why}")));
        explored.seconds = begun.elapsed().as_secs_f64();
        return Ok((explored, coverage));
    }
    if !scope.without_controls && explored.idle.is_none() {
        coverage.controls = controls::run(&explored.recording, options, Some(&scope.ignored), &mut workers)?;
        reruns.flakes.add(coverage.controls.flakes.clone());
        let unjudged = judged_files(&explored.recording, &micro, scope, options, &mut coverage);
        let objection = coverage.controls.objection.clone();
        explored.idle =
            objection.or_else(|| artifacts::shared_sync(&explored.recording, options)).or(unjudged);
        coverage.overridden = explored.idle.take_if(|_| scope.overrides_controls);
    }
    let kinds = classes::kinds(&explored.recording, &micro);
    let space = Space::within(&micro, &kinds, cuts, &first, options.reach);
    let has_oracle = options.checker.expect.as_ref().is_some_and(Expect::needs_history);
    let prunes = scope.prunes(&options.checker, workers.quickest);
    let pruning = prunes.then(|| Pruning::new(&explored.recording, &micro, has_oracle));
    let run = Run::new(&own, begun, workers, stop, watch, &mut explored, &space);
    let tally = run.pruned_by(pruning).run(reruns, &mut coverage)?;
    // If all states have the same files, a failure can only come from data that is elsewhere.
    if !(scope.without_controls || explored.recording.changes()) && explored.recording.before.is_empty() {
        explored.classes.clear();
        explored.failed = 0;
        explored.first_failure = None;
    }
    descend(options, &micro, &tally, &mut explored, begun, stop)?;
    classes::put_repetitions_last(&mut explored.classes);
    explored.interrupted = stop.load(Ordering::Relaxed);
    explored.seconds = begun.elapsed().as_secs_f64();
    Ok((explored, coverage))
}

/// Lists what the built-in check of files judges. Returns the objection to a pass, if nothing judges replaced data or an
/// acknowledged line.
fn judged_files(
    recording: &Recording,
    micro: &MicroTrace,
    scope: &Scope,
    options: &Options,
    coverage: &mut Coverage,
) -> Option<String> {
    let checker = &options.checker;
    let rules = scope.rules();
    checker.expect.as_ref().filter(|expect| **expect == Expect::Files)?;
    let files = Files::with_rules(recording, micro, &rules).judged(micro, &rules);
    coverage.judged_files = Some(files.judged.into_iter().collect());
    coverage.unjudged_files = files.unjudged.into_iter().collect();
    // A rerun may succeed without reading the files, unlike a command that the user has chosen as a check.
    let has_own_check = checker.then.is_some() || !(scope.is_default_check || checker.command.is_empty());
    if has_own_check {
        return None;
    }
    if let Some(path) = files.too_long.first() {
        return Some(format!(
            "{path} is too long to be searched for its acknowledged lines: start from a shorter file, or add --check COMMAND"
        ));
    }
    let (path, why) = files.at_risk.first_key_value()?;
    let others = match files.at_risk.len() - 1 {
        0 => String::new(),
        more => format!(", or in {}", count(more, "more file")),
    };
    Some(format!(
        "no rule judges the replaced data in {path}, which {why}{others}: add --check COMMAND, or --ignore PATTERN if \
         its loss is harmless"
    ))
}

/// The largest number of unsynced micro-operations at any crash point.
fn most_free(micro: &MicroTrace) -> usize {
    let mut doubt = Doubt::new(micro.tree.clone(), &micro.steps, &micro.split);
    let mut free = 0;
    let at_each = micro.steps.iter().map(|_| {
        let Advance { settled, added } = doubt.advance();
        free = if settled { doubt.pending.iter().filter(|p| !p.forced).count() } else { free + added };
        free
    });
    at_each.max().unwrap_or(0)
}
