//! Decides whether a writable open may continue with a verdict. Does no I/O.

use std::collections::BTreeSet;

use seawall_format::types::{FULL, GroupId, Index as EntryNumber};

use super::catch_up::CatchUp;
use super::facts::Facts;
use super::{Verdict, lost};
use crate::types::error::{Error, Result};
use crate::types::options::{Options, RecoveryPolicy, RollbackGuard};
use crate::types::report::Lost;

/// A verdict that is safe to apply. Only [`accept`] creates one.
pub(crate) struct Plan {
    pub(super) verdict: Verdict,
    /// Losses that block a single group until a peer supplies the data.
    pub(super) blocking: Vec<Lost>,
    /// Whether groups have lost their votes. The store must be marked as a replacement before the plan is applied.
    pub begins_catch_up: bool,
}

/// Decides whether a writable open may continue. It fails on a loss that neither a repair nor `catch_up` makes up for (on
/// any loss under `RecoveryPolicy::Refuse`), on an exhausted counter, and on a rollback. `snapshots` lists the lost
/// snapshots.
pub(crate) fn accept(
    mut verdict: Verdict,
    facts: &Facts,
    snapshots: Vec<Lost>,
    (options, catch_up): (&Options, CatchUp),
) -> Result<Plan> {
    let (files, snapshots): (Vec<Lost>, _) = snapshots.into_iter().partition(|l| l.group().is_none());
    verdict.report.lost.extend(files);
    let begins_catch_up = !verdict.report.lost.is_empty();
    // A snapshot may look lost because the pointer to its successor is. The open would then delete the successor.
    let recovering = match begins_catch_up {
        true => catch_up
            .groups(&verdict)
            .filter(|_| snapshots.is_empty() && options.recovery == RecoveryPolicy::Block),
        false => Some(BTreeSet::new()),
    };
    if let Some(groups) = recovering.as_ref().filter(|_| begins_catch_up) {
        catch_up.begin(groups, &mut verdict);
    }
    let mut blocking = lost::repairable(&verdict.corrupt_payloads);
    blocking.extend(snapshots);
    verdict.report.lost.extend(blocking.iter().cloned());
    let Some(recovering) =
        recovering.filter(|_| options.recovery == RecoveryPolicy::Block || blocking.is_empty())
    else {
        return Err(Error::Corrupt { report: Box::new(verdict.report) });
    };
    check_numbers(facts, &verdict)?;
    if let Some(witness) = &options.witness {
        check_witness(facts, &verdict, witness, &recovering)?;
    }
    Ok(Plan { verdict, blocking, begins_catch_up })
}

/// Fails if a counter is so close to overflow that the new handle could exhaust it.
fn check_numbers(facts: &Facts, verdict: &Verdict) -> Result<()> {
    let newest = facts.segments.last().expect("there is at least one segment").id;
    let event = facts.evidence.newest().max(facts.audit_log_reached());
    let numbers = [
        ("epoch", facts.epoch.0),
        ("segment", newest.0),
        ("position", verdict.report.position.0),
        ("event", event),
    ];
    match numbers.into_iter().find(|(_, found)| *found >= FULL) {
        Some((what, found)) => Err(Error::NumbersSpent { what, found }),
        None => Ok(()),
    }
}

/// The rollback guard: fails if the store is older than an epoch or commit index that the application has
/// seen. The groups that begin to catch up are known to be behind.
fn check_witness(
    facts: &Facts,
    verdict: &Verdict,
    witness: &RollbackGuard,
    recovering: &BTreeSet<GroupId>,
) -> Result<()> {
    if facts.epoch < witness.epoch {
        let (witnessed, found) = (witness.epoch.0, facts.epoch.0);
        return Err(Error::RolledBack { what: "epoch", group: None, witnessed, found });
    }
    for (id, commit) in witness.commits.iter().filter(|(id, _)| !recovering.contains(id)) {
        let last = verdict.after.get(id).map_or(EntryNumber(0), |g| g.last.index);
        if last < *commit {
            let (witnessed, found) = (commit.0, last.0);
            return Err(Error::RolledBack { what: "commit index", group: Some(*id), witnessed, found });
        }
    }
    Ok(())
}
