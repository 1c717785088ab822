//! Explores a recording: checks the final state, searches until the budget ends, and classifies the failures.
//!
//! If the checker fails on the final state with nothing lost, the harness is broken and nothing else is tried. The
//! budget limits how far the search goes but not its order, so equal state budgets give equal states. The time budget
//! also covers classification and nested crashes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use crate::explain::classes;
pub use crate::explain::summary::{Explored, Progress};
pub use crate::explore::options::{Failure, GRACE, Options, Tally};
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
    descend(options, &micro, &tally, &mut explored, begun, stop)?;
    explored.interrupted = stop.load(Ordering::Relaxed);
    explored.seconds = begun.elapsed().as_secs_f64();
    Ok(explored)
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
