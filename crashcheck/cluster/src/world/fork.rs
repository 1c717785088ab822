//! The last check of some runs: a majority goes on with another history while one voter is down, and that voter returns.
//!
//! Nothing can prevent the fork. The voter must stop with its data, and the majority must keep serving.

use std::time::Duration;

use super::{Placement, World};
use crate::config::Fork;
use crate::env::lock;
use crate::oracle::history::History;
use crate::report::{Event, Kind};
use crate::state::Nodes;
use crate::step::Exit;

/// Long enough for slow calls.
const MEETING: Duration = Duration::from_secs(10);
/// Longer than a node waits for absent peers.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// openraft 0.9 syncs each write by itself, so a write in each tick would leave it no time to commit.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

impl World {
    pub(super) async fn check_fork(&mut self, fork: Fork) {
        let group = self.group;
        let voters = self.env.members(group).voters;
        let is_intact = self.nodes.values().all(|node| !node.disk.exposure().media_fault);
        let all_vote = voters == self.all() && voters == self.running_members(group);
        // A follower does not wait for a slow call before it appends.
        let is_too_slow = fork == Fork::AfterElections && lock(&self.env.network).faults.slow > 0;
        if voters.len() < 3 || self.groups.len() > 1 || !all_vote || !is_intact || is_too_slow {
            return;
        }
        let odd = 1 + self.env.random(1..voters.len() as u64);
        let others = &voters - &Nodes::from([odd]);
        self.env.trace(format_args!("> {fork:?} without node {odd}"));
        let last = match fork {
            Fork::RevertedMajority | Fork::AfterElections => self.revert_majority(fork, &others).await,
            Fork::ReusedGroupId => self.reuse_group_id(odd, &others).await,
        };
        self.env.history(group, |history| history.outcast = Some(odd));
        if fork == Fork::AfterElections {
            self.stop_after_first_write(&others).await;
            others.iter().for_each(|id| self.start_soon(*id));
        }
        if !self.settle().await {
            return;
        }
        self.env.count(Event::HistoryForked);
        (0..self.env.random(0..30)).for_each(|_| self.write(group, 20));
        self.wait(self.env.millis(0..2000)).await;
        self.start_soon(odd);
        self.wait(MEETING).await;
        // On a slow network, each restart runs Raft until a majority has refused it again.
        let is_running = |world: &Self| {
            world
                .env
                .process(odd)
                .and_then(|process| process.application.view(group))
                .is_some_and(|view| view.is_running)
        };
        let has_stopped = !is_running(self) || self.until(MEETING, |world| !is_running(world)).await;
        let has_changed = self.stored(odd, group).is_some_and(|status| status.commit.0 > last);
        if has_changed || !has_stopped {
            self.env.fail(Kind::ForkUnnoticed, format_args!("node {odd} takes part with another history"));
        }
        self.crash(odd, Exit::Kill, None);
        self.settle().await;
    }

    /// Returns the last index of the abandoned history.
    async fn revert_majority(&mut self, fork: Fork, majority: &Nodes) -> u64 {
        for id in self.all() {
            self.crash(id, Exit::Kill, Some(Duration::ZERO));
            self.take_image(id);
        }
        let earlier = self.env.history(self.group, |history| history.clone());
        if fork == Fork::AfterElections {
            self.stop_after_first_write(&self.all()).await;
        } else {
            self.settle().await;
            self.wait(MEETING).await;
        }
        self.all().into_iter().for_each(|id| self.crash(id, Exit::Kill, None));
        for id in majority {
            self.load_image(*id, true);
            self.start_soon(*id);
        }
        self.replace_history(earlier)
    }

    /// Returns the last index of the abandoned history.
    async fn reuse_group_id(&mut self, odd: u64, others: &Nodes) -> u64 {
        let group = self.group;
        self.wait(MEETING).await;
        self.crash(odd, Exit::Kill, None);
        for id in others {
            self.node(*id).groups.entry(group).and_modify(|placement| placement.is_deleted = true);
        }
        self.until(MEETING, |world| others.iter().all(|id| world.nodes[id].groups.is_empty())).await;
        for id in others {
            let placement = Placement::first(&self.all());
            self.node(*id).groups.insert(group, placement);
        }
        let mut history = History::default();
        history.begin(self.all(), 0);
        self.replace_history(history)
    }

    /// Kills these nodes as soon as each has stored that a new write is committed.
    async fn stop_after_first_write(&mut self, nodes: &Nodes) {
        let group = self.group;
        let status = |world: &Self, id: &u64| world.stored(*id, group);
        let all_run = |world: &Self| nodes.iter().all(|id| status(world, id).is_some());
        self.until(START_TIMEOUT, |world| all_run(world) && world.leader(group).is_some()).await;
        let lasts = nodes.iter().filter_map(|id| Some(status(self, id)?.last.index.0));
        // The leader's blank entry may be yet to come.
        let write = lasts.max().unwrap_or(0) + 2;
        let has_write = |world: &Self, id| status(world, id).is_some_and(|it| it.commit.0 >= write);
        let deadline = self.env.now() + START_TIMEOUT;
        let mut is_done = false;
        while !is_done && !self.env.has_ended() && self.env.now() < deadline {
            self.write(group, 20);
            is_done = self.until(WRITE_INTERVAL, |world| nodes.iter().all(|id| has_write(world, id))).await;
        }
        nodes.iter().for_each(|id| self.crash(*id, Exit::Kill, None));
    }

    fn replace_history(&self, history: History) -> u64 {
        let last = self.acknowledged(self.group);
        self.env.history(self.group, |current| *current = history);
        last
    }
}
