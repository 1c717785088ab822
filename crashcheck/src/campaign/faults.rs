//! Fault injection: runs a program repeatedly, failing one system call each time.
//!
//! Each run gets an in-memory copy of the directory, under the FUSE recorder, which returns the error instead of
//! performing the call. Data covered by a failed sync never becomes durable, so such a run has crash states that others
//! lack. If there is a checker, they are explored.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Serialize;

use crate::campaign::{controls, explore};
use crate::console::Missing;
use crate::explain::classes::Class;
use crate::explain::coverage::Controls;
use crate::explain::report::{self, Verdict};
use crate::explore::checker::CheckerOptions;
use crate::explore::expect::sqlite;
use crate::explore::rerun::Reruns;
use crate::explore::worker::WorkerPool;
use crate::record::fuse::Fault;
use crate::record::session::{self, End, Recorded, read_start};
use crate::sandbox::privileges::Rights;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::{file, location};
use crashcheck_console::names;
use crashcheck_core::profile::{Profile, Unit};

/// What is run, and what fails.
#[derive(Clone, Debug)]
pub struct Options {
    /// How the program is recorded; its fault is set for each run.
    pub record: session::Options,
    /// The call that fails.
    pub call: String,
    /// The error's number, or 0 for a write that is cut short.
    pub errno: i32,
    /// Which of the calls, from 1; `None` is each in turn.
    pub nth: Option<u64>,
    /// The maximum number of runs.
    pub most: u64,
    /// The checker of what is left, if there is one.
    pub check: Option<CheckerOptions>,
    /// The owner of the directory's copy, if not root.
    pub user: Option<Rights>,
    /// How many crash states of each run are checked.
    pub states: u64,
    /// The ordering guarantees to assume.
    pub profile: Profile,
}

/// A run with one failing call.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// Which of the calls failed.
    pub nth: u64,
    /// The program's exit code.
    pub exit: i32,
    /// Why there is no recording, if there is none.
    pub stopped: Option<String>,
    /// The verdict on the crash states.
    pub verdict: Option<Verdict>,
    /// Why the verdict is "not measured" or "flaky", if it is.
    pub reason: Option<String>,
    /// The classes of failures.
    pub classes: Vec<Class>,
    /// How many states were checked.
    pub states: u64,
    /// Why the checker failed on what the program left, with nothing lost.
    pub left: Option<String>,
}

/// The results of all runs.
#[derive(Clone, Debug, Serialize)]
pub struct Faulted {
    /// How many such calls there are in a run without a fault.
    pub calls: u64,
    /// The runs.
    pub runs: Vec<Run>,
}

/// The run without a fault.
#[derive(Debug)]
pub(crate) struct Faultless {
    /// Why it cannot support a pass, if the program did not succeed.
    pub(crate) failure: Option<String>,
    pub(crate) acks: usize,
    pub(crate) controls: Controls,
}

/// Runs a program once for each fault. Call [`sandbox::enter`](crate::program::sandbox::enter) first.
///
/// # Errors
/// If recording is not possible, or the checker cannot be run or fails without a fault.
pub fn inject(options: &Options, stop: &AtomicBool, each: &mut dyn FnMut(&Run)) -> anyhow::Result<Faulted> {
    Ok(inject_with_controls(options, stop, each)?.0)
}

/// Like [`inject`], and also returns the run without a fault.
pub(crate) fn inject_with_controls(
    options: &Options,
    stop: &AtomicBool,
    each: &mut dyn FnMut(&Run),
) -> anyhow::Result<(Faulted, Faultless)> {
    let dir =
        fs::canonicalize(&options.record.dir).with_context(|| options.record.dir.display().to_string())?;
    location::allow(&dir)?;
    let start = read_start(&dir, options.record.limit)?.recording;
    let micro = MicroTrace::new(&start.trace, Profile::PosixStrict, Unit::Sector);
    // Each run has a copy of what the directory holds.
    let run = |nth, met: &Arc<AtomicU64>| {
        let fault = Fault { call: options.call.clone(), errno: options.errno, nth, met: Arc::clone(met) };
        let how = session::Options { fault: Some(fault), ..options.record.clone() };
        session::record_on(how, &start, &micro, &Loss::default(), options.user, stop)
    };
    // Count the calls, in a run whose fault is never reached.
    let met = Arc::default();
    let faultless = faultless(options, &run(u64::MAX, &met)?)?;
    let Faultless { failure, controls, .. } = &faultless;
    let objection = failure.clone().or(controls.flakes.text()).or(controls.objection.clone());
    let calls = met.load(Ordering::Relaxed);
    let wanted: Vec<u64> = options.nth.map_or((1..=calls.min(options.most)).collect(), |nth| {
        Vec::from_iter((1..=calls).contains(&nth).then_some(nth))
    });
    let mut runs = Vec::new();
    for nth in wanted {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let met = Arc::default();
        let mut done = judge(options, nth, run(nth, &met)?, stop)?;
        if met.load(Ordering::Relaxed) < nth && done.stopped.is_none() && done.verdict != Some(Verdict::Fail)
        {
            let why = "a run never made the call that was to fail: make every run do the same, without standard input";
            (done.verdict, done.reason) = (Some(Verdict::NotMeasured), Some(why.to_owned()));
        }
        if done.verdict == Some(Verdict::Pass) && objection.is_some() {
            (done.verdict, done.reason) = (Some(Verdict::NotMeasured), objection.clone());
        }
        each(&done);
        runs.push(done);
    }
    Ok((Faulted { calls, runs }, faultless))
}

/// Checks the run without a fault. An error may end the others before they acknowledge anything, so the negative
/// controls use this one.
fn faultless(options: &Options, Recorded { recording, end }: &Recorded) -> anyhow::Result<Faultless> {
    let failure = match (end, recording.origin.exit) {
        (End::Ended, 0) => None,
        (End::Ended, exit) => Some(format!("the program exited with code {exit}")),
        _ => stopped(*end),
    };
    let failure = failure.map(|why| format!("even without a fault, {why}: make that run succeed first"));
    let mut faultless = Faultless { failure, acks: recording.acks().count(), controls: Controls::default() };
    let Some(checker) = &options.check else { return Ok(faultless) };
    if let Some(why) = sqlite::wrong_path(checker, recording) {
        bail!(Missing(why));
    }
    if faultless.failure.is_some() || !recording.changes() {
        return Ok(faultless);
    }
    let at = names::name(&recording.origin.dir).into();
    let options = explore::Options::new(PathBuf::new(), at, checker.clone());
    let mut workers = WorkerPool::start_on(recording, &options)?;
    let (mut reruns, limit) = (Reruns::default(), Duration::from_millis(checker.limit_millis));
    let complete = Loss { cut: recording.trace.steps.len(), ..Loss::default() };
    if let Some(Err(reason)) = reruns.control(complete, limit, &mut |loss| workers.ask(loss))? {
        bail!("the checker fails even without a fault or a crash ({reason}): make it pass there first");
    }
    faultless.controls = controls::run(recording, &options, None, &mut workers)?;
    faultless.controls.flakes.add(reruns.flakes);
    Ok(faultless)
}

/// Why a run left no recording, if so.
fn stopped(end: End) -> Option<String> {
    match end {
        End::Ended => None,
        End::Full => Some("the recording reached its limit".to_owned()),
        End::TooLong => Some("the program timed out".to_owned()),
        End::Interrupted => Some("interrupted".to_owned()),
    }
}

fn judge(options: &Options, nth: u64, recorded: Recorded, stop: &AtomicBool) -> anyhow::Result<Run> {
    let (exit, stopped) = (recorded.recording.origin.exit, stopped(recorded.end));
    let mut done =
        Run { nth, exit, stopped, verdict: None, reason: None, classes: Vec::new(), states: 0, left: None };
    let Some(checker) = options.check.clone().filter(|_| done.stopped.is_none()) else { return Ok(done) };
    let held = file::held(&recorded.recording)?;
    let at = PathBuf::from(names::name(&recorded.recording.origin.dir));
    let options = explore::Options {
        profile: options.profile,
        states: Some(options.states),
        jobs: 2,
        ..explore::Options::new(held.path(), at, checker)
    };
    let mut explored = explore::explore_part(&options, stop)?;
    // A failure of the final state is a finding here, so it must repeat even if it was a timeout.
    if let Some(reason) = explored.broken.take() {
        explored = explore::explore_part(&options, stop)?;
        if explored.broken.is_none() {
            explored.flakes.note(&reason);
        }
    }
    // Exiting on an injected error is correct behaviour.
    explored.idle = None;
    // A final state that fails after an injected error is a finding, not a broken harness.
    done.verdict = Some(if explored.broken.is_some() { Verdict::Fail } else { report::verdict(&explored) });
    done.reason = report::unmeasured(&explored)
        .filter(|_| matches!(done.verdict, Some(Verdict::NotMeasured | Verdict::Flaky)));
    (done.states, done.classes, done.left) = (explored.distinct, explored.classes, explored.broken);
    Ok(done)
}
