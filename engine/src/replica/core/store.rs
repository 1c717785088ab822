//! What all groups of a store share: the rounds, the links to other nodes, and the notices for those nodes.
//!
//! A round lasts about a second. It ends when some group begins its next second.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use seawall_format::types::GroupId;

use super::Hold;
use super::link::Link;
use super::registry::Registry;
use crate::failpoints::capacity;
use crate::replica::extension::{Bulletin, Notice, Version};

/// Keeps a bulletin below 1 MiB. The remaining notices follow in the next round.
const MAX_NOTICES: usize = 12_000;
/// A link is forgotten after this many rounds in which no group has used it.
const IDLE_LINK_ROUNDS: usize = 600;
const WARNING_ROUNDS: u32 = 60;
/// After a crash, a slow peer may have the only copy of the last write.
const TIMEOUT_IN_DOUBT: Duration = Duration::from_secs(5);

/// The groups whose copies of corrupt entries wait to be stored together.
#[derive(Clone, Copy, Default)]
pub(super) struct Batch {
    pub(super) number: u32,
    pub(super) groups: usize,
    pub(super) first_round: u32,
}

#[derive(Default)]
pub(crate) struct StoreCore {
    round: u32,
    version: Version,
    /// Each group's notice, with the version number of its last change.
    notices: BTreeMap<GroupId, (u64, Notice)>,
    /// The notices of groups that were gone by this version number have been dropped.
    forgotten_at: u64,
    links: BTreeMap<u64, Link>,
    pub(crate) is_low_on_space: bool,
    /// The last round in which a peer has called.
    called_in: u32,
    warned_in: Option<u32>,
    /// Why the ends of the logs must be compared with the peers'.
    doubt: Option<Hold>,
    /// The groups to which the doubt still applies.
    unconfirmed: BTreeSet<GroupId>,
    /// The groups without a term. The cut write may have been the first vote of one, but others are no Raft groups and would
    /// never end their doubt. So it applies only once a group has a supervisor.
    unvoted: BTreeSet<GroupId>,
    /// The first group that has stopped waiting for absent peers, and those peers.
    pub(crate) went_on: Option<(GroupId, Vec<u64>)>,
    /// The groups that wait for a commit that they lack.
    pub(super) lost_commits: BTreeSet<GroupId>,
    pub(super) batch: Batch,
    pub(crate) registry: Registry,
}

impl StoreCore {
    /// The doubt applies to `groups`.
    pub(crate) fn new(
        registry: Registry,
        doubt: Option<Hold>,
        groups: BTreeSet<GroupId>,
        unvoted: BTreeSet<GroupId>,
    ) -> Self {
        let version = Version { boot: registry.own.open(), number: 0 };
        Self { version, registry, doubt, unconfirmed: groups, unvoted, ..Self::default() }
    }

    /// Reports that a group has got a supervisor.
    pub(crate) fn add_group(&mut self, group: GroupId) {
        self.unconfirmed.extend(self.unvoted.take(&group));
    }

    pub(super) fn boot(&self) -> u64 {
        self.version.boot
    }

    pub(super) fn groups(&self) -> usize {
        self.notices.len()
    }

    pub(super) fn round(&self) -> u32 {
        self.round
    }

    pub(super) fn begin_round(&mut self) {
        self.round += 1;
        self.registry.begin_round();
        let idle_rounds = capacity("rounds of an idle link", 8..=IDLE_LINK_ROUNDS) as u32;
        self.links.retain(|_, link| link.begin_round() < idle_rounds);
        if self.round.is_multiple_of(idle_rounds) {
            let gone = self.notices.values().filter(|(_, notice)| *notice == Notice::GONE);
            self.forgotten_at = gone.map(|(number, _)| *number).fold(self.forgotten_at, u64::max);
            self.notices.retain(|_, (_, notice)| *notice != Notice::GONE);
        }
    }

    pub(crate) fn link(&mut self, node: u64) -> &mut Link {
        self.links.entry(node).or_default()
    }

    pub(super) fn live_link(&self, node: u64) -> Option<&Link> {
        self.links.get(&node).filter(|link| link.is_up())
    }

    /// How long a step waits for a node's answer.
    pub(crate) fn timeout(&mut self, node: u64) -> Duration {
        let is_in_doubt = !self.has_confirmed_all();
        let link = self.link(node);
        if is_in_doubt && link.is_up() { link.timeout().max(TIMEOUT_IN_DOUBT) } else { link.timeout() }
    }

    pub(crate) fn on_call(&mut self, node: u64, group: GroupId) {
        self.called_in = self.round;
        if let Some(link) = self.links.get_mut(&node) {
            link.on_call(group);
        }
    }

    pub(crate) fn rounds_since_call(&self) -> u32 {
        self.round - self.called_in
    }

    pub(super) fn publish(&mut self, group: GroupId, notice: Notice) {
        self.version.number += 1;
        self.notices.insert(group, (self.version.number, notice));
    }

    pub(crate) fn bulletin(&self, since: Version) -> Bulletin {
        let most = capacity("notices", 1..=MAX_NOTICES);
        let is_known = since.boot == self.boot() && since.number <= self.version.number;
        // A peer that has missed the end of a group starts again, unless that would take it several rounds.
        let has_gap = since.number < self.forgotten_at && self.notices.len() <= most;
        let after = if is_known && !has_gap { since.number } else { 0 };
        let mut changed = Vec::new();
        if after < self.version.number {
            changed.extend(self.notices.iter().filter(|(_, (number, _))| *number > after));
        }
        changed.sort_unstable_by_key(|(_, (number, _))| *number);
        let number = changed.get(most).map_or(self.version.number, |(_, (next, _))| next - 1);
        changed.truncate(most);
        let notices = changed.iter().map(|(group, (_, notice))| (group.0, notice.commit, notice.digest));
        Bulletin { after, upto: Version { number, ..self.version }, notices: notices.collect() }
    }

    /// Many groups lose their quorum together, and one warning is enough.
    pub(super) fn may_warn_of_quorum(&mut self) -> bool {
        let is_due = self.warned_in.is_none_or(|round| self.round - round >= WARNING_ROUNDS);
        if is_due {
            self.warned_in = Some(self.round);
        }
        is_due
    }

    pub(crate) fn doubt(&self, group: GroupId) -> Option<Hold> {
        self.doubt.filter(|_| self.unconfirmed.contains(&group))
    }

    pub(crate) fn was_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    pub(crate) fn confirm_tail(&mut self, group: GroupId) {
        self.unconfirmed.remove(&group);
        self.lost_commits.remove(&group);
    }

    pub(crate) fn awaits_lost_commit(&self) -> bool {
        !self.lost_commits.is_empty()
    }

    pub(crate) fn has_confirmed_all(&self) -> bool {
        self.unconfirmed.is_empty()
    }
}
