//! Runs the checker again on a state that failed, to distinguish a fault of the program from a flaky checker.
//!
//! A failure counts if it repeats every time, while a control state that is known to be good passes in between. Once
//! any result has changed between runs, a failure counts only if the state fails in most runs, and far more often than
//! the control. Reruns are sequential, so that checkers cannot disturb each other.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::explore::checker::Reason;
use crate::explore::search::picks::Rng;
use crate::explore::worker::Answer;
use crate::trace::crash_states::Loss;

/// The number of runs, controls included, that establish the first failure. Later failures need one.
const FIRST_RUNS: u32 = 4;
/// A fast checker gets up to this many runs, within `SPARE`.
const MOST_RUNS: u32 = 12;
const SPARE: Duration = Duration::from_millis(250);
/// The most pairs of runs that compare a state with the control.
const MOST_PAIRS: u32 = 48;
/// A state is dismissed once it has passed this many more times than it has failed.
const PASSES_AHEAD: u32 = 3;
/// The assumed failure rate of a faulty state, and the lowest assumed rate of a flaky checker.
const RATES: (f64, f64) = (0.8, 0.1);
/// How much more likely the results must be for a faulty state than for a flaky checker.
const ODDS: f64 = 1e6;

/// Runs the checker on a state. Returns `None` when time has run out.
pub type Ask<'a> = dyn FnMut(&Loss) -> Answer + 'a;

/// What running a failed state again showed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rerun {
    /// The failure counts.
    Repeats,
    /// The checker failed for a reason of its own.
    Flake,
    /// Time ran out first.
    Untried,
}

/// The failures that did not repeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Flakes {
    /// How many there were.
    pub count: u64,
    /// The checker's message for the first.
    pub first: Option<Reason>,
}

impl Flakes {
    /// Adds one.
    pub fn note(&mut self, reason: &str) {
        self.count += 1;
        self.first.get_or_insert_with(|| reason.to_owned());
    }

    /// Adds those of another run.
    pub fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first = self.first.take().or(other.first);
    }

    /// Describes them, if there are any.
    #[must_use]
    pub fn text(&self) -> Option<String> {
        let (first, failures) = (self.first.as_ref()?, crate::console::count(self.count, "failure"));
        let jobs = crate::advice::with("--jobs", ", or try --jobs 1");
        Some(format!(
            "the checker is flaky: {failures} did not repeat on the same state (the first: {first}); make the \
             checker deterministic{jobs}"
        ))
    }
}

/// What is known about the reliability of a checker.
#[derive(Clone, Debug, Default)]
pub struct Reruns {
    /// A state that the checker has passed, if one is known.
    control: Option<Loss>,
    controls: u32,
    failed_controls: u32,
    has_repeated: bool,
    /// Whether a failure that counts has also passed, so that one pass proves little.
    pub is_intermittent: bool,
    /// The failures that were dismissed.
    pub flakes: Flakes,
}

impl Reruns {
    /// Checks the state that must pass, and keeps it as the control. A failure is tried twice more, unless the checker
    /// used up its time `limit`.
    ///
    /// # Errors
    /// If the checker cannot be run.
    pub fn control(&mut self, control: Loss, limit: Duration, ask: &mut Ask<'_>) -> Answer {
        let begun = Instant::now();
        let mut answer = ask(&control)?;
        if let Some(Err(reason)) = answer.clone().filter(|_| begun.elapsed() < limit)
            && (ask(&control)? == Some(Ok(())) || ask(&control)? == Some(Ok(())))
        {
            self.flakes.note(&reason);
            answer = Some(Ok(()));
        }
        self.control = Some(control);
        Ok(answer)
    }

    /// Whether the checker has given different results for one state.
    #[must_use]
    pub fn is_erratic(&self) -> bool {
        self.flakes.count > 0 || self.failed_controls > 0 || self.is_intermittent
    }

    /// Decides whether the failure of a state counts.
    ///
    /// # Errors
    /// If the checker cannot be run.
    pub fn settle(&mut self, state: &Loss, reason: &str, ask: &mut Ask<'_>) -> anyhow::Result<Rerun> {
        let mut runs = Runs { failed: 1, passed: 0 };
        let steady = if self.is_erratic() { None } else { self.repeat(state, &mut runs, ask)? };
        let rerun = match steady {
            Some(rerun) => rerun,
            None => self.compare(state, &mut runs, ask)?,
        };
        match rerun {
            Rerun::Repeats => {
                self.has_repeated = true;
                self.is_intermittent |= runs.passed > 0;
            }
            Rerun::Flake => self.flakes.note(reason),
            Rerun::Untried => {}
        }
        Ok(rerun)
    }

    /// Expects the state to fail and the control to pass every time. Returns `None` at the first other result.
    fn repeat(&mut self, state: &Loss, runs: &mut Runs, ask: &mut Ask<'_>) -> anyhow::Result<Option<Rerun>> {
        let (begun, least) = (Instant::now(), if self.has_repeated { 1 } else { FIRST_RUNS });
        for run in (0..MOST_RUNS).take_while(|run| *run < least || begun.elapsed() < SPARE) {
            let has_run = if run % 4 == 1 { self.run_control(ask)? } else { runs.run(state, ask)? };
            if !has_run {
                break;
            }
            if runs.passed > 0 || self.failed_controls > 0 {
                return Ok(None);
            }
        }
        Ok(Some(if runs.failed > 1 { Rerun::Repeats } else { Rerun::Untried }))
    }

    /// A sequential probability ratio test of the state against the control.
    fn compare(&mut self, state: &Loss, runs: &mut Runs, ask: &mut Ask<'_>) -> anyhow::Result<Rerun> {
        let mut draw = Rng(self.controls.into());
        for _ in 0..MOST_PAIRS {
            // The order within a pair is random, so a checker that fails every nth time hits both alike.
            let has_run = match draw.below(2) {
                0 => runs.run(state, ask)? && self.run_control(ask)?,
                _ => self.run_control(ask)? && runs.run(state, ask)?,
            };
            if !has_run {
                return Ok(if runs.passed > 0 { Rerun::Flake } else { Rerun::Untried });
            }
            if runs.passed >= runs.failed + PASSES_AHEAD {
                break;
            }
            let faulty = RATES.0;
            let flaky =
                (f64::from(self.failed_controls + 1) / f64::from(self.controls + 2)).clamp(RATES.1, faulty);
            let evidence = f64::from(runs.failed) * (faulty / flaky).ln()
                + f64::from(runs.passed) * ((1.0 - faulty) / (1.0 - flaky)).ln();
            if runs.failed > runs.passed && evidence >= ODDS.ln() {
                return Ok(Rerun::Repeats);
            }
        }
        Ok(Rerun::Flake)
    }

    /// Runs the control, which counts as passed if there is none. Returns `false` when time has run out.
    fn run_control(&mut self, ask: &mut Ask<'_>) -> anyhow::Result<bool> {
        let Some(outcome) = self.control.as_ref().map_or(Ok(Some(Ok(()))), ask)? else { return Ok(false) };
        self.controls += 1;
        self.failed_controls += u32::from(outcome.is_err());
        Ok(true)
    }
}

/// The results of one state.
struct Runs {
    failed: u32,
    passed: u32,
}

impl Runs {
    /// Runs the checker once. Returns `false` when time has run out.
    fn run(&mut self, state: &Loss, ask: &mut Ask<'_>) -> anyhow::Result<bool> {
        let Some(outcome) = ask(state)? else { return Ok(false) };
        *(if outcome.is_ok() { &mut self.passed } else { &mut self.failed }) += 1;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 200 failures count, if `fails` decides each run from its number and whether it is the control.
    fn counted(mut fails: impl FnMut(usize, bool) -> bool) -> usize {
        let mut reruns = Reruns { control: Some(Loss::default()), ..Reruns::default() };
        let (state, mut run) = (Loss { cut: 1, ..Loss::default() }, 0);
        let mut ask = |loss: &Loss| {
            run += 1;
            Ok(Some(if fails(run, loss.cut == 0) { Err("no".to_owned()) } else { Ok(()) }))
        };
        (0..200).filter(|_| reruns.settle(&state, "no", &mut ask).unwrap() == Rerun::Repeats).count()
    }

    #[test]
    fn checker_failures_unrelated_to_the_state_do_not_count() {
        for percent in [0, 10, 30, 50, 70] {
            let mut draw = Rng(1);
            assert_eq!(counted(|_, _| draw.below(100) < percent), 0, "{percent} %");
        }
        for period in 2..6 {
            assert_eq!(counted(|run, _| run % period == 1), 0, "every {period} runs");
        }
        assert_eq!(counted(|run, _| run < 8), 0, "a burst");
    }

    #[test]
    fn a_state_that_fails_most_times_counts() {
        let mut draw = Rng(1);
        assert_eq!(counted(|_, is_control| !is_control), 200);
        assert!(counted(|_, is_control| !is_control && draw.below(100) < 75) > 180);
        assert_eq!(counted(|_, is_control| !is_control || draw.below(100) < 20), 200);
    }

    #[test]
    fn a_failure_that_was_not_run_again_does_not_count() {
        let rerun = Reruns::default().settle(&Loss::default(), "no", &mut |_| Ok(None));
        assert_eq!(rerun.unwrap(), Rerun::Untried);
    }
}
