//! Explores a recording with a checker, and counts.
//!
//! I own the run: the control first, then the rounds of [`search`](crate::program::search) until the budget ends, then
//! the classes of what failed. (E1) If the checker does not pass the complete state, nothing it says means anything:
//! the harness is broken. (E2) The budget decides how far the search goes, never in which order; the same budget in
//! states gives the same states. (E3) The time is for all of it, classes and recoveries too. I print nothing, and how
//! the budget is spent is known to `run`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::program::checker::{CheckerOptions, Reason};
use crate::program::classes::{self, Class};
use crate::program::crash_states::{Loss, MicroTrace};
use crate::program::file;
use crate::program::nested;
use crate::program::recording::Recording;
use crate::program::search::{Reach, Space, Stage, Tears};
use crate::program::worker::WorkerPool;
use crashcheck_console::names;
use crashcheck_core::doubt::{Advance, Doubt};
use crashcheck_core::profile::{Profile, Unit};

/// How much longer than its time a run may wait for answers.
pub const GRACE: Duration = Duration::from_secs(1);

mod run;

use run::Run;
pub use run::Tally;

/// What is explored, and how far.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    /// The recording's file.
    #[serde(with = "names::as_text")]
    pub trace: PathBuf,
    /// Where states are shown.
    #[serde(with = "names::as_text")]
    pub at: PathBuf,
    /// How states are checked.
    pub checker: CheckerOptions,
    /// What order the file system keeps.
    pub profile: Profile,
    /// How big a unit is that is lost as a whole.
    pub unit: Unit,
    /// How far the search goes.
    pub reach: Reach,
    /// The first cut: crashes before it are not tried.
    pub from: usize,
    /// How long all of it may take; without it and without `states`, until the stages are done.
    pub time: Option<Duration>,
    /// How many states are checked.
    pub states: Option<u64>,
    /// How many of the states an earlier run has checked, in the same order.
    pub resume: u64,
    /// Whether the first failure ends it.
    pub fail_fast: bool,
    /// How many workers.
    pub jobs: usize,
    /// How many of the checker's own recoveries are explored.
    pub nested: usize,
}

impl Options {
    /// All states in which one operation is lost, and no bound: what else is wanted is set after that.
    #[must_use]
    pub fn new(trace: PathBuf, at: PathBuf, checker: CheckerOptions) -> Self {
        Self {
            trace,
            at,
            checker,
            profile: Profile::PosixStrict,
            unit: Unit::Sector,
            reach: Reach { omissions: 1, tears: Tears::None, seed: 1 },
            from: 0,
            time: None,
            states: None,
            resume: 0,
            fail_fast: false,
            jobs: 1,
            nested: 0,
        }
    }
}

/// A state that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The state.
    pub loss: Loss,
    /// What the checker said.
    pub reason: Reason,
    /// The state's hash, as in [`Met`](crate::program::search::Met).
    pub state: u128,
}

/// How far a stage came.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Progress {
    /// The stage.
    pub stage: Stage,
    /// States checked in it.
    pub checked: u64,
    /// The cuts at which all of its states were tried, in a hundred.
    pub share: usize,
    /// Whether all of its states were; of random ones, whether nothing new came any more.
    pub complete: bool,
}

impl Progress {
    /// How it ended.
    #[must_use]
    pub fn end(&self) -> String {
        match (self.stage, self.complete) {
            (Stage::Random, true) => "nothing new came any more".to_owned(),
            (Stage::Random, false) => format!("cut off after {}", self.checked),
            (_, true) => "complete".to_owned(),
            (_, false) => format!("cut off after {}, at {} % of the crash points", self.checked, self.share),
        }
    }
}

/// What an exploration gave.
#[derive(Clone, Debug, Default)]
pub struct Explored {
    /// The recording.
    pub recording: Recording,
    /// Why the control failed, if it did.
    pub broken: Option<Reason>,
    /// Why the recording says too little of the program for a pass, if it does.
    pub idle: Option<String>,
    /// States made, with repetitions.
    pub states: u64,
    /// Different states, by bytes and acknowledgements; each was checked once.
    pub distinct: u64,
    /// How many of them failed.
    pub failed: u64,
    /// How many more failed in which a unit is torn inside, if these are told apart.
    pub torn: u64,
    /// When the first failed, in seconds from the start.
    pub first_failure: Option<f64>,
    /// How long all of it took, in seconds.
    pub seconds: f64,
    /// The stages that were begun.
    pub stages: Vec<Progress>,
    /// How many states were left out that have lost the same as others that failed.
    pub put_off: usize,
    /// The most micro-operations that one cut had in doubt.
    pub most_free: usize,
    /// The classes of what failed.
    pub classes: Vec<Class>,
    /// How many states this run and those before it have checked, if it ended before the search did.
    pub next: Option<u64>,
    /// Whether we were told to stop.
    pub interrupted: bool,
    /// How many recoveries changed something and were explored too.
    pub nested: u64,
    /// How many of the states are states of such a recovery.
    pub nested_states: u64,
    /// How many of those recoveries were not tried as far as a pass needs.
    pub nested_short: u64,
}

/// Explores a recording. This process must have entered its namespace
/// ([`sandbox::enter`](super::sandbox::enter)). `watch` is told of progress.
///
/// # Errors
/// If the recording cannot be used, or the checker cannot be asked.
pub fn explore(
    options: &Options,
    stop: &AtomicBool,
    watch: &mut dyn FnMut(&Explored),
) -> anyhow::Result<Explored> {
    let begun = Instant::now();
    // Half of everything is for the recoveries, if they are explored.
    let parts = if options.nested > 0 { 2 } else { 1 };
    let (time, states) = (options.time.map(|time| time / parts), options.states);
    let own = Options { time, states: states.map(|most| most.div_ceil(parts.into())), ..options.clone() };
    let recording = file::read(&options.trace)?;
    let mut workers = WorkerPool::start(options)?;
    workers.until(time.map(|time| begun + time + GRACE));
    let micro = MicroTrace::of(&recording, options.profile, options.unit);
    let complete = Loss { cut: micro.steps.len(), ..Loss::default() };
    let control = workers.ask(&complete)?;
    let (idle, most_free) = (recording.idle(), most_free(&micro));
    let mut explored = Explored { recording, idle, most_free, ..Explored::default() };
    if !matches!(control, Some(Ok(()))) {
        explored.broken = control.and_then(Result::err);
        explored.seconds = begun.elapsed().as_secs_f64();
        return Ok(explored);
    }
    let kinds = classes::kinds(&explored.recording, &micro);
    let space = Space::new(&micro, &kinds, options.from, options.reach);
    let run = Run::new(&own, begun, workers, stop, watch, &mut explored, &space);
    let (mut workers, tally) = run.run()?;
    let mut ask = |loss: &Loss| workers.ask(loss);
    explored.classes = classes::classify(&explored.recording, &micro, options, &tally, &mut ask)?;
    drop(workers);
    nested::descend(options, &micro, &tally, &mut explored, begun, stop)?;
    explored.interrupted = stop.load(Ordering::Relaxed);
    explored.seconds = begun.elapsed().as_secs_f64();
    Ok(explored)
}

/// The most micro-operations that one cut has in doubt.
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
