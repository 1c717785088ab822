//! The last phase of a run: the faults end, and each group must serve or have an excuse.

use std::time::Duration;

use seawall::replica::supervised::{pause_scrub, raw};

use super::World;
use crate::env::lock;
use crate::oracle::liveness::{Outage, Verdict};
use crate::report::{Event, Kind};
use crate::state::Nodes;
use crate::step::MessageFaults;

const POLL: Duration = Duration::from_millis(300);
/// An outage is judged at this interval, which is longer than a node waits for absent peers.
const JUDGEMENT_INTERVAL: Duration = Duration::from_secs(40);
/// An outage that has no excuse at this judgement is a failure.
const LAST_JUDGEMENT: u32 = 4;
/// Long enough for the supervisors to scrub a small store.
const SCRUB_TIME: Duration = Duration::from_millis(2500);
const LATE_SCRUB_DELAY: Duration = Duration::from_secs(20);

/// A group must apply a write beyond this index on all running members, and then serve a read.
struct Goal {
    group: u64,
    index: u64,
}

impl World {
    /// Ends all temporary faults, and requires service. Retired nodes stay down, and slow calls stay slow. If a group has an
    /// excuse, the operator then starts and upgrades all nodes, and service is required again.
    pub async fn check_liveness(&mut self) {
        self.env.trace("the faults end");
        self.end_faults();
        if self.nodes.values().any(|node| node.disk.exposure().media_fault) {
            if self.is_scrub_paused {
                self.wait(LATE_SCRUB_DELAY).await;
                self.env.trace("the scrub arrives");
                self.is_scrub_paused = false;
                self.env.processes().iter().for_each(|it| pause_scrub(raw(it.application.engine()), false));
            }
            self.wait(SCRUB_TIME).await;
        }
        let has_served = self.settle().await;
        let can_help = |id: &u64| self.env.process(*id).is_none_or(|process| !process.context.is_supervised);
        if !has_served && !self.env.has_ended() && self.nodes.keys().any(can_help) {
            self.env.trace("the operator starts all nodes, with supervisors");
            for id in self.all() {
                self.upgrade().await;
                self.start_soon(id);
            }
            self.settle().await;
        } else if has_served {
            self.read_back().await;
            if let Some(check) = self.env.config.space_check {
                self.check_space(check).await;
            }
            if let Some(fork) = self.env.config.fork {
                self.check_fork(fork).await;
            }
        }
    }

    /// Requires that the supervisors of a cluster that serves find all damage, and that their repairs are on the disks.
    async fn read_back(&mut self) {
        if self.nodes.values().any(|node| !node.is_supervised) {
            return;
        }
        let deadline = self.env.now() + JUDGEMENT_INTERVAL * LAST_JUDGEMENT;
        while let Some(damage) = self.remaining_damage() {
            if self.env.now() > deadline {
                self.env.fail(Kind::DamageRemains, damage);
            }
            self.wait(SCRUB_TIME).await;
            if !self.settle().await {
                return;
            }
        }
    }

    fn remaining_damage(&self) -> Option<String> {
        let census = self.census();
        self.groups.iter().find_map(|group| {
            let mut exposed = self.running_members(*group);
            exposed.retain(|id| self.nodes[id].disk.exposure().media_fault);
            let holdings = census.holdings(&self.env, *group, &exposed);
            let (id, holding) = holdings.iter().find(|(_, holding)| holding.is_damaged())?;
            Some(format!("node {id}, group {group} still has {holding}"))
        })
    }

    fn end_faults(&mut self) {
        let mut network = lock(&self.env.network);
        network.reconnect();
        network.faults = MessageFaults { slow: network.faults.slow, ..MessageFaults::default() };
        for node in self.nodes.values_mut() {
            node.disk.cancel_crash();
            node.disk.free_resources();
            node.next_downtime = Duration::ZERO;
            node.starts_at = node.starts_at.map(|at| at.min(self.env.now() + self.env.millis(0..4000)));
        }
    }

    /// Waits until each group serves on all its running members, and returns whether they do. An outage without an excuse
    /// fails the run. No link may be cut.
    pub async fn settle(&mut self) -> bool {
        let goal = |group: &u64| Goal { group: *group, index: self.acknowledged(*group).max(1) };
        let mut goals: Vec<_> = self.groups.iter().map(goal).collect();
        let mut has_served = true;
        for judgement in 1..=LAST_JUDGEMENT {
            self.pursue(&mut goals).await;
            if self.env.has_ended() {
                return false;
            }
            let unmet = goals.len();
            goals.retain(|goal| !self.is_excused(goal, judgement == LAST_JUDGEMENT));
            has_served &= goals.len() == unmet;
        }
        has_served && goals.is_empty()
    }

    /// Writes and reads until the next judgement, and removes the goals that are met.
    async fn pursue(&mut self, goals: &mut Vec<Goal>) {
        let deadline = self.env.now() + JUDGEMENT_INTERVAL;
        let mut pause = POLL;
        while !goals.is_empty() && self.env.now() < deadline && !self.env.has_ended() {
            for goal in goals.iter() {
                self.write(goal.group, 30);
                self.read(goal.group);
            }
            self.wait(pause).await;
            pause += pause / 8;
            let have_started = self.nodes.values().all(|node| node.starts_at.is_none());
            let is_met =
                |goal: &mut Goal| have_started && self.has_read(goal) && self.straggler(goal).is_none();
            goals.extract_if(.., is_met).for_each(|_| self.env.count(Event::GroupServed));
        }
    }

    fn has_read(&self, goal: &Goal) -> bool {
        self.env.history(goal.group, |history| history.read_index) > goal.index
    }

    pub(super) fn running_members(&self, group: u64) -> Nodes {
        self.env.members(group).all().into_iter().filter(|id| self.env.process(*id).is_some()).collect()
    }

    /// A running member that has not applied a new write, or that knows of corruption.
    fn straggler(&self, goal: &Goal) -> Option<u64> {
        self.running_members(goal.group).into_iter().find(|id| {
            let view = self.env.process(*id).and_then(|process| process.application.view(goal.group));
            let is_intact = self.stored(*id, goal.group).is_some_and(|status| status.lost.is_empty());
            !(is_intact && view.is_some_and(|view| view.is_running && view.applied > goal.index))
        })
    }

    fn has_incomparable_member(&self, group: u64) -> bool {
        let mut processes = self.running_members(group).into_iter().filter_map(|id| self.env.process(id));
        processes.any(|process| {
            process.context.ends_with_forgotten_term(group)
                || process.context.ends_with_removed_history_id(group)
        })
    }

    fn is_excused(&self, goal: &Goal, is_final: bool) -> bool {
        let group = goal.group;
        let mut holdings = self.census().holdings(&self.env, group, &self.running_members(group));
        for (id, holding) in &mut holdings {
            holding.status = self.stored(*id, group);
            if let Some(process) = self.env.process(*id) {
                // A running node remembers the terms that the damage has removed from its disk.
                for (index, slot) in &mut holding.log {
                    slot.term = process.term(group, *index).unwrap_or(slot.term);
                }
            }
            holding.is_in_doubt = self.env.history(group, |history| history.in_doubt.contains(id));
            self.env.trace(format_args!("node {id}, group {group} has {holding}"));
        }
        let outage = Outage { env: &self.env, group, holdings, strikes: &self.strikes };
        // A group may have served for a moment before its damage was found.
        let committed_at = self.env.history(group, |history| history.committed_at);
        let serves = self.has_read(goal) && self.env.now() < committed_at + JUDGEMENT_INTERVAL / 4;
        let straggler = self.straggler(goal).filter(|_| serves);
        match straggler.map_or_else(|| outage.judge_group(), |id| outage.judge_replica(id)) {
            Verdict::Excused(excuse) => {
                self.env.excuse(excuse, format_args!("group {group} does not serve on all its members"));
                return true;
            }
            Verdict::Failed(..) if is_final && self.has_incomparable_member(group) => {}
            Verdict::Failed(kind, why) if is_final => {
                let state = if serves { "serves" } else { "does not serve" };
                self.env.fail_in(group, None, kind, format_args!("group {group} {state}, but {why}"));
            }
            Verdict::Failed(..) => {}
        }
        false
    }
}
