//! Decides when a corrupt group asks its state machine for a snapshot, and when it may stop without one.
//!
//! The state machine may be the last copy of the corrupt data, and stopping Raft may drop it. So it is given up only if a peer
//! has just reported having that data intact.

use super::repair::{Trouble, has_intact_state};
use super::{Damage, GroupCore, Library};

/// How long a snapshot of the state machine may take if a peer has all the corrupt data too.
const SAVE_SECONDS: u32 = 60;
/// The same if a leader would serve no write meanwhile: with raft-rs, or if it has yet to apply a corrupt entry. Also in a shutdown.
const BLOCKING_SAVE_SECONDS: u32 = 3;
/// A stopped group asks for that snapshot again at this interval.
const SAVE_RETRY_SECONDS: u32 = 5;

impl Trouble {
    /// Whether a state machine that has applied this index holds corrupt data that no intact snapshot covers.
    pub(super) fn is_held_by(&self, applied: u64, damage: &Damage) -> bool {
        let is_only_there = |from: u64, to: u64| from.max(self.snapshot + 1) <= to.min(applied);
        (damage.has_snapshot() && applied >= self.snapshot.max(1))
            || damage.entries().any(|range| is_only_there(*range.start(), *range.end()))
    }
}

impl GroupCore {
    /// If Raft is dropped between two steps, only the snapshots that the application tries to save show how far its state machine
    /// has come. If one fails or is corrupt, it must be asked again.
    pub(crate) fn on_save_begun(&mut self, index: u64) {
        if self.raft.is_some() {
            self.kept_applied = self.kept_applied.map(|applied| applied.max(index));
        } else if self.kept_applied < Some(index) {
            self.observe_unsaved(Some(index));
        }
    }

    /// Slow calls for copies can make a step's answers many seconds old, and the peer may have lost its own copy since. So the
    /// state machine is given up only in the next step, right after the probes.
    pub(super) fn should_give_up_saving(&self, trouble: &Trouble, damage: &Damage) -> bool {
        trouble.may_give_up
            && trouble.has_fresh_answers()
            && self.is_save_overdue(trouble, damage)
            && self.may_rely_on_peer(trouble, damage)
    }

    /// Whether a running state machine has had its time for a snapshot.
    fn is_save_overdue(&self, trouble: &Trouble, damage: &Damage) -> bool {
        let Some((raft, saved_at)) = self.raft.zip(trouble.saved_at) else { return false };
        let is_blocking = self.library == Library::RaftRs || damage.last_entry() > Some(raft.applied);
        let limit = if is_blocking || self.is_shutting_down { BLOCKING_SAVE_SECONDS } else { SAVE_SECONDS };
        self.seconds - saved_at >= limit
    }

    /// Whether a peer has all the corrupt data that the running state machine holds.
    pub(super) fn may_rely_on_peer(&self, trouble: &Trouble, damage: &Damage) -> bool {
        let Some(raft) = self.raft else { return false };
        let held = damage.last_entry().unwrap_or(0).min(raft.applied).max(trouble.snapshot);
        trouble.summaries().any(|peer| has_intact_state(peer, held))
    }

    pub(super) fn should_save(&self, trouble: &mut Trouble, damage: &Damage) -> bool {
        if let Some(raft) = self.raft {
            trouble.saved_at.get_or_insert(self.seconds);
            return trouble.is_held_by(raft.applied, damage);
        }
        let Some(applied) = self.kept_applied else { return false };
        let is_due = match trouble.saved_at {
            // The state machine may have applied more since it was last observed.
            None if !damage.has_snapshot() => trouble.is_held_by(u64::MAX, damage),
            None => trouble.is_held_by(applied, damage),
            Some(second) => {
                // The first snapshot may have failed unnoticed. A node without peers is about to give up, so it asks again.
                let may_have_more = self.library.keeps_state_machine() && self.is_alone();
                let applied = if damage.has_snapshot() {
                    applied
                } else if may_have_more {
                    u64::MAX
                } else {
                    applied.max(self.commit)
                };
                self.seconds - second >= SAVE_RETRY_SECONDS && trouble.is_held_by(applied, damage)
            }
        };
        if is_due {
            trouble.saved_at = Some(self.seconds);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use seawall_format::types::{GroupId, Index};

    use super::*;
    use crate::replica::core::Directive::{self, Save, Stop};
    use crate::replica::core::{Answer, Facts, RaftState, Step, StoreCore};
    use crate::replica::extension::Extension;
    use crate::replica::summary::Summary;
    use crate::types::report::Lost;

    /// How each step of a running openraft group ends, after it has waited for a snapshot for some seconds. It has applied its
    /// corrupt entry 5. In each step, the peer reports its own first corrupt entry.
    fn after_waiting(
        seconds: u32,
        first_corrupt_on_peer: [u64; 2],
        is_shutting_down: bool,
    ) -> [Directive; 2] {
        let group = GroupId(1);
        let raft = Some(RaftState { applied: 9, ..RaftState::default() });
        let core =
            GroupCore { raft, seconds, is_shutting_down, ..GroupCore::new(group, 1, Library::Openraft) };
        let lost = vec![Lost::Entries { group, from: Index(5), to: Index(5), term: None }];
        let damage = Damage { lost, groups: 1, ..Damage::default() };
        let mut trouble = Trouble::default();
        trouble.saved_at = Some(0);
        trouble.fruitless_steps = seconds;
        first_corrupt_on_peer.map(|index| {
            let extension =
                Extension { is_corrupt: true, first_corrupt: Some(index), ..Extension::default() };
            let summary = Summary {
                node: 2,
                commit: 9,
                last: 9,
                extension: Some(extension.into()),
                ..Summary::default()
            };
            trouble.begin_step();
            let answer = Answer { node: 2, summary: Some(summary), is_admitted: true, steps: None };
            trouble.add_answer(&Summary::default(), answer);
            loop {
                match core
                    .repair(&mut trouble, &mut StoreCore::default(), &Facts::default(), &damage)
                    .unwrap()
                {
                    Step::Try(remedy) => trouble.note_tried(remedy),
                    Step::Done(directive) => return directive,
                    Step::Probe { .. } => unreachable!("the peer has answered"),
                }
            }
        })
    }

    #[test]
    fn a_state_machine_that_cannot_be_saved_ends_only_if_a_peer_still_has_its_data() {
        assert_eq!(after_waiting(SAVE_SECONDS, [6, 6], false), [Save, Stop]);
        assert_eq!(after_waiting(SAVE_SECONDS, [6, 5], false), [Save, Save]);
        assert_eq!(after_waiting(SAVE_SECONDS, [5, 5], false), [Save, Save]);
        assert_eq!(after_waiting(SAVE_SECONDS, [5, 5], true), [Save, Save]);
    }

    #[test]
    fn a_shutdown_relies_on_a_peer_sooner() {
        assert_eq!(after_waiting(BLOCKING_SAVE_SECONDS, [6, 6], false), [Save, Save]);
        assert_eq!(after_waiting(BLOCKING_SAVE_SECONDS, [6, 6], true), [Save, Stop]);
    }
}
