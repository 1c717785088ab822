//! Crashes a mirrored store at every step of a workload, optionally while one member fails and recovers.
//!
//! The workload adds a second member and fills it during the first operations, and includes a clean and an unclean
//! restart. Each crash state is recovered with both members, and with either one missing.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use crashcheck_core::choices::Bounds;
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::subject::{Checked, Subject, Violation};
use crashcheck_core::trace::{Cut, Op, Trace};
use seawall::vfs::mem::{Call, CallKind, Fault, Image, MemVfs, SyncFailure};
use seawall::{Error, MirrorMode, Side};

use super::member_dir::at;
use super::workload::{OPERATIONS, STATES, created, ends_alike, open, open_calmly, replaced, run, side_out};
use crate::options::create_options;
use crate::oracle::State;
use crate::violation::{Judged, ensure, holds, must};

pub(super) const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// The operations before which the store is restarted cleanly and uncleanly.
const CLOSED: usize = 12;
const DROPPED: usize = 20;
/// The number of operations for which a member keeps failing.
const OUTAGE: usize = 2;

/// How a member fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberFailure {
    /// Every call fails.
    Dies,
    /// Nothing can be written.
    Fills,
    /// File fsyncs fail, but the page cache still returns the written data.
    LosesWrites,
}

impl MemberFailure {
    pub(super) const ALL: [Self; 3] = [Self::Dies, Self::Fills, Self::LosesWrites];

    fn of(self, call: CallKind) -> Option<Fault> {
        match (self, call) {
            (Self::Dies, _) => Some(Fault::Errno(EIO)),
            (Self::Fills, CallKind::Write | CallKind::Create) => Some(Fault::Errno(ENOSPC)),
            (Self::LosesWrites, CallKind::SyncData | CallKind::SyncAll) => {
                Some(Fault::FailSync(SyncFailure::KeptClean))
            }
            _ => None,
        }
    }
}

/// Selects a workload and its crash points.
#[derive(Clone, Copy, Debug)]
pub(super) enum Crashes {
    /// No member fails. Crashes occur anywhere.
    Calm,
    /// A member fails from the given call on. Crashes occur in that operation, or also in all later ones.
    Failing { trouble: MemberFailure, call: usize, to_the_end: bool },
    /// No member fails. One crash occurs at the end of an operation, and another anywhere in the recovery.
    Nested { operation: usize },
}

/// A recorded workload, with a trace marker after each operation.
struct Recording {
    mode: MirrorMode,
    trace: Trace,
    /// The degraded member at each marker.
    out: Vec<Option<Side>>,
    /// The number of calls that could have failed, and the operation in which one did.
    calls: usize,
    failed: Option<usize>,
    first_cut: usize,
    is_wrong: AtomicBool,
}

/// Returns the number of calls at which a member can start to fail.
pub(super) fn calls(mode: MirrorMode, side: Side) -> usize {
    Recording::of(mode, side, MemberFailure::Dies, usize::MAX).map_or(0, |life| life.calls)
}

impl Recording {
    fn of(mode: MirrorMode, side: Side, trouble: MemberFailure, first: usize) -> Judged<Self> {
        let disk = created(&create_options(512));
        let (may_fail, calls) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (is_on, counted, prefix) = (may_fail.clone(), calls.clone(), at(side, ""));
        disk.record();
        disk.set_faults(Some(Arc::new(move |call: &Call| {
            let changes =
                usize::from(!matches!(call.kind, CallKind::Read | CallKind::Len | CallKind::IsNamed));
            let is_meant = is_on.load(Relaxed) && call.path.starts_with(&prefix);
            let has_begun = is_meant && counted.fetch_add(changes, Relaxed) + changes > first;
            trouble.of(call.kind).filter(|_| has_begun)
        })));
        let mut engine = open_calmly(&disk, mode)?;
        let (mut out, mut failed) = (vec![Some(Side::Second)], None);
        for n in 0..OPERATIONS {
            if n == CLOSED || n == DROPPED {
                if n == CLOSED {
                    must("close", engine.close())?
                } else {
                    drop(engine)
                }
                may_fail.store(false, Relaxed);
                engine = open_calmly(&disk, mode)?;
            }
            // Do not fail the only working member. Other rows test single-disk errors.
            may_fail.store(
                side_out(&engine) != Some(side.other()) && failed.is_none_or(|at| n < at + OUTAGE),
                Relaxed,
            );
            for _ in 0..4 {
                if side_out(&engine).is_some() {
                    must("maintain", engine.maintain())?;
                }
            }
            run(&engine, n..n + 1)?;
            disk.mark(u32::try_from(n).expect("a small number"));
            out.push(side_out(&engine));
            holds(&engine, &STATES[n + 1..=n + 1], "P32", "under the open handle")?;
            failed = failed.or((calls.load(Relaxed) > first).then_some(n));
        }
        may_fail.store(false, Relaxed);
        ends_alike(engine, &disk, &STATES[OPERATIONS])?;
        let (trace, calls) = (disk.take_trace(), calls.load(Relaxed));
        Ok(Self { mode, trace, out, calls, failed, first_cut: 0, is_wrong: false.into() })
    }

    /// Returns the trace steps of an operation, including its marker.
    fn steps(&self, operation: usize) -> Range<usize> {
        let marks = self.trace.steps.iter().enumerate().filter(|(_, step)| matches!(step.op, Op::Mark(_)));
        let ends: Vec<_> = [0].into_iter().chain(marks.map(|(at, _)| at + 1)).collect();
        ends[operation]..ends[operation + 1]
    }

    fn is_awaited(&self, side: Side) -> bool {
        self.mode == MirrorMode::Both || (self.mode, side) == (MirrorMode::Standby, Side::First)
    }

    /// Returns whether a member must have every acknowledged write: the mode waits for it and it was not degraded.
    fn relies_on(&self, side: Side, marks: usize) -> bool {
        self.is_awaited(side) && !self.out[marks..].iter().take(2).any(|out| *out == Some(side))
    }

    /// The states that a member may hold once it has been complete, whatever has happened to it since.
    fn fallback(&self, side: Side, marks: usize) -> Option<&'static [State]> {
        let was_in = self.out[..=marks].iter().rposition(|out| *out != Some(side))?;
        let oldest = if self.is_awaited(side) { was_in } else { 0 };
        Some(&STATES[oldest..STATES.len().min(marks + 2)])
    }

    /// With one member gone, the open must be exact or identify that member (P33). The other must hold all that the
    /// mode promises, and stay usable while it is resynchronised (P32).
    fn without(&self, gone: Side, image: &Image, marks: usize, allowed: &[State]) -> Judged {
        let (disk, when) = (replaced(image, gone, &Image::default()), format!("without the {gone} side"));
        match open(&disk, self.mode, None) {
            Err(Error::Mirror { side, .. }) if side == gone => {}
            opened => return holds(&must(&when, opened)?.0, allowed, "P33", &when).map(drop),
        }
        let kept = gone.other();
        let allowed = if self.relies_on(kept, marks) { Some(allowed) } else { self.fallback(kept, marks) };
        if let Some(allowed) = allowed.filter(|_| marks > 0) {
            let (engine, report) = must(&when, open(&disk, self.mode, Some(kept)))?;
            ensure(report.is_alarm(), "P33", || format!("{when}: the report does not say so"))?;
            holds(&engine, allowed, "P32", &when)?;
        }
        Ok(())
    }

    fn recover(
        &self,
        cut: Cut,
        image: &Image,
        exposed: Option<&State>,
        record: bool,
    ) -> Judged<Checked<State>> {
        let allowed =
            exposed.map_or(&STATES[cut.marks..STATES.len().min(cut.marks + 2)], std::slice::from_ref);
        let disk = MemVfs::from_image(image.clone());
        if record {
            disk.record();
        }
        let engine = open_calmly(&disk, self.mode)?;
        let trace = record.then(|| disk.take_trace());
        let state = holds(&engine, allowed, "P32", "with both sides")?;
        if image.hash().is_multiple_of(16) {
            ends_alike(engine, &disk, &state)?;
        }
        if exposed.is_none() {
            Side::BOTH.into_iter().try_for_each(|gone| self.without(gone, image, cut.marks, allowed))?;
        }
        Ok(Checked { violations: Vec::new(), trace, exposed: Some(state) })
    }
}

/// A mirrored store as the system under test.
struct MirrorSubject;

impl Subject for MirrorSubject {
    type Run = Recording;
    type Exposed = State;

    fn trace<'a>(&self, life: &'a Recording) -> &'a Trace {
        &life.trace
    }

    fn first_cut(&self, life: &Recording) -> usize {
        life.first_cut
    }

    fn check(
        &self,
        life: &Recording,
        cut: Cut,
        image: Image,
        exposed: Option<&State>,
        record: bool,
    ) -> Checked<State> {
        life.recover(cut, &image, exposed, record).unwrap_or_else(|mut wrong| {
            life.is_wrong.store(true, Relaxed);
            wrong
                .text
                .insert_str(0, &format!("a crash after step {}, in operation {}: ", cut.steps, cut.marks));
            Checked { violations: vec![wrong], trace: None, exposed: None }
        })
    }
}

impl Crashes {
    /// Returns the number of states checked and the first few violations.
    pub(super) fn judge(self, mode: MirrorMode, side: Side, hurry: bool) -> Judged<(u64, Vec<Violation>)> {
        let mut life = match self {
            Self::Failing { trouble, call, .. } => Recording::of(mode, side, trouble, call)?,
            _ => Recording::of(mode, side, MemberFailure::Dies, usize::MAX)?,
        };
        let end = life.trace.steps.len();
        let steps = match self {
            Self::Calm => 0..end,
            Self::Failing { to_the_end, .. } => {
                let steps = life.steps(life.failed.expect("the failing call was reached"));
                steps.start..if to_the_end { end } else { steps.end }
            }
            Self::Nested { operation } => life.steps(operation).end - 2..life.steps(operation).end,
        };
        life.first_cut = steps.start;
        life.trace.steps.truncate(steps.end);
        let nested_depth = matches!(self, Self::Nested { .. }).into();
        let bounds = Bounds { max_subset_units: 4, omissions: 1, nested_depth, ..Bounds::default() };
        let mut sink = Sink { stop: hurry.then_some(&life.is_wrong), ..Sink::new(0, 0) };
        explore(&MirrorSubject, &life, &bounds, &mut sink);
        Ok((sink.counters.distinct, sink.findings.into_iter().map(|(_, wrong)| wrong).collect()))
    }
}
