//! What each group has acknowledged, and the safety checks against that.
//!
//! An entry counts as acknowledged once a live node has applied it, because that node could answer a client.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::application::{COUNTER_KEY, Context, Process, Reconfiguration};
use crate::config::{Framework, SnapshotSource};
use crate::env::{Env, lock};
use crate::report::{Event, Excuse, Kind};
use crate::state::{Members, Nodes, State};

/// How old a supervisor's knowledge of its peers may be, given slow calls.
const KNOWLEDGE_AGE: Duration = Duration::from_secs(10);

/// A membership, and when it was first applied.
#[derive(Clone)]
struct Applied {
    index: u64,
    at: Duration,
    members: Members,
}

#[derive(Clone, Default)]
pub(crate) struct History {
    states: BTreeMap<u64, State>,
    /// Oldest first. The first has index 0.
    memberships: Vec<Applied>,
    /// The voters of the changes that were proposed and not applied.
    pub(crate) proposed: Vec<Nodes>,
    /// Up to this index, the memberships in the log are those of an earlier cluster.
    founded_at: u64,
    /// The highest index that was acknowledged before a served read began.
    pub(crate) read_index: u64,
    /// The highest index that a client of openraft has seen. A read need not include what only a follower has applied.
    pub(crate) replied: u64,
    /// When the newest entry was acknowledged.
    pub(crate) committed_at: Duration,
    /// The nodes whose recovery may have cut a write, and whose log no supervisor has compared since.
    pub(crate) in_doubt: Nodes,
    /// The nodes that still have an abandoned history.
    pub(crate) outcasts: Nodes,
    /// The nodes that have lost that history, once its witnesses are back.
    pub(crate) reverted: Nodes,
    /// When each node was last seen to know of corruption.
    pub(crate) corrupt_at: BTreeMap<u64, Duration>,
    /// When a storage error last ended each node's state machine.
    pub(crate) machine_failures: BTreeMap<u64, Duration>,
    /// The two highest indexes at which each node's state machine has been, the lower first.
    pub(crate) reached: BTreeMap<u64, [u64; 2]>,
    /// When each node was last started, and the highest index that it had reached before.
    pub(crate) returns: BTreeMap<u64, (Duration, u64)>,
    /// The last acknowledged value of each node's application record.
    pub(crate) counters: BTreeMap<u64, u64>,
}

impl History {
    /// That of a new group.
    pub(crate) fn of(voters: Nodes) -> Self {
        let mut history = Self::default();
        history.begin(voters, 0);
        history
    }

    /// Begins a new group, or a founded cluster whose log ends at `founded_at`.
    pub(crate) fn begin(&mut self, voters: Nodes, founded_at: u64) {
        self.memberships = vec![Applied { index: 0, at: Duration::ZERO, members: Members::of(voters) }];
        self.founded_at = founded_at;
        self.proposed.clear();
    }

    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        self.states.get(&index).map(|state| state.term)
    }

    /// How many terms have committed an entry after this index.
    pub(crate) fn terms_after(&self, index: u64) -> usize {
        self.states.range(index + 1..).map(|(_, state)| state.term).collect::<BTreeSet<_>>().len()
    }

    /// The membership at `index`, and all later ones.
    pub(crate) fn memberships_from(&self, index: u64) -> Vec<Members> {
        self.memberships[self.position(index)..].iter().map(|it| it.members.clone()).collect()
    }

    /// An index with the membership that the one at `index` has replaced.
    pub(crate) fn before_last_change(&self, index: u64) -> u64 {
        self.memberships[self.position(index)].index.saturating_sub(1)
    }

    fn position(&self, index: u64) -> usize {
        self.memberships.partition_point(|it| it.index <= index) - 1
    }

    /// Whether a peer's recent answer can have shown a membership without the node.
    pub(crate) fn was_recently_absent(&self, node: u64, now: Duration) -> bool {
        let old = self.memberships.partition_point(|it| it.at <= now.saturating_sub(KNOWLEDGE_AGE));
        self.memberships[old - 1..].iter().any(|it| !it.members.contains(node))
    }
}

impl Env {
    pub(crate) fn acknowledged(&self, group: u64) -> u64 {
        self.history(group, |history| history.states.last_key_value().map_or(0, |(index, _)| *index))
    }

    /// The newest membership that any node has applied.
    pub(crate) fn members(&self, group: u64) -> Members {
        self.history(group, |history| history.memberships_from(u64::MAX).remove(0))
    }
}

impl Context {
    pub(crate) fn is_outcast(&self, group: u64) -> bool {
        self.env.history(group, |history| history.outcasts.contains(&self.node))
    }

    pub(crate) fn is_reverted(&self, group: u64) -> bool {
        self.env.history(group, |history| history.reverted.contains(&self.node))
    }

    pub(crate) fn check_next_index(&self, group: u64, state: State, index: u64) {
        if index != state.applied + 1 {
            self.fail(
                Kind::LostWrite,
                group,
                format_args!("entry {index} is applied after {}", state.applied),
            );
        }
    }

    /// Checks a state machine that has applied an entry or loaded a snapshot against all others at that index.
    pub(crate) fn observe(&self, group: u64, state: State, members: &Members) {
        if !self.is_alive() || state.applied == 0 || self.is_outcast(group) {
            return;
        }
        self.env.history(group, |history| {
            let reached = history.reached.entry(self.node).or_default();
            if history.returns.get(&self.node).is_none_or(|(at, _)| *at != self.started_at) {
                history.returns.insert(self.node, (self.started_at, reached[1]));
            }
            if state.applied > reached[1] {
                *reached = [reached[1], state.applied];
            }
        });
        let is_new = state.applied > self.env.acknowledged(group);
        let first = self.env.history(group, |history| *history.states.entry(state.applied).or_insert(state));
        if first != state {
            self.fail(
                Kind::LostWrite,
                group,
                format_args!("it has {state:?}, but {first:?} was acknowledged"),
            );
        }
        if is_new {
            self.env.count(Event::EntryCommitted);
            self.env.history(group, |history| history.committed_at = self.env.now());
        }
        let Some(known) = self.other_membership(group, state.applied, members) else { return };
        if !is_new {
            let index = state.applied;
            return self.fail(
                Kind::LostWrite,
                group,
                format_args!("it has {members:?} at {index}, not {known:?}"),
            );
        }
        self.env.trace(format_args!("group {group} has {members:?} from index {}", state.applied));
        self.env.count(if members.outgoing.is_empty() {
            Event::MembershipChanged
        } else {
            Event::JointConfiguration
        });
        self.env.history(group, |history| {
            history.proposed.retain(|voters| *voters != members.voters);
            history.memberships.push(Applied {
                index: state.applied,
                at: self.env.now(),
                members: members.clone(),
            });
        });
    }

    /// The known membership at an index, if it differs from `members`.
    fn other_membership(&self, group: u64, index: u64, members: &Members) -> Option<Members> {
        self.env.history(group, |history| {
            let known = &history.memberships[history.position(index)].members;
            (index > history.founded_at && known != members).then(|| known.clone())
        })
    }

    pub(crate) fn reply(&self, group: u64, index: u64) {
        if self.is_alive() {
            self.env.history(group, |history| history.replied = history.replied.max(index));
        }
    }

    /// Checks a linearizable read that began when `acknowledged` was the newest index.
    pub(crate) fn serve_read(&self, group: u64, acknowledged: u64, applied: u64) {
        if self.is_outcast(group) {
            // It has not met its witness yet.
        } else if applied < acknowledged {
            self.fail(
                Kind::StaleRead,
                group,
                format_args!("a read saw {applied} after {acknowledged} was acknowledged"),
            );
        } else if self.is_alive() {
            self.env.count(Event::ReadServed);
            self.env.history(group, |history| history.read_index = history.read_index.max(acknowledged));
        }
    }

    /// Records a change that the leader is about to propose. Its supervisor, if it has one, has approved it.
    pub(crate) fn propose_change(&self, group: u64, members: &Members, change: Reconfiguration) {
        let after = Members::of(change.voters_after(members));
        let down_since = lock(&self.env.network).down_since.clone();
        let may_run = |node: &u64| down_since.get(node).is_none_or(|at| self.env.now() < *at + KNOWLEDGE_AGE);
        let running = self.env.config.node_ids().filter(may_run).collect();
        if self.is_supervised && after.voters.len() < members.voters.len() && !after.is_quorum(&running) {
            let text = format!("{change:?} was approved for {members:?}, although only {running:?} run");
            self.fail(Kind::UnsafeRemoval, group, text);
        }
        self.env.history(group, |history| history.proposed.push(after.voters));
    }

    pub(crate) fn note_machine_failure(&self, group: u64) {
        self.env.history(group, |history| history.machine_failures.insert(self.node, self.env.now()));
    }

    pub(crate) fn counter(&self, group: u64) -> u64 {
        self.env.history(group, |history| history.counters.get(&self.node).copied().unwrap_or(0))
    }

    pub(crate) fn acknowledge_counter(&self, group: u64, value: u64) {
        if self.is_alive() {
            self.env.count(Event::RecordWritten);
            self.env.history(group, |history| history.counters.insert(self.node, value));
        }
    }
}

impl Process {
    /// Checks what a store that has had no media fault holds at a start.
    pub(crate) fn check_recovered(&self, group: u64) {
        let Self { context, application } = self;
        let config = &context.env.config;
        let Some(status) = self.stored(group).filter(|_| !context.disk.exposure().media_fault) else {
            return;
        };
        let record = application.engine().record(seawall::GroupId(group), COUNTER_KEY).ok().flatten();
        let counter = record.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
        if counter < context.counter(group) {
            context.fail(Kind::LostWrite, group, format_args!("its application record is back at {counter}"));
        }
        let stored = application.engine().snapshot(config.snapshot_group(group)).ok().flatten();
        let covered = stored.map_or(0, |it| config.covered_by(it)).max(context.disk.saved_index(group));
        // A store may have been restored without the application's own storage.
        if status.purged.index.0 <= covered || (status.recovering && config.has_own_snapshots(context.node)) {
            return;
        }
        let text =
            format!("the log is purged up to {}, but the snapshot ends at {covered}", status.purged.index);
        if config.framework == Framework::Openraft09 && config.snapshots == SnapshotSource::LogOnly {
            // openraft 0.9 purges without waiting for an install, and the adapter cannot see when that is done.
            context.env.excuse(Excuse::NoSnapshotAccess, text);
            context.env.end();
        } else {
            context.fail(Kind::PurgedBeyondSnapshot, group, text);
        }
    }
}
