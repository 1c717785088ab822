//! Explores a recording: checks the final state, searches until the budget ends, and classifies the failures.
//!
//! If the checker fails on the final state with nothing lost, the harness is broken and nothing else is tried. The
//! budget limits how far the search goes but not its order, so equal state budgets give equal states. The time budget
//! also covers classification and nested crashes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::explain::classes::{self, Checks};
pub use crate::explain::summary::{Explored, Progress};
use crate::explore::checker::Reason;
pub use crate::explore::options::{Failure, GRACE, Options, Tally};
use crate::explore::rerun::Reruns;
use crate::explore::search::Space;
use crate::explore::worker::WorkerPool;
use crate::trace::crash_states::{Loss, MicroTrace};
use crate::trace::file;
use crashcheck_core::doubt::{Advance, Doubt};

mod budget;
mod nested;

use budget::Run;
pub use nested::descend;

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
    let begun = Instant::now();
    // Nested crashes get half of each budget.
    let parts = if options.nested > 0 { 2 } else { 1 };
    let (time, states) = (options.time.map(|time| time / parts), options.states);
    let own = Options { time, states: states.map(|most| most.div_ceil(parts.into())), ..options.clone() };
    let recording = file::read(&options.trace)?;
    let mut workers = WorkerPool::start_on(&recording, options)?;
    let end = time.map(|time| begun + time + GRACE);
    workers.until(end);
    let micro = MicroTrace::of(&recording, options.profile, options.unit);
    let complete = Loss { cut: micro.steps.len(), ..Loss::default() };
    let (mut reruns, limit) = (Reruns::default(), Duration::from_millis(options.checker.limit_millis));
    let control = reruns.control(complete, limit, &mut |loss| workers.ask(loss))?;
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
    let (mut workers, tally) = run.run(&mut reruns)?;
    let mut ask_all = |losses: &[Loss]| ask_all(&mut workers, losses);
    let checks = Checks { ask_all: &mut ask_all, reruns: &mut reruns, end };
    let (classes, flakes) = classes::classify_with(&explored.recording, &micro, options, &tally, checks)?;
    flakes.into_iter().for_each(|flake| *budget::counter(&mut explored, options, &flake.loss) -= 1);
    (explored.classes, explored.flakes) = (classes, reruns.flakes);
    drop(workers);
    descend(options, &micro, &tally, &mut explored, begun, stop)?;
    explored.interrupted = stop.load(Ordering::Relaxed);
    explored.seconds = begun.elapsed().as_secs_f64();
    Ok(explored)
}

/// Checks states in parallel. Returns the results in order, up to the first that missed the deadline.
fn ask_all(workers: &mut WorkerPool, losses: &[Loss]) -> anyhow::Result<Vec<Result<(), Reason>>> {
    let (mut numbers, mut results) = (Vec::new(), BTreeMap::new());
    loop {
        match losses.get(numbers.len()).filter(|_| workers.has_room()) {
            Some(loss) => numbers.push(workers.give(loss)?),
            None => match workers.take()? {
                Some((number, result)) => drop(results.insert(number, result)),
                None => return Ok(numbers.iter().map_while(|number| results.remove(number)).collect()),
            },
        }
    }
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
