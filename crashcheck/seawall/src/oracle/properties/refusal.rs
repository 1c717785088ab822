//! Decides whether an open, a checkpoint or a restore may fail.
//!
//! The grounds for a refusal follow from the ledger and the census alone. The error must then fit one of them.

use seawall::{Error, Lost, Position, Side};
use seawall_format::segment::parse_name;
use seawall_format::{highwater, identity, mirror};

use crate::oracle::census::Census;
use crate::oracle::damage::OutdatedFile;
use crate::oracle::excuse::Excuse;
use crate::oracle::finding::{Check, Fact, Finding};
use crate::oracle::ledger::{Damage, Ledger, StoreRecord};
use crate::oracle::timelines::Point;

/// What may be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// A checkpoint, a restore or a salvage.
    Copy,
    /// An ordinary open.
    Open,
    /// An open that may let groups catch up.
    CatchUp,
    /// An open of this mirror member alone.
    Member(Side),
}

/// A reason to refuse a store.
#[derive(Clone, Copy, Debug)]
pub struct Ground {
    /// Its line in the fault model.
    pub excuse: Excuse,
    /// Whether an error is about it.
    fits: fn(&Error) -> bool,
}

/// Lists the reasons for which a store may be refused. If there is none, any refusal is a finding.
#[must_use]
pub fn grounds(ledger: &Ledger, census: &Census, attempt: Attempt) -> Vec<Ground> {
    let store = &ledger.store;
    let mut grounds = Vec::new();
    let mut add = |applies: bool, excuse, fits| grounds.extend(applies.then_some(Ground { excuse, fits }));
    if let Attempt::Member(side) = attempt {
        add(!census.can_run_alone(side, store), Excuse::MemberInDoubt, |_| true);
        add(census.is_alone(side) && !census.identifies_all(ledger), Excuse::SegmentLost, |_| true);
    }
    add(ledger.has_guard && ledger.may_refuse_guard, Excuse::GuardLost, |e| {
        matches!(e, Error::Guard { .. } | Error::Io { .. })
    });
    add(store.has_foreign_spare, Excuse::OutdatedFile, |e| {
        matches!(e, Error::WrongIdentity { .. } | Error::MixedStores { .. })
    });
    add(store.is_rolled_back && ledger.has_guard, Excuse::OutdatedFile, is_by_guard);
    // What one mirror member has accepted may contradict the other's past.
    let is_other_past = chosen(attempt).is_some_and(|side| store.diverged[side]);
    let unsettled = store.outdated.iter().filter(|file| !file.is_accepted || is_other_past);
    for file in unsettled.filter(|file| census.has_file(file, chosen(attempt))) {
        add(
            is_other_past || contradicts(store, file) || census.is_end_of_backup(&file.name),
            Excuse::OutdatedFile,
            |_| true,
        );
    }
    // A full disk can keep a segment of another past in the directory. Once entries are missing, it may be the wanted one.
    let is_foreign = |file: &OutdatedFile| {
        parse_name(&file.name).is_some() && census.has_file(file, chosen(attempt)) && contradicts(store, file)
    };
    let is_in_the_way = store.outdated.iter().filter(|file| file.is_accepted).any(is_foreign)
        && census.missing_entries(ledger.acked()) > 0;
    add(is_in_the_way, Excuse::OutdatedFile, is_about_a_file);
    if matches!(attempt, Attempt::Member(_)) {
        return grounds;
    }
    // A role record that was put back stays behind, even once its member has run alone. And the operator's choice of a
    // member can leave two that each ran alone.
    let is_of_mirror = |e: &Error| matches!(e, Error::Mirror { .. });
    add(store.has_old_role && census.is_mirror(), Excuse::OutdatedFile, is_of_mirror);
    add(
        store.diverged.contains(&true) && !census.has_leading_member(store),
        Excuse::MemberInDoubt,
        is_of_mirror,
    );
    if store.damage == Damage::None {
        return grounds;
    }
    // Without a high-water file, only the guard or a checkpoint's footer may show that the newest segment is gone.
    let may_lack_last_open = census.may_lack_last_open(store);
    add(ledger.has_guard && may_lack_last_open, Excuse::StateLost, is_by_guard);
    add(may_lack_last_open && census.ends_with_final_state(), Excuse::StateLost, is_about_records);
    // One corrupt sector above every watermark looks like a torn write to an open, unless a guard file has recorded it. After
    // more damage, any trace of an acknowledged record that is gone justifies a refusal.
    let may_know = attempt == Attempt::Copy || ledger.has_guard || store.damage == Damage::More;
    let known = if may_know { store.position } else { Position(0) };
    let Some(obstacle) = census.obstacle_up_to(known, ledger) else { return grounds };
    // One sector must not cost more than entries (P13). But a crash can leave one valid role record, or a watermark that
    // identifies no record. The guard file is such a watermark too. With a trimmed manifest, only a trailer may show that a
    // segment is complete.
    let is_survivable = (attempt == Attempt::CatchUp && census.can_catch_up(ledger))
        || (store.damage == Damage::OneSector
            && obstacle != Excuse::MemberInDoubt
            && (obstacle != Excuse::SegmentLost || !census.has_unconfirmed_end())
            && !census.has_bare_watermark());
    match obstacle {
        _ if is_survivable => add(ledger.has_guard, obstacle, is_by_guard),
        Excuse::ControlRecordLost | Excuse::UnidentifiedRecords | Excuse::UnreadableTail => {
            add(true, obstacle, is_about_records)
        }
        _ => add(true, obstacle, |_| true),
    }
    add(!is_survivable && !census.identifies_all(ledger), Excuse::SegmentLost, |_| true);
    grounds
}

fn chosen(attempt: Attempt) -> Option<Side> {
    if let Attempt::Member(side) = attempt { Some(side) } else { None }
}

/// Whether a file that was put back contradicts the others, so that only the operator knows which are wanted. An earlier
/// copy of the store's own log does not: it merely lacks data, which the census counts.
fn contradicts(store: &StoreRecord, file: &OutdatedFile) -> bool {
    let bytes = file.content.to_bytes();
    let end = Point::end_of(&file.name, &bytes, store);
    let is_own = |end| store.timelines.lead_through(end) && !store.is_rewound;
    match file.name.as_str() {
        mirror::NAME => true,
        identity::NAME => {
            let is_foreign = |copy| matches!(identity::decode(copy), identity::Copy::Good { shape, .. } if shape.identity.store != store.id);
            !bytes.windows(store.id.len()).any(|id| id == store.id)
                || has_other_dictionary(store, &bytes)
                || bytes.chunks(identity::SECOND_COPY).any(is_foreign)
        }
        // Another store's slots count as corrupt ones.
        highwater::NAME if end.is_none() => bytes.windows(store.id.len()).any(|id| id == store.id),
        // A lost write can leave one slot of each past.
        highwater::NAME => {
            let slots = bytes.chunks(highwater::SECOND_SLOT as usize);
            !slots.filter_map(|slot| Point::end_of(highwater::NAME, slot, store)).all(is_own)
        }
        name if parse_name(name).is_some() => !end.is_some_and(is_own),
        _ => false,
    }
}

/// Whether an identity file has replaced one with another compression dictionary.
fn has_other_dictionary(store: &StoreRecord, bytes: &[u8]) -> bool {
    let tag_of = |bytes: &[u8]| match identity::decode(bytes.get(..identity::SECOND_COPY)?) {
        identity::Copy::Good { file, .. } => identity::dictionary(&file).map(|it| it.tag()),
        _ => None,
    };
    let replaced = store.damaged.iter().filter(|file| file.name == identity::NAME);
    let mut tags = replaced.filter_map(|file| tag_of(&file.before.as_ref()?.to_bytes()));
    tag_of(bytes).is_some_and(|own| tags.any(|tag| tag != own))
}

fn is_by_guard(error: &Error) -> bool {
    matches!(error, Error::RolledBack { .. } | Error::Guard { .. })
}

fn is_about_a_file(error: &Error) -> bool {
    let Error::Corrupt { report } = error else { return false };
    report.lost.iter().any(|lost| matches!(lost, Lost::File { .. }))
}

/// Whether an error is about more than entries and snapshots, which a peer can supply.
fn is_about_records(error: &Error) -> bool {
    let Error::Corrupt { report } = error else { return true };
    !report.lost.iter().all(|lost| matches!(lost, Lost::Entries { .. }))
}

/// Checks the failure of a command during which no system call failed.
pub fn refusal(ledger: &Ledger, census: &Census, attempt: Attempt, error: &Error) -> Result<Excuse, Finding> {
    let ground = grounds(ledger, census, attempt).into_iter().find(|ground| (ground.fits)(error));
    ground.map(|ground| ground.excuse).ok_or_else(|| {
        let is_guard_behind = is_by_guard(error) && ledger.guarded.is_none();
        let is_intact = ledger.store.damage == Damage::None && !matches!(attempt, Attempt::Member(_));
        let check = if is_intact && !is_guard_behind { Check::FalseAlarm } else { Check::NeedlessRefusal };
        check
            .found(format!("refused, although all that is needed has an intact copy: {error}"))
            .with_if(is_by_guard(error), Fact::Guard)
    })
}
