//! Decides which mirror members an open can use. Does no I/O.
//!
//! The badges decide first. If they say that both members were in service, the members' contents decide. A
//! member is used alone only if something proves that it has every acknowledged write.

use std::cmp::Reverse;

use seawall_format::mirror::{Badge, Role};
use seawall_format::types::{Epoch, Position};

use crate::types::mirror::{Side, SideFault, SideOut};

/// Leaves out a member that has nothing that the other lacks.
fn spared(member: Side, fault: SideFault) -> Option<SideOut> {
    Some(SideOut { side: member, fault, maybe_ahead: false })
}

/// Leaves out a member that may have had more than the other.
fn missed(member: Side, fault: SideFault) -> Option<SideOut> {
    Some(SideOut { side: member, fault, maybe_ahead: true })
}

/// The member that the badges rule out; `None` if both were in service. If they conflict, `trusted` is kept.
pub(super) fn by_badges(found: &[Result<Badge, SideFault>; 2], trusted: Side) -> Option<SideOut> {
    let is_swapped = |member: &Side| found[*member].as_ref().is_ok_and(|badge| badge.side != *member);
    let other = trusted.other();
    let (one, two) = match (&found[trusted], &found[other]) {
        // Another node's disk was mounted here. Either store may be the intended one, and a resync would erase the other.
        (Ok(one), Ok(two)) if one.store != two.store => return missed(other, SideFault::Foreign),
        _ if is_swapped(&other) => return missed(other, SideFault::Swapped),
        _ if is_swapped(&trusted) => return missed(trusted, SideFault::Swapped),
        (Err(fault), Err(_)) => return missed(trusted, fault.clone()),
        // If this member was unplugged, the unreadable one may have acknowledged writes alone and then failed. Only the role
        // `Alone` rules that out.
        (Ok(one), Err(fault)) | (Err(fault), Ok(one)) => {
            let out = if one.role == Role::Alone { spared } else { missed };
            return out(one.side.other(), fault.clone());
        }
        (Ok(one), Ok(two)) => (one, two),
    };
    // An operator went on with one member while the other, which had run alone, was away. Each has writes of its own.
    if (one.role, two.role) == (Role::Alone, Role::Alone) {
        return missed(other, SideFault::Diverged);
    }
    let pairs = [(one, two), (two, one)];
    if let Some((_, out)) =
        pairs.iter().find(|(this, that)| this.role == Role::Alone && !outdates(that, this))
    {
        return spared(out.side, SideFault::Behind);
    }
    // One disk was reverted to an image. The other is not alone, so it may rely on writes that the reverted one has lost.
    let (stale, _) = pairs.iter().find(|(this, that)| outdates(that, this))?;
    missed(stale.side, SideFault::Stale)
}

/// Whether `new` proves that the other member has progressed beyond `old`.
pub(super) fn outdates(new: &Badge, old: &Badge) -> bool {
    match new.role {
        // A resync target copies a member that was alone, and is the first to change its role afterwards.
        Role::Copy => old.role != Role::Alone || old.generation < new.generation,
        _ => old.generation + 1 < new.generation,
    }
}

/// How far a member's contents reach, once it has taken what it lacks from the other. Greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reach {
    pub position: Position,
    pub epoch: Epoch,
    /// The bits of the format features. Enabling one is acknowledged without a record in the log.
    pub features: u32,
    /// Storing the compression dictionary writes no record either.
    pub has_dictionary: bool,
    pub losses: Reverse<usize>,
    /// The number of things that recovery would repair.
    pub repairs: Reverse<usize>,
    pub evidence: u64,
}

impl Reach {
    pub(super) fn is_intact(&self) -> bool {
        self.losses.0 + self.repairs.0 == 0
    }
}

/// The member to leave out when both were in service. An `Err` means that a member cannot be opened. Damage never counts
/// against the member that is ahead, because a resync would erase what only that one has.
pub(super) fn by_reach(reaches: &[Result<Reach, SideFault>; 2], roles: [Role; 2]) -> Option<SideOut> {
    let reach = |member: Side| reaches[member].as_ref().ok();
    let ahead = if reach(Side::Second) > reach(Side::First) { Side::Second } else { Side::First };
    let behind = ahead.other();
    match &reaches[behind] {
        // Writes were acknowledged before this member had them, so the last ones may be only on the one that cannot be opened.
        Err(fault) if roles[ahead] == Role::Trailing => missed(behind, fault.clone()),
        Err(fault) => spared(behind, fault.clone()),
        // The other member cannot repair a loss that both have.
        Ok(reach) if !reach.is_intact() && reaches[ahead] == reaches[behind] => {
            spared(behind, SideFault::Behind)
        }
        Ok(reach) if !reach.is_intact() => spared(behind, SideFault::Damaged),
        // After a crash, equal logs may still differ in unsynced files, so only a clean close spares the resync.
        Ok(_) if roles == [Role::Closed; 2] && reaches[ahead] == reaches[behind] => None,
        Ok(_) => spared(behind, SideFault::Behind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn places() -> Vec<Result<Badge, SideFault>> {
        let mut all = vec![Err(SideFault::Missing)];
        for (store, member) in
            [1, 2].into_iter().flat_map(|store| Side::BOTH.map(|member| ([store; 16], member)))
        {
            for generation in 0..4 {
                all.extend(
                    Role::ALL.iter().map(|role| Ok(Badge { store, generation, side: member, role: *role })),
                );
            }
        }
        all
    }

    #[test]
    fn the_member_that_is_ahead_is_chosen_however_damaged_it_is() {
        let reach = |position, faults| {
            let position = Position(position);
            let epoch = Epoch(1);
            let faults = Reverse(faults);
            Ok(Reach {
                position,
                epoch,
                features: 0,
                has_dictionary: false,
                losses: faults,
                repairs: faults,
                evidence: 0,
            })
        };
        assert_eq!(
            by_reach(&[reach(1, 0), reach(2, 9)], [Role::Closed; 2]),
            spared(Side::First, SideFault::Behind)
        );
        assert_eq!(
            by_reach(&[reach(2, 0), reach(2, 1)], [Role::Closed; 2]),
            spared(Side::Second, SideFault::Damaged)
        );
    }

    /// Checks every pair of member files.
    #[test]
    fn an_excluded_member_may_be_ahead_unless_proven_stale() {
        for found in
            places().into_iter().flat_map(|one| places().into_iter().map(move |two| [one.clone(), two]))
        {
            match by_badges(&found, Side::First) {
                Some(SideOut { maybe_ahead: true, .. }) => {}
                Some(SideOut { side: member, .. }) => {
                    let kept = found[member.other()].clone().unwrap();
                    assert_eq!((kept.role, kept.side), (Role::Alone, member.other()), "{found:?}");
                    let is_older =
                        |out: &Badge| out.role != Role::Alone && out.generation <= kept.generation + 1;
                    assert!(
                        found[member].iter().all(|out| out.store == kept.store && is_older(out)),
                        "{found:?}"
                    );
                }
                None => {
                    let [one, two] = found.clone().map(Result::unwrap);
                    assert_eq!((one.store, [one.side, two.side]), (two.store, Side::BOTH));
                    assert!(one.generation.abs_diff(two.generation) <= 1, "{found:?}");
                    assert!(
                        [one, two].iter().all(|b| !matches!(b.role, Role::Alone | Role::Copy)),
                        "{found:?}"
                    );
                }
            }
        }
    }
}
