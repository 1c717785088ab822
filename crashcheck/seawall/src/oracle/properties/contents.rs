//! Compares what a store returns with the acknowledged state.
//!
//! Reading an entry makes the engine notice its corruption. So that damage can stay latent, most comparisons use an
//! *outline*: the state without the entries and the snapshots' contents.

use std::io::Read;

use seawall::{Entry, GroupId, Index, Lost, SnapshotOwner};
use seawall_format::segment::parse_name;
use seawall_testkit::model::{Group, Snapshot, State};
use seawall_testkit::observe::View;

use crate::difference::difference;
use crate::oracle::finding::{Check, Fact, Finding};
use crate::oracle::ledger::{Ledger, StoreRecord, VersionId};

/// Returns a store's outline, without any I/O.
pub fn outline(view: &impl View) -> Result<State, Finding> {
    let of_group = |id| {
        let status = view.group(id)?;
        let snapshot =
            status.snapshot.map(|it| Snapshot { owner: it.owner, ..Snapshot::external(it.id, it.digest) });
        let group = Group {
            incarnation: Some(status.incarnation),
            first: status.first,
            purged: status.purged,
            last: status.last,
            entries: [].into(),
            vote: status.vote,
            commit: status.commit,
            snapshot,
            records: view.application_records(id)?.into_iter().collect(),
        };
        Ok((id, group))
    };
    let groups: seawall::Result<_> = view.groups().into_iter().map(of_group).collect();
    groups
        .map(|groups| State { groups })
        .map_err(|e| Check::FalseAlarm.found(format!("a group has no status: {e}")))
}

/// Returns the outline of a model's state.
pub(super) fn outline_of(state: &State) -> State {
    let bare = |snapshot: &Snapshot| Snapshot { membership: [].into(), content: [].into(), ..*snapshot };
    let of_group = |group: &Group| Group {
        entries: [].into(),
        vote: group.vote.clone(),
        snapshot: group.snapshot.as_ref().map(bare),
        records: group.records.clone(),
        ..*group
    };
    State { groups: state.groups.iter().map(|(id, group)| (*id, of_group(group))).collect() }
}

/// Returns the newest version on the way to the live state that has a store's outline.
pub fn earlier_version(ledger: &Ledger, view: &impl View) -> Option<VersionId> {
    let seen = outline(view).ok()?;
    ledger.past().find(|version| outline_of(ledger.state(*version)).admits(&seen))
}

/// Checks that a store has the outline of the acknowledged state.
pub fn unchanged(ledger: &mut Ledger, view: &impl View) -> Result<(), Finding> {
    let wanted = outline_of(ledger.acked());
    let seen = outline(view)?;
    Check::WrongState.ensure(wanted.admits(&seen), || difference(&[&wanted], &seen))?;
    if wanted != seen {
        ledger.learn(&seen);
    }
    Ok(())
}

/// Reads every entry and snapshot of the acknowledged state. Returns those that failed with an error, and its text.
pub fn contents(ledger: &Ledger, view: &impl View) -> Result<Vec<(Lost, String)>, Finding> {
    let mut unread = Vec::new();
    for (&id, group) in &ledger.acked().groups {
        let all = view.read(id, group.first..group.last.index.next());
        if !all.as_ref().is_ok_and(|all| all.iter().eq(group.entries.values())) {
            let before = unread.len();
            for (&index, entry) in &group.entries {
                match view.read(id, index..index.next()) {
                    Ok(seen) if seen == std::slice::from_ref(entry) => {}
                    Ok(seen) => return Err(wrong_entry(ledger, id, index, seen.first())),
                    Err(e) => unread.push((
                        Lost::Entries { group: id, from: index, to: index, term: None },
                        e.to_string(),
                    )),
                }
            }
            let is_prefix = |all: &[Entry]| {
                unread.len() > before && all.iter().eq(group.entries.values().take(all.len()))
            };
            Check::ReadersDisagree.ensure(all.as_deref().map_or(true, is_prefix), || {
                format!("a read of all of group {id} differs from the reads of its entries")
            })?;
        }
        let Some(snapshot) = group.snapshot.as_ref().filter(|it| it.owner == SnapshotOwner::Owned) else {
            continue;
        };
        match has_snapshot(view, id, snapshot) {
            Ok(is_same) => {
                Check::WrongBytes.ensure(is_same, || format!("the snapshot of group {id} has other bytes"))?
            }
            Err(e) => {
                unread.push((Lost::SnapshotPointer { group: id, index: snapshot.id.index }, e.to_string()))
            }
        }
    }
    Ok(unread)
}

/// Checks that the result of one read is a part of a log that the group had in one of these versions (P50).
pub fn one_log(
    ledger: &Ledger,
    mut versions: impl Iterator<Item = VersionId>,
    group: GroupId,
    read: &[Entry],
) -> Result<(), Finding> {
    let has_all = |version| {
        let log = ledger.state(version).groups.get(&group);
        read.iter().all(|entry| log.and_then(|it| it.entries.get(&entry.id.index)) == Some(entry))
    };
    let is_consecutive = read.is_sorted_by(|entry, next| entry.id.index.next() == next.id.index);
    Check::SplicedRead.ensure(is_consecutive && versions.any(has_all), || {
        let ids = crate::list(read, ", ", |entry| entry.id.to_string());
        format!("one read of group {group} returns entries that were never in its log together: {ids}")
    })
}

fn has_snapshot(view: &impl View, group: GroupId, wanted: &Snapshot) -> anyhow::Result<bool> {
    let mut reader = view.snapshot_reader(group)?;
    let mut content = Vec::new();
    reader.read_to_end(&mut content)?;
    Ok(reader.id() == wanted.id && *reader.membership() == *wanted.membership && content == *wanted.content)
}

/// Finds out where an entry that should not be at this index comes from.
pub(super) fn wrong_entry(ledger: &Ledger, group: GroupId, index: Index, seen: Option<&Entry>) -> Finding {
    let Some(seen) = seen else {
        return Check::WrongState.found(format!("a read of entry {index} of group {group} returns nothing"));
    };
    let entry_in = |version: VersionId| ledger.state(version).groups.get(&group)?.entries.get(&index);
    let has_it = |version| entry_in(version) == Some(seen);
    let right = ledger.past().find_map(entry_in);
    // The ledger does not know what a released build truncated before the life began.
    let is_inherited = entry_in(ledger.first()).is_some_and(|first| seen.id.term < first.id.term);
    let (check, origin) = if is_inherited || ledger.past().any(has_it) {
        (Check::TruncatedEntry, "had been truncated")
    } else if ledger.all().any(has_it) {
        (Check::AbandonedPast, "belongs to an abandoned past")
    } else {
        (Check::WrongBytes, "was never written")
    };
    let is_same_term = right.is_some_and(|right| right.id == seen.id) || was_last_id_reused(ledger, group);
    check
        .found(format!("entry {} of group {group} {origin}", seen.id))
        .with_if(is_same_term, Fact::SameTerm)
        .with_if(is_inherited, Fact::OldFormat)
}

/// Whether another leader once had an entry with the id of the group's last one.
fn was_last_id_reused(ledger: &Ledger, group: GroupId) -> bool {
    let Some((index, last)) = ledger.past_of(group).find_map(|form| form.entries.last_key_value()) else {
        return false;
    };
    let mut earlier = ledger.past_of(group).filter_map(|form| form.entries.get(index));
    earlier.any(|entry| entry.id == last.id && entry.leader != last.leader)
}

/// Whether a wrong entry is one that no reader can tell from a right one, and the engine has said so.
#[must_use]
pub fn is_unconfirmed(store: &StoreRecord, caveat: Option<&str>, finding: &Finding) -> bool {
    let is_segment_gone = store.damaged.iter().any(|it| it.after.is_none() && parse_name(&it.name).is_some());
    let has_cause = match finding.check {
        Check::TruncatedEntry => is_segment_gone || store.has_other_past,
        Check::AbandonedPast => store.has_other_past,
        _ => false,
    };
    has_cause && !store.has_whole_manifest && caveat.is_some_and(|it| it.contains("nothing confirms"))
}
