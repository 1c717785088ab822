//! Recovery: from the files on disk to an open log, in four steps.
//!
//! `facts` reads the files, `decide` derives the state and the losses, `accept` says whether the open may
//! continue, and `apply` writes the result. Invariants:
//!
//! - Everything that an open returns is durable. Records above the durable watermark may exist only in the
//!   page cache, so they are rewritten into a new segment and synced.
//! - Corruption at or below the watermark is never taken for a torn tail. It is repaired if a redundant copy
//!   exists, and otherwise reported in `lost`. Corrupt entry payloads and snapshots only block their group
//!   until a peer supplies them. Any other loss, or any loss under `RecoveryPolicy::Refuse`, fails a writable
//!   open.
//! - After a crash at any step, the next recovery reaches the same state.
//! - No segment is sealed or recycled before the segment that replaces it is durable.

use std::collections::BTreeMap;

mod apply;
mod decide;
mod lost;
mod mended;
mod snapshots;
mod stale;

pub(crate) use apply::{Recovered, apply};
pub(crate) use decide::{Verdict, decide};
pub(crate) use mended::{mended, proven, was_rotated};
pub(crate) use snapshots::{check_chunks, check_snapshots, check_suspects, owned, unknown_format};

use crate::error::{Error, Result};
use crate::facts::Facts;
use crate::index::Index;
use crate::options::{Options, RecoveryPolicy, Witness};
use crate::report::{Lost, RecoveryReport};
use crate::scan::Vanished;
use crate::segment::EntryRef;
use crate::state::Groups;
use crate::types::{FULL, Index as EntryNumber, SegmentId};

/// A verdict that is safe to apply. Only [`accept`] creates one.
pub(crate) struct Plan {
    verdict: Verdict,
    /// Losses that block a single group until a peer supplies the data.
    blocking: Vec<Lost>,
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
    let mut blocking = lost::repairable(&verdict.rotten);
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
    let newest = facts.segments.last().expect("there is a newest").id;
    let event = facts.evidence.newest().max(facts.evidence_reached());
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

/// Retries recovery once if a record vanished from the page cache between the scan and the rewrite. The retry
/// sees what a crash at that step would have left.
pub(crate) fn again_if_vanished<T>(recover: impl Fn() -> Result<T>) -> Result<T> {
    match recover() {
        Err(Error::Io { source, .. }) if source.get_ref().is_some_and(|e| e.is::<Vanished>()) => recover(),
        done => done,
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

/// The result of a read-only open. It includes the records above the durable watermark.
pub(crate) struct View {
    /// The state after the last complete frame.
    pub groups: Groups,
    /// The location of each entry. Entries above the watermark are `Location::Active`.
    pub index: Index,
    /// The newest segment, as an index into `Facts::segments`.
    pub newest: usize,
    /// The entry tables of segments that have none on disk.
    pub tables: BTreeMap<SegmentId, Vec<EntryRef>>,
    pub report: RecoveryReport,
}

/// Builds the read-only view of a verdict. Does no I/O.
pub(crate) fn view(facts: &Facts, verdict: Verdict) -> View {
    let Verdict { after: groups, mut index, newest, above, unsealed, rotten, mut report, .. } = verdict;
    report.lost.extend(lost::repairable(&rotten));
    above.iter().for_each(|frame| decide::take_entries(frame, &mut index));
    index.settle(&groups);
    let tables = unsealed.into_iter().map(|u| (facts.segments[u.at].id, u.entries)).collect();
    View { groups, index, newest, tables, report }
}
