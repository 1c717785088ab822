//! Sends crash states from the search to the workers, which run the checker, until the time or state budget is spent.
//!
//! A state that loses the same kinds of operations as several known failures is deferred until the search ends, unless its
//! stage must finish for a `PASS` verdict. A failure is known only once `LAG` more states have been submitted, so that the
//! workers' timing cannot change what is deferred. Failures are run again until one repeats. From then on, the end
//! of the time budget is kept for diagnosis. What the diagnosis does not use goes back to the search.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::diagnosis::Diagnosis;
use super::pruning::Pruning;
use super::{artifacts, nested};
use crate::explain::coverage::Coverage;
use crate::explain::summary::{Explored, Progress};
use crate::explore::checker::Reason;
use crate::explore::options::{Failure, GRACE, Options, Tally};
use crate::explore::rerun::{Rerun, Reruns};
use crate::explore::search::{Met, STAGES, STAGES_OF_A_PASS, Search, Space, Stage, Tears};
use crate::explore::worker::{Purpose, WorkerPool};
use crate::trace::crash_states::{Loss, MicroTrace};
use crashcheck_core::state::FastMap;

/// How many failures are kept for diagnosis. Torn-sector failures that are reported separately have their own such limit.
const KEPT_FAILURES: u64 = 5000;
/// After this many failures of one kind, further states of that kind are deferred.
const ENOUGH: usize = 4;
/// How many states must be submitted after a failure before it counts towards `ENOUGH`.
const LAG: u64 = 128;
/// Bounds the memory of deferred states: the approximate total length of their lists of lost operations.
const MOST_DEFERRED: usize = 1 << 22;

/// With pruning, most states cost no run. The stages of a pass then get this many runs for each of the other stages.
const REQUIRED_RUNS: i64 = 2;

/// The time kept for diagnosis is that of this many checks, within a quarter and three quarters of the budget.
const DIAGNOSIS: u32 = 150;
/// If a check takes longer than this, no states are queued, because they would have to finish before the diagnosis.
const SLOW: Duration = Duration::from_millis(50);
/// The time for a pass is estimated after this long, or after a quarter of the budget.
const ESTIMATE_AFTER: Duration = Duration::from_secs(5);

/// The count to which the failure of a state belongs.
fn counter<'e>(explored: &'e mut Explored, options: &Options, state: &Loss) -> &'e mut u64 {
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
    micro: &'r MicroTrace,
    pruning: Option<Pruning<'r>>,
    /// How many states were given to the workers or pruned. A state's position in this order is its turn.
    given: u64,
    pruned: u64,
    /// The number of runs and the time that the stages of a pass took, once they have finished.
    verdict: Option<(u64, Duration)>,
    /// When the search began, and how long it has paused for reruns and diagnosis.
    started: Instant,
    paused: Duration,
    /// How much of the time budget was spent when the search last went on after a diagnosis.
    resumed: Option<Duration>,
    /// Whether the random stage has begun.
    is_random: bool,
    /// The states that workers are checking, with their turns, by job number.
    asked: BTreeMap<u64, (u64, Met)>,
    /// For each kind of loss, the turns of its first failures.
    failed: FastMap<u128, Vec<u64>>,
    /// The deferred states, by `Met::number` (the order in which the search found them).
    deferred: BTreeMap<u64, Met>,
    /// With pruning, the states of optional stages that wait for their share of the runs, by `Met::number`.
    postponed: BTreeMap<u64, Met>,
    /// By how many runs the optional stages are behind their share.
    credit: i64,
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
            micro: space.micro(),
            pruning: None,
            given: 0,
            pruned: 0,
            verdict: None,
            started: Instant::now(),
            paused: Duration::ZERO,
            resumed: None,
            is_random: false,
            asked: BTreeMap::new(),
            failed: FastMap::default(),
            deferred: BTreeMap::new(),
            postponed: BTreeMap::new(),
            credit: 0,
            needed: BTreeMap::new(),
            tally: Tally::default(),
        }
    }

    pub(super) fn pruned_by(self, pruning: Option<Pruning<'r>>) -> Self {
        Self { pruning, ..self }
    }

    /// Searches and diagnoses in turns, and records the results.
    pub(super) fn run(mut self, mut reruns: Reruns, coverage: &mut Coverage) -> anyhow::Result<Tally> {
        self.search.add(&STAGES);
        let (mut diagnosis, end) =
            (Diagnosis::default(), self.options.time.map(|time| self.begun + time + GRACE));
        let is_done = loop {
            let is_done = self.search(&mut reruns)?;
            let (begun, flakes) = (Instant::now(), reruns.flakes.count);
            self.tally.boundaries.clone_from(&self.search.boundaries);
            let recorded = (&self.explored.recording, self.micro, self.options);
            diagnosis.update(recorded, &self.tally, &mut self.workers, &reruns, end)?;
            self.paused += begun.elapsed();
            self.resumed = Some(self.begun.elapsed());
            // A flaky checker is left alone, because each round would count its flakes again.
            let is_flaky = flakes > 0 || diagnosis.reruns.as_ref().is_some_and(Reruns::is_erratic);
            if is_done || is_flaky || self.is_budget_spent() {
                break is_done;
            }
        };
        for class in &diagnosis.classes {
            artifacts::rule_out_confinement(&class.state, self.micro, &mut self.workers)?;
        }
        diagnosis.dismissed.iter().for_each(|flake| *counter(self.explored, self.options, flake) -= 1);
        let flakes =
            diagnosis.reruns.map(|later| later.flakes).filter(|later| later.count >= reruns.flakes.count);
        (self.explored.classes, self.explored.flakes) = (diagnosis.classes, flakes.unwrap_or(reruns.flakes));
        (coverage.pruned_states, coverage.runs_for_verdict) =
            (self.pruned, self.verdict.map(|(runs, _)| runs));
        coverage.seconds_for_verdict = self.verdict.map(|(_, time)| time.as_secs_f64());
        let untried =
            self.asked.values().map(|(_, met)| met.number).chain(self.postponed.keys().copied()).min();
        let next = untried.or((!is_done).then(|| self.search.met()));
        let stages = self.progress();
        (self.explored.states, self.explored.next) = (self.search.made, next);
        (self.explored.put_off, self.explored.stages) = (self.deferred.len(), stages);
        Ok(self.tally)
    }

    /// Searches until the budget ends, or the part of it that is not kept for diagnosis. Returns whether it finished.
    fn search(&mut self, reruns: &mut Reruns) -> anyhow::Result<bool> {
        let mut is_done = self.check_states(reruns)? && self.check_deferred(reruns)?;
        self.check_pruned(reruns)?;
        if is_done && !self.is_random && (self.options.time.is_some() || self.options.states.is_some()) {
            self.is_random = true;
            self.search.add(&[Stage::Random]);
            is_done = self.check_states(reruns)?;
            self.check_pruned(reruns)?;
        }
        while self.take()? {}
        self.rerun(reruns)?;
        self.note_verdict();
        Ok(is_done)
    }

    /// Notes when the stages of a pass finish.
    fn note_verdict(&mut self) {
        if self.verdict.is_none()
            && self.explored.failed == 0
            && self.search.has_required_states()
            && self.progress()[..STAGES_OF_A_PASS].iter().all(|stage| stage.complete)
        {
            self.verdict = Some((self.workers.answered(), self.begun.elapsed()));
        }
    }

    fn progress(&self) -> Vec<Progress> {
        let untried = self.deferred.values().chain(self.postponed.values());
        let untried = untried.chain(self.asked.values().map(|(_, met)| met));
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
            if (self.credit > 0 || self.search.has_required_states())
                && let Some((_, met)) = self.postponed.pop_first()
            {
                self.give(met)?;
                continue;
            }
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
        // A budget of states must cover the same ones with and without pruning.
        if !is_needed && self.pruning.is_some() && self.options.states.is_none() {
            self.postponed.insert(met.number, met);
            return Ok(());
        }
        self.give(met)
    }

    /// Handles a state that the search found before, and has now found in a stage that `PASS` requires. If it was deferred,
    /// it is submitted. That stage stays incomplete until the state is checked.
    fn need(&mut self, met: Met) -> anyhow::Result<()> {
        if self.deferred.remove(&met.number).or_else(|| self.postponed.remove(&met.number)).is_some() {
            return self.give(met);
        }
        self.needed.insert(met.number, met.stage);
        Ok(())
    }

    /// Whether several states with the same kind of loss have already failed.
    fn is_known(&mut self, loss: &Loss) -> anyhow::Result<bool> {
        let past = self.given.saturating_sub(LAG);
        while self.asked.first_key_value().is_some_and(|(_, (turn, _))| *turn < past) && self.take()? {}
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

    /// Spends spare time on the pruned states, in case that the checker sees more than its system calls show.
    fn check_pruned(&mut self, reruns: &mut Reruns) -> anyhow::Result<()> {
        if self.pruning.is_none() || self.options.time.is_none() {
            return Ok(());
        }
        while self.take()? {}
        while self.may_continue(reruns)?
            && let Some(met) = self.pruning.as_mut().and_then(|pruning| pruning.unchecked.pop_front())
            && let Some(result) = self.workers.ask(&met.loss)?
        {
            self.pruned -= 1;
            if let Err(reason) = result {
                self.tally.passing.retain(|state| *state != met.state);
                self.fail(Failure { loss: met.loss, reason, state: met.state });
            }
        }
        Ok(())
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
        let rounds = (self.explored.distinct - self.pruned).div_ceil(self.options.jobs as u64);
        self.started
            .elapsed()
            .saturating_sub(self.paused)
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
                artifacts::rule_out(failure, self.micro, self.options, &mut self.workers)?;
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
        self.paused += begun.elapsed();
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
        let pace = self.pace().unwrap_or_default();
        let kept = |time: Duration| match self.resumed {
            None => (pace * DIAGNOSIS).clamp(time / 4, time * 3 / 4),
            // Known failures need no further runs, so less is kept.
            Some(spent) => (time.saturating_sub(spent) / 2).max(pace * 2).max(time / 32),
        };
        let time = if failed { time.map(|time| time.saturating_sub(kept(time))) } else { time };
        self.stop.load(Ordering::Relaxed)
            || (self.options.fail_fast && failed)
            || time.is_some_and(|time| self.begun.elapsed() >= time)
            || self.options.states.is_some_and(|most| self.given >= most)
    }

    fn give(&mut self, met: Met) -> anyhow::Result<()> {
        while !self.workers.has_room() && self.take()? {}
        let turn = self.given;
        self.given += 1;
        match self.pruning.as_mut().map_or(Some(Purpose::Check), |pruning| pruning.purpose(&met)) {
            Some(purpose) => {
                self.credit +=
                    if STAGES[..STAGES_OF_A_PASS].contains(&met.stage) { 1 } else { -REQUIRED_RUNS };
                self.asked.insert(self.workers.give_for(&met.loss, purpose)?, (turn, met));
            }
            None => {
                self.pruned += 1;
                self.record(turn, met, Ok(()));
            }
        }
        Ok(())
    }

    /// Waits for one worker's result and records it. Returns `false` if no job is pending, or at the deadline.
    fn take(&mut self) -> anyhow::Result<bool> {
        let Some((number, mut reply)) = self.workers.take_reply()? else { return Ok(false) };
        // A rerun that missed the deadline may still deliver its result.
        if let Some((turn, met)) = self.asked.remove(&number) {
            self.pruning.iter_mut().for_each(|pruning| pruning.learn(&met.loss, &mut reply));
            self.record(turn, met, reply.result);
        }
        Ok(true)
    }

    fn record(&mut self, turn: u64, Met { loss, stage, state, .. }: Met, outcome: Result<(), Reason>) {
        self.explored.distinct += 1;
        *self.tally.stages.entry(stage).or_default() += 1;
        match outcome {
            Ok(()) => {
                self.tally.passing.push(state);
                // `--nested` starts from passing states. Keep the earliest jobs, so that the workers' timing does not matter.
                let passed = self.tally.passed.entry(stage).or_default();
                passed.insert(turn, loss);
                if passed.len() > nested::most_starts(self.options) {
                    passed.pop_last();
                }
            }
            Err(reason) => {
                let alike = self.failed.entry(self.search.kind(&loss)).or_default();
                alike.push(turn);
                alike.sort_unstable();
                alike.truncate(ENOUGH);
                self.fail(Failure { loss, reason, state });
            }
        }
        self.estimate();
        self.note_verdict();
        (self.watch)(self.explored);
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
    use crate::trace::recording::{Meta, Recording};
    use crashcheck_core::profile::{Profile, Unit};
    use crashcheck_core::trace::{Ino, Op, Step, Trace};

    #[test]
    fn the_search_goes_on_after_the_diagnosis() {
        let write = |len| Op::SetLen { ino: Ino(0), len };
        let create = Op::Create { path: "a".to_owned(), ino: Ino(0) };
        let steps: Vec<Step> = [create].into_iter().chain((1..20).map(write)).map(Step::from).collect();
        let (metas, trace) = (vec![Meta::default(); steps.len()], Trace { steps, ..Trace::default() });
        let micro = MicroTrace::new(&trace, Profile::PosixStrict, Unit::Sector);
        let mut explored =
            Explored { recording: Recording { trace, metas, ..Recording::default() }, ..Explored::default() };
        // Only the part of the budget that is kept for diagnosis is left, so the first failure ends the search.
        let (time, begun) = (Duration::from_secs(1000), Instant::now() - Duration::from_secs(750));
        let options = Options::new("trace".into(), "dir".into(), CheckerOptions::default());
        let options = Options { time: Some(time), ..options };
        let space = Space::new(&micro, &[0; 20], 0, options.reach);
        let workers =
            WorkerPool::answering(|loss| if loss.lost.contains(&0) { Err("no file".into()) } else { Ok(()) });
        let (stop, watch) = (AtomicBool::new(false), &mut |_: &Explored| ());
        let run = Run::new(&options, begun, workers, &stop, watch, &mut explored, &space);
        run.run(Reruns::default(), &mut Coverage::default()).unwrap();
        assert!(explored.next.is_none() && !explored.classes.is_empty(), "{:?}", explored.stages);
    }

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
