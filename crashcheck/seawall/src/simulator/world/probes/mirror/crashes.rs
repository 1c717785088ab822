//! Crashes a mirror at every call of a fork's future, optionally while one member fails and recovers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use crashcheck_core::disk::{Call, CallKind, Disk};
use crashcheck_core::image::Image;
use crashcheck_core::subject::Checked;
use crashcheck_core::trace::{Op, Trace};
use seawall::{Error, Side};

use super::{Origin, Paths, side_out};
use crate::crash_states::{Crash, explore_steps};
use crate::oracle::State;
use crate::simulator::step::probe::Sample;
use crate::simulator::step::{FileKind, Outage};
use crate::violation::{Judged, ensure, holds, must, sum_cases};

/// The number of operations for which a member keeps failing.
const OUTAGE: usize = 2;
/// The most operations whose crash states one probe explores.
const MAX_EXPLORED: usize = 256;

/// An outage, and the kind of file at whose calls it may start.
#[derive(Clone, Copy)]
pub(super) struct Failing {
    pub side: Side,
    pub outage: Outage,
    pub file: Option<FileKind>,
}

pub(super) fn everywhere(origin: &Origin<'_>) -> Judged<u64> {
    let recording = Recording::of(origin, None, 0)?;
    recording.explore(0..recording.trace.steps.len(), 0)
}

pub(super) fn nested(origin: &Origin<'_>, operations: Sample) -> Judged<u64> {
    let recording = Recording::of(origin, None, 0)?;
    sum_cases("operation", operations.of(1..recording.out.len()), |&done| {
        let end = recording.start_of(done);
        recording.explore(end.saturating_sub(2)..end, 1)
    })
}

pub(super) fn outages(origin: &Origin<'_>, failing: Failing, operations: u8, calls: Sample) -> Judged<u64> {
    let operations = usize::from(operations.max(1));
    let count = Recording::of(origin, Some(failing), usize::MAX)?.calls;
    let calls = calls.of(0..count).take(origin.max_forks().min(MAX_EXPLORED / operations));
    sum_cases("from call", calls, |&call| {
        let recording = Recording::of(origin, Some(failing), call)?;
        let failed = recording.failed.expect("the failing call was reached");
        recording.explore(recording.start_of(failed)..recording.start_of(failed + operations), 0)
    })
}

/// A recorded future, with a marker after each operation.
struct Recording {
    paths: Paths,
    trace: Trace,
    /// Whether it begins with the open that makes the store a mirror.
    is_new: bool,
    /// All of the ledger's states, oldest first. That at the start of the trace has the index `earlier`.
    states: Vec<State>,
    earlier: usize,
    /// The degraded member at the start and at each marker.
    out: Vec<Option<Side>>,
    /// The number of calls at which the outage could have started, and the operation in which it did.
    calls: usize,
    failed: Option<usize>,
}

impl Recording {
    fn of(origin: &Origin<'_>, failing: Option<Failing>, first: usize) -> Judged<Self> {
        let is_new = origin.past.is_empty();
        let mut fork = if is_new { origin.replay()? } else { origin.fork()? };
        let disk = fork.disk();
        let paths = fork.paths();
        let may_fail = Arc::new(AtomicBool::new(false));
        let calls = Arc::new(AtomicUsize::new(0));
        let is_on = may_fail.clone();
        let counted = calls.clone();
        let dirs = paths.dirs.clone();
        disk.record();
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            let failing =
                failing.filter(|it| is_on.load(Relaxed) && call.path.starts_with(&dirs[it.side]))?;
            let fault = failing.outage.fault(call)?;
            let may_start = !matches!(call.kind, CallKind::Read | CallKind::Len | CallKind::IsNamed)
                && failing.file.is_none_or(|kind| kind == FileKind::of(&call.path));
            counted.fetch_add(may_start.into(), Relaxed);
            (counted.load(Relaxed) > first).then_some(fault)
        })));
        if is_new {
            fork.start()?;
        }
        let ledger = &fork.world.ledger;
        let mut states: Vec<_> = ledger.past().skip(1).map(|id| State::clone(ledger.state(id))).collect();
        states.reverse();
        let mut out = vec![side_out(fork.engine())];
        let mut failed = None;
        for n in 0.. {
            // Do not fail the only working member. Other steps test the errors of a single disk.
            let is_redundant = failing.is_some_and(|it| out[n] != Some(it.side.other()));
            may_fail.store(is_redundant && failed.is_none_or(|at| n < at + OUTAGE), Relaxed);
            for _ in 0..4 {
                if side_out(fork.engine()).is_some() {
                    must("maintain", fork.engine().maintain())?;
                }
            }
            let has_operated = fork.operate(|| may_fail.store(false, Relaxed))?;
            disk.mark(0);
            out.push(side_out(fork.engine()));
            holds(fork.engine(), std::slice::from_ref(fork.state()), "P32", "under the open handle")?;
            failed = failed.or((calls.load(Relaxed) > first).then_some(n));
            if !has_operated {
                break;
            }
        }
        may_fail.store(false, Relaxed);
        paths.ends_alike(fork.take_engine(), &disk, fork.state())?;
        let earlier = states.len();
        states.extend(fork.states.iter().chain([fork.state(); 2]).cloned());
        Ok(Self {
            paths,
            trace: disk.take_trace(),
            is_new,
            states,
            earlier,
            out,
            calls: calls.load(Relaxed),
            failed,
        })
    }

    /// The first step of the trace that belongs to an operation.
    fn start_of(&self, operation: usize) -> usize {
        let marks = (1..).zip(&self.trace.steps).filter(|(_, step)| matches!(step.op, Op::Mark(_)));
        [0].into_iter().chain(marks.map(|(end, _)| end)).nth(operation).unwrap_or(self.trace.steps.len())
    }

    fn explore(&self, steps: Range<usize>, nested_depth: u8) -> Judged<u64> {
        explore_steps(self.trace.clone(), steps, nested_depth, &|crash| self.recover(&crash))
    }

    fn allowed(&self, marks: usize) -> &[State] {
        &self.states[self.earlier + marks..][..2]
    }

    /// The states that a member may hold, once it has been complete.
    fn held_by(&self, side: Side, marks: usize) -> Option<&[State]> {
        let in_service = self.out[..=marks].iter().rposition(|out| *out != Some(side))?;
        let oldest = if self.paths.config.awaits(side) { self.earlier + in_service } else { 0 };
        Some(&self.states[oldest..self.earlier + marks + 2])
    }

    /// With one member gone, the open must be exact or identify that member (P33). The other must hold all that the
    /// mode promises, and stay usable while it is resynchronised (P32).
    fn without(&self, gone: Side, image: &Image, marks: usize) -> Judged {
        let disk = self.paths.without(image, gone);
        let when = format!("without the {gone} member");
        match self.paths.open(&disk, None) {
            Err(Error::Mirror { side, .. }) if side == gone => {}
            opened => return holds(&must(&when, opened)?.0, self.allowed(marks), "P33", &when).map(drop),
        }
        if let Some(allowed) = self.held_by(gone.other(), marks).filter(|_| marks > 0 || !self.is_new) {
            let (engine, report) = must(&when, self.paths.open(&disk, Some(gone.other())))?;
            ensure(report.is_alarm(), "P33", || format!("{when}: the report does not say so"))?;
            holds(&engine, allowed, "P32", &when)?;
        }
        Ok(())
    }

    fn recover(&self, crash: &Crash<'_>) -> Judged<Checked<State>> {
        let allowed = crash.exposed.map_or(self.allowed(crash.marks), std::slice::from_ref);
        let disk = Disk::from_image(crash.image.clone());
        if crash.needs_trace {
            disk.record();
        }
        let engine = self.paths.recover(&disk)?;
        let trace = crash.needs_trace.then(|| disk.take_trace());
        let state = holds(&engine, allowed, "P32", "with both members")?;
        if crash.image.hash().is_multiple_of(16) {
            self.paths.ends_alike(engine, &disk, &state)?;
        }
        if crash.exposed.is_none() {
            Side::BOTH.into_iter().try_for_each(|gone| self.without(gone, &crash.image, crash.marks))?;
        }
        Ok(Checked { violations: Vec::new(), trace, exposed: Some(state) })
    }
}
