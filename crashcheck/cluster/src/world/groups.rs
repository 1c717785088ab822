//! Places groups on nodes, as a placement service would: creates, opens, moves and deletes their replicas.

use std::time::Duration;

use seawall::replica::Fault;
use seawall::{Error, GroupId};

use super::World;
use crate::application::{End, Process, Reconfiguration, Request, View};
use crate::config::Launch;
use crate::report::{Event, Kind};
use crate::state::Nodes;
use crate::step::Change;

/// How long a group stays closed after its supervisor has given up.
const REOPEN_DELAY: Duration = Duration::from_secs(3);
/// How much later a node may learn that it is stale, if its first calls have failed.
const PROBE_BACKOFF: Duration = Duration::from_secs(2);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica that a node is meant to have.
#[derive(Default)]
pub(super) struct Placement {
    /// Empty on a node that joins an existing group.
    pub(super) first_voters: Nodes,
    /// The node has not created it yet, so even a replacement has nothing to catch up on.
    pub(super) is_new: bool,
    /// Its data is to be deleted.
    pub(super) is_deleted: bool,
    /// What then takes its place, and the `established_at` of this one.
    pub(super) successor: Option<(Box<Self>, Duration)>,
    /// The application creates it with `create_new_group`, although the node has had it before.
    pub(super) vouches: bool,
    /// It was created with `create_new_group`.
    is_declared: bool,
    /// Since when it has been a member with a history id and a committed entry.
    pub(super) established_at: Option<Duration>,
    /// It has stopped as removed, and stays closed until it is added again.
    is_removed: bool,
    /// It has taken part since the node last forgot something.
    pub(super) is_current: bool,
    /// From when the node must know whether it has forgotten something.
    aware_at: Duration,
    pub(super) opens_at: Duration,
    /// What the operator saw last.
    condition: String,
    was_damaged: bool,
    repairs: u64,
    was_recovering: bool,
}

impl Placement {
    /// A replica of a new group with these voters.
    pub(super) fn first(voters: &Nodes) -> Self {
        Self { first_voters: voters.clone(), is_new: true, ..Self::default() }
    }

    fn open(&mut self, process: &Process, group: u64) -> anyhow::Result<()> {
        let may_vouch = process.context.env.config.launch == Launch::Operator;
        if (self.vouches || (may_vouch && self.is_new)) && process.stored(group).is_none() {
            self.is_declared = true;
            process.application.engine().create_new_group(GroupId(group))?;
        }
        self.repairs = 0;
        self.is_new = false;
        self.vouches = false;
        process.application.open_group(group, &self.first_voters)
    }

    /// Traces and counts what has changed since the last look.
    fn watch(&mut self, process: &Process, group: u64, view: &View) {
        let env = &process.context.env;
        if view.is_running && process.context.is_supervised {
            env.history(group, |history| history.in_doubt.remove(&process.context.node));
        }
        let condition = match view {
            View { end: Some(end), .. } => format!("has ended: {end:?}"),
            View { leads: Some(term), .. } => format!("leads in term {term}"),
            View { is_running: true, .. } => "follows".into(),
            View { waiting: Some(why), .. } => format!("waits: {why}"),
            _ => "is stopped".into(),
        };
        if condition != self.condition {
            let node = process.context.node;
            env.trace(format_args!("node {node}, group {group} (applied {}) {condition}", view.applied));
            self.condition = condition;
        }
        let Some(status) = process.stored(group) else { return };
        let history = process.application.engine().record(GroupId(group), "seawall/history");
        if !env.members(group).contains(process.context.node) {
            self.established_at = None;
        } else if view.is_running && view.applied > 1 && history.is_ok_and(|id| id.is_some()) {
            self.established_at.get_or_insert(env.now());
        }
        let snapshots = process.stored(env.config.snapshot_group(group).0);
        // Corruption may be found and repaired between two looks.
        let was_repaired = std::mem::replace(&mut self.repairs, view.repairs) < view.repairs;
        if was_repaired || !status.lost.is_empty() || snapshots.is_some_and(|status| !status.lost.is_empty())
        {
            env.history(group, |history| history.corrupt_at.insert(process.context.node, env.now()));
        }
        if std::mem::replace(&mut self.was_damaged, !status.lost.is_empty()) && status.lost.is_empty() {
            env.count(Event::Repaired);
        }
        if std::mem::replace(&mut self.was_recovering, status.recovering) && !status.recovering {
            env.count(Event::CaughtUp);
        }
    }
}

fn delete(process: &Process, group: u64) -> seawall::Result<()> {
    let Process { context, application } = process;
    for id in [GroupId(group), context.env.config.snapshot_group(group)] {
        if application.engine().group(id).is_ok() {
            let _unused = application.engine().claim(id)?;
            application.engine().remove_group(id)?;
        }
    }
    context.disk.delete_saved(group);
    context.env.history(group, |history| history.counters.remove(&context.node));
    context.env.count(Event::ReplicaDeleted);
    Ok(())
}

impl World {
    pub(super) fn create_group(&mut self, voters: &Nodes) {
        let group = self.groups.len() as u64 + 1;
        self.groups.push(group);
        self.env.history(group, |history| history.begin(voters.clone(), 0));
        for id in voters {
            self.node(*id).groups.insert(group, Placement::first(voters));
        }
    }

    /// Opens the groups that a process should have, and closes those whose supervisor has given up.
    pub(super) fn tend_groups(&mut self, process: &Process) {
        for group in self.groups.clone() {
            if process.context.is_alive()
                && let Err(error) = self.tend(process, group)
            {
                let cause =
                    error.downcast_ref().or_else(|| seawall_raft::engine_error(error.downcast_ref()?));
                // The tasks of a closed group release it a little later.
                if !matches!(cause, Some(Error::GroupInUse { .. })) {
                    process.context.check_error(
                        group,
                        cause,
                        format_args!("cannot open or delete it: {error}"),
                    );
                }
            }
        }
    }

    fn tend(&mut self, process: &Process, group: u64) -> anyhow::Result<()> {
        let Process { context, application } = process;
        let is_unaware = self.witnesses.is_unaware(context.node);
        let may_learn_more = self.witnesses.may_learn_of_other_store(&context.env, context.node);
        let has_returned = self.nodes[&context.node].left_groups.contains(&group);
        let Some(placement) = self.node(context.node).groups.get_mut(&group) else { return Ok(()) };
        if placement.is_deleted {
            self.strike(|_| {
                application.close_group(group);
                delete(process, group)
            })?;
            let deleted = self.node(context.node).groups.remove(&group);
            if let Some((placement, since)) = deleted.and_then(|it| it.successor) {
                self.recreate_replica(context.node, group, *placement, since);
            }
            return Ok(());
        }
        let Some(view) = application.view(group) else {
            placement.is_removed &= !context.env.members(group).contains(context.node);
            let is_due = !placement.is_removed && placement.opens_at <= context.env.now();
            return if is_due { placement.open(process, group) } else { Ok(()) };
        };
        placement.watch(process, group, &view);
        // A peer that has missed the node's absence still remembers its earlier replica. And a replacement that joins an older
        // group cannot know that its lost store was no member, nor can one whose peers had the group before they met it.
        let is_suspect = has_returned || (placement.is_declared && context.disk.exposure().amnesia);
        // A declaration outlasts a restart only from the group's first step after a peer has reported the lost store.
        let may_be_unrecorded = may_learn_more || (context.disk.exposure().amnesia && view.applied <= 1);
        if is_unaware || (may_be_unrecorded && placement.is_declared) {
            placement.aware_at = context.env.now() + PROBE_BACKOFF;
        }
        placement.is_current |=
            view.is_running && context.env.now() >= placement.aware_at && (view.applied > 1 || !is_suspect);
        placement.is_current &= !context.is_reverted(group);
        if placement.is_current && !context.disk.exposure().media_fault && process.is_stale(group) {
            context.fail(Kind::NeedlessRefusal, group, "it counts as stale");
        }
        let Some(end) = view.end else { return Ok(()) };
        context.check_end(group, &end);
        placement.opens_at = context.env.now() + REOPEN_DELAY;
        placement.is_removed = matches!(end, End::Fault(Fault::Removed));
        match end {
            End::Fault(Fault::Poisoned { .. }) => self.restart_after_io_error(context.node),
            _ => application.close_group(group),
        }
        Ok(())
    }

    pub(super) async fn change_membership(&mut self, id: u64, change: Change) {
        let group = self.group;
        let members = self.env.members(group);
        let Some(leader) = self.leader(group).and_then(|leader| self.env.process(leader)) else { return };
        let spare = self.env.fork_rng().choice(&self.all() - &members.voters);
        let none = Reconfiguration::default();
        let change = match change {
            Change::MakeLearner if !members.learners.contains(&id) => {
                Reconfiguration { learner: Some(id), ..none }
            }
            Change::MakeVoter if !members.votes(id) => Reconfiguration { voter: Some(id), ..none },
            Change::Remove if members.contains(id) => Reconfiguration { removed: Some(id), ..none },
            Change::Move if members.voters.contains(&id) => {
                Reconfiguration { voter: spare, removed: Some(id), ..none }
            }
            _ => return,
        };
        if let Some(joiner) = change.voter.or(change.learner) {
            let new = Placement { is_new: true, ..Placement::default() };
            let placement = self.node(joiner).groups.entry(group).or_insert(new);
            if placement.is_deleted {
                return;
            }
            placement.is_removed = false;
        }
        leader.application.request(group, Request::Change(change));
        let is_done = |world: &Self| {
            let now = world.env.members(group);
            now != members && now.outgoing.is_empty() && now.voters == change.voters_after(&members)
        };
        self.until(CHANGE_TIMEOUT, is_done).await;
    }

    /// A deleted replica forgets its votes. That is safe only once no other node can act on a membership that includes it.
    pub(super) fn delete_removed(&mut self) {
        let group = self.group;
        let members = self.env.members(group).all();
        let knows_membership = |id: &u64| {
            let commit = self.stored(*id, group).map_or(0, |status| status.commit.0);
            self.env.history(group, |it| it.proposed.is_empty() && it.memberships_from(commit).len() == 1)
        };
        if members.iter().all(knows_membership) {
            for id in &self.all() - &members {
                let node = self.node(id);
                if let Some(placement) = node.groups.get_mut(&group) {
                    placement.is_deleted = true;
                    node.left_groups.push(group);
                }
            }
        }
    }
}
