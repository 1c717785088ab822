//! Checks that the engine gives up only what has no intact copy, and never destroys the last one.

use seawall::{Entry, Error, GroupId, Lost, SideFault, SnapshotOwner};

use crate::oracle::census::Census;
use crate::oracle::excuse::Excuse;
use crate::oracle::finding::{Check, Fact, Finding};
use crate::oracle::ledger::{Damage, Ledger};

/// Checks the failure of an open, a checkpoint or a restore during which no system call failed.
pub fn refusal(ledger: &Ledger, census: &Census, error: &Error) -> Result<Excuse, Finding> {
    let store = &ledger.store;
    let is_by_guard = matches!(error, Error::RolledBack { .. } | Error::Guard { .. });
    let is_epoch_behind = matches!(error, Error::RolledBack { what: "epoch", .. });
    let obstacle = census.obstacle(ledger);
    let excuse = match store.damage {
        _ if ledger.is_guard_damaged && matches!(error, Error::Guard { .. } | Error::Io { .. }) => {
            Some(Excuse::GuardLost)
        }
        _ if store.is_rolled_back && is_by_guard => Some(Excuse::OutdatedFile),
        _ if !store.outdated.is_empty() => Some(Excuse::OutdatedFile),
        // A role record that was put back stays behind, even once its member has run alone.
        _ if store.is_mixed && matches!(error, Error::Mirror { fault: SideFault::Stale, .. }) => {
            Some(Excuse::OutdatedFile)
        }
        // The operator's choice of a member can leave two that each ran alone.
        _ if store.diverged.contains(&true) && matches!(error, Error::Mirror { .. }) => {
            Some(Excuse::MemberInDoubt)
        }
        Damage::None => None,
        Damage::OneSector if obstacle.is_some() && census.has_bare_watermark() => {
            Some(Excuse::UnidentifiedRecords)
        }
        // The guard file is a watermark that identifies no record, and a crash can leave one valid role record.
        Damage::OneSector => obstacle.filter(|it| is_by_guard || *it == Excuse::MemberInDoubt),
        // Without a high-water file, only the guard may show that the newest segment is gone.
        Damage::More if is_epoch_behind && !census.has_high_water() => Some(Excuse::StateLost),
        Damage::More => obstacle,
    };
    excuse.ok_or_else(|| {
        let is_guard_behind = is_by_guard && ledger.guarded.is_none();
        let check = if store.damage == Damage::None && !is_guard_behind {
            Check::FalseAlarm
        } else {
            Check::NeedlessRefusal
        };
        check
            .found(format!("refused, although all that is needed has an intact copy: {error}"))
            .with_if(is_by_guard, Fact::Guard)
    })
}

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

/// Checks that a group is not blocked by entries that it has discarded (P44).
pub fn losses_are_live(ledger: &Ledger, losses: &[Lost]) -> Result<(), Finding> {
    let is_live =
        |group, index| ledger.acked().groups.get(group).is_some_and(|it| it.entries.contains_key(index));
    for lost in losses {
        if let Lost::Entries { group, from, to, .. } = lost {
            Check::NeedlessLoss.ensure(is_live(group, from) && is_live(group, to), || {
                format!("the store waits for {lost}, but has discarded some of them")
            })?;
        }
    }
    Ok(())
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
