//! Runs a check on each crash state of a recorded disk.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crashcheck_core::choices::Bounds;
use crashcheck_core::explore::{Sink, explore};
use crashcheck_core::subject::{Checked, Subject};
use crashcheck_core::trace::{Cut, Trace};
use seawall::vfs::mem::{Image, MemVfs};

use crate::violation::Judged;

/// Checks each crash state of the recording and returns their number. `judge` is told whether the marker was reached.
pub(crate) fn crashes(disk: &MemVfs, judge: &(dyn Fn(Image, bool) -> Judged + Sync)) -> Judged<u64> {
    let (subject, bounds) =
        (Judge(judge, false.into()), Bounds { max_subset_units: 4, omissions: 1, ..Bounds::default() });
    let mut sink = Sink { stop: Some(&subject.1), ..Sink::new(0, 0) };
    explore(&subject, &disk.take_trace(), &bounds, &mut sink);
    sink.findings.into_iter().next().map_or(Ok(sink.counters.distinct), |(_, wrong)| Err(wrong))
}

/// A check function, and a flag that is set at its first violation.
struct Judge<'a>(&'a (dyn Fn(Image, bool) -> Judged + Sync), AtomicBool);

impl Subject for Judge<'_> {
    type Run = Trace;
    type Exposed = ();

    fn trace<'a>(&self, trace: &'a Trace) -> &'a Trace {
        trace
    }

    fn check(&self, _: &Trace, cut: Cut, image: Image, _: Option<&()>, _: bool) -> Checked<()> {
        let mut violations = Vec::from_iter((self.0)(image, cut.marks > 0).err());
        for wrong in &mut violations {
            self.1.store(true, Relaxed);
            wrong.text.insert_str(0, &format!("a crash after step {}: ", cut.steps));
        }
        Checked { violations, trace: None, exposed: None }
    }
}
