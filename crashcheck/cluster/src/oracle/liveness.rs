//! Decides whether a group that does not serve on a healthy network is right not to.
//!
//! The rule: if a quorum runs and can reach a copy of everything that may be committed, the group serves.

use seawall::{EntryKind, GroupStatus};

use super::copies::{Census, Holding, Holdings, Strike, recoverable_index};
use crate::config::{Framework, Home, SnapshotSource};
use crate::env::Env;
use crate::report::{Excuse, Kind};
use crate::state::{Members, Nodes};

pub(crate) enum Verdict {
    Excused(Excuse),
    Failed(Kind, String),
}

/// A group that does not serve, or in which a member does not catch up.
pub(crate) struct Outage<'a> {
    pub(crate) env: &'a Env,
    pub(crate) group: u64,
    /// What the running members have.
    pub(crate) holdings: Holdings,
    pub(crate) strikes: &'a [Strike],
}

impl Outage<'_> {
    fn nodes(&self, is_selected: impl Fn(&Holding) -> bool) -> Nodes {
        self.holdings.iter().filter(|(_, holding)| is_selected(holding)).map(|(node, _)| *node).collect()
    }

    /// Judges a group that serves, but not on `node`.
    pub(crate) fn judge_replica(&self, node: u64) -> Verdict {
        let needs_help = self.holdings.values().any(|it| it.is_damaged() || it.is_recovering());
        match self.obstacle().filter(|_| needs_help) {
            Some(excuse) => Verdict::Excused(excuse),
            None => Verdict::Failed(Kind::ReplicaStuck, format!("node {node} does not catch up")),
        }
    }

    /// Judges a group that does not serve.
    pub(crate) fn judge_group(&self) -> Verdict {
        let voting = self.nodes(|it| !it.is_recovering());
        let intact = self.nodes(|it| !it.is_recovering() && !self.needed_by(it).any(Holding::is_damaged));
        if !self.env.members(self.group).is_quorum(&voting) {
            Verdict::Excused(Excuse::NoQuorum)
        } else if self.env.acknowledged(self.group) == 0 && self.holdings.values().all(|it| it.log.is_empty())
        {
            Verdict::Excused(Excuse::NeverInitialized)
        } else if !self.can_serve(&voting) {
            Verdict::Excused(Excuse::UnsettledMembership)
        } else if !self.can_serve(&voting.iter().copied().filter(|node| !self.is_full(*node)).collect()) {
            Verdict::Excused(Excuse::FullOfUncommitted)
        } else if let Some(recoverable) = self.witnessed_loss(&voting) {
            self.judge_loss(recoverable)
        } else if !self.can_serve(&(&voting - &self.awaiting_uncommitted_snapshot())) {
            Verdict::Excused(Excuse::SnapshotRequested)
        } else if let Some(excuse) =
            self.obstacle().filter(|_| self.is_replacement_ahead(&voting) || self.does_quorum_lack_commit())
        {
            Verdict::Excused(excuse)
        } else if self.can_serve(&intact) {
            Verdict::Failed(Kind::Unavailable, format!("nodes {intact:?} are intact and a quorum"))
        } else if let Some(excuse) = self.obstacle() {
            Verdict::Excused(excuse)
        } else {
            self.judge_damage()
        }
    }

    /// The followers that have requested a snapshot beyond their leader's commit index.
    fn awaiting_uncommitted_snapshot(&self) -> Nodes {
        let view = |node: &u64| self.env.process(*node)?.application.view(self.group);
        let leads = |node: &&u64| view(node).is_some_and(|view| view.leads.is_some());
        let commit = self.holdings.keys().filter(leads).map(|node| self.holdings[node].commit()).max();
        let is_waiting =
            |node: &u64| view(node).zip(commit).is_some_and(|(it, commit)| it.requested_snapshot > commit);
        self.holdings.keys().copied().filter(is_waiting).collect()
    }

    /// Whether a quorum lacks entries that another node has committed. Those that have crashed then wait for them, unless all are
    /// empty.
    fn does_quorum_lack_commit(&self) -> bool {
        let commit = self.holdings.values().map(Holding::commit).max().unwrap_or(0);
        let lacking = self.nodes(|it| !it.is_recovering() && it.last_index() < commit);
        self.env.members(self.group).is_quorum(&lacking)
            && lacking.iter().any(|node| self.holdings[node].last_index() > 0)
    }

    /// Whether a replacement has committed entries that no voter has. The voters then wait for them.
    fn is_replacement_ahead(&self, voting: &Nodes) -> bool {
        let longest = voting.iter().map(|node| self.holdings[node].last_index()).max();
        longest.is_some_and(|longest| {
            self.holdings.values().any(|it| it.is_recovering() && it.commit() > longest)
        })
    }

    /// What is recoverable, if acknowledged entries are gone and a replacement's commit index shows that to the voters.
    fn witnessed_loss(&self, voting: &Nodes) -> Option<u64> {
        let recoverable = recoverable_index(self.env, self.group, &self.holdings);
        let is_lost = recoverable < self.env.acknowledged(self.group);
        (is_lost && self.is_replacement_ahead(voting)).then_some(recoverable)
    }

    /// Judges a group whose quorum needs a damaged node.
    fn judge_damage(&self) -> Verdict {
        let recoverable = recoverable_index(self.env, self.group, &self.holdings);
        if recoverable < self.env.acknowledged(self.group) {
            return self.judge_loss(recoverable);
        } else if self.needs_state_before_log() {
            return Verdict::Excused(Excuse::StateBeforeLog);
        }
        let quorum_can = |resolve: &dyn Fn(&Holding, u64) -> bool| {
            let is_resolved = |it: &Holding| it.corrupt_entries().all(|index| resolve(it, index));
            self.can_serve(&self.nodes(|it| !it.is_recovering() && self.needed_by(it).all(is_resolved)))
        };
        let covered = self.holdings.values().map(|it| it.snapshot.max(it.machine)).max().unwrap_or(0);
        if quorum_can(&|it, index| index <= covered || self.has_copy(it, index)) {
            Verdict::Failed(
                Kind::NotRepaired,
                format!("the running members have everything up to {recoverable}"),
            )
        } else if quorum_can(&|it, index| {
            index <= covered || self.has_copy(it, index) || self.can_discard(it, index)
        }) {
            Verdict::Failed(Kind::BlockedByUncommitted, "a corrupt entry was provably never committed".into())
        } else {
            Verdict::Excused(Excuse::MayBeCommitted)
        }
    }

    /// Raft applies only the entries of its own log, and none can be put before a log's start.
    fn needs_state_before_log(&self) -> bool {
        let mut usable = self.holdings.clone();
        for (node, holding) in &mut usable {
            // Only a running Raft saves such a state as a snapshot, and an old copy may not run one.
            let cannot_save = holding.is_recovering() && holding.is_state_in_record;
            if cannot_save || (holding.corrupt_snapshot.is_some() && holding.snapshot < holding.purged()) {
                holding.snapshot = 0;
            }
            // For the same reason, an old copy cannot bring its state up to the snapshots that its peers need.
            let is_old_copy =
                holding.is_recovering() && holding.status.as_ref().is_some_and(|it| it.vote.is_some());
            let needed = self.holdings.values().filter_map(|it| it.corrupt_snapshot).min();
            let is_too_old =
                is_old_copy && needed.is_some_and(|needed| holding.snapshot.max(holding.machine) < needed);
            if is_too_old {
                holding.snapshot = 0;
                holding.machine = 0;
            }
            // A node offers no state that is ahead of its log. A restore drops the entries that are not recorded as committed,
            // and the external state of raft-rs outlasts the loss of the log's end.
            let is_external =
                self.env.config.framework == Framework::RaftRs && self.env.config.has_own_snapshots(*node);
            let has_lost_end = holding.is_in_doubt && holding.status.is_some() && !holding.is_damaged();
            if (holding.is_recovering() || (is_external && has_lost_end))
                && holding.snapshot > holding.last_index()
            {
                holding.snapshot = 0;
            }
            // Neither that copy nor a backup without its first state is replayed. Their entries can only repair those that a peer's log has too.
            if is_too_old
                || (holding.is_recovering() && holding.snapshot.max(holding.machine) < holding.purged())
            {
                let is_in_other_log = |index: &u64| {
                    self.holdings.values().any(|it| !it.is_recovering() && it.log.contains_key(index))
                };
                holding.log.retain(|index, _| is_in_other_log(index));
            }
        }
        recoverable_index(self.env, self.group, &usable) < self.env.acknowledged(self.group)
    }

    /// Finds out when the running members last had everything: just before a fault, or just after one.
    fn judge_loss(&self, mut recoverable: u64) -> Verdict {
        let nodes = self.nodes(|_| true);
        for Strike { before, after } in self.strikes.iter().rev() {
            if after.is_complete(self.env, self.group, &nodes) {
                if recoverable < after.acknowledged(self.group) {
                    return self.judge_disappearance(after);
                }
                // The fault destroyed an entry that was acknowledged only afterwards.
                break;
            }
            let holdings = before.repaired_holdings(self.env, self.group, &nodes);
            recoverable = recoverable_index(self.env, self.group, &holdings);
            if recoverable >= before.acknowledged(self.group) {
                break;
            }
        }
        Verdict::Excused(Excuse::NoCopy)
    }

    /// Judges the loss of an entry that still had a copy in `census`, and none before the next fault.
    fn judge_disappearance(&self, census: &Census) -> Verdict {
        let index = census.acknowledged(self.group);
        let mut then = census.holdings(self.env, self.group, &self.nodes(|_| true));
        let failures = self.env.history(self.group, |history| history.machine_failures.clone());
        let mut has_failed = false;
        for (node, holding) in &mut then {
            if failures.get(node).is_some_and(|at| *at >= census.at) {
                holding.machine = 0;
                has_failed = true;
            }
        }
        if has_failed && recoverable_index(self.env, self.group, &then) < index {
            return Verdict::Excused(Excuse::StorePoisoned);
        }
        // Nothing scrubs such a node's snapshot before Raft purges the log, or saves the state machine that is then the last copy.
        for (node, holding) in then.iter_mut().filter(|(node, _)| census.runs_unsupervised(**node)) {
            let purged = self.holdings[node].purged().min(holding.corrupt_snapshot.unwrap_or(0));
            holding.log.retain(|index, _| *index > purged);
        }
        if recoverable_index(self.env, self.group, &then) < index {
            return Verdict::Excused(Excuse::NoSupervisor);
        }
        let copies: Vec<_> = then.iter().map(|(node, it)| format!("node {node} had {it}")).collect();
        let text = format!("no fault destroyed the last copy: at {:?}, {}", census.at, copies.join("; "));
        Verdict::Failed(Kind::LastCopyDiscarded, text)
    }

    /// What keeps the supervisors from using the copies that exist.
    fn obstacle(&self) -> Option<Excuse> {
        let mut processes = self.holdings.keys().filter_map(|node| self.env.process(*node));
        if processes.any(|process| !process.context.is_supervised) {
            return Some(Excuse::NoSupervisor);
        }
        let config = &self.env.config;
        let lacks_entry =
            |it: &Holding| it.purged() > 0 || it.corrupt_entries().any(|at| !self.has_copy(it, at));
        // Only a snapshot can replace the committed entries of a fork.
        let has_forked = self.env.history(self.group, |history| !history.reverted.is_empty());
        let needs_snapshot = has_forked || self.holdings.values().any(lacks_entry);
        (config.snapshots == SnapshotSource::LogOnly && needs_snapshot).then_some(Excuse::NoSnapshotAccess)
    }

    /// The memberships from `index` on, including those that may be in a log and are not applied yet.
    fn memberships_from(&self, index: u64) -> Vec<Members> {
        let is_pending = |index: u64, term| self.env.history(self.group, |it| it.term(index)) != Some(term);
        let mut slots = self.holdings.values().flat_map(|holding| &holding.log);
        let has_pending =
            slots.any(|(at, slot)| slot.kind != Some(EntryKind::Command) && is_pending(*at, slot.term));
        self.env.history(self.group, |history| {
            let proposed = history.proposed.iter().filter(|_| has_pending).cloned().map(Members::of);
            history.memberships_from(index).into_iter().chain(proposed).collect()
        })
    }

    /// Whether the nodes are a quorum of each membership that one of them may follow.
    fn is_quorum(&self, nodes: &Nodes) -> bool {
        let oldest = nodes.iter().map(|node| self.holdings[node].commit()).min().unwrap_or(0);
        self.memberships_from(oldest).iter().all(|members| members.is_quorum(nodes))
    }

    fn can_serve(&self, nodes: &Nodes) -> bool {
        // The nodes that join a founded cluster are empty, and cannot lead.
        let can_win = |node: &u64| {
            let end = self.holdings[node].end();
            let supporters =
                nodes.iter().copied().filter(|other| self.holdings[other].end() <= end).collect();
            self.holdings[node].last_index() > 0 && self.campaigns(*node) && self.is_quorum(&supporters)
        };
        self.is_quorum(nodes) && nodes.iter().any(can_win)
    }

    /// With openraft 0.9, a node that has appended its own removal does not, even if no other node has that entry.
    /// That entry may leave a joint configuration for either half.
    fn campaigns(&self, node: u64) -> bool {
        let Members { voters, outgoing, .. } = self.env.members(self.group);
        let stays_voter = voters.contains(&node) && (outgoing.is_empty() || outgoing.contains(&node));
        let mut pending = self.holdings[&node].log.range(self.env.acknowledged(self.group) + 1..);
        self.env.config.framework != Framework::Openraft09
            || stays_voter
            || pending.all(|(_, slot)| slot.kind == Some(EntryKind::Command))
    }

    /// Whether a node's disk is full although it has compacted all that it can, so that uncommitted entries do not fit.
    fn is_full(&self, node: u64) -> bool {
        let Some(process) = self.env.process(node) else { return false };
        let engine = process.application.engine();
        let is_compacted = |status: &GroupStatus| status.purged.index >= status.commit;
        let has_uncommitted = |status: &GroupStatus| status.last.index > status.commit;
        let groups = engine.status().groups;
        engine.is_low_on_space() && groups.values().all(is_compacted) && groups.values().any(has_uncommitted)
    }

    /// The logs that must be intact before a node starts: its own and, if it is in doubt, those that are ahead of it.
    fn needed_by<'a>(&'a self, own: &'a Holding) -> impl Iterator<Item = &'a Holding> {
        self.holdings.values().filter(move |peer| own.is_in_doubt && peer.end() > own.end()).chain([own])
    }

    fn has_copy(&self, damaged: &Holding, index: u64) -> bool {
        self.holdings.values().any(|peer| peer.has_intact(index, damaged.log[&index].term))
    }

    /// Whether the running members can prove that a corrupt entry was never committed.
    fn can_discard(&self, damaged: &Holding, index: u64) -> bool {
        // The first entry is the only record of who the first voters are.
        if index <= damaged.commit().max(1) {
            return false;
        }
        let term = damaged.log[&index].term;
        let lacking = self.nodes(|peer| {
            !peer.is_recovering()
                && !peer.is_in_doubt
                && peer.purged() < index
                && peer.log.get(&index).is_none_or(|it| it.term != term)
        });
        // A leader of raft-rs may still use the previous membership, which a snapshot does not record.
        let oldest = match self.env.config.framework {
            Framework::RaftRs => self.env.history(self.group, |it| it.before_last_change(damaged.commit())),
            _ => damaged.commit(),
        };
        let may_be_hidden = damaged.snapshot.max(damaged.corrupt_snapshot.unwrap_or(0)) > 1
            || self.env.config.nodes.iter().any(|habits| habits.home != Home::Snapshot);
        let is_proof = |it: &Members| match self.env.config.framework {
            Framework::RaftRs if it.voters.len() > 2 || may_be_hidden => it.is_quorum(&lacking),
            Framework::RaftRs => it.intersects_every_quorum(&lacking),
            // A leader of openraft may have left a joint configuration for either half, with an entry that no disk has.
            _ => [&it.voters, &it.outgoing]
                .into_iter()
                .filter(|voters| !voters.is_empty())
                .all(|voters| Members::of(voters.clone()).intersects_every_quorum(&lacking)),
        };
        lacking.iter().any(|peer| self.holdings[peer].last_term() > damaged.last_term())
            || self.memberships_from(oldest).iter().all(is_proof)
    }
}
