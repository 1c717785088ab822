//! From what is on the disk to a log: look, decide, accept, apply.
//!
//! I own what an open lets through, and with `apply` the only code that cuts or removes files at open. (V1) What an
//! open returns is durable before it returns it: records above the largest mark are written again into fresh space
//! (L3). (V2) Below the mark nothing is rewritten; what is damaged there is named in `lost`, and a writable open
//! refuses. (V3) A crash at any step leaves facts from which the next recovery reaches the same state. (V4) Nothing
//! is removed before the segment that makes it needless is durable. I do not know how a frame is coded (see frame),
//! nor what becomes of the log later (see engine).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

mod apply;
mod decide;
mod lost;
mod mended;
mod stale;

pub(crate) use apply::{Recovered, apply};
pub(crate) use decide::{Verdict, decide};
pub(crate) use mended::{mended, proven, was_rotated};

use seawall_format::snapshot::FileName;

use crate::error::{Error, Result};
use crate::facts::Facts;
use crate::index::Index;
use crate::options::{Options, RecoveryPolicy, Witness};
use crate::report::{Lost, Misread, RecoveryReport};
use crate::scan::Vanished;
use crate::segment::EntryRef;
use crate::snapshot::DIR as SNAPSHOTS;
use crate::snapshot::SnapshotFault;
use crate::snapshot::reader::SnapshotReader;
use crate::state::{Group, Groups};
use crate::types::{Digest, FULL, GroupId, Index as EntryNumber, SegmentId, Shape, SnapshotOwner};
use crate::vfs::Vfs;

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

/// Checks that every owned snapshot's manifest holds and its chunks are there; names those that are
/// not, and notes in `misread` where a manifest was wrong at first. The chunks' bytes are checked when they are read.
pub(crate) fn check_snapshots<V: Vfs>(
    vfs: &V,
    shape: &Shape,
    groups: &Groups,
    has_directory: bool,
    misread: &mut Vec<Misread>,
) -> Result<Vec<Lost>> {
    if !has_directory {
        return Ok(vec![Lost::File { name: SNAPSHOTS.into() }]);
    }
    let mut names = None;
    let mut lost = Vec::new();
    // Nothing is read twice because it is named twice.
    let mut whole = BTreeMap::new();
    for (group, digest, index) in owned(groups.iter().map(|(id, g)| (*id, g))) {
        if names.is_none() {
            names = Some(vfs.list(SNAPSHOTS).map_err(Error::io("list", SNAPSHOTS))?);
        }
        let names: &Vec<String> = names.as_ref().expect("just listed");
        let there = |hash: &Digest| names.binary_search(&format!("{hash}.chunk")).is_ok();
        if let Entry::Vacant(unknown) = whole.entry(digest) {
            unknown.insert(match SnapshotReader::open(vfs, &shape.identity, digest) {
                Ok(reader) => {
                    misread.extend(Misread::all(&FileName::Manifest(digest).path(), &reader.misread));
                    reader.chunks().iter().all(|c| there(&c.hash))
                }
                Err(fault @ SnapshotFault::Unreadable { .. }) => return Err(fault.into()),
                Err(_) => false,
            });
        }
        if !whole[&digest] {
            lost.push(Lost::SnapshotPointer { group, index });
        }
    }
    Ok(lost)
}

/// The owned snapshots that pointers name.
pub(crate) fn owned<'a>(
    groups: impl Iterator<Item = (GroupId, &'a Group)>,
) -> impl Iterator<Item = (GroupId, Digest, EntryNumber)> {
    groups.filter_map(|(id, g)| {
        let (_, p) = g.snapshot.filter(|(_, p)| p.owner == SnapshotOwner::Owned)?;
        Some((id, p.digest, p.id.index))
    })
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
