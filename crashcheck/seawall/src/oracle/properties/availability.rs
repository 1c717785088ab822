//! Checks that the engine gives up only what has no intact copy, and never destroys the last one.

use seawall::{Entry, GroupId, Lost, SnapshotOwner};

use crate::oracle::census::Census;
use crate::oracle::excuse::Excuse;
use crate::oracle::finding::{Check, Fact, Finding};
use crate::oracle::ledger::{Damage, Ledger};

/// Checks a loss that is left after every local remedy.
pub fn loss(ledger: &Ledger, census: &Census, lost: &Lost) -> Result<Excuse, Finding> {
    Check::FalseAlarm.ensure(ledger.store.damage > Damage::None, || format!("the store has lost {lost}"))?;
    let model = lost.group().and_then(|id| ledger.acked().groups.get(&id));
    let needless = || Check::NeedlessLoss.found(format!("the store gives up {lost}, but has an intact copy"));
    let finding = match (lost, model) {
        (Lost::Entries { group, from, to, .. }, Some(model)) => {
            let intact = model.entries.range(from..=to).find(|(_, entry)| {
                census.entry(*group, entry).is_some() && !is_superseded(ledger, census, *group, entry)
            });
            intact.map(|_| needless())
        }
        (Lost::SnapshotPointer { .. }, Some(model)) => {
            model.snapshot.as_ref().and_then(|snapshot| census.snapshot(snapshot.digest?)).map(|_| needless())
        }
        _ => {
            Some(Check::NotRepaired.found(format!("an open store has lost {lost}, which no peer can repair")))
        }
    };
    finding.map_or(Ok(Excuse::NoLocalCopy), Err)
}

/// Whether the copy of an entry is garbage, because the entry was dropped and has been durably written again.
pub(super) fn is_superseded(ledger: &Ledger, census: &Census, group: GroupId, entry: &Entry) -> bool {
    census
        .position_of(group, entry)
        .zip(ledger.dropped_at(group, entry))
        .is_some_and(|(copy, dropped)| copy <= dropped)
}

/// Checks that whatever may be needed after an automatic step, and had an intact copy before it, still has one (P45).
pub fn last_copies(ledger: &Ledger, before: &Census, after: &Census) -> Result<(), Finding> {
    let destroyed =
        |what: String| Check::LastCopyDestroyed.found(format!("the last intact copy of {what} is gone"));
    if before.has_identity() && !after.has_identity_anywhere() {
        return Err(destroyed("the identity".into()));
    }
    // Otherwise the next census would take the engine's own work for a fault, and excuse a refusal.
    if let Some(name) = after.mixed_segment().filter(|_| before.mixed_segment().is_none()) {
        return Err(
            Check::WrongBytes.found(format!("the engine has put a frame of another past into {name}"))
        );
    }
    for (&id, live) in &ledger.live().groups {
        // A group that is catching up may have acknowledged entries that no peer has.
        let cut = ledger
            .store
            .peers
            .get(&id)
            .filter(|_| ledger.is_recovering(id) && ledger.store.unanswered.contains(&id));
        let cut = cut.into_iter().flat_map(|group| group.entries.range(live.last.index.next()..));
        for (&index, entry) in live.entries.iter().chain(cut) {
            let is_gone = |stored| {
                after.entry(id, entry).is_none()
                    && !after.has_frame_with(id, entry)
                    && !after.holds_anywhere(stored)
            };
            if before.entry(id, entry).is_some_and(is_gone) && !is_superseded(ledger, before, id, entry) {
                let what = format!("entry {} of group {id}", entry.id);
                return Err(destroyed(what).with_if(index > live.last.index, Fact::CatchUp));
            }
        }
        let snapshot = live.snapshot.as_ref().filter(|snapshot| snapshot.owner == SnapshotOwner::Owned);
        let lacking = snapshot.and_then(|it| it.digest).filter(|digest| after.snapshot(*digest).is_none());
        let files = lacking.and_then(|digest| before.snapshot(digest)).unwrap_or_default();
        if !files.iter().all(|file| after.holds_anywhere(file)) {
            return Err(destroyed(format!("a snapshot file of group {id}")));
        }
    }
    Ok(())
}
