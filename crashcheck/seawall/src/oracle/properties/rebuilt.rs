//! Checks the stores that a restore or a salvage makes from another one.

use seawall::{Entry, GroupId, Index, LossCause, Lost, SalvageReport, SalvagedGroup};
use seawall_format::highwater;
use seawall_testkit::model::{Group, Snapshot, State};

use super::availability::is_superseded;
use super::contents::wrong_entry;
use crate::oracle::census::Census;
use crate::oracle::excuse::Excuse;
use crate::oracle::finding::{Check, Finding};
use crate::oracle::ledger::{Damage, Ledger, StoreRecord};

/// Fills the outline of a group that has to catch up with the committed entries and the snapshot that it must hold.
pub(super) fn committed_part(ledger: &Ledger, id: GroupId, outline: &Group) -> Result<Group, Finding> {
    let has_it =
        |version| ledger.state(version).groups.get(&id).is_some_and(|it| it.commit >= outline.last.index);
    let is_abandoned = ledger.all().any(has_it) && !ledger.past().any(has_it);
    let check = if is_abandoned { Check::AbandonedPast } else { Check::WrongState };
    let wrong = |what: String| check.found(format!("group {id} would catch up after {what}"));
    Check::SecondVote
        .ensure(outline.vote.is_none(), || format!("group {id} keeps a vote that may be stale"))?;
    let mut group = outline.clone();
    for index in (group.first.0..=group.last.index.0).map(Index) {
        // What an interrupted catch-up has stored is committed too, although the commit index does not show it yet.
        let fetched = ledger.live().groups.get(&id).filter(|_| ledger.is_recovering(id));
        let entry =
            fetched.and_then(|it| it.entries.get(&index)).or_else(|| ledger.committed(id, index).next());
        let entry = entry.filter(|entry| index < outline.last.index || entry.id == outline.last);
        let entry = entry.ok_or_else(|| wrong(format!("entry {index}, which is not committed")))?;
        group.entries.insert(index, entry.clone());
    }
    if let Some(seen) = &mut group.snapshot {
        let mut published = ledger.past_of(id).filter_map(|past| past.snapshot.as_ref());
        let original = published.find(|it| it.id == seen.id && it.owner == seen.owner);
        let original = original.ok_or_else(|| wrong(format!("snapshot {}, which never existed", seen.id)))?;
        *seen = Snapshot { digest: seen.digest, ..original.clone() };
    }
    Ok(group)
}

/// Checks the outline of a replacement against the ledger of its backup, and returns the state that it must hold.
pub fn restored(source: &Ledger, census: &Census, outline: &State) -> Result<State, Finding> {
    let groups = &source.acked().groups;
    Check::WrongState
        .ensure(groups.keys().eq(outline.groups.keys()), || "the restored store has other groups".into())?;
    let mut state = State::default();
    for ((&id, group), seen) in groups.iter().zip(outline.groups.values()) {
        let committed = group.commit.max(group.floor());
        let next = group.entries.get(&seen.last.index.next());
        let may_end =
            source.store.damage > Damage::None && next.is_some_and(|it| census.entry(id, it).is_none());
        Check::NeedlessLoss.ensure(seen.last.index >= committed || may_end, || {
            format!("the restored group {id} ends at {}, but {committed} is committed", seen.last)
        })?;
        state.groups.insert(id, committed_part(source, id, seen)?);
    }
    Ok(state)
}

/// Checks the whole contents of a salvaged store against the report, and against the ledger and census of its source.
pub fn salvaged(
    source: &Ledger,
    census: &Census,
    report: &SalvageReport,
    seen: &State,
    is_replacement: bool,
) -> Result<Option<Excuse>, Finding> {
    salvaged_from(source, census, report, seen, is_replacement).or_else(|finding| {
        // Putting back the newest files of another past can amount to putting back all of it.
        let mut abandoned = source.all().filter(|version| source.past().all(|past| past != *version));
        let explains = |acked| {
            let other = source.of_copy(StoreRecord { acked, pending: Vec::new(), ..source.store.clone() });
            salvaged_from(&other, census, report, seen, is_replacement).is_ok()
        };
        // The record headers in a high-water file continue the log too.
        let is_put_back =
            census.is_state_put_back(&source.store) || source.store.is_outdated(highwater::NAME);
        let is_last_state = census.is_end_put_back(&source.store) || (is_put_back && report.has_loss());
        let is_explained = source.store.is_mixed
            && (finding.check != Check::TruncatedEntry || is_last_state)
            && abandoned.any(explains);
        if is_explained { Ok(Some(Excuse::UnguardedRollback)) } else { Err(finding) }
    })
}

fn salvaged_from(
    source: &Ledger,
    census: &Census,
    report: &SalvageReport,
    seen: &State,
    is_replacement: bool,
) -> Result<Option<Excuse>, Finding> {
    let is_tail_gone = census.is_tail_gone(&source.store);
    // A loss from before the store existed explains nothing that it has acknowledged.
    let is_inherited = source.store.lacks_data && source.store.damage == Damage::None;
    // A group that is catching up has no vote. Once the audit log has wrapped, nothing shows what else it lacks.
    let is_never_stored = |lost: &Lost| matches!(lost, Lost::Vote { group } if source.is_recovering(*group));
    let is_doubt = source.store.damage == Damage::None && report.lost.iter().all(is_never_stored);
    let has_lost_records = !report.lost.is_empty() && !is_inherited && !is_doubt;
    // Only the newest log manifest shows that another segment is of this past.
    let is_confirmed =
        source.store.has_whole_manifest && !source.store.has_other_past && census.obstacle(source).is_none();
    let has_copy = |id, entry: &Entry| {
        census.entry(id, entry).is_some() || (is_confirmed && census.has_sealed_copy(id, entry))
    };
    for reported in &report.groups {
        let id = reported.group;
        let group =
            seen.groups.get(&id).ok_or_else(|| Check::WrongState.found(format!("group {id} is missing")))?;
        Check::SecondVote
            .ensure(!is_replacement || group.vote.is_none(), || format!("group {id} keeps its vote"))?;
        check_kept(source, reported, group, is_tail_gone || (has_lost_records && source.store.is_mixed))?;
        let first_lost =
            reported.lost.as_ref().filter(|_| reported.cause == Some(LossCause::Corrupt) && !is_tail_gone);
        let first_lost = first_lost.and_then(|lost| source.live().groups.get(&id)?.entries.get(lost.start()));
        if let Some(entry) = first_lost
            .filter(|entry| has_copy(id, entry) && !is_superseded(source, census, id, entry))
            .filter(|entry| !census.may_be_foreign(id, entry, &source.store))
        {
            return Err(Check::NeedlessLoss
                .found(format!("entry {} of group {id} is intact, but is not kept", entry.id)));
        }
    }
    let is_forced = |group: &SalvagedGroup| group.cause.is_some_and(|cause| cause != LossCause::Uncommitted);
    let is_alarm = has_lost_records || report.groups.iter().any(is_forced);
    Check::FalseAlarm.ensure(!is_alarm || source.store.damage > Damage::None, || format!("{report:?}"))?;

    let is_accounted_for = |(reported, (id, group)): (&SalvagedGroup, (&GroupId, &Group))| {
        let kept = &seen.groups[&reported.group];
        let end = reported.lost.as_ref().map_or(kept.last.index, |lost| *lost.end());
        let has_metadata = is_replacement || (kept.vote == group.vote && kept.records == group.records);
        reported.group == *id && end >= group.last.index && has_metadata
    };
    let is_complete = source.allowed().map(|version| &source.state(version).groups).any(|groups| {
        groups.len() == report.groups.len() && report.groups.iter().zip(groups).all(is_accounted_for)
    });
    if is_complete || has_lost_records {
        return Ok(report.has_loss().then_some(Excuse::AcceptedLoss));
    }
    Check::SilentLoss
        .ensure(is_tail_gone, || format!("more is missing than the report says: {:?}", report.groups))?;
    Ok(Some(Excuse::AboveWatermark))
}

/// `may_be_outdated` is set if records are lost that may have truncated the uncommitted entries.
fn check_kept(
    source: &Ledger,
    reported: &SalvagedGroup,
    group: &Group,
    may_be_outdated: bool,
) -> Result<(), Finding> {
    let id = reported.group;
    for (&index, entry) in &group.entries {
        let has_it = |version| {
            source.state(version).groups.get(&id).and_then(|it| it.entries.get(&index)) == Some(entry)
        };
        let is_unconfirmed = reported.unconfirmed.as_ref().is_some_and(|range| range.contains(&index));
        let is_right = if index <= group.commit {
            source.committed(id, index).any(|committed| committed == entry)
        } else if is_unconfirmed || may_be_outdated {
            source.all().any(has_it)
        } else {
            source.allowed().any(has_it)
        };
        if !is_right {
            return Err(wrong_entry(source, id, index, Some(entry)));
        }
    }
    let Some(seen) = &group.snapshot else { return Ok(()) };
    let mut written =
        source.all().filter_map(|version| source.state(version).groups.get(&id)?.snapshot.clone());
    let is_written = written.any(|snapshot| Snapshot { digest: None, ..snapshot }.admits(seen));
    Check::WrongBytes.ensure(is_written, || format!("snapshot {} of group {id} was never written", seen.id))
}
