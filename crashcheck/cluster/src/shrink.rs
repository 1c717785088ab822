//! Drops the steps that a failure does not need.

use crate::report::Kind;
use crate::runner::run;
use crate::step::Plan;

/// Returns a plan with a subset of the steps that still fails with `kind`. It tries long runs of steps first.
#[must_use]
pub fn shrink(mut plan: Plan, kind: Kind) -> Plan {
    let mut width = plan.steps.len().div_ceil(2);
    while width > 0 {
        let mut end = plan.steps.len();
        while end > 0 {
            let start = end.saturating_sub(width);
            let mut shorter = plan.clone();
            shorter.steps.drain(start..end);
            if run(&shorter, false).failure.is_some_and(|failure| failure.kind == kind) {
                plan = shorter;
            }
            end = start;
        }
        width /= 2;
    }
    plan
}
