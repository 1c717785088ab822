//! Sends crash states from the search to the workers, which run the checker, until the time or state budget is spent.
//!
//! A state that loses the same kinds of operations as several known failures is deferred until the search ends, unless its
//! stage must finish for a `PASS` verdict. A failure is known only once `LAG` more states have been submitted, so that the
//! workers' timing cannot change what is deferred. Failures are run again until one repeats. From then on, the end
//! of the time budget is kept for diagnosis.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;

use super::nested;
use crate::explain::summary::{Explored, Progress};
use crate::explore::options::{Failure, Options, Tally};
use crate::explore::rerun::{Rerun, Reruns};
use crate::explore::search::{Met, STAGES, STAGES_OF_A_PASS, Search, Space, Stage, Tears};
use crate::explore::worker::WorkerPool;
use crate::trace::crash_states::Loss;
use crashcheck_core::state::FastMap;

/// How many failures are kept for diagnosis. Torn-sector failures that are reported separately have their own such limit.
const KEPT_FAILURES: u64 = 5000;
/// After this many failures of one kind, further states of that kind are deferred.
const ENOUGH: usize = 4;
/// How many states must be submitted after a failure before it counts towards `ENOUGH`.
const LAG: u64 = 128;
/// Bounds the memory of deferred states: the approximate total length of their lists of lost operations.
const MOST_DEFERRED: usize = 1 << 22;

/// The time kept for diagnosis is that of this many checks, within a quarter and three quarters of the budget.
const DIAGNOSIS: u32 = 150;
/// If a check takes longer than this, no states are queued, because they would have to finish before the diagnosis.
const SLOW: Duration = Duration::from_millis(50);
/// The time for a pass is estimated after this long, or after a quarter of the budget.
const ESTIMATE_AFTER: Duration = Duration::from_secs(5);

/// The count to which the failure of a state belongs.
pub(super) fn counter<'e>(explored: &'e mut Explored, options: &Options, state: &Loss) -> &'e mut u64 {
    if is_apart(options, state) { &mut explored.torn } else { &mut explored.failed }
}

/// Whether the failure of a state is reported separately from the verdict.
fn is_apart(options: &Options, state: &Loss) -> bool {
    state.torn.is_some() && options.reach.tears == Tears::Apart
}

pub(super) struct Run<'r> {
    options: &'r Options,
    begun: Instant,
    workers: WorkerPool,
    stop: &'r AtomicBool,
    watch: &'r mut dyn FnMut(&Explored),
    explored: &'r mut Explored,
    search: Search<'r>,
    /// How many states were given to the workers.
    given: u64,
    /// How far the pool's job numbers are ahead of ours, because of reruns.
    ahead: u64,
    /// When the search began, and how long it has spent on reruns.
    started: Instant,
    rerunning: Duration,
    /// The states that workers are checking, by job number (the order of submission).
    asked: BTreeMap<u64, Met>,
    /// For each kind of loss, the job numbers of its first failures.
    failed: FastMap<u128, Vec<u64>>,
    /// The deferred states, by `Met::number` (the order in which the search found them).
    deferred: BTreeMap<u64, Met>,
    /// States that were found again by a stage that `PASS` requires, by `Met::number`, each with that stage.
    needed: BTreeMap<u64, Stage>,
    tally: Tally,
}

impl<'r> Run<'r> {
    pub(super) fn new(
        options: &'r Options,
        begun: Instant,
        workers: WorkerPool,
        stop: &'r AtomicBool,
        watch: &'r mut dyn FnMut(&Explored),
        explored: &'r mut Explored,
        space: &'r Space<'r>,
    ) -> Self {
        Self {
            options,
            begun,
            workers,
            stop,
            watch,
            explored,
            search: Search::new(space),
            given: 0,
            ahead: 0,
            started: Instant::now(),
            rerunning: Duration::ZERO,
            asked: BTreeMap::new(),
            failed: FastMap::default(),
            deferred: BTreeMap::new(),
            needed: BTreeMap::new(),
            tally: Tally::default(),
        }
    }

    /// Runs the search and records its progress.
    pub(super) fn run(mut self, reruns: &mut Reruns) -> anyhow::Result<(WorkerPool, Tally)> {
        self.search.add(&STAGES);
        let mut is_done = self.check_states(reruns)? && self.check_deferred(reruns)?;
        if is_done && (self.options.time.is_some() || self.options.states.is_some()) {
            self.search.add(&[Stage::Random]);
            is_done = self.check_states(reruns)?;
        }
        while self.take()? {}
        self.rerun(reruns)?;
        let untried = self.asked.values().map(|met| met.number).min();
        let next = untried.or((!is_done).then(|| self.search.met()));
        let stages = self.progress();
        (self.explored.states, self.explored.next) = (self.search.made, next);
        (self.explored.put_off, self.explored.stages) = (self.deferred.len(), stages);
        self.tally.boundaries = self.search.boundaries;
        Ok((self.workers, self.tally))
    }

    fn progress(&self) -> Vec<Progress> {
        let untried = self.deferred.values().chain(self.asked.values());
        let stages = |met: &Met| self.needed.get(&met.number).copied().into_iter().chain([met.stage]);
        let untried: BTreeSet<Stage> = untried.flat_map(stages).collect();
        let progress = |(stage, share): (Stage, usize)| Progress {
            stage,
            checked: self.tally.stages.get(&stage).copied().unwrap_or(0),
            share: if untried.contains(&stage) { share.min(99) } else { share },
            complete: share == 100 && !untried.contains(&stage),
        };
        self.search.shares().into_iter().map(progress).collect()
    }

    /// Checks states until the budget ends. Returns whether the search finished.
    fn check_states(&mut self, reruns: &mut Reruns) -> anyhow::Result<bool> {
        while self.may_continue(reruns)? {
            match self.search.next() {
                None => return Ok(true),
                Some(None) => {}
                Some(Some(met)) => self.meet(met)?,
            }
        }
        Ok(false)
    }

    fn meet(&mut self, met: Met) -> anyhow::Result<()> {
        let is_needed = STAGES[..STAGES_OF_A_PASS].contains(&met.stage);
        if !met.is_new {
            return if is_needed { self.need(met) } else { Ok(()) };
        }
        if met.number < self.options.resume {
            return Ok(());
        }
        let fits = (met.loss.lost.len() + 1) * (self.deferred.len() + 1) < MOST_DEFERRED;
        if !is_needed && met.stage != Stage::Random && fits && self.is_known(&met.loss)? {
            self.deferred.insert(met.number, met);
            return Ok(());
        }
        self.give(met)
    }

    /// Handles a state that the search found before, and has now found in a stage that `PASS` requires. If it was deferred,
    /// it is submitted. That stage stays incomplete until the state is checked.
    fn need(&mut self, met: Met) -> anyhow::Result<()> {
        if self.deferred.remove(&met.number).is_some() {
            return self.give(met);
        }
        self.needed.insert(met.number, met.stage);
        Ok(())
    }

    /// Whether several states with the same kind of loss have already failed.
    fn is_known(&mut self, loss: &Loss) -> anyhow::Result<bool> {
        let past = self.given.saturating_sub(LAG);
        while self.asked.first_key_value().is_some_and(|(number, _)| *number < past) && self.take()? {}
        let failed = self.failed.get(&self.search.kind(loss));
        Ok(failed.and_then(|failed| failed.get(ENOUGH - 1)).is_some_and(|number| *number < past))
    }

    /// Checks the deferred states. Returns whether all were submitted.
    fn check_deferred(&mut self, reruns: &mut Reruns) -> anyhow::Result<bool> {
        while self.may_continue(reruns)?
            && let Some((_, met)) = self.deferred.pop_first()
        {
            self.give(met)?;
        }
        Ok(self.deferred.is_empty())
    }

    /// Waits until a worker can take a state, and returns whether the budget allows one.
    fn may_continue(&mut self, reruns: &mut Reruns) -> anyhow::Result<bool> {
        while self.asked.len() >= self.options.jobs
            && self.pace().is_none_or(|pace| pace > SLOW)
            && self.take()?
        {}
        self.rerun(reruns)?;
        Ok(!self.is_budget_spent())
    }

    /// How long a worker takes for one state, once that is known.
    fn pace(&self) -> Option<Duration> {
        let rounds = self.explored.distinct.div_ceil(self.options.jobs as u64);
        self.started
            .elapsed()
            .saturating_sub(self.rerunning)
            .checked_div(u32::try_from(rounds).unwrap_or(u32::MAX))
    }

    /// Runs failures again until one repeats, and withdraws those that do not.
    fn rerun(&mut self, reruns: &mut Reruns) -> anyhow::Result<()> {
        if self.tally.repeated.is_some() || self.explored.failed == 0 {
            return Ok(());
        }
        while self.take()? {}
        let begun = Instant::now();
        while self.tally.repeated.is_none() {
            let counted =
                self.tally.failures.iter().enumerate().filter(|(_, one)| !is_apart(self.options, &one.loss));
            let Some((at, failure)) = counted.min_by_key(|(_, one)| (one.loss.lost.len(), one.loss.cut))
            else {
                break;
            };
            let rerun = reruns.settle(&failure.loss, &failure.reason, &mut |loss| self.workers.ask(loss))?;
            if rerun == Rerun::Repeats {
                self.tally.repeated = Some(failure.state);
                break;
            }
            let failure = self.tally.failures.remove(at);
            self.explored.failed -= 1;
            match rerun {
                Rerun::Untried => self.explored.not_rerun = Some(failure.reason),
                _ => self.tally.passing.push(failure.state),
            }
        }
        self.explored.first_failure = self.explored.first_failure.filter(|_| self.explored.failed > 0);
        self.rerunning += begun.elapsed();
        Ok(())
    }

    /// Extrapolates the time that the stages of a pass need, and records it if it exceeds the budget.
    fn estimate(&mut self) {
        let (Some(time), spent) = (self.options.time, self.started.elapsed()) else { return };
        // Some of the generated states are still waiting for their results.
        let share = self.search.boundary_share() * self.explored.distinct as f64 / self.given as f64;
        if spent >= ESTIMATE_AFTER.min(time / 4) && share > 0.0 {
            let needed = (self.started - self.begun).as_secs_f64() + spent.as_secs_f64() / share;
            let parts = if self.options.nested > 0 { 2.0 } else { 1.0 };
            let is_short = needed > time.as_secs_f64()
                && self.search.boundary_share() < 1.0
                && self.explored.failed == 0;
            self.explored.needs_seconds = is_short.then_some((needed * parts).ceil() as u64);
        }
    }

    fn is_budget_spent(&self) -> bool {
        let (time, failed) = (self.options.time, self.explored.failed > 0);
        let kept =
            |time: Duration| (self.pace().unwrap_or_default() * DIAGNOSIS).clamp(time / 4, time * 3 / 4);
        let time = if failed { time.map(|time| time - kept(time)) } else { time };
        self.stop.load(Ordering::Relaxed)
            || (self.options.fail_fast && failed)
            || time.is_some_and(|time| self.begun.elapsed() >= time)
            || self.options.states.is_some_and(|most| self.given >= most)
    }

    fn give(&mut self, met: Met) -> anyhow::Result<()> {
        while !self.workers.has_room() && self.take()? {}
        self.ahead = self.workers.give(&met.loss)? - self.given;
        self.asked.insert(self.given, met);
        self.given += 1;
        Ok(())
    }

    /// Waits for one worker's result and records it. Returns `false` if no job is pending, or at the deadline.
    fn take(&mut self) -> anyhow::Result<bool> {
        let Some((number, outcome)) = self.workers.take()? else { return Ok(false) };
        // A rerun that missed the deadline may still deliver its result.
        let number = number - self.ahead;
        if number >= self.given {
            return Ok(true);
        }
        let Met { loss, stage, state, .. } =
            self.asked.remove(&number).context("an answer without a question")?;
        self.explored.distinct += 1;
        *self.tally.stages.entry(stage).or_default() += 1;
        match outcome {
            Ok(()) => {
                self.tally.passing.push(state);
                // `--nested` starts from passing states. Keep the earliest jobs, so that the workers' timing does not matter.
                let passed = self.tally.passed.entry(stage).or_default();
                passed.insert(number, loss);
                if passed.len() > nested::most_starts(self.options) {
                    passed.pop_last();
                }
            }
            Err(reason) => {
                let alike = self.failed.entry(self.search.kind(&loss)).or_default();
                alike.push(number);
                alike.sort_unstable();
                alike.truncate(ENOUGH);
                self.fail(Failure { loss, reason, state });
            }
        }
        self.estimate();
        (self.watch)(self.explored);
        Ok(true)
    }

    fn fail(&mut self, failure: Failure) {
        let is_apart = is_apart(self.options, &failure.loss);
        let count = counter(self.explored, self.options, &failure.loss);
        *count += 1;
        if *count <= KEPT_FAILURES {
            self.tally.failures.push(failure);
        }
        if !is_apart {
            self.explored.first_failure.get_or_insert(self.begun.elapsed().as_secs_f64());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::explore::checker::CheckerOptions;
    use crate::trace::crash_states::MicroTrace;
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::Trace;

    #[test]
    fn required_states_are_neither_deferred_nor_counted_early() {
        let micro = MicroTrace::new(&Trace::default(), Profile::PosixStrict, Unit::Sector);
        let options = Options::new("trace".into(), "dir".into(), CheckerOptions::default());
        let space = Space::new(&micro, &[], 0, options.reach);
        let ((workers, _ends), stop, watch) =
            (WorkerPool::idle(), AtomicBool::new(false), &mut |_: &Explored| ());
        let mut explored = Explored::default();
        let mut run = Run::new(&options, Instant::now(), workers, &stop, watch, &mut explored, &space);
        let met = |number, stage, is_new| Met { loss: Loss::default(), stage, number, is_new, state: 0 };
        run.deferred.insert(7, met(7, Stage::File, true));
        run.give(met(8, Stage::File, true)).unwrap();
        // First optional stages, then required ones, reach the same two states.
        run.meet(met(7, Stage::Kept, false)).unwrap();
        run.meet(met(8, Stage::Kept, false)).unwrap();
        assert_eq!((run.deferred.len(), run.given), (1, 1));
        run.meet(met(7, Stage::Boundary, false)).unwrap();
        run.meet(met(8, Stage::Unsynced, false)).unwrap();
        assert_eq!((run.deferred.len(), run.given), (0, 2));
        run.search.add(&STAGES);
        assert_eq!(run.search.by_ref().flatten().count(), 2, "nothing was done, and nothing can be lost");
        let missing: Vec<Stage> =
            run.progress().iter().filter(|stage| !stage.complete).map(|stage| stage.stage).collect();
        assert_eq!(missing, [Stage::Boundary, Stage::Unsynced, Stage::File]);
    }
}
