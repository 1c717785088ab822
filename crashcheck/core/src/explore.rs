//! The exploration loop: checks every choice at every crash point of a run.
//!
//! A state is skipped without being built if one with the same contents, history and exposed state was already checked,
//! with its recovery explored at least as deeply. A crash point that adds nothing new is skipped entirely.
//!
//! With [`Bounds::nested_depth`], the recovery of each state is recorded and explored too. A crash during recovery is
//! checked against the state exposed before it, and a crash at its end against the state that it exposed. A run and its
//! recoveries share at most one torn unit. The run's states are torn at every byte, but only a sample of those have
//! their recoveries explored, and a recovery's writes are torn only at sampled offsets.
//!
//! One thread explores a run in a fixed order, so the counts depend only on the run and the bounds.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::body::Tree;
use crate::choices::{self, Bounds, TORN_SUBSETS, Tears, few_places};
use crate::counts::{Counters, Seen};
use crate::doubt::{Advance, Doubt};
use crate::id::{Choice, Id};
use crate::image::mix;
use crate::micro::split;
use crate::state::{FastMap, View};
use crate::subject::{Subject, TOTAL, Violation, judge};
use crate::trace::{Cut, Op, Trace};

/// Collects the results of an exploration.
#[derive(Debug)]
pub struct Sink<'a> {
    /// The seed to put in each finding's ID.
    pub seed: u64,
    /// The run number to put in each finding's ID.
    pub run: u64,
    /// The number of findings to keep per property. All findings are counted.
    pub max_findings: u64,
    /// A flag that another thread can set to stop the exploration.
    pub stop: Option<&'a AtomicBool>,
    /// A shared set for counting distinct states across runs.
    pub seen: Option<&'a Seen>,
    /// The accumulated counters.
    pub counters: Counters,
    /// The accumulated findings.
    pub findings: Vec<(Id, Violation)>,
}

impl Sink<'_> {
    /// Creates an empty sink that keeps three findings per property.
    #[must_use]
    pub fn new(seed: u64, run: u64) -> Self {
        let (counters, findings) = (Counters::default(), Vec::new());
        Self { seed, run, max_findings: 3, stop: None, seen: None, counters, findings }
    }
}

/// Explores a run. Returns `false` if it was stopped early, in which case the sink's contents are incomplete.
pub fn explore<S: Subject>(subject: &S, run: &S::Run, bounds: &Bounds, sink: &mut Sink<'_>) -> bool {
    let trace = subject.trace(run);
    let visited = FastMap::default();
    let mut explorer = Explorer { subject, run, bounds, sink, visited, path: Vec::new() };
    let done = explorer.trace(trace, trace.cut(0), [None, None]).is_continue();
    sink.counters.runs += u64::from(done);
    done
}

/// The context for checking the states of one crash point.
struct Here<'a, E> {
    at: usize,
    /// The crash point in the original run, even while exploring a recovery.
    cut: Cut,
    exposed: Option<&'a E>,
    key: Key,
    /// The number of further recoveries that may be interrupted.
    depth: usize,
    /// Whether a unit may still be torn.
    tears: bool,
}

/// Hashes of the history and of the previously exposed state.
type Key = (u64, Option<u64>);

fn number_of(exposed: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    exposed.hash(&mut hasher);
    hasher.finish()
}

struct Explorer<'a, 'b, S: Subject> {
    subject: &'a S,
    run: &'a S::Run,
    bounds: &'a Bounds,
    sink: &'a mut Sink<'b>,
    /// For each state, how deeply its recovery was explored, and whether with tears.
    visited: FastMap<u128, (usize, bool)>,
    /// The crashes that led to the current trace. Empty for the run's own trace.
    path: Vec<(usize, Choice)>,
}

impl<S: Subject> Explorer<'_, '_, S> {
    /// Explores the trace of the run or of a recovery. `exposed` holds the states exposed before it and at its end.
    fn trace(&mut self, trace: &Trace, mut cut: Cut, exposed: [Option<&S::Exposed>; 2]) -> ControlFlow<()> {
        let (tree, steps, is_run) = (Tree::initial(trace), &trace.steps, self.path.is_empty());
        let micro = split(&tree, steps, self.bounds.profile, self.bounds.unit);
        let mut doubt = Doubt::new(tree, steps, &micro);
        let depth = usize::from(self.bounds.nested_depth) - self.path.len();
        let is_whole = self.path.iter().all(|(_, choice)| choice.tear.is_none());
        let tears = self.bounds.tears == Tears::One && is_whole;
        // Skip a recovery's first crash point: it is the state that the recovery started from.
        let first = if is_run { self.subject.first_cut(self.run) } else { steps.len().min(1) };
        let mut last: Option<(Key, bool)> = None;
        let mut history = self.subject.history_key(self.run, cut);
        for at in 0..=steps.len() {
            let advance = if at > 0 { doubt.advance() } else { Advance::default() };
            if is_run && at > 0 {
                cut.steps = at;
                if matches!(steps[at - 1].op, Op::Mark(_)) {
                    cut.marks += 1;
                    history = self.subject.history_key(self.run, cut);
                }
            }
            if at < first {
                continue;
            }
            let exposed = exposed[usize::from(at == steps.len())];
            let key = (history, exposed.map(number_of));
            let free = doubt.pending.iter().filter(|p| !p.forced).count();
            let covered = last.is_some_and(|(before, exact)| before == key && (exact || !advance.settled));
            let fresh = covered.then(|| free - advance.added);
            last = Some((key, free <= self.bounds.max_subset_units && !tears));
            if fresh != Some(free) {
                self.cut(&doubt, &Here { at, cut, exposed, key, depth, tears }, fresh)?;
            }
        }
        ControlFlow::Continue(())
    }

    fn cut(
        &mut self,
        doubt: &Doubt<'_>,
        here: &Here<'_, S::Exposed>,
        fresh: Option<usize>,
    ) -> ControlFlow<()> {
        let mut view = View::new(doubt);
        let order = view.order.clone();
        let free = order.len();
        let counters = &mut self.sink.counters;
        counters.cuts += 1;
        counters.cut_bounds.wide_cuts += u64::from(free > self.bounds.max_subset_units);
        counters.cut_bounds.most_free = counters.cut_bounds.most_free.max(free as u64);
        counters.cut_bounds.truncated_cuts += u64::from(view.truncated);
        // A truncated view omits the newest micro-operations, so `fresh` does not apply.
        let fresh = fresh.filter(|_| !view.truncated);
        let torn = if here.tears { free } else { 0 };
        let all: Vec<Vec<usize>> = (0..torn).map(|bit| view.places(bit)).collect();
        let few: Vec<Vec<usize>> = all.iter().map(|places| few_places(places)).collect();
        let places = if self.path.is_empty() { &all } else { &few };
        let in_doubt: Vec<_> = (0..free).map(|bit| &view.op(bit).effect).collect();
        choices::each(&order, self.bounds, fresh, places, &mut |choice| {
            if !self.bounds.method.tries(choice, &in_doubt) {
                return ControlFlow::Continue(());
            }
            let follow = choice.tear.is_none_or(|tear| few[tear.bit].contains(&tear.at));
            self.state(&mut view, choice, here, if follow { here.depth } else { 0 })
        })
    }

    fn state(
        &mut self,
        view: &mut View<'_>,
        choice: &Choice,
        here: &Here<'_, S::Exposed>,
        depth: usize,
    ) -> ControlFlow<()> {
        if self.sink.stop.is_some_and(|stop| stop.load(Ordering::Relaxed)) {
            return ControlFlow::Break(());
        }
        self.sink.counters.generated += 1;
        let hash = view.hash(choice);
        let (history, shown) = here.key;
        let key = mix(mix(mix(hash, history), shown.unwrap_or(0)), u64::from(shown.is_some()));
        let before = self.visited.get(&key).copied();
        let tears = here.tears && choice.tear.is_none();
        // Tears matter only if the recovery is explored further.
        if before.is_some_and(|(deep, torn)| deep >= depth && (torn >= tears || depth == 0)) {
            self.sink.counters.skipped_duplicate += 1;
            return ControlFlow::Continue(());
        }
        self.visited.insert(key, (depth, tears));
        let image = view.image(choice);
        debug_assert_eq!(image.hash(), hash, "the hash of {choice} is not that of its bytes");
        self.sink.counters.checks += 1;
        let checked = judge(self.subject, self.run, here.cut, image, here.exposed, depth > 0);
        self.path.push((here.at, *choice));
        if before.is_none() {
            self.count(key, view.order.len(), choice.tear.is_some());
            self.note(checked.violations);
        }
        let done = match checked.trace {
            Some(trace) if depth > 0 => {
                let end = checked.exposed.as_ref().or(here.exposed);
                self.trace(&trace, here.cut, [here.exposed, end])
            }
            _ => ControlFlow::Continue(()),
        };
        self.path.pop();
        done
    }

    /// Counts the current state.
    fn count(&mut self, key: u128, free: usize, torn: bool) {
        let counters = &mut self.sink.counters;
        counters.distinct += 1;
        counters.nested += u64::from(self.path.len() > 1);
        counters.torn += u64::from(torn);
        let partly = torn && free > TORN_SUBSETS.min(self.bounds.max_subset_units);
        counters.cut_bounds.torn_partly += u64::from(partly);
        if let Some(seen) = self.sink.seen {
            seen.insert(key);
        }
    }

    /// Records the current state's violations.
    fn note(&mut self, violations: Vec<Violation>) {
        let counters = &mut self.sink.counters;
        let any = |is: fn(&Violation) -> bool| u64::from(violations.iter().any(is));
        counters.silent += any(|violation| violation.silent);
        counters.false_alarms += any(|violation| violation.false_alarm);
        counters.panics += any(|violation| violation.property == TOTAL);
        for violation in violations {
            let count = counters.violations.entry(violation.property).or_default();
            *count += 1;
            if *count <= self.sink.max_findings {
                let id = Id { seed: self.sink.seed, run: self.sink.run, path: self.path.clone() };
                self.sink.findings.push((id, violation));
            }
        }
    }
}
