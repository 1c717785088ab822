//! The last check of some runs: a quorum goes on with another history while the other voters are down, and those return.
//!
//! Nothing can prevent the fork. If the returning nodes have seen a later state of the quorum's stores, the quorum must stop, and
//! all must serve again with the right volumes. Otherwise the returning node must stop with its data, and the quorum must go on.
//! A minority of the real voters that has taken no write must catch up by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use super::platform::Image;
use super::{Placement, World};
use crate::config::Fork;
use crate::env::lock;
use crate::oracle::history::History;
use crate::report::{Event, Kind};
use crate::state::{Members, Nodes};
use crate::step::{Change, Exit, Step, Who};

/// Long enough for slow calls.
const MEETING: Duration = Duration::from_secs(10);
/// Longer than a node waits for absent peers.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// openraft 0.9 syncs each write by itself, so a write in each tick would leave it no time to commit.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// More than a summary describes.
const MAX_ELECTIONS: u64 = 24;

/// What a fork has left behind.
struct Abandoned {
    history: History,
    /// The last index that was acknowledged in it.
    last: u64,
    /// The nodes that still have it.
    absent: Nodes,
    /// The volumes that the other nodes had at its end, unless they have not changed.
    volumes: BTreeMap<u64, Image>,
}

impl World {
    pub(super) async fn check_fork(&mut self, fork: Fork) {
        let group = self.group;
        let first = self.env.members(group).voters;
        let before_growth = match fork {
            Fork::RevertedFirstMembers => Some(self.image_all().await),
            _ => None,
        };
        if matches!(fork, Fork::WipedFirstMembers | Fork::RevertedFirstMembers) {
            // A sole voter has no quorum once it has added an empty store as a voter.
            for id in &self.all() - &self.env.members(group).voters {
                for change in [Change::MakeLearner, Change::MakeVoter] {
                    self.change_membership(id, change).await;
                    self.settle().await;
                }
            }
        }
        let voters = self.env.members(group).voters;
        let is_intact = self.nodes.values().all(|node| !node.disk.exposure().media_fault);
        let all_vote = voters == self.all() && voters == self.running_members(group);
        // A follower does not wait for a slow call before it appends.
        let is_too_slow = fork == Fork::AfterElections && lock(&self.env.network).faults.slow > 0;
        let is_caught_up = |id: &u64| self.stored(*id, group).is_some_and(|it| !it.recovering);
        let all_vote = all_vote && voters.iter().all(is_caught_up);
        if voters.len() < 3 || self.groups.len() > 1 || !all_vote || !is_intact || is_too_slow {
            return;
        }
        let absent = match fork {
            Fork::WipedFirstMembers => self.all().split_off(&(self.env.config.voters + 1)),
            Fork::RevertedFirstMembers => &voters - &first,
            Fork::WrongList => &voters - &Nodes::from([1 + self.env.random(0..voters.len() as u64)]),
            _ => Nodes::from([1 + self.env.random(1..voters.len() as u64)]),
        };
        if absent.is_empty() {
            return;
        }
        self.env.trace(format_args!("> {fork:?} without nodes {absent:?}"));
        let abandoned = match fork {
            Fork::RevertedMajority | Fork::AfterElections | Fork::RevertedFollower => {
                self.revert_quorum(fork, absent).await
            }
            Fork::WipedFirstMembers | Fork::WrongList => self.wipe_first_members(absent).await,
            Fork::RevertedFirstMembers => {
                self.wait(MEETING).await;
                self.go_back(before_growth.expect("the images were taken"), absent, &first)
            }
            Fork::ReusedGroupId => self.reuse_group_id(absent).await,
        };
        let start = self.acknowledged(group);
        if !self.continue_fork(fork, &abandoned).await {
            return;
        }
        self.env.count(Event::HistoryForked);
        let is_minority = Members::of(voters).is_quorum(&abandoned.absent);
        if self.env.config.is_fork_idle && is_minority {
            self.undo_idle_fork(abandoned).await;
        } else {
            self.end_fork(fork, start, abandoned).await;
        }
    }

    /// Lets the quorum write its own history, and returns whether it serves.
    async fn continue_fork(&mut self, fork: Fork, abandoned: &Abandoned) -> bool {
        let group = self.group;
        self.env.history(group, |history| history.outcasts = abandoned.absent.clone());
        if self.env.config.is_fork_idle && fork != Fork::ReusedGroupId {
            return self.elect_without_writes(abandoned).await;
        } else if fork == Fork::AfterElections {
            let quorum = &self.all() - &abandoned.absent;
            self.stop_after_first_write(&quorum).await;
            quorum.iter().for_each(|id| self.start_soon(*id));
        }
        if !self.settle().await {
            return false;
        }
        if fork != Fork::AfterElections && self.env.percent(50) {
            self.hold_elections(self.env.random(1..MAX_ELECTIONS)).await;
        }
        (0..self.env.random(0..30)).for_each(|_| self.write(group, 20));
        if self.env.percent(50) {
            self.perform(Step::Snapshot(Who::All)).await;
        }
        self.wait(self.env.millis(0..2000)).await;
        true
    }

    /// Lets the quorum commit the blank entries of up to three leaders, and returns whether it has.
    async fn elect_without_writes(&mut self, abandoned: &Abandoned) -> bool {
        let group = self.group;
        self.is_background_client_paused = true;
        // Once the log is compacted, only the recorded end of the term before shows that an entry is blank.
        // With shrunk capacities, a node may keep as few as two.
        let most = if self.env.config.shrinks_capacities { 2 } else { u64::MAX };
        for restart in 0..self.env.random(1..4).min(most) {
            if let Some(leader) = self.leader(group).filter(|_| restart > 0) {
                self.crash(leader, Exit::Kill, Some(Duration::ZERO));
            }
            let before = self.acknowledged(group).max(1);
            let has_committed = |world: &Self| {
                world.acknowledged(group) > before
                    && (&world.all() - &abandoned.absent).iter().all(|id| world.env.process(*id).is_some())
            };
            if !self.until(START_TIMEOUT, has_committed).await {
                return false;
            }
            self.wait(self.env.millis(0..3000)).await;
        }
        true
    }

    /// Brings the other voters back, which are a quorum, and requires that all nodes serve their history.
    async fn undo_idle_fork(&mut self, Abandoned { mut history, absent, .. }: Abandoned) {
        let group = self.group;
        let reverted = &self.all() - &absent;
        history.outcasts = reverted.clone();
        history.reverted = reverted.clone();
        history.counters.retain(|id, _| !reverted.contains(id));
        self.env.history(group, |current| *current = history);
        absent.iter().for_each(|id| self.start_soon(*id));
        let has_yielded = |world: &Self, id: &u64| world.stored(*id, group).is_some_and(|it| it.recovering);
        let mut unaware = reverted.clone();
        while !unaware.is_empty() {
            if !self.until(2 * MEETING, |world| unaware.iter().any(|id| has_yielded(world, id))).await {
                return self
                    .env
                    .fail(Kind::WitnessIgnored, "a minority runs on although its witnesses are back");
            }
            unaware.retain(|id| !has_yielded(self, id));
        }
        let runs = |world: &Self, id: &u64| {
            let view = world.env.process(*id).and_then(|process| process.application.view(group));
            view.is_some_and(|view| view.is_running)
        };
        self.until(MEETING, |world| !reverted.iter().any(|id| runs(world, id) && has_yielded(world, id)))
            .await;
        self.env.history(group, |history| history.outcasts.clear());
        self.is_background_client_paused = false;
        if self.env.percent(30) {
            self.wait(self.env.millis(0..4000)).await;
            reverted.iter().for_each(|id| self.crash(*id, Exit::PowerLoss, Some(Duration::ZERO)));
        }
        if self.settle().await {
            self.env.count(Event::IdleForkUndone);
        }
    }

    /// The nodes that have committed a write of the fork, which began after this index.
    fn holders_of_writes(&self, start: u64, nodes: impl Iterator<Item = u64>) -> Nodes {
        let group = self.group;
        let term = |index| self.env.history(group, |history| history.term(index));
        let is_write = |index: &u64| term(*index) == term(index - 1) && term(*index) > term(start);
        let first = (start.max(2) + 1..=self.acknowledged(group)).find(is_write).unwrap_or(u64::MAX);
        nodes.filter(|id| self.stored(*id, group).is_some_and(|status| status.commit.0 >= first)).collect()
    }

    async fn end_fork(&mut self, fork: Fork, start: u64, abandoned: Abandoned) {
        let group = self.group;
        let holders = self.holders_of_writes(start, abandoned.volumes.keys().copied());
        self.env.history(group, |history| history.reverted = abandoned.volumes.keys().copied().collect());
        // A follower that has committed no write of the fork rightly goes on with the witness.
        let is_follower = |id: &u64| !abandoned.absent.contains(id) && !abandoned.volumes.contains_key(id);
        let has_writes =
            !self.holders_of_writes(start, self.all().into_iter().filter(is_follower)).is_empty();
        // One that has no entry of it at all may even take the witness's log.
        let is_untouched = |id: &u64| self.stored(*id, group).is_some_and(|it| it.last.index.0 <= start);
        let untouched: Nodes = self.all().into_iter().filter(is_follower).filter(is_untouched).collect();
        self.env.history(group, |history| history.outcasts.extend(untouched));
        if fork == Fork::RevertedFollower && self.env.percent(50) && has_writes {
            self.meet_only_the_follower(&abandoned).await;
        }
        // One witness must be enough. Several may be a quorum, which rightly goes on with the abandoned history.
        abandoned.absent.iter().take(1).for_each(|id| self.start_soon(*id));
        self.wait(MEETING).await;
        let is_running = |world: &Self, id: &u64| {
            let view = world.env.process(*id).and_then(|process| process.application.view(group));
            view.is_some_and(|view| view.is_running)
        };
        let have_stopped = |world: &Self| !abandoned.volumes.keys().any(|id| is_running(world, id));
        // A fork that ends just after its elections may leave the witness no time to store a mark.
        let is_witnessed = match fork {
            Fork::ReusedGroupId => false,
            Fork::AfterElections => have_stopped(self),
            _ => true,
        };
        // On a slow network, each restart runs Raft until a majority has refused it again.
        let is_resolved = |world: &Self| {
            if is_witnessed {
                have_stopped(world)
            } else {
                !abandoned.absent.iter().any(|id| is_running(world, id))
            }
        };
        let is_resolved = is_resolved(self) || self.until(MEETING, is_resolved).await;
        let end = self.acknowledged(group);
        let is_replaced = |id: &&u64| self.stored(**id, group).is_some_and(|it| it.purged.index.0 > end);
        let has_changed = |id: &u64| self.stored(*id, group).is_some_and(|it| it.commit.0 > abandoned.last);
        if let Some(id) = abandoned.absent.iter().copied().find(has_changed) {
            self.env.fail(Kind::ForkUnnoticed, format_args!("node {id} takes part with another history"));
        } else if let Some(id) = holders.iter().find(is_replaced) {
            self.env
                .fail(Kind::LastCopyDiscarded, format_args!("node {id} has given up the writes of its fork"));
        } else if !is_resolved && is_witnessed {
            self.env.fail(Kind::WitnessIgnored, "nodes run on stores that a witness has shown to be old");
        } else if !is_resolved {
            self.env.fail(Kind::ForkUnnoticed, "a node runs although a quorum has another history");
        } else if is_witnessed {
            self.return_volumes(abandoned).await;
        } else {
            abandoned.absent.iter().for_each(|id| self.crash(*id, Exit::Kill, None));
            self.settle().await;
        }
    }

    /// Lets the witness meet the node that has followed the reverted ones, before those are back.
    async fn meet_only_the_follower(&mut self, abandoned: &Abandoned) {
        abandoned.volumes.keys().for_each(|id| self.crash(*id, Exit::Kill, None));
        abandoned.absent.iter().for_each(|id| self.start_soon(*id));
        self.wait(MEETING / 2).await;
        abandoned.volumes.keys().for_each(|id| self.start_soon(*id));
    }

    /// Requires that the old stores stay out of service without their witnesses, and that the right ones serve again.
    async fn return_volumes(&mut self, Abandoned { history, absent, volumes, .. }: Abandoned) {
        let group = self.group;
        self.all().into_iter().for_each(|id| self.crash(id, Exit::Kill, None));
        (&self.all() - &absent).into_iter().for_each(|id| self.start_soon(id));
        let before = self.acknowledged(group);
        for _ in 0..MEETING.as_secs() {
            self.write(group, 20);
            self.wait(Duration::from_secs(1)).await;
        }
        if self.acknowledged(group) > before {
            return self.env.fail(Kind::WitnessIgnored, "old stores serve again after a restart");
        }
        self.all().into_iter().for_each(|id| self.crash(id, Exit::Kill, None));
        self.env.history(group, |current| *current = history);
        for (id, volume) in &volumes {
            self.put_image(*id, volume, true);
            self.node(*id).groups.insert(group, Placement::default());
        }
        volumes.keys().chain(&absent).for_each(|id| self.start_soon(*id));
        if self.settle().await {
            self.env.count(Event::VolumesReturned);
        } else {
            self.env.fail(Kind::WitnessIgnored, "the right volumes are back, but the group does not serve");
        }
    }

    /// Reverts all other nodes to images of one moment, except for one that may have been down since then.
    async fn revert_quorum(&mut self, fork: Fork, absent: Nodes) -> Abandoned {
        let mut reverted = &self.all() - &absent;
        let lagging = (fork == Fork::RevertedFollower).then(|| reverted.pop_first()).flatten();
        for id in self.all() {
            self.crash(id, Exit::Kill, (Some(id) != lagging).then_some(Duration::ZERO));
            self.take_image(id);
        }
        let earlier = self.env.history(self.group, |history| history.clone());
        if fork == Fork::AfterElections {
            self.stop_after_first_write(&self.all()).await;
        } else {
            // The first round may commit only a blank entry, which the fork could have too.
            self.settle().await;
            self.settle().await;
            self.wait(MEETING).await;
        }
        let abandoned = self.go_back(earlier, absent, &reverted);
        lagging.into_iter().for_each(|id| self.start_soon(id));
        abandoned
    }

    /// Takes images of all running nodes, and returns the history up to them.
    async fn image_all(&mut self) -> History {
        self.wait(MEETING / 4).await;
        self.all().into_iter().for_each(|id| self.take_image(id));
        self.env.history(self.group, |history| history.clone())
    }

    /// Starts these nodes on their images, and no other.
    fn go_back(&mut self, earlier: History, absent: Nodes, reverted: &Nodes) -> Abandoned {
        let abandoned = self.abandon(absent, reverted, earlier);
        for id in reverted {
            self.load_image(*id, true);
            self.start_soon(*id);
        }
        abandoned
    }

    /// Gives all other nodes empty volumes, and a list of members that has only them.
    async fn wipe_first_members(&mut self, absent: Nodes) -> Abandoned {
        let group = self.group;
        let first = &self.all() - &absent;
        self.wait(MEETING).await;
        let abandoned = self.abandon(absent, &first, History::of(first.clone()));
        for id in &first {
            self.create_store(*id, false);
            self.nodes[id].disk.expose(|exposure| exposure.amnesia = true);
            self.set_guard(*id, None);
            self.node(*id).groups.insert(group, Placement::first(&first));
            self.start_soon(*id);
        }
        abandoned
    }

    async fn reuse_group_id(&mut self, absent: Nodes) -> Abandoned {
        let group = self.group;
        let others = &self.all() - &absent;
        self.wait(MEETING).await;
        absent.iter().for_each(|id| self.crash(*id, Exit::Kill, None));
        for id in &others {
            self.node(*id).groups.entry(group).and_modify(|placement| placement.is_deleted = true);
        }
        self.until(MEETING, |world| others.iter().all(|id| world.nodes[id].groups.is_empty())).await;
        for id in &others {
            let placement = Placement::first(&self.all());
            self.node(*id).groups.insert(group, placement);
        }
        self.replace_history(absent, BTreeMap::new(), History::of(self.all()))
    }

    /// Kills all nodes, keeps the volumes of those that are about to lose them, and goes on with another history.
    fn abandon(&mut self, absent: Nodes, losers: &Nodes, other: History) -> Abandoned {
        self.all().into_iter().for_each(|id| self.crash(id, Exit::Kill, None));
        let volumes = losers.iter().map(|id| (*id, self.image_of(*id))).collect();
        self.replace_history(absent, volumes, other)
    }

    fn replace_history(&self, absent: Nodes, volumes: BTreeMap<u64, Image>, other: History) -> Abandoned {
        let last = self.acknowledged(self.group);
        let history = self.env.history(self.group, |current| std::mem::replace(current, other));
        Abandoned { history, last, absent, volumes }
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
}
