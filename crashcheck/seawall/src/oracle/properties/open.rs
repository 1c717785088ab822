//! Decides which version an open has returned, and whether it was allowed to.

use std::collections::BTreeSet;

use seawall::{GroupId, Lost, RecoveryReport, Side, Tail, Vote};
use seawall_format::mirror::NAME as ROLE;
use seawall_format::{highwater, identity};
use seawall_testkit::model::State;

use super::contents::outline_of;
use super::rebuilt::committed_part;
use crate::difference::difference;
use crate::oracle::census::Census;
use crate::oracle::excuse::Excuse;
use crate::oracle::finding::{Check, Fact, Finding};
use crate::oracle::ledger::{Damage, Ledger, VersionId};

/// What a successful open returned.
pub struct Opened<'a> {
    /// Its report.
    pub report: &'a RecoveryReport,
    /// The store's [outline](super::outline).
    pub outline: State,
    /// The groups that the engine calls recovering.
    pub recovering: BTreeSet<GroupId>,
    /// Whether the store is damaged, and its identity file now marks it as a replacement.
    pub is_replacement: bool,
    /// The directory in service, if it may hold another past than the ledger expects.
    pub serving: Option<Census>,
    /// The mirror member that the operator chose.
    pub chosen: Option<Side>,
    /// Whether a system call failed during the open.
    pub had_failure: bool,
    /// Whether the disk is full.
    pub lacks_space: bool,
}

impl Opened<'_> {
    /// The member that the store runs on. Without a mirror, that is the first.
    #[must_use]
    pub fn in_service(&self) -> Side {
        self.report.side_out.as_ref().map_or(Side::First, |out| out.side.other())
    }
}

/// Checks an open against the census from before it, and continues the ledger from the version that it returned.
pub fn opened(ledger: &mut Ledger, census: &Census, open: &Opened<'_>) -> Result<Vec<Excuse>, Finding> {
    let store = &ledger.store;
    // A catch-up starts from the newest state that is left, and that may have been put back from another past.
    let is_put_back = census.is_state_put_back(store) || store.is_outdated(highwater::NAME);
    let has_all_that_is_left = open.report.position >= census.intact_end().max(census.watermark());
    let before = (store.may_catch_up
        && store.has_other_past
        && (census.is_end_put_back(store) || (is_put_back && has_all_that_is_left)))
        .then(|| ledger.clone());
    continue_ledger(ledger, census, open).or_else(|finding| {
        let Some(before) = before.filter(|_| !open.recovering.is_empty()) else { return Err(finding) };
        for acked in before.all().filter(|version| before.past().all(|past| past != *version)) {
            let Some(position) = before.acked_at(acked) else { continue };
            let mut other = before.clone();
            other.continue_from(acked, position);
            other.store.is_rolled_back = true;
            if let Ok(excuses) = continue_ledger(&mut other, census, open) {
                *ledger = other;
                return Ok(excuses);
            }
        }
        Err(finding)
    })
}

fn continue_ledger(ledger: &mut Ledger, census: &Census, open: &Opened<'_>) -> Result<Vec<Excuse>, Finding> {
    let report = open.report;
    let is_intact = ledger.store.damage == Damage::None && open.chosen.is_none() && !open.had_failure;
    Check::FalseAlarm.ensure(!(is_intact && report.is_alarm()), || format!("the open reports {report}"))?;

    let has_unidentified = report.lost.iter().any(|lost| matches!(lost, Lost::Unnamed { .. }));
    let spared = open.outline.groups.keys().find(|id| has_unidentified && !open.recovering.contains(id));
    if let Some(id) = spared {
        let text =
            format!("group {id} need not catch up, although its vote may be among the unidentified records");
        return Err(Check::SecondVote.found(text).with(Fact::CatchUp));
    }

    check_members_are_joined(ledger, census, open)?;

    let is_catch_up =
        ledger.store.may_catch_up && open.is_replacement && !is_explained_by_put_back(ledger, census, open);
    let cut = if is_catch_up { open.recovering.clone() } else { BTreeSet::new() };
    let version = find_version(ledger, census, open, &cut)?;
    let mut excuses = Vec::from_iter(excuse_for(ledger, census, open, version)?);
    check_guard(ledger, open, version)?;
    excuses.extend(std::mem::take(&mut ledger.store.is_rolled_back).then_some(Excuse::UnguardedRollback));

    ledger.store.promised = ledger.store.promised.min(report.position);
    if let Some(out) = &report.side_out {
        let has_dropped_batches = ledger.allowed().next() != Some(version);
        ledger.store.diverged[out.side] |= has_dropped_batches || ledger.store.diverged[out.side.other()];
    }
    let version = if is_catch_up { begin_catch_up(ledger, open, version)? } else { version };
    excuses.extend(census.obstacle(ledger).filter(|_| is_catch_up && !report.lost.is_empty()));
    ledger.store.may_catch_up = false;
    ledger.continue_from(version, report.position);
    ledger.learn(&open.outline);
    let needless = open.recovering.iter().find(|id| !ledger.is_recovering(**id));
    if let Some(id) = needless.filter(|_| ledger.store.outdated.is_empty()) {
        return Err(Check::NeedlessLoss
            .found(format!("group {id} must catch up: {report}"))
            .with(Fact::CatchUp));
    }
    ledger.store.is_replacement |= open.is_replacement;
    Ok(excuses)
}

/// Checks that a mirror whose members were both in service blocks no entry that one of them has in an intact file (P34).
fn check_members_are_joined(ledger: &Ledger, census: &Census, open: &Opened<'_>) -> Result<(), Finding> {
    let store = &ledger.store;
    let were_in_service = census.is_in_sync() && open.chosen.is_none() && !store.is_mixed;
    if !were_in_service || open.had_failure || open.lacks_space || !store.has_whole_manifest {
        return Ok(());
    }
    for lost in &open.report.lost {
        let Lost::Entries { group, from, .. } = lost else { continue };
        let entry = ledger.acked().groups.get(group).and_then(|it| it.entries.get(from));
        Check::NeedlessLoss
            .ensure(!entry.is_some_and(|it| census.has_readable_entry(*group, it, store)), || {
                format!("the open reports {lost}, but a member of the mirror has it")
            })?;
    }
    Ok(())
}

/// Whether the store has lost no vote, and only a file that was put back has made its groups recovering.
fn is_explained_by_put_back(ledger: &Ledger, census: &Census, open: &Opened<'_>) -> bool {
    let has_outline = |version| outline_of(ledger.state(version)).admits(&open.outline);
    let store = &ledger.store;
    let may_be_other_version = || {
        census.is_end_put_back(store)
            || (store.is_outdated(identity::NAME)
                && (census.is_state_put_back(store) || census.is_tail_gone(store)))
            || (store.has_other_past && !ledger.past().any(has_outline))
    };
    open.report.lost.iter().all(|lost| matches!(lost, Lost::Entries { .. } | Lost::SnapshotPointer { .. }))
        && !store.outdated.is_empty()
        && (ledger.allowed().any(has_outline) || (may_be_other_version() && ledger.all().any(has_outline)))
}

/// Returns the newest version with the store's outline, apart from the groups that were cut for a catch-up.
fn find_version(
    ledger: &Ledger,
    census: &Census,
    open: &Opened<'_>,
    cut: &BTreeSet<GroupId>,
) -> Result<VersionId, Finding> {
    let without_cut = |mut state: State| {
        state.groups.retain(|id, _| !cut.contains(id));
        // A catch-up gives an empty vote to each group that has lost nothing and has never voted.
        for group in state.groups.values_mut().filter(|_| ledger.store.may_catch_up) {
            group.vote.get_or_insert(Vote::new(0, 0, []));
        }
        state
    };
    let seen = without_cut(open.outline.clone());
    let matches = |version: &VersionId| without_cut(outline_of(ledger.state(*version))).admits(&seen);
    // A batch can replace entries without changing the outline, but not without advancing the position.
    let unmoved = (open.report.position == ledger.store.position).then_some(ledger.store.acked);
    let mut candidates =
        unmoved.into_iter().chain(ledger.past()).chain(ledger.all()).filter(matches).peekable();
    let is_expected = open.chosen.is_none()
        && !census.is_end_put_back(&ledger.store)
        && !(ledger.store.is_outdated(ROLE) && ledger.store.diverged[open.in_service()])
        && ledger.allowed().any(|allowed| candidates.peek() == Some(&allowed));
    let is_earlier =
        open.report.position < ledger.store.position && cut.iter().all(|id| ledger.is_recovering(*id));
    let found = match open.serving.as_ref().filter(|_| !is_expected).or(is_earlier.then_some(census)) {
        // Two versions can have the same outline, but not the same position and entries.
        Some(census) => candidates.min_by_key(|version| {
            let is_elsewhere = ledger.acked_at(*version).is_some_and(|at| at != open.report.position);
            // A snapshot that was never acknowledged has no digest in the ledger, so it matches any with its id.
            let is_unacked = ledger.acked_at(*version).is_none();
            (is_elsewhere, census.missing_entries(ledger.state(*version)), is_unacked)
        }),
        // The groups that were not cut may have lost their last batches.
        None if open.report.position < ledger.store.position && !seen.groups.is_empty() => {
            candidates.min_by_key(|version| ledger.acked_at(*version) != Some(open.report.position))
        }
        // Batches whose outcome is unknown can replace entries too.
        None if is_expected && ledger.store.pending.len() > 1 => {
            let allowed = candidates.filter(|version| ledger.allowed().any(|it| it == *version));
            allowed.min_by_key(|version| census.missing_entries(ledger.state(*version)))
        }
        None => candidates.next(),
    };
    found.ok_or_else(|| {
        let text = format!("{}; the open reports {}", changes(ledger, open), open.report);
        let is_catch_up = open.recovering.iter().any(|id| !ledger.is_recovering(*id)) && cut.is_empty();
        let may_vote_again = open
            .outline
            .groups
            .iter()
            .any(|(id, group)| group.vote.is_none() && !open.recovering.contains(id));
        if is_catch_up {
            Check::NeedlessLoss.found(text).with(Fact::CatchUp)
        } else if ledger.store.may_catch_up && may_vote_again {
            Check::SecondVote.found(text).with(Fact::CatchUp)
        } else if ledger.store.has_other_past {
            Check::AbandonedPast.found(text)
        } else {
            Check::WrongState.found(text)
        }
    })
}

fn changes(ledger: &Ledger, open: &Opened<'_>) -> String {
    let allowed: Vec<_> = ledger.allowed().map(|version| outline_of(ledger.state(version))).collect();
    difference(&allowed, &open.outline)
}

/// Returns the excuse that a version needs, unless it has every acknowledged batch.
fn excuse_for(
    ledger: &Ledger,
    census: &Census,
    open: &Opened<'_>,
    version: VersionId,
) -> Result<Option<Excuse>, Finding> {
    let store = &ledger.store;
    let report = open.report;
    if ledger.allowed().any(|allowed| allowed == version) {
        return Ok(None);
    }
    // A replacement in which no group can vote promises nothing, not even which groups exist.
    if store.may_catch_up && open.is_replacement && open.recovering.len() == open.outline.groups.len() {
        return Ok(Some(Excuse::UnidentifiedRecords));
    }
    let is_damaged = store.damage > Damage::None;
    if let Some(side) = open.chosen {
        // Two pasts can lead to the same state, so `version` need not be the one that this member reached.
        let follows = |held, other| {
            outline_of(ledger.state(other)).admits(&open.outline)
                && ledger.ancestors(other).any(|it| it == held)
        };
        let has_its_share = store.held[side]
            .is_none_or(|held| held <= version || ledger.all().any(|other| follows(held, other)));
        if is_damaged || has_its_share {
            return Ok(Some(Excuse::AcceptedLoss));
        }
    }
    let serving = report.side_out.as_ref().map(|out| out.side.other()).filter(|side| store.diverged[*side]);
    if serving.is_some_and(|side| {
        census.is_alone(side) && (open.had_failure || !census.has_roles() || store.is_outdated(ROLE))
    }) {
        return Ok(Some(Excuse::SplitMirror));
    }
    // An old role record says that this member is the only one in service, and the other cannot contradict it.
    let is_unopposed = open.had_failure || !census.has_roles();
    if is_unopposed && store.is_outdated(ROLE) && census.is_alone(open.in_service()) {
        return Ok(Some(Excuse::SplitMirror));
    }
    let is_abandoned = ledger.acked_at(version).is_some() && ledger.past().all(|past| past != version);
    let watermark = census.watermark().max(store.promised);
    let has_all_that_is_left = report.position >= census.intact_end().max(watermark);
    // The reported position is the engine's own claim, so the ledger has to confirm it.
    let is_covered = ledger.first_after(version).is_some_and(|lost| lost <= watermark);
    if is_damaged && has_all_that_is_left && !is_covered && !is_abandoned {
        return Ok(Some(Excuse::AboveWatermark));
    }
    // Putting back the newest files of another past can amount to putting back all of it. Reads detect a mixture.
    if (!store.outdated.is_empty() && has_all_that_is_left) || (is_abandoned && census.is_end_put_back(store))
    {
        return Ok(Some(Excuse::UnguardedRollback));
    }
    // The only member in service was rolled back. What the other has beyond that could be of an abandoned past.
    let is_end_of = |own: &Census| report.position >= own.intact_end().max(own.watermark());
    if store.is_outdated(highwater::NAME)
        && census.is_alone(open.in_service())
        && (report.clean || census.lacks_later_segment(open.in_service()))
        && open.serving.as_ref().is_some_and(is_end_of)
    {
        return Ok(Some(Excuse::UnguardedRollback));
    }
    let check = if is_abandoned { Check::AbandonedPast } else { Check::SilentLoss };
    let text = format!(
        "{}; frames are intact up to position {} and a watermark proves {}, but the open reports {report}",
        changes(ledger, open),
        census.intact_end(),
        watermark
    );
    Err(check.found(text).with_if(report.position < watermark, Fact::BelowWatermark))
}

/// Checks that a power loss would leave the watermark that the engine has promised (P15).
pub fn watermark(ledger: &Ledger, durable: &Census) -> Result<(), Finding> {
    let promised = ledger.store.promised;
    Check::WatermarkNotSaved.ensure(durable.watermark() >= promised, || {
        format!("position {promised} had to be covered, but the durable watermark is {}", durable.watermark())
    })
}

/// Checks that a store that can vote is not older than its guard file.
fn check_guard(ledger: &Ledger, open: &Opened<'_>, version: VersionId) -> Result<(), Finding> {
    let Some(guarded) = ledger.guarded.filter(|_| !ledger.is_guard_damaged) else { return Ok(()) };
    let can_vote = open.outline.groups.keys().any(|id| !open.recovering.contains(id));
    if !can_vote || ledger.ancestors(version).any(|past| ledger.state(past) == ledger.state(guarded)) {
        return Ok(());
    }
    let is_older = ledger.ancestors(guarded).any(|past| past == version);
    let check = if is_older { Check::SilentLoss } else { Check::AbandonedPast };
    let finding = check.found("the guard file accepts a store that lacks what it has recorded");
    Err(finding
        .with(Fact::Guard)
        .with_if(ledger.store.is_rolled_back, Fact::PutBack)
        .with_if(!open.recovering.is_empty(), Fact::CatchUp))
}

/// Adds the version in which the recovering groups hold only committed entries.
fn begin_catch_up(ledger: &mut Ledger, open: &Opened<'_>, version: VersionId) -> Result<VersionId, Finding> {
    let mut state = State::clone(ledger.state(version));
    for (id, group) in state.groups.iter_mut().filter(|(id, _)| !open.recovering.contains(id)) {
        group.vote.clone_from(&open.outline.groups[id].vote);
    }
    for id in &open.recovering {
        let kept =
            committed_part(ledger, *id, &open.outline.groups[id]).map_err(|it| it.with(Fact::CatchUp))?;
        if let Some(whole) = state.groups.insert(*id, kept).filter(|_| !ledger.is_recovering(*id)) {
            ledger.store.peers.insert(*id, whole);
            // The record headers in the high-water file of another past may have truncated its uncommitted entries.
            let may_be_truncated = ledger.store.has_other_past && ledger.store.is_outdated(highwater::NAME);
            // A torn tail took the vote that ended an earlier catch-up, and is cut like any other.
            let is_torn = open.report.tail == Tail::Torn && open.report.lost.is_empty();
            ledger.store.unanswered.extend((!may_be_truncated && !is_torn).then_some(*id));
        }
    }
    ledger.store.is_replacement = true;
    Ok(ledger.add(version, state))
}
