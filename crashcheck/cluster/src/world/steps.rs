//! Performs the steps of a plan. None waits for the cluster to recover, so faults overlap.

use std::time::Duration;

use super::World;
use crate::application::Request;
use crate::config::{Ids, SnapshotSource};
use crate::damage::{inflict, locate};
use crate::env::lock;
use crate::report::Event;
use crate::state::Nodes;
use crate::step::{Damage, Exit, Step, Target, When, Who};

const MAX_GROUPS: u64 = 8;
/// The state of all groups must fit into the header of a segment.
const SEGMENT_BYTES_PER_GROUP: u64 = 8 << 10;
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_millis(500);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Performs one step.
    pub async fn perform(&mut self, step: Step) {
        if self.env.has_ended() {
            return;
        }
        self.env.trace(format_args!("> {step:?}"));
        match step {
            Step::Wait(ms) => self.wait(Duration::from_millis(ms)).await,
            Step::UseGroup(nth) => self.group = self.groups[nth % self.groups.len()],
            Step::Write { count, bytes } => (0..count).for_each(|_| self.write(self.group, bytes)),
            Step::WriteRecord(who) => self.each(who, |world, id| world.request(id, Request::WriteRecord)),
            Step::Snapshot(who) => self.each(who, |world, id| world.request(id, Request::Snapshot)),
            Step::RequestSnapshot(who) => {
                self.each(who, |world, id| world.request(id, Request::AskForSnapshot))
            }
            Step::Stop { who, exit, when, down_ms } => self.stop(who, exit, when, down_ms).await,
            Step::Elections(count) => self.hold_elections(count).await,
            Step::Retire(who) => self.each(who, Self::retire),
            Step::Start(who) => self.each(who, Self::start_soon),
            Step::Upgrade => self.upgrade().await,
            Step::LoseDisk(who) => self.each(who, Self::lose_disk),
            Step::Image(who) => self.each(who, Self::take_image),
            Step::Revert(who) => self.each(who, Self::revert),
            Step::DeleteReplica(who) => {
                for id in self.select(who) {
                    self.delete_replica(id).await;
                }
            }
            Step::LoseDiskAndVouch(who) => self.each(who, Self::lose_disk_and_vouch),
            Step::Clone(who) => {
                for id in self.select(who) {
                    self.run_clone(id).await;
                }
            }
            Step::BackUp(who) => self.each(who, Self::back_up),
            Step::Restore(who) => self.each(who, Self::restore),
            Step::Damage(who, target, damage) => {
                self.strike(|world| world.each(who, |world, id| world.damage(id, target, damage)));
            }
            Step::FillDisk(who, free_bytes) => {
                self.each(who, |world, id| world.node(id).disk.fill(free_bytes))
            }
            Step::FreeResources => self.nodes.values().for_each(|node| node.disk.free_resources()),
            Step::DenyDescriptors(who, calls) => {
                self.each(who, |world, id| world.node(id).disk.deny_descriptors(calls))
            }
            Step::Partition(who) => self.each(who, |world, id| {
                (&world.all() - &world.selected)
                    .iter()
                    .for_each(|other| lock(&world.env.network).cut(id, *other));
            }),
            Step::CutLink(who, other) => self.each(who, |world, id| lock(&world.env.network).cut(id, other)),
            Step::Reconnect => lock(&self.env.network).reconnect(),
            Step::Messages(faults) => lock(&self.env.network).faults = faults,
            Step::Change(who, change) => {
                for id in self.select(who) {
                    self.change_membership(id, change).await;
                }
            }
            Step::DeleteRemoved => self.delete_removed(),
            Step::Split => self.split(),
            Step::Found(who) => self.each(who, Self::found),
        }
    }

    pub(super) fn all(&self) -> Nodes {
        self.nodes.keys().copied().collect()
    }

    fn select(&mut self, who: Who) -> Nodes {
        let leader: Nodes = self.leader(self.group).into_iter().collect();
        self.selected = match who {
            Who::Nodes(ids) => &self.all() & &ids.into_iter().collect(),
            Who::All => self.all(),
            Who::Leader if !leader.is_empty() => leader,
            Who::Follower(nth) => {
                let followers = &self.env.members(self.group).all() - &leader;
                followers.iter().cycle().nth(nth).copied().into_iter().collect()
            }
            Who::Same | Who::Leader => self.selected.clone(),
            Who::Others => &self.all() - &self.selected,
        };
        self.env.trace(format_args!("  on nodes {:?}, group {}", self.selected, self.group));
        self.selected.clone()
    }

    fn each(&mut self, who: Who, act: impl Fn(&mut Self, u64)) {
        self.select(who).into_iter().for_each(|id| act(self, id));
    }

    fn request(&self, id: u64, request: Request) {
        if let Some(process) = self.env.process(id) {
            process.application.request(self.group, request);
        }
    }

    async fn stop(&mut self, who: Who, exit: Exit, when: When, down_ms: u64) {
        let ids = self.select(who);
        if matches!(when, When::Acknowledged) {
            let before = self.acknowledged(self.group);
            self.write(self.group, 200);
            self.until(ACKNOWLEDGEMENT_TIMEOUT, |world| world.acknowledged(world.group) > before).await;
        }
        for id in ids {
            // The nodes return in any order.
            let downtime = self.env.millis(down_ms / 2..down_ms + 1);
            let is_up = self.env.process(id).is_some();
            let node = self.node(id);
            node.next_exit = exit;
            node.next_downtime = downtime;
            match when {
                When::DiskCall(call) => node.disk.die_at(call),
                When::Install(call) => node.disk.die_in_install(call),
                _ if !is_up => {}
                _ if exit == Exit::Clean => self.shut_down(id, downtime).await,
                _ => self.crash(id, exit, Some(downtime)),
            }
        }
    }

    pub(super) async fn hold_elections(&mut self, count: u64) {
        let group = self.group;
        for _ in 0..count {
            self.until(ELECTION_TIMEOUT, |world| world.leader(group).is_some()).await;
            let before = self.acknowledged(group);
            self.write(group, 20);
            self.until(ACKNOWLEDGEMENT_TIMEOUT, |world| world.acknowledged(group) > before).await;
            self.wait(self.env.millis(0..1500)).await;
            let Some(leader) = self.leader(group) else { return };
            self.env.count(Event::LeaderRestarted);
            self.crash(leader, Exit::Kill, Some(Duration::from_millis(100)));
        }
        self.until(ELECTION_TIMEOUT, |world| world.leader(group).is_some()).await;
    }

    pub(super) fn start_soon(&mut self, id: u64) {
        if self.env.process(id).is_none() {
            self.node(id).starts_at = Some(self.env.now());
        }
    }

    pub(super) async fn upgrade(&mut self) {
        let Some(id) = self.all().into_iter().find(|id| !self.nodes[id].is_supervised) else { return };
        self.env.count(Event::Upgraded);
        self.node(id).is_supervised = true;
        self.shut_down(id, Duration::from_millis(200)).await;
    }

    /// Whether each group is likely to keep a quorum without this node. A run that loses it checks little afterwards.
    pub(super) fn can_spare(&self, id: u64) -> bool {
        let keeps_quorum = |group: &u64| {
            let will_vote = |other: &u64| match self.stored(*other, *group) {
                _ if self.witnesses.is_unaware(*other) => false,
                Some(status) => !status.recovering,
                None => self.nodes[other].starts_at.is_some() && !self.nodes[other].durable.is_empty(),
            };
            let others = self.all().into_iter().filter(|other| *other != id);
            self.env.members(*group).is_quorum(&others.filter(will_vote).collect())
        };
        self.env.config.may_lose_quorum || self.groups.iter().all(keeps_quorum)
    }

    fn retire(&mut self, id: u64) {
        if self.can_spare(id) {
            self.env.count(Event::Retired);
            self.crash(id, Exit::Kill, None);
        }
    }

    fn lose_disk(&mut self, id: u64) {
        if self.can_spare(id) {
            self.env.count(Event::DiskLost);
            self.replace_store(id);
        }
    }

    fn restore(&mut self, id: u64) {
        if self.can_spare(id)
            && let Some(backup) = self.node(id).backup.take()
        {
            self.env.count(Event::BackupRestored);
            // An adapter that has only the log can neither notice this slip nor repair it, and openraft refuses to start.
            if self.env.percent(30) && self.env.config.snapshots != SnapshotSource::LogOnly {
                self.env.trace("  without the application's own storage");
                self.groups.iter().for_each(|group| backup.delete_saved(*group));
            }
            self.replace_store(id);
            backup.expose(|exposure| exposure.amnesia = true);
            self.strike(|world| world.node(id).disk = backup);
        }
    }

    fn damage(&self, id: u64, target: Target, damage: Damage) {
        let disk = &self.nodes[&id].disk;
        let acknowledged = self.acknowledged(self.group);
        if let Some(place) = locate(disk, target, self.group, acknowledged, &mut self.env.fork_rng())
            && inflict(disk, &place, damage, self.env.config.unit).is_some()
        {
            self.env.trace(format_args!("  node {id}: {place:?}, with {acknowledged} acknowledged"));
            self.env.count(match damage {
                Damage::Bit => Event::BitFlipped,
                Damage::Zeroed => Event::SectorZeroed,
                Damage::Unreadable => Event::SectorUnreadable,
            });
        }
    }

    fn split(&mut self) {
        // Names make the votes and the supervisors' records longer.
        let spare = u64::from(self.env.config.ids == Ids::Names);
        let most = MAX_GROUPS.min(self.env.config.segment_bytes / SEGMENT_BYTES_PER_GROUP - spare);
        if (self.groups.len() as u64) < most {
            self.env.count(Event::GroupSplit);
            self.create_group(&self.env.members(self.group).voters);
        }
    }
}
