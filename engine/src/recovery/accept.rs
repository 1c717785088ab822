//! Decides whether a writable open may continue with a verdict. Does no I/O.

use super::facts::Facts;
use super::{Verdict, lost};
use crate::error::{Error, Result};
use crate::options::{Options, RecoveryPolicy, Witness};
use crate::report::Lost;
use crate::types::{FULL, Index as EntryNumber};

/// A verdict that is safe to apply. Only [`accept`] creates one.
pub(crate) struct Plan {
    pub(super) verdict: Verdict,
    /// Losses that block a single group until a peer supplies the data.
    pub(super) blocking: Vec<Lost>,
}

/// Decides whether a writable open may continue. It fails on a loss that a peer cannot repair (on any loss
/// under `RecoveryPolicy::Refuse`), on an exhausted counter, and on a rollback. `snapshots` lists the lost
/// snapshots.
pub(crate) fn accept(
    mut verdict: Verdict,
    facts: &Facts,
    snapshots: Vec<Lost>,
    options: &Options,
) -> Result<Plan> {
    let (files, snapshots): (Vec<Lost>, _) = snapshots.into_iter().partition(|l| l.group().is_none());
    let mut blocking = lost::repairable(&verdict.corrupt_payloads);
    blocking.extend(snapshots);
    let lost = &mut verdict.report.lost;
    lost.extend(files);
    let fatal = !lost.is_empty() || (options.recovery == RecoveryPolicy::Refuse && !blocking.is_empty());
    lost.extend(blocking.iter().cloned());
    if fatal {
        return Err(Error::Corrupt { report: Box::new(verdict.report) });
    }
    check_numbers(facts, &verdict)?;
    if let Some(witness) = &options.witness {
        check_witness(facts, &verdict, witness)?;
    }
    Ok(Plan { verdict, blocking })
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
/// seen.
fn check_witness(facts: &Facts, verdict: &Verdict, witness: &Witness) -> Result<()> {
    if facts.epoch < witness.epoch {
        let (witnessed, found) = (witness.epoch.0, facts.epoch.0);
        return Err(Error::RolledBack { what: "epoch", group: None, witnessed, found });
    }
    for (id, commit) in &witness.commits {
        let last = verdict.after.get(id).map_or(EntryNumber(0), |g| g.last.index);
        if last < *commit {
            let (witnessed, found) = (commit.0, last.0);
            return Err(Error::RolledBack { what: "commit index", group: Some(*id), witnessed, found });
        }
    }
    Ok(())
}
