//! From what is on the disk to a log: look, decide, accept, apply.
//!
//! I own what an open lets through, and with `apply` the only code that cuts or removes files at open. (V1) What an
//! open returns is durable before it returns it: records above the largest mark are written again into fresh space
//! (L3). (V2) Below the mark nothing is rewritten; what is damaged there is named in `lost`, and a writable open
//! refuses. (V3) A crash at any step leaves facts from which the next recovery reaches the same state. (V4) Nothing
//! is removed before the segment that makes it needless is durable. I do not know how a frame is coded (see frame),
//! nor what becomes of the log later (see engine).

use std::collections::BTreeMap;

mod apply;
mod decide;
mod leftover;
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

/// A verdict that an open goes on with. [`accept`] alone makes one.
pub(crate) struct Plan {
    verdict: Verdict,
    /// What is lost of single groups, which it blocks until a peer gives it back.
    blocking: Vec<Lost>,
}

/// Whether an open may go on: nothing is lost, or only what blocks single groups until a peer gives it back;
/// numbers are left for all that a handle may do; and the host has seen no more than there is. `snapshots` is what
/// is lost of those that the state names.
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

/// Refuses to write where no number is left for all that a handle may do.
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

/// Recovers once more if a record vanished between the look and its copy. The second look finds what a crash at that step
/// would have left.
pub(crate) fn again_if_vanished<T>(recover: impl Fn() -> Result<T>) -> Result<T> {
    match recover() {
        Err(Error::Io { source, .. }) if source.get_ref().is_some_and(|e| e.is::<Vanished>()) => recover(),
        done => done,
    }
}

/// Refuses a directory that shows less than the host has seen of it.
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

/// What a read-only open sees: the state with everything that was written, marked by the reader.
pub(crate) struct View {
    /// The state after the last whole frame.
    pub groups: Groups,
    /// Where entries are; those above the mark are "active".
    pub index: Index,
    /// The newest segment's place among the facts.
    pub newest: usize,
    /// The entry tables of segments that have none on disk.
    pub tables: BTreeMap<SegmentId, Vec<EntryRef>>,
    /// The report.
    pub report: RecoveryReport,
}

/// Builds the view of a verdict without touching anything.
pub(crate) fn view(facts: &Facts, verdict: Verdict) -> View {
    let Verdict { after: groups, mut index, newest, above, unsealed, rotten, mut report, .. } = verdict;
    report.lost.extend(lost::repairable(&rotten));
    above.iter().for_each(|frame| decide::take_entries(frame, &mut index));
    index.settle(&groups);
    let tables = unsealed.into_iter().map(|u| (facts.segments[u.at].id, u.entries)).collect();
    View { groups, index, newest, tables, report }
}
