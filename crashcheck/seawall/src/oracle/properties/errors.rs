//! Checks that an error of a running store names a file, an entry or a snapshot that is damaged now.

use seawall::{Error, Lost};

use super::availability::is_superseded;
use crate::oracle::census::Census;
use crate::oracle::excuse::Excuse;
use crate::oracle::finding::{Check, Finding};
use crate::oracle::ledger::Ledger;

/// Checks an error that no failed system call explains. `census` is from before the call.
pub fn error(ledger: &Ledger, census: &Census, error: &Error) -> Option<Excuse> {
    let is_explained = match error {
        Error::Blocked { group, lost } => lost.group() == Some(*group) && is_harmed(ledger, census, lost),
        Error::Mirror { side, .. } if ledger.store.diverged[*side] => return Some(Excuse::MemberInDoubt),
        // A role record that was put back calls the store a mirror, and a resync overwrites no directory that lacks one (P33).
        Error::Mirror { .. } if ledger.store.has_old_role && !census.has_roles() => {
            return Some(Excuse::MemberInDoubt);
        }
        Error::Mirror { side, .. } if census.has_damage_on(*side, &ledger.store) => true,
        // A resync fails if the member in service lacks a file that it should have.
        Error::Mirror { side, .. } if census.lacks_file(side.other(), &ledger.store) => true,
        // The poison outlasts the copy that puts a deleted segment back.
        Error::Poisoned { cause } if ledger.store.damaged.iter().any(|file| cause.contains(&file.name)) => {
            true
        }
        _ => names_damaged_file(ledger, census, &error.to_string()),
    };
    is_explained.then_some(Excuse::ReportedDamage)
}

/// Whether a message has the name of a file that is damaged.
#[must_use]
pub fn names_damaged_file(ledger: &Ledger, census: &Census, message: &str) -> bool {
    census.damaged_files(&ledger.store).any(|name| message.contains(&name))
}

/// Checks an entry or a snapshot that cannot be read. Its file must be damaged on each member that has to hold it.
pub fn unread(ledger: &Ledger, census: &Census, lost: &Lost, message: &str) -> Result<Excuse, Finding> {
    let is_intact = match (lost, lost.group().and_then(|id| ledger.acked().groups.get(&id))) {
        (Lost::Entries { group, from, .. }, Some(model)) => {
            census.has_readable_entry(*group, &model.entries[from], &ledger.store)
        }
        (_, model) => {
            let digest = model.and_then(|group| group.snapshot.as_ref()?.digest);
            digest.is_some_and(|digest| census.has_readable_snapshot(digest, &ledger.store))
        }
    };
    // Recovery has moved the entry to a later segment, and the earlier copy no longer counts.
    let is_moved = !census.is_mirror() && names_damaged_file(ledger, census, message);
    Check::FalseAlarm
        .ensure(!is_intact || is_moved, || format!("{lost} is intact, but cannot be read: {message}"))?;
    Ok(Excuse::ReportedDamage)
}

/// Checks that a group is blocked only by live data that is damaged, or was until it came back (P44).
pub fn losses_are_real(ledger: &Ledger, census: &Census, losses: &[Lost]) -> Result<(), Finding> {
    let is_live =
        |group, index| ledger.acked().groups.get(group).is_some_and(|it| it.entries.contains_key(index));
    for lost in losses {
        if let Lost::Entries { group, from, to, .. } = lost {
            Check::NeedlessLoss.ensure(is_live(group, from) && is_live(group, to), || {
                format!("the store waits for {lost}, but has discarded some of them")
            })?;
        }
        Check::FalseAlarm.ensure(is_harmed(ledger, census, lost), || {
            format!("the store waits for {lost}, which no fault has touched")
        })?;
    }
    Ok(())
}

/// A group stays blocked until a repair, even if the damaged file has meanwhile been replaced with an intact one.
fn is_harmed(ledger: &Ledger, census: &Census, lost: &Lost) -> bool {
    let store = &ledger.store;
    let Some(model) = lost.group().and_then(|id| ledger.acked().groups.get(&id)) else { return false };
    match lost {
        Lost::Entries { group, from, to, .. } => {
            let covers = |known: &Lost| matches!(known, Lost::Entries { group: id, from: first, to: last, .. } if id == group && first <= to && from <= last);
            store.explained.iter().any(covers)
                || model.entries.range(from..=to).any(|(_, entry)| {
                    !census.is_untouched(*group, entry, store) || is_superseded(ledger, census, *group, entry)
                })
        }
        Lost::SnapshotPointer { .. } => {
            model.snapshot.as_ref().and_then(|it| it.digest).is_some_and(|digest| {
                census.snapshot(digest).is_none()
                    || census.snapshot_files(digest).iter().any(|name| store.was_damaged(name))
            })
        }
        _ => false,
    }
}
