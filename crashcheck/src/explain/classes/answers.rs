//! The checker's results for the states that a diagnosis needs. Results are cached by contents, starting with those of
//! the search.

use std::collections::HashSet;
use std::time::Instant;

use super::enclosing::Enclosing;
use crate::explore::checker::Reason;
use crate::explore::options::{Failure, Tally};
use crate::explore::rerun::{Rerun, Reruns};
use crate::explore::search::{notes_before, state_hash};
use crate::explore::worker::Answer;
use crate::trace::crash_states::{CrashPoint, Loss, MicroTrace};
use crashcheck_core::state::FastMap;

/// How often a state must pass, once failures are known to be intermittent.
const PASSES: usize = 6;

/// Checks several states, in parallel if possible. Returns fewer results when time has run out.
pub type AskAll<'a> = dyn FnMut(&[Loss]) -> anyhow::Result<Vec<Result<(), Reason>>> + 'a;

/// Access to the checker after a search.
pub struct Checks<'c> {
    /// Runs it.
    pub ask_all: &'c mut AskAll<'c>,
    /// What is known about its reliability.
    pub reruns: &'c mut Reruns,
    /// When time runs out.
    pub end: Option<Instant>,
}

pub(super) struct Answers<'s, 'c> {
    checks: Checks<'c>,
    point: CrashPoint<'s>,
    notes: Vec<u64>,
    /// The result of one run for each state.
    known: FastMap<u128, Result<(), Reason>>,
    /// The states whose result further runs have settled.
    settled: HashSet<u128>,
    is_late: bool,
    /// The update that the current diagnosis disregards.
    pub(super) enclosing: Option<Enclosing>,
}

impl<'s, 'c> Answers<'s, 'c> {
    pub(super) fn new(micro: &'s MicroTrace, tally: &Tally, checks: Checks<'c>) -> Self {
        let passed = tally.passing.iter().map(|state| (*state, Ok(())));
        let failed = tally.failures.iter().map(|failure| (failure.state, Err(failure.reason.clone())));
        Self {
            checks,
            point: CrashPoint::new(micro),
            notes: notes_before(micro),
            known: passed.chain(failed).collect(),
            settled: tally.repeated.into_iter().collect(),
            is_late: false,
            enclosing: None,
        }
    }

    pub(super) fn end(&self) -> Option<Instant> {
        self.checks.end
    }

    /// Whether time has run out.
    pub(super) fn is_late(&self) -> bool {
        self.is_late || self.checks.end.is_some_and(|end| Instant::now() >= end)
    }

    /// The state that is checked for these losses in the current diagnosis.
    pub(super) fn actual(&mut self, loss: &Loss) -> Loss {
        self.point.go(loss.cut);
        self.enclosing.as_ref().map_or_else(|| loss.clone(), |update| update.add_to(loss, &self.point))
    }

    fn hash(&mut self, loss: &Loss) -> u128 {
        self.point.go(loss.cut);
        state_hash(&mut self.point, loss, &self.notes)
    }

    /// Whether the state with this hash has been checked.
    pub(super) fn knows(&self, state: u128) -> bool {
        self.known.contains_key(&state)
    }

    /// Whether the state with this hash passed, and needs no further run.
    pub(super) fn has_passed(&self, state: u128) -> bool {
        let is_final = !self.checks.reruns.is_intermittent || self.settled.contains(&state);
        is_final && self.known.get(&state) == Some(&Ok(()))
    }

    /// Checks states in parallel, each given with its hash, so that `ask` finds their results.
    pub(super) fn prefetch(&mut self, states: &[(Loss, u128)]) -> anyhow::Result<()> {
        let new = states.iter().filter(|(_, state)| !self.knows(*state)).cloned();
        let (losses, hashes): (Vec<Loss>, Vec<u128>) = new.unzip();
        let results = self.run(&losses)?;
        self.known.extend(hashes.into_iter().zip(results));
        Ok(())
    }

    fn run(&mut self, losses: &[Loss]) -> anyhow::Result<Vec<Result<(), Reason>>> {
        let results = if self.is_late() { Vec::new() } else { (self.checks.ask_all)(losses)? };
        self.is_late |= results.len() < losses.len();
        Ok(results)
    }

    /// The result for a state, or `None` when time has run out. One run decides, unless the checker is erratic.
    pub(super) fn ask(&mut self, loss: &Loss) -> Answer {
        let loss = self.actual(loss);
        Ok(match (self.ask_actual(&loss)?, &self.enclosing) {
            (Some(Err(reason)), Some(update)) if update.explains(loss.cut, &reason) => Some(Ok(())),
            (result, _) => result,
        })
    }

    fn ask_actual(&mut self, loss: &Loss) -> Answer {
        let state = self.hash(loss);
        if self.settled.contains(&state) {
            return Ok(self.known.get(&state).cloned());
        }
        let mut result = self.known.get(&state).cloned();
        let runs = if self.checks.reruns.is_intermittent { PASSES } else { usize::from(result.is_none()) };
        for _ in 0..runs {
            if matches!(result, Some(Err(_))) {
                break;
            }
            let Some(new) = self.run(std::slice::from_ref(loss))?.pop() else { return Ok(None) };
            result = Some(new);
        }
        self.known.extend(result.clone().map(|result| (state, result)));
        match result {
            Some(Err(reason)) if self.checks.reruns.is_erratic() => Ok(match self.settle(loss, &reason)? {
                Rerun::Repeats => Some(Err(reason)),
                Rerun::Flake => Some(Ok(())),
                Rerun::Untried => None,
            }),
            result => {
                self.settled.extend((runs == PASSES).then_some(state));
                Ok(result)
            }
        }
    }

    /// Like `ask`, for the state in which nothing is lost at a crash point.
    pub(super) fn lossless(&mut self, cut: usize) -> Answer {
        self.ask(&Loss { cut, ..Loss::default() })
    }

    /// Like `ask`, with a failure in the form that the search gives it.
    pub(super) fn check(&mut self, loss: Loss) -> anyhow::Result<Option<Result<(), Failure>>> {
        let answer = self.ask(&loss)?;
        let actual = self.actual(&loss);
        let state = self.hash(&actual);
        Ok(answer.map(|result| result.map_err(|reason| Failure { loss, reason, state })))
    }

    /// Decides whether the failure of a state counts. A flake is a pass from then on.
    pub(super) fn settle(&mut self, loss: &Loss, reason: &str) -> anyhow::Result<Rerun> {
        let loss = &self.actual(loss);
        let state = self.hash(loss);
        if self.settled.contains(&state) && self.known.get(&state).is_some_and(Result::is_err) {
            return Ok(Rerun::Repeats);
        }
        if self.settled.contains(&state) {
            return Ok(Rerun::Flake);
        }
        if self.is_late() {
            return Ok(Rerun::Untried);
        }
        let Checks { ask_all, reruns, .. } = &mut self.checks;
        let rerun =
            reruns.settle(loss, reason, &mut |loss| Ok(ask_all(std::slice::from_ref(loss))?.pop()))?;
        self.is_late |= rerun == Rerun::Untried;
        if rerun != Rerun::Untried {
            self.settled.insert(state);
            self.known.insert(state, if rerun == Rerun::Flake { Ok(()) } else { Err(reason.to_owned()) });
        }
        Ok(rerun)
    }

    /// Whether a failure of the search was dismissed as a flake.
    pub(super) fn is_dismissed(&self, failure: &Failure) -> bool {
        self.known.get(&failure.state) == Some(&Ok(()))
    }
}
