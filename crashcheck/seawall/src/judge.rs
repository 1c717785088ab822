//! The correctness properties of the fault model, one function each. Each returns a description of the violation.
//!
//! P1 compares the whole readable state byte for byte, so it implies P2 to P5 and P7. Those are evaluated only when P1
//! fails, to identify what broke.
//!
//! After a lying fsync (one that reports success without persisting anything), only P8, P9 and P13 apply: recovery must
//! return some prefix of the batches issued since, report a loss, or fail. [`crate::sweeps::media`] checks corruption.

use std::collections::BTreeMap;
use std::sync::Arc;

use seawall::{Entry, Epoch, Error, GroupId, Index, Position, RecoveryReport, SnapshotOwner, Tail, Term};
use seawall_format::evidence::{self, Act as Done, Evidence, Noted};

use crate::audit::Kept;
#[doc(hidden)]
pub use crate::difference::difference;
use crate::execute::Run;
use crate::oracle::{Act, Group, Moment, Snapshot, State, What};
#[doc(hidden)]
pub use crate::violation::{false_alarm, p22, silent};
use crashcheck_core::subject::Violation;
use crashcheck_core::trace::{Op, Trace};

mod verify;

pub use verify::*;

/// What a completed recovery exposed to the application.
#[derive(Clone, Debug, Hash)]
pub struct Exposed {
    /// The state.
    pub state: Arc<State>,
    /// Its epoch.
    pub epoch: Epoch,
    /// The quarantined data and audit events, if there was corruption.
    pub kept: Option<Arc<Kept>>,
}

/// A recovered state and the context needed to check it.
#[derive(Clone, Copy, Debug)]
pub struct Case<'a> {
    /// The run that crashed.
    pub run: &'a Run,
    /// The number of events before the crash.
    pub events: usize,
    /// The states that the history allows.
    pub moment: &'a Moment,
    /// The recovered state.
    pub state: &'a State,
    /// The recovery report.
    pub report: &'a RecoveryReport,
    /// The result of an earlier recovery that completed just before this crash.
    pub exposed: Option<&'a Exposed>,
}

impl Case<'_> {
    /// Returns whether there is injected corruption that no recovery has repaired yet.
    fn is_damaged(&self) -> bool {
        self.moment.damaged && self.exposed.is_none()
    }

    /// Returns the operations that were submitted before the crash.
    fn issued(&self) -> impl Iterator<Item = &Act> {
        self.run.history.batches().take(self.moment.issued).flatten()
    }

    fn was_issued(&self, entry: &Entry) -> bool {
        self.issued().any(|act| matches!(&act.what, What::Append(issued) if issued == entry))
    }
}

/// Checks a property and describes the violation, if there is one.
pub type Property = fn(&Case<'_>) -> Option<String>;

/// The properties that are checked in every state.
pub const ALWAYS: &[(&str, Property)] = &[
    ("P1", p1),
    ("P6", p6),
    ("P8", p8),
    ("P9", p9),
    ("P10", p10),
    ("P12", p12),
    ("P14", p14),
    ("P15", p15),
    ("P16", p16),
    ("P20", p20),
];

/// The properties that are checked after a lying fsync.
pub const AFTER_A_LIE: &[(&str, Property)] = &[("P13", p13), ("P8", p8), ("P9", p9)];

/// The properties that P1 implies. They are checked only when it fails.
pub const IMPLIED: &[(&str, Property)] = &[("P2", p2), ("P3", p3), ("P4", p4), ("P5", p5), ("P7", p7)];

/// Checks a state that was recovered and read.
#[must_use]
pub fn judge(case: &Case<'_>) -> Vec<Violation> {
    if case.moment.lied {
        return ask(case, AFTER_A_LIE);
    }
    let mut found = ask(case, ALWAYS);
    if found.iter().any(|v| v.property == "P1") {
        found.extend(ask(case, IMPLIED));
    }
    found
}

fn ask(case: &Case<'_>, properties: &[(&'static str, Property)]) -> Vec<Violation> {
    let alarm = case.report.is_alarm();
    let failed = properties.iter().filter_map(|(name, property)| Some((*name, property(case)?)));
    failed
        .map(|(property, text)| {
            let false_alarm = property == "P12";
            Violation { property, silent: !alarm && !false_alarm, false_alarm, text }
        })
        .collect()
}

/// Checks whether recovery was allowed to fail.
#[must_use]
pub fn refused(moment: &Moment, error: &Error) -> Option<Violation> {
    let uncreated = matches!(error, Error::NotAStore { .. } | Error::CreationIncomplete);
    if !moment.exists && uncreated || moment.lied {
        return None;
    }
    Some(false_alarm(format!("open refused: {error}")))
}

/// Checks whether a recovered store was allowed to be unreadable.
#[must_use]
pub fn unreadable(moment: &Moment, what: &str) -> Option<Violation> {
    (!moment.lied).then(|| false_alarm(format!("after the open, {what}")))
}

/// P23 (audit log): the hash chain is intact, and the event for a torn tail is durable before that segment is modified.
/// Checked only when the recovery was recorded.
#[must_use]
pub fn p23(trace: &Trace, report: &RecoveryReport, evidence: &Result<Evidence, String>) -> Option<String> {
    let evidence = match evidence {
        Ok(evidence) => evidence,
        Err(e) => return Some(format!("the audit log cannot be read: {e}")),
    };
    if let Some(fault) = evidence.fault(0) {
        return Some(format!("the audit log was repaired without a media fault: {fault}"));
    }
    if report.tail != Tail::Torn {
        return None;
    }
    let is_cut = |noted: &&Noted| noted.epoch == report.epoch && noted.event.act == Done::Cut;
    let Some(cut) = evidence.events.iter().find(is_cut) else {
        return Some("a torn tail was discarded without an audit event".into());
    };
    let made_anew = trace.steps.iter().find_map(|step| match &step.op {
        Op::Create { path, ino } if path == evidence::NAME => Some(ino),
        _ => None,
    });
    let (file, written) = (trace.inos.get(&cut.event.text), made_anew.or(trace.inos.get(evidence::NAME)));
    let changes = |op: &Op| match op {
        Op::Write { ino, .. } | Op::SetLen { ino, .. } => Some(ino) == file,
        Op::Remove { path } | Op::Rename { from: path, .. } => *path == cut.event.text,
        _ => false,
    };
    let changed = trace.steps.iter().position(|step| changes(&step.op))?;
    let syncs = |op: &Op| matches!(op, Op::SyncData { ino } | Op::SyncAll { ino } if Some(ino) == written);
    let noted = trace.steps[..changed].iter().any(|step| !step.failed && syncs(&step.op));
    (!noted).then(|| format!("{} was changed before its audit event was durable", cut.event.text))
}

/// P1 (durability): the recovered state is the acknowledged state plus a prefix of the unacknowledged batches.
pub fn p1(case: &Case<'_>) -> Option<String> {
    let fits = case.moment.allowed.iter().any(|s| s.admits(case.state));
    (!fits).then(|| difference(&case.moment.allowed, case.state))
}

/// P2 (prefix): the log has no gaps, and a batch is atomic.
pub fn p2(case: &Case<'_>) -> Option<String> {
    let is_whole = |group: &Group| {
        let indexes = group.entries.keys().map(|index| index.0);
        group.entries.is_empty() || indexes.eq(group.first.0..=group.last.index.0)
    };
    if let Some((id, _)) = case.state.groups.iter().find(|(_, group)| !is_whole(group)) {
        return Some(format!("group {id} has a hole"));
    }
    let mut steps = case.moment.allowed.windows(2).zip(&case.moment.unknown);
    let (_, batch) = steps.find(|(pair, _)| is_half(&pair[0], &pair[1], case.state))?;
    Some(format!("batch {batch} was only partly recovered"))
}

/// Returns whether a batch was applied to some of its groups but not to others.
fn is_half(before: &State, after: &State, seen: &State) -> bool {
    let mut ids = [before, after, seen].into_iter().flat_map(|state| state.groups.keys());
    let is_as_in = |state: &State, id| match (state.groups.get(id), seen.groups.get(id)) {
        (Some(group), Some(seen)) => group.admits(seen),
        (group, seen) => group.is_none() && seen.is_none(),
    };
    ids.all(|id| is_as_in(before, id) || is_as_in(after, id)) && !before.admits(seen) && !after.admits(seen)
}

/// P3 (no resurrection): an entry whose truncation was acknowledged never returns.
pub fn p3(case: &Case<'_>) -> Option<String> {
    case.state.groups.iter().find_map(|(id, group)| {
        let is_allowed = |entry: &Entry| {
            let groups = case.moment.allowed.iter().filter_map(|state| state.groups.get(id));
            groups.into_iter().any(|group| group.entries.get(&entry.id.index) == Some(entry))
        };
        let back = group.entries.values().find(|entry| !is_allowed(entry) && case.was_issued(entry))?;
        Some(format!("group {id}: entry {} was removed and is back", back.id))
    })
}

/// P4 (no invention): every recovered entry was submitted with exactly that ID and those bytes.
pub fn p4(case: &Case<'_>) -> Option<String> {
    case.state.groups.iter().find_map(|(id, group)| {
        let makes = |act: &Act| {
            act.group == *id && matches!(act.what, What::Create(i) if i.is_none() || i == group.incarnation)
        };
        if !case.issued().any(makes) {
            return Some(format!("group {id} of incarnation {:?} was never created", group.incarnation));
        }
        let entry = group.entries.values().find(|entry| !case.was_issued(entry))?;
        Some(format!("group {id}: entry {} of {} bytes was never issued", entry.id, entry.data.len()))
    })
}

/// P5 (vote): the vote never regresses, and equal keys have equal bytes. Its term is at least that of every entry,
/// provided that the application saved the vote no later than the entry, as this one does.
pub fn p5(case: &Case<'_>) -> Option<String> {
    each_kept_group(case, |id, old, new| match (&old.vote, &new.vote) {
        (Some(old), None) => Some(format!("group {id}: the vote of term {} is gone", old.key.term)),
        (Some(old), Some(new)) if new.key < old.key => {
            Some(format!("group {id}: the vote regressed from {:?} to {:?}", old.key, new.key))
        }
        (Some(old), Some(new)) if new.key == old.key && new != old => {
            Some(format!("group {id}: the vote {:?} has other bytes", old.key))
        }
        _ => None,
    })
    .or_else(|| vote_behind(case))
}

/// Finds an entry that was recovered without the vote of its term, although that vote was written no later.
fn vote_behind(case: &Case<'_>) -> Option<String> {
    let mut voted: BTreeMap<GroupId, Term> = BTreeMap::new();
    for batch in case.run.history.batches().take(case.moment.issued) {
        for act in batch {
            match &act.what {
                What::Vote(vote) => drop(voted.insert(act.group, vote.key.term)),
                What::Create(_) => drop(voted.remove(&act.group)),
                _ => {}
            }
        }
        for act in batch {
            let What::Append(entry) = &act.what else { continue };
            let Some(group) = case.state.groups.get(&act.group) else { continue };
            let there = group.entries.get(&entry.id.index) == Some(entry);
            let term = group.vote.as_ref().map_or(Term(0), |v| v.key.term);
            if there && term < entry.id.term && voted.get(&act.group).is_some_and(|v| *v >= entry.id.term) {
                let (id, entry) = (act.group, entry.id);
                return Some(format!("group {id}: entry {entry} exists, but the vote has term {term}"));
            }
        }
    }
    None
}

/// Applies `ask` to each group that has the same incarnation in the acknowledged and recovered states.
fn each_kept_group(case: &Case<'_>, ask: impl Fn(u64, &Group, &Group) -> Option<String>) -> Option<String> {
    let acked = &case.moment.allowed[0];
    acked.groups.iter().find_map(|(id, old)| {
        let new = case.state.groups.get(id)?;
        let same = old.incarnation.is_none() || old.incarnation == new.incarnation;
        if same { ask(id.0, old, new) } else { None }
    })
}

/// P6 (commit): the commit index never regresses across restarts and is at most the last index.
pub fn p6(case: &Case<'_>) -> Option<String> {
    let beyond = case.state.groups.iter().find(|(_, g)| g.commit > g.last.index);
    if let Some((id, g)) = beyond {
        return Some(format!("group {id}: commit index {} is past the last, {}", g.commit, g.last.index));
    }
    each_kept_group(case, |id, old, new| {
        (new.commit < old.commit)
            .then(|| format!("group {id}: commit index regressed from {} to {}", old.commit, new.commit))
    })
}

/// P7 (atomic snapshots): an owned snapshot is the acknowledged one or a later complete one, with the digest and bytes
/// that were published.
pub fn p7(case: &Case<'_>) -> Option<String> {
    let is_published = |seen: &Snapshot| {
        case.issued().any(|act| match &act.what {
            What::Snapshot(s) | What::Install(s) => s.admits(seen),
            _ => false,
        })
    };
    let owned = case.state.groups.iter().filter_map(|(id, group)| Some((id, group.snapshot.as_ref()?)));
    let mut owned = owned.filter(|(_, snapshot)| snapshot.owner == SnapshotOwner::Owned);
    if let Some((id, snapshot)) = owned.find(|(_, snapshot)| !is_published(snapshot)) {
        return Some(format!("group {id}: snapshot {} differs from every published one", snapshot.id));
    }
    each_kept_group(case, |id, old, new| {
        let index = |g: &Group| g.snapshot.as_ref().map_or(Index(0), |s| s.id.index);
        (index(new) < index(old))
            .then(|| format!("group {id}: snapshot {} is back, {} was acknowledged", index(new), index(old)))
    })
}

/// P8 (continuity): the log runs without gaps from just after the purged index to its last entry. `observe` checks that
/// the term at the purged index is readable.
pub fn p8(case: &Case<'_>) -> Option<String> {
    case.state.groups.iter().find_map(|(id, g)| {
        let last = g.entries.values().next_back().map_or(g.purged, |e| e.id);
        let whole = g.entries.len() as u64 == g.last.index.0 - g.purged.index.0;
        let fits = g.first == g.purged.index.next() && last == g.last && whole;
        let (first, purged, last, count) = (g.first, g.purged, g.last, g.entries.len());
        (!fits).then(|| format!("group {id}: first {first}, purged {purged}, last {last}, {count} entries"))
    })
}

/// P9 (safe purge): a snapshot pointer covers every purged index.
pub fn p9(case: &Case<'_>) -> Option<String> {
    case.state.groups.iter().find_map(|(id, g)| {
        let covered = g.snapshot.as_ref().map_or(Index(0), |s| s.id.index);
        (g.purged.index > covered)
            .then(|| format!("group {id}: purged to {}, and a snapshot covers {covered}", g.purged))
    })
}

/// P10 (exposed is durable): the state that a writable open returned survives an immediate power loss.
pub fn p10(case: &Case<'_>) -> Option<String> {
    let exposed = case.exposed?;
    let changed = (*exposed.state != *case.state).then(|| difference(&[&*exposed.state], case.state))?;
    Some(format!("an open had returned, but after a power loss {changed}"))
}

/// P11 (idempotence): repeated opens return the same state and do not keep using more space. `states` and `bytes` are
/// the results of those opens, in order.
#[must_use]
pub fn p11(first: &State, states: &[State], bytes: &[u64]) -> Option<String> {
    if let Some(other) = states.iter().find(|s| *s != first) {
        return Some(format!("another open gives another state: {}", difference(&[first], other)));
    }
    // The first few opens may clean up after the crash or preallocate a segment.
    let (last, before) = bytes.split_last()?;
    let grew = before.iter().all(|b| b < last) && bytes.len() > 2;
    grew.then(|| format!("space used grows with every open: {bytes:?} bytes"))
}

/// P12 (no false alarm): recovery reports corruption only after a media fault. [`refused`] and [`unreadable`] handle
/// the cases in which there is no state to check.
pub fn p12(case: &Case<'_>) -> Option<String> {
    let says = case.report.is_alarm() || !case.report.misread.is_empty();
    (says && !case.is_damaged()).then(|| format!("an alarm without a media fault: {}", case.report))
}

/// P13 (detect or repair): after a lying fsync, recovery returns some prefix of the batches or reports a loss.
pub fn p13(case: &Case<'_>) -> Option<String> {
    if case.report.is_alarm() { None } else { p1(case) }
}

/// P14 (torn tail): after a plain crash, anything discarded as torn lies above every acknowledged position.
pub fn p14(case: &Case<'_>) -> Option<String> {
    let acked = last_acked(case)?;
    (case.report.position.0 < acked)
        .then(|| format!("the log ends at position {} and {acked} was acknowledged", case.report.position))
}

/// The positions of the acknowledged batches.
fn acked(case: &Case<'_>) -> impl Iterator<Item = Position> {
    case.run.history.acked(case.moment).iter().filter_map(|n| case.run.positions[*n])
}

fn last_acked(case: &Case<'_>) -> Option<u64> {
    acked(case).map(|position| position.0).max()
}

/// The maximum number of concurrent fsyncs. Each covers one batch, unless more queued up behind it.
const IN_FLIGHT: usize = 3;

/// P15 (bounded ambiguity): `maybe_acked` is present unless the log was sealed or closed. It covers the last
/// acknowledged position, and the acknowledged batches above its watermark exceed those in flight by at most one.
/// Corrupt stores are exempt, because corruption can destroy watermarks.
pub fn p15(case: &Case<'_>) -> Option<String> {
    if case.is_damaged() {
        return None;
    }
    let sealed = matches!(case.report.tail, Tail::Sealed | Tail::Ended);
    let Some(maybe) = case.report.maybe_acked else {
        return (!sealed).then(|| "maybe_acked is missing although the log was not sealed".into());
    };
    if sealed {
        return Some("maybe_acked is set although the log was sealed".into());
    }
    if case.moment.closed && case.exposed.is_none() && case.report.epoch.0 == case.moment.epoch.0 + 1 {
        return Some("maybe_acked is set after a clean close".into());
    }
    let open = acked(case).filter(|p| *p > maybe.above).count();
    let together =
        || case.run.history.moments[..=case.events].iter().map(|moment| moment.unknown.len()).max();
    if open > IN_FLIGHT + 1 && Some(open) > together().map(|batches| batches + 1) {
        return Some(format!("{open} acknowledged batches are above the watermark {}", maybe.above));
    }
    let acked = last_acked(case).filter(|acked| *acked > maybe.observed.0)?;
    Some(format!("position {acked} was acknowledged, and maybe_acked ends at {}", maybe.observed))
}

/// P16 (unknown outcomes): the next open decides each unknown outcome permanently.
pub fn p16(case: &Case<'_>) -> Option<String> {
    let exposed = case.exposed?;
    let which = |state: &State| case.moment.allowed.iter().position(|s| s.admits(state));
    let (then, now) = (which(&exposed.state)?, which(case.state)?);
    (then != now).then(|| format!("{then} unknown batches survived one open and {now} at the next"))
}

/// P19 (single writer): a second writer gets `Locked` before it writes anything.
#[must_use]
pub fn p19(second: &Result<(), Error>, changed: bool) -> Option<String> {
    match second {
        Err(Error::Locked) if !changed => None,
        Err(Error::Locked) => Some("a second writer was refused after it had written".into()),
        Err(e) => Some(format!("a second writer got another error than Locked: {e}")),
        Ok(()) => Some("a second writer was not refused".into()),
    }
}

/// P20 (epoch): each writable open gets a higher epoch than any that was exposed before.
pub fn p20(case: &Case<'_>) -> Option<String> {
    let shown = case.exposed.map_or(case.moment.epoch, |e| e.epoch.max(case.moment.epoch));
    (case.report.epoch <= shown).then(|| format!("epoch {} after epoch {shown}", case.report.epoch))
}

/// P25 (time independence): recovering the same bytes later gives the same state and leaves the same bytes. The order
/// of directory listings is not varied, because the `Vfs` sorts them.
#[must_use]
pub fn p25(same_state: bool, same_bytes: bool) -> Option<String> {
    (!same_state || !same_bytes).then(|| {
        format!("a second recovery of the same bytes: same state {same_state}, same bytes {same_bytes}")
    })
}

/// P26 (determinism): the same operations, batch boundaries and creation seed produce the same bytes.
#[must_use]
pub fn p26(first: &Run, second: &Run) -> Option<String> {
    (first.image != second.image || first.trace != second.trace)
        .then(|| "the same steps wrote different bytes".into())
}

/// P27 (read-only): a read-only open changes nothing and sees the same state as a writable one.
#[must_use]
pub fn p27(seen: &Result<State, String>, writable: &State, changed: bool) -> Option<String> {
    match seen {
        _ if changed => Some("a read-only open changed the disk".into()),
        Err(e) => Some(format!("a read-only open fails: {e}")),
        Ok(state) if state == writable => None,
        Ok(state) => {
            Some(format!("a read-only open reads another state: {}", difference(&[writable], state)))
        }
    }
}
