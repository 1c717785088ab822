//! What a store knows about one other node, and which of its groups may call it.
//!
//! Each call belongs to a group, because the application routes it that way. So a failure may mean that the node is down, or
//! only that it does not have the group. While the node seems to be down, one group per round may call it, and the groups take
//! turns. A silent node therefore costs one timeout per round, and a missing group does not cut off the others.

use std::collections::BTreeSet;
use std::time::Duration;

use seawall_format::types::GroupId;

use crate::replica::extension::{Bulletin, Notice, Version};
use crate::state::group_map::ByGroup;

/// A node counts as down after this many failures in a row, whatever their groups.
const MAX_FAILURES: u32 = 3;
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits the memory that a peer's bulletins can take.
const MAX_GROUPS: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Link {
    is_down: bool,
    failures: u32,
    /// The groups whose last call has failed.
    failed: BTreeSet<GroupId>,
    round: Round,
    idle_rounds: u32,
    /// How far its notices are known. `None` if it sends no bulletins, so that each group must probe it in each round.
    version: Option<Version>,
    notices: ByGroup<Notice>,
    pub(super) is_low_on_space: bool,
    /// The time of a recent slow call.
    latency: Duration,
    /// The cause of a failure that was logged last.
    logged: Option<String>,
}

/// What has happened in the current round.
#[derive(Default)]
struct Round {
    has_answered: bool,
    /// The group that fetches the bulletin. If the node is down, no other calls it.
    carrier: Option<GroupId>,
    /// A group that has not had its turn wanted to call.
    has_waiter: bool,
    /// The node has called this group, so it has the group.
    called: Option<GroupId>,
    /// The carrier was called in the last round. Calls to other groups could otherwise take its turn for ever.
    is_reserved: bool,
}

impl Link {
    /// Returns for how many rounds no group has called the node.
    pub(super) fn begin_round(&mut self) -> u32 {
        let last = std::mem::take(&mut self.round);
        if self.is_down && !last.has_waiter {
            self.failed.clear();
        }
        self.round.carrier = last.called.filter(|_| self.is_down);
        self.round.is_reserved = self.round.carrier.is_some();
        self.idle_rounds = if last.carrier.is_some() { 0 } else { self.idle_rounds + 1 };
        self.idle_rounds
    }

    pub(crate) fn is_up(&self) -> bool {
        !self.is_down
    }

    /// A group that the node does not seem to have is the carrier only if the last round had none.
    pub(super) fn needs_carrier(&self, group: GroupId) -> bool {
        (self.is_down || self.round.carrier.is_none())
            && (self.notice(group).is_some() || self.idle_rounds > 0 || self.round.carrier == Some(group))
    }

    pub(super) fn has_bulletins(&self) -> bool {
        self.version.is_some()
    }

    pub(super) fn notice(&self, group: GroupId) -> Option<Notice> {
        self.notices.get(group).copied()
    }

    /// Whether a call has failed because the node does not supervise the group.
    pub(super) fn lacks(&self, group: GroupId) -> bool {
        self.is_up() && self.has_bulletins() && self.failed.contains(&group) && self.notice(group).is_none()
    }

    /// Returns whether the group may call the node now.
    pub(super) fn request_call(&mut self, group: GroupId) -> bool {
        if self.is_up() || self.round.carrier == Some(group) {
            self.round.carrier.get_or_insert(group);
            return true;
        }
        if self.failed.contains(&group) {
            return false;
        }
        let is_first = *self.round.carrier.get_or_insert(group) == group;
        self.round.has_waiter |= !is_first;
        is_first
    }

    /// The version after which the group's call must ask for notices, if it is the round's carrier.
    pub(crate) fn since(&self, group: GroupId) -> Option<Version> {
        (self.round.carrier == Some(group)).then(|| self.version.unwrap_or_default())
    }

    /// The node has called this one, so it is worth another try.
    pub(super) fn on_call(&mut self, group: GroupId) {
        self.failed.remove(&group);
        if self.is_down {
            if !self.round.is_reserved {
                self.round.carrier = Some(group);
            }
            self.round.called = Some(group);
        }
    }

    pub(super) fn on_answer(&mut self, group: GroupId) {
        if std::mem::take(&mut self.is_down) {
            self.logged = None;
        }
        self.failures = 0;
        self.failed.remove(&group);
        self.round.has_answered = true;
    }

    pub(super) fn on_failure(&mut self, group: GroupId) {
        let is_first = self.failed.insert(group);
        let is_expected = !is_first || (self.has_bulletins() && self.notice(group).is_none());
        self.failures += 1;
        self.is_down |= self.failures >= MAX_FAILURES || !(is_expected || self.round.has_answered);
        if self.is_up() {
            self.release(group);
        }
    }

    /// Lets another group be the round's carrier.
    pub(super) fn release(&mut self, group: GroupId) {
        self.round.carrier.take_if(|carrier| *carrier == group);
    }

    /// A bulletin that does not continue the known notices has been delayed, and is ignored.
    pub(super) fn on_bulletin(&mut self, bulletin: &Bulletin) {
        if bulletin.after == 0 {
            self.notices = ByGroup::default();
        } else if self.version != Some(Version { number: bulletin.after, ..bulletin.upto }) {
            return;
        }
        self.version = Some(bulletin.upto);
        for &(group, commit, digest) in &bulletin.notices {
            let notice = Notice { commit, digest };
            if notice == Notice::GONE {
                self.notices.remove(GroupId(group));
            } else if self.notices.len() < MAX_GROUPS {
                self.notices.insert(GroupId(group), notice);
            }
        }
    }

    /// The node runs an earlier release, or no supervisor.
    pub(super) fn forget_bulletins(&mut self) {
        self.version = None;
        self.notices = ByGroup::default();
    }

    pub(crate) fn record_latency(&mut self, latency: Duration) {
        self.latency = latency.max(self.latency * 3 / 4);
    }

    pub(super) fn timeout(&self) -> Duration {
        MIN_TIMEOUT.max(2 * self.latency)
    }

    /// Returns whether this cause of a failure has not been logged yet.
    pub(crate) fn is_new_cause(&mut self, cause: &str) -> bool {
        self.logged.replace(cause.to_owned()).as_deref() != Some(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_calls_two_groups_in_turn_is_called_back() {
        let mut link = Link::default();
        link.on_failure(GroupId(1));
        let mut has_called = false;
        for _ in 0..3 {
            link.begin_round();
            for (called, stepped) in [(2, 1), (1, 2)] {
                link.on_call(GroupId(called));
                has_called |= link.request_call(GroupId(stepped));
            }
        }
        assert!(has_called);
    }
}
