//! The main exploration loop: runs numbered sequences and checks their crash states until the budget is spent.
//!
//! The result depends on the seed, the bounds and the number of sequences reached, but not on the number of threads.
//! Two control runs come first: an empty sequence must pass, and an injected bug must be caught. If either fails, the
//! campaign reports a broken harness and no verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use crate::execute::{Run, execute};
use crate::generate::Plan;
use crate::inject::{Bug, Fault, with};
use crate::judge::p26;
use crate::sequence::Sequence;
use crate::step::{Kind, Step};
use crate::subject::EngineSubject;
use crate::violation::silent;
use crashcheck_core::choices::Bounds;
use crashcheck_core::counts::{Counters, Seen};
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::id::Id;
use crashcheck_core::minimise::{ddmin, minimise_state};
use crashcheck_core::pool::pool;
use crashcheck_core::replay::replay;
use crashcheck_core::subject::{Subject, Violation};

/// The capacity of the set that counts distinct states across runs.
const MAX_SEEN: usize = 40_000_000;
/// A campaign stops once it has this many findings.
const MAX_FINDINGS: usize = 12;
/// One run in this many is repeated to check determinism (P26).
const REPEAT_EVERY: u64 = 8;

/// The scope and budget of a campaign.
#[derive(Clone, Debug)]
pub struct Options {
    /// Determines the order of the enumerated sequences and the contents of the sampled ones.
    pub seed: u64,
    /// Each sequence up to this length is enumerated.
    pub length: u32,
    /// How many groups share the store, 2 to 4.
    pub groups: usize,
    /// Bounds on the crash states of each run.
    pub bounds: Bounds,
    /// One run in this many is also crashed during recovery.
    pub nested_every: u64,
    /// The time limit.
    pub seconds: Option<u64>,
    /// The limit on checked crash states.
    pub states: Option<u64>,
    /// Whether to stop after the enumerated sequences instead of continuing with random ones.
    pub complete: bool,
    /// The number of threads.
    pub jobs: usize,
    /// The number of the first sequence.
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

/// A violation and how to reproduce it.
#[derive(Clone, Debug)]
pub struct Found {
    /// The sequence.
    pub sequence: Sequence,
    /// The crash state, or `None` if the violation occurred without a crash.
    pub id: Option<Id>,
    /// The violated property. After minimisation, its text also lists the writes that were kept and lost.
    pub violation: Violation,
}

/// The results of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The explorations' counters.
    pub counters: Counters,
    /// Violations that occurred without a crash, by property.
    pub live: BTreeMap<&'static str, u64>,
    /// Sequences run.
    pub sequences: u64,
    /// Runs that were also crashed during recovery.
    pub nested_runs: u64,
    /// Steps by kind.
    pub kinds: BTreeMap<&'static str, u64>,
    /// The number of distinct states across all runs, and whether that number is exact.
    pub seen: (usize, bool),
    /// The sequence number at which to resume.
    pub resume: u64,
    /// Every sequence up to this length was run.
    pub complete_length: u32,
    /// Enumerated sequences.
    pub enumerated: u64,
    /// Seconds taken.
    pub seconds: f64,
    /// The findings. When the campaign ends, one minimised finding remains for each property.
    pub found: Vec<Found>,
    /// Why a control run failed, if one did.
    pub broken: Option<String>,
}

impl Summary {
    /// Returns whether no property was violated.
    #[must_use]
    pub fn is_pass(&self) -> bool {
        self.found.is_empty() && self.counters.violations.is_empty() && self.live.is_empty()
    }
}

/// Runs a campaign, calling `progress` after each run.
pub fn campaign(options: &Options, mut progress: impl FnMut(&Summary) + Send) -> Summary {
    let begun = Instant::now();
    let plan = Plan::new(options.seed, options.length, options.groups);
    let mut summary = Summary { enumerated: plan.enumerated(), broken: controls(), ..Summary::default() };
    if summary.broken.is_some() {
        return summary;
    }
    let seen = Seen::new(MAX_SEEN);
    let last = if options.complete { plan.enumerated() } else { u64::MAX };
    let each = |number, (), stop: &AtomicBool| one(options, &plan, number, stop, &seen);
    let take = |_, one| {
        summary.add(one);
        progress(&summary);
        let enough = options.states.is_some_and(|most| summary.counters.distinct >= most);
        if enough || summary.found.len() >= MAX_FINDINGS {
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
    if number.is_multiple_of(REPEAT_EVERY) {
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

/// Returns the violations of the run itself, and the first crash state that violates each property. Returns `None` if
/// the exploration was stopped.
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

/// Performs the control runs and describes the first that fails.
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
    (!found).then(|| "the checker did not catch an engine that never fsyncs".into())
}

/// Returns the first violation, in the run itself or in a crash state, and the number of states checked.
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

/// Returns the first crash state that violates `property` (or any, if `None`), and the number of states checked.
pub fn crash_failure(run: &Run, bounds: &Bounds, property: Option<&str>) -> Option<(Id, Violation, u64)> {
    let found = AtomicBool::new(false);
    let subject = EngineSubject { until: Some((&found, property)), records_all: false };
    let mut sink = Sink { max_findings: 1, stop: Some(&found), ..Sink::new(0, 0) };
    explore(&subject, run, bounds, &mut sink);
    let is_wanted = |(_, violation): &(Id, Violation)| property.is_none_or(|p| p == violation.property);
    let (id, violation) = sink.findings.into_iter().find(is_wanted)?;
    Some((id, violation, sink.counters.distinct))
}

/// Minimises a finding: first its steps, then its crash state.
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
    // Keep the original finding if it cannot be reproduced.
    let Some((id, ..)) = crashed(&run) else { return found };
    let subject = EngineSubject::REPLAYED;
    let id = minimise_state(&subject, &run, &bounds, &id, property);
    let mut violation = violation.clone();
    if let Ok(replayed) = replay(&subject, &run, &bounds, &id) {
        violation.text = replayed.text;
    }
    Found { sequence: run.sequence, id: Some(id), violation }
}
