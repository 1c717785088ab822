//! A campaign: sequences by number, each run and explored, within a budget.
//!
//! I own the loop, the controls before it and what is made of a finding. (M1) What comes out depends on
//! the seed, the bounds and how far the budget reached, not on the number of threads. (M2) Before
//! anything is claimed, the complete state of the empty sequence must pass, and a planted bug must be
//! found: otherwise the harness is broken. I do not print (see certificate).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use seawall::internals::Bug;

use super::execute::{Run, execute};
use super::generate::{Plan, Sequence};
use super::judge::{p26, silent};
use super::planted::{Fault, with};
use super::step::{Kind, Step};
use super::subject::EngineSubject;
use crashcheck_core::choices::Bounds;
use crashcheck_core::counts::{Counters, Seen};
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::id::Id;
use crashcheck_core::minimise::{ddmin, minimise_state};
use crashcheck_core::pool::pool;
use crashcheck_core::replay::replay;
use crashcheck_core::subject::{Subject, Violation};

/// The most states that are told apart across runs.
const MOST_SEEN: usize = 40_000_000;
/// After so many runs with findings there is no point in going on.
const ENOUGH_FINDINGS: usize = 12;
/// One run in so many is run twice (P26).
const TWICE: u64 = 8;

/// What to do, and for how long.
#[derive(Clone, Debug)]
pub struct Options {
    /// Names the order of the enumerated sequences, and the sampled ones.
    pub seed: u64,
    /// Each sequence up to this length is enumerated.
    pub length: u32,
    /// How many groups share the store, 2 to 4.
    pub groups: usize,
    /// How each run is explored.
    pub bounds: Bounds,
    /// One run in so many has its recoveries cut too.
    pub nested_every: u64,
    /// When to stop.
    pub seconds: Option<u64>,
    /// After so many states.
    pub states: Option<u64>,
    /// Whether to end with the enumerated sequences.
    pub complete: bool,
    /// Threads.
    pub jobs: usize,
    /// The first sequence.
    pub first: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seed: 1,
            length: 3,
            groups: 2,
            bounds: Bounds::default(),
            nested_every: 16,
            seconds: None,
            states: None,
            complete: false,
            jobs: 1,
            first: 0,
        }
    }
}

/// Something wrong, and where.
#[derive(Clone, Debug)]
pub struct Found {
    /// The sequence.
    pub sequence: Sequence,
    /// The state; `None` if the living handle did it.
    pub id: Option<Id>,
    /// The property, and what was expected and what came; of a state made small also what was kept and what lost.
    pub violation: Violation,
}

/// What a campaign did.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The explorations' counters.
    pub counters: Counters,
    /// Findings of living handles, by property.
    pub live: BTreeMap<&'static str, u64>,
    /// Sequences run.
    pub sequences: u64,
    /// Runs whose recoveries were cut too.
    pub nested_runs: u64,
    /// Steps by kind.
    pub kinds: BTreeMap<&'static str, u64>,
    /// Different states over all runs, and whether they were all told apart.
    pub seen: (usize, bool),
    /// The number to go on with.
    pub resume: u64,
    /// Each sequence of at most so many steps was run.
    pub complete_length: u32,
    /// Enumerated sequences.
    pub enumerated: u64,
    /// Seconds taken.
    pub seconds: f64,
    /// The findings; at the end one of each property, as small as it could be made.
    pub found: Vec<Found>,
    /// What is broken about the harness.
    pub broken: Option<String>,
}

impl Summary {
    /// Whether nothing was wrong.
    #[must_use]
    pub fn is_pass(&self) -> bool {
        self.found.is_empty() && self.counters.violations.is_empty() && self.live.is_empty()
    }
}

/// Runs a campaign; `progress` hears of each run.
pub fn campaign(options: &Options, mut progress: impl FnMut(&Summary) + Send) -> Summary {
    let begun = Instant::now();
    let plan = Plan::new(options.seed, options.length, options.groups);
    let mut summary = Summary { enumerated: plan.enumerated(), broken: controls(), ..Summary::default() };
    if summary.broken.is_some() {
        return summary;
    }
    let seen = Seen::new(MOST_SEEN);
    let last = if options.complete { plan.enumerated() } else { u64::MAX };
    let each = |number, (), stop: &AtomicBool| one(options, &plan, number, stop, &seen);
    let take = |_, one| {
        summary.add(one);
        progress(&summary);
        let enough = options.states.is_some_and(|most| summary.counters.distinct >= most);
        if enough || summary.found.len() >= ENOUGH_FINDINGS {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let work = (options.first..last).map(|_| ());
    let limit = options.seconds.map(Duration::from_secs);
    summary.resume = pool(options.jobs, options.first, work, limit, each, take).next;
    summary.complete_length = if options.first == 0 { plan.complete_length(summary.resume) } else { 0 };
    summary.seen = seen.distinct();
    summary.seconds = begun.elapsed().as_secs_f64();
    let mut told = BTreeSet::new();
    summary.found.retain(|found| told.insert((found.violation.property, found.id.is_some())));
    summary.found = summary.found.into_iter().map(|found| minimise(found, &options.bounds)).collect();
    summary
}

impl Summary {
    fn add(&mut self, one: Self) {
        self.sequences += one.sequences;
        self.nested_runs += one.nested_runs;
        self.counters.merge(&one.counters);
        for (sum, counts) in [(&mut self.kinds, one.kinds), (&mut self.live, one.live)] {
            counts.into_iter().for_each(|(name, count)| *sum.entry(name).or_default() += count);
        }
        self.found.extend(one.found);
    }
}

fn one(options: &Options, plan: &Plan, number: u64, stop: &AtomicBool, seen: &Seen) -> Option<Summary> {
    let mut run = execute(&plan.sequence(number));
    if number.is_multiple_of(TWICE) {
        let again = p26(&run, &execute(&run.sequence));
        run.wrong.extend(again.map(|text| silent("P26", text)));
    }
    let is_nested = options.bounds.nested_depth > 0 && number.is_multiple_of(options.nested_every);
    let nested_depth = if is_nested { options.bounds.nested_depth } else { 0 };
    let sink = Sink { stop: Some(stop), seen: Some(seen), ..Sink::new(options.seed, number) };
    let (counters, found) = all_failures(&run, &Bounds { nested_depth, ..options.bounds }, sink)?;
    let mut one =
        Summary { sequences: 1, nested_runs: is_nested.into(), counters, found, ..Summary::default() };
    run.sequence.steps.iter().for_each(|step| *one.kinds.entry(step.kind.name()).or_default() += 1);
    run.wrong.iter().for_each(|wrong| *one.live.entry(wrong.property).or_default() += 1);
    Some(one)
}

/// What is wrong with the living handle of a run, and the first of each property that is wrong with its crash states;
/// `None` if the exploration was stopped.
pub fn all_failures(run: &Run, bounds: &Bounds, sink: Sink<'_>) -> Option<(Counters, Vec<Found>)> {
    let mut sink = Sink { max_findings: 1, ..sink };
    if !explore(&EngineSubject::default(), run, bounds, &mut sink) {
        return None;
    }
    let lived = run.wrong.iter().map(|violation| (None, violation.clone()));
    let all = lived.chain(sink.findings.into_iter().map(|(id, violation)| (Some(id), violation)));
    let found = all.map(|(id, violation)| Found { sequence: run.sequence.clone(), id, violation });
    Some((sink.counters, found.collect()))
}

/// What is wrong with the harness itself, if something is.
fn controls() -> Option<String> {
    let run = execute(&Sequence::of(Vec::new()));
    if let Some(wrong) = run.wrong.first() {
        return Some(format!("an empty sequence fails without a crash: {}: {}", wrong.property, wrong.text));
    }
    let end = run.trace.cut(run.trace.steps.len());
    let checked = EngineSubject::default().check(&run, end, run.image.clone(), None, false);
    if let Some(wrong) = checked.violations.first() {
        return Some(format!(
            "the complete state, with nothing lost, fails: {}: {}",
            wrong.property, wrong.text
        ));
    }
    let append = Sequence::of(vec![Step::new(Kind::Append, 0)]);
    let found = with(Some(Fault::Bug(Bug::AckWithoutSync)), || {
        first_failure(&execute(&append), &Bounds::default()).is_some()
    });
    (!found).then(|| "an engine that never syncs passes: the checker is blind".into())
}

/// The first thing that is wrong with a run, if something is: with the living handle, or with a crash state. And how many
/// states that took.
pub fn first_failure(run: &Run, bounds: &Bounds) -> Option<(Found, u64)> {
    let found = |id, violation| Found { sequence: run.sequence.clone(), id, violation };
    match run.wrong.first() {
        Some(violation) => Some((found(None, violation.clone()), 0)),
        None => {
            let (id, violation, states) = crash_failure(run, bounds, None)?;
            Some((found(Some(id), violation), states))
        }
    }
}

/// The first crash state of a run that violates a property, or one given property, and how many states that took.
pub fn crash_failure(run: &Run, bounds: &Bounds, property: Option<&str>) -> Option<(Id, Violation, u64)> {
    let found = AtomicBool::new(false);
    let subject = EngineSubject { until: Some((&found, property)), records_all: false };
    let mut sink = Sink { max_findings: 1, stop: Some(&found), ..Sink::new(0, 0) };
    explore(&subject, run, bounds, &mut sink);
    let is_wanted = |(_, violation): &(Id, Violation)| property.is_none_or(|p| p == violation.property);
    let (id, violation) = sink.findings.into_iter().find(is_wanted)?;
    Some((id, violation, sink.counters.distinct))
}

/// Makes a finding small: the steps, then the state.
pub fn minimise(found: Found, bounds: &Bounds) -> Found {
    let Found { sequence, id, violation } = &found;
    let property = violation.property;
    let depth = id.as_ref().map_or(0, |id| id.path.len().saturating_sub(1));
    let bounds = Bounds { nested_depth: u8::try_from(depth).expect("at most three deep"), ..*bounds };
    let run_steps = |steps: &[Step]| {
        execute(&Sequence { steps: steps.to_vec(), prefix_known: false, ..sequence.clone() })
    };
    let lived = |run: &Run| run.wrong.iter().find(|v| v.property == property).cloned();
    let crashed = |run: &Run| crash_failure(run, &bounds, Some(property));
    let steps = ddmin(&sequence.steps, |steps| {
        let run = run_steps(steps);
        let lives = lived(&run).is_some();
        if id.is_none() { lives } else { !lives && crashed(&run).is_some() }
    });
    let run = run_steps(&steps);
    if id.is_none() {
        let violation = lived(&run).unwrap_or_else(|| violation.clone());
        return Found { sequence: run.sequence, id: None, violation };
    }
    // If the shorter sequences do not fail, nor this one without its prefix, what was found is kept.
    let Some((id, ..)) = crashed(&run) else { return found };
    let subject = EngineSubject::REPLAYED;
    let id = minimise_state(&subject, &run, &bounds, &id, property);
    let mut violation = violation.clone();
    if let Ok(replayed) = replay(&subject, &run, &bounds, &id) {
        violation.text = replayed.text;
    }
    Found { sequence: run.sequence, id: Some(id), violation }
}
