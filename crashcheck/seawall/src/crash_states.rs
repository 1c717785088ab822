//! Runs a check on each crash state of a recorded disk.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crashcheck_core::choices::Bounds;
use crashcheck_core::disk::Disk;
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::image::Image;
use crashcheck_core::subject::{Checked, Subject};
use crashcheck_core::trace::{Cut, Trace};
use seawall_testkit::model::State;

use crate::violation::Judged;

/// Checks each crash state of the recording and returns their number. `judge` gets the number of markers reached.
pub(crate) fn crashes(disk: &Disk, judge: &(dyn Fn(Image, usize) -> Judged + Sync)) -> Judged<u64> {
    let passed = |()| Checked { violations: Vec::new(), trace: None, exposed: None };
    explore_steps(disk.take_trace(), 0..usize::MAX, 0, &|crash| judge(crash.image, crash.marks).map(passed))
}

/// One crash state.
pub(crate) struct Crash<'a> {
    pub image: Image,
    /// The number of markers before the crash.
    pub marks: usize,
    /// What an earlier recovery has returned, if this crash followed it.
    pub exposed: Option<&'a State>,
    /// Whether the recovery has to be recorded, so that it can be crashed too.
    pub needs_trace: bool,
}

type Recover<'a> = &'a (dyn Fn(Crash<'_>) -> Judged<Checked<State>> + Sync);

/// Like [`crashes`], for some steps of a trace and with crashes during recovery.
pub(crate) fn explore_steps(
    mut trace: Trace,
    steps: Range<usize>,
    nested_depth: u8,
    recover: Recover<'_>,
) -> Judged<u64> {
    trace.steps.truncate(steps.end);
    let subject = Judge { recover, first_cut: steps.start, has_failed: false.into() };
    let bounds = Bounds { max_subset_units: 4, omissions: 1, nested_depth, ..Bounds::default() };
    let mut sink = Sink { stop: Some(&subject.has_failed), ..Sink::new(0, 0) };
    explore(&subject, &trace, &bounds, &mut sink);
    sink.findings.into_iter().next().map_or(Ok(sink.counters.distinct), |(_, wrong)| Err(wrong))
}

struct Judge<'a> {
    recover: Recover<'a>,
    first_cut: usize,
    has_failed: AtomicBool,
}

impl Subject for Judge<'_> {
    type Run = Trace;
    type Exposed = State;

    fn trace<'a>(&self, trace: &'a Trace) -> &'a Trace {
        trace
    }

    fn first_cut(&self, _: &Trace) -> usize {
        self.first_cut
    }

    fn check(
        &self,
        _: &Trace,
        cut: Cut,
        image: Image,
        exposed: Option<&State>,
        needs_trace: bool,
    ) -> Checked<State> {
        (self.recover)(Crash { image, marks: cut.marks, exposed, needs_trace }).unwrap_or_else(|mut wrong| {
            self.has_failed.store(true, Relaxed);
            wrong.text.insert_str(0, &format!("a crash after step {}: ", cut.steps));
            Checked { violations: vec![wrong], trace: None, exposed: None }
        })
    }
}
