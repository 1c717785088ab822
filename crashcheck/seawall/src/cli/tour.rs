//! `seawall-check tour`: a short demonstration, small enough for an unoptimised build.
//!
//! It explores one fixed workload on the correct engine, then shows that the same checks catch an injected bug.

use crashcheck_console::{Exit, busy};
use crashcheck_core::choices::Bounds;
use crashcheck_core::explore::Sink;

use super::output::print;
use crate::campaign::{all_failures, crash_failure};
use crate::execute::execute;
use crate::inject::{Bug, Fault, with};
use crate::sequence::Sequence;
use crate::step::{Kind, Step};

/// The steps of the workload, each with its description.
const WORKLOAD: [(Step, &str); 6] = [
    (Step::new(Kind::Append, 4), "append three entries"),
    (Step::new(Kind::Vote, 1), "vote in a new term"),
    (Step::new(Kind::Overwrite, 0), "replace the last entry with entries from a new leader"),
    (Step::new(Kind::CompactOwned, 4), "write a snapshot and compact the log"),
    (Step::new(Kind::Rotate, 0), "append until a new segment starts"),
    (Step::new(Kind::Reopen, 0), "restart"),
];

pub(super) fn run() -> anyhow::Result<Exit> {
    let is_pass = explore_workload()? && catch_bug()?;
    print(if is_pass { "\nPASS\n" } else { "\nFAIL\n" })?;
    Ok(if is_pass { Exit::Pass } else { Exit::Finding })
}

/// Returns whether the correct engine recovers from every explored crash state.
fn explore_workload() -> anyhow::Result<bool> {
    print("1. Write to a store with two Raft groups, on a simulated disk:\n")?;
    let run = execute(&Sequence::of(WORKLOAD.map(|(step, _)| step).to_vec()));
    for (_, description) in WORKLOAD {
        print(&format!("   - {description}\n"))?;
    }
    print("\n2. Cut the power between disk operations, lose unsynced writes, and recover:\n")?;
    let spinner = busy("checking crash states");
    let explored = all_failures(&run, &Bounds::default(), Sink::new(0, 0));
    let (counters, failures) = explored.expect("the sink has no stop flag");
    drop(spinner);
    print(&format!("   checked {} crash states at {} crash points\n", counters.distinct, counters.cuts))?;
    for failure in &failures {
        print(&format!("   {} is violated: {}\n", failure.violation.property, failure.violation.text))?;
    }
    let is_pass = failures.is_empty() && counters.distinct > 0;
    if is_pass {
        print("   every one recovered with all acknowledged writes intact\n")?;
    }
    Ok(is_pass)
}

/// Returns whether an engine that skips the fsync is caught losing an acknowledged write.
fn catch_bug() -> anyhow::Result<bool> {
    print("\n3. Inject a bug (acknowledge writes without an fsync), and append one entry:\n")?;
    let append = Sequence::of(vec![Step::new(Kind::Append, 0)]);
    // P1 is durability: recovery returns everything that was acknowledged.
    let found = with(Some(Fault::Bug(Bug::AckWithoutSync)), || {
        crash_failure(&execute(&append), &Bounds::default(), Some("P1"))
    });
    let Some((_, violation, states)) = found else {
        print("   the checker missed the bug\n")?;
        return Ok(false);
    };
    print(&format!("   caught after {states} crash states: an acknowledged entry (index@term) is lost\n"))?;
    // The first part of the text only introduces the differences.
    for line in violation.text.split("; ").skip(1) {
        print(&format!("   {line}\n"))?;
    }
    Ok(true)
}
