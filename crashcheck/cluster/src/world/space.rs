//! Checks that a healthy cluster outlasts a full disk without getting more space.

use std::time::Duration;

use super::World;
use crate::config::{Framework, SpaceCheck};
use crate::report::{Event, Kind};
use crate::state::Nodes;
use crate::step::{Exit, MessageFaults, Step, Who};

const FREE_SEGMENTS: u64 = 6;
const WRITES_PER_SEGMENT: u64 = 8;
const PAUSE_MS: u64 = 200;
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(120);
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESTARTS_OF_FULL_LEADER: u64 = 5;

impl World {
    /// Does nothing unless all nodes have a supervisor and an undamaged disk.
    pub(super) async fn check_space(&mut self, check: SpaceCheck) {
        if self.nodes.values().any(|node| !node.is_supervised || node.disk.exposure().media_fault) {
            return;
        }
        self.perform(Step::Messages(MessageFaults::default())).await;
        match check {
            SpaceCheck::OwnData => self.fill_with_own_data().await,
            SpaceCheck::PausingClients => self.fill_with_pauses().await,
            SpaceCheck::FullLeader => self.fill_leader().await,
        }
        self.settle().await;
    }

    async fn write_half_a_segment(&mut self) {
        let bytes = (self.env.config.segment_bytes / WRITES_PER_SEGMENT) as usize;
        (0..WRITES_PER_SEGMENT / 2).for_each(|_| self.write(self.group, bytes));
        self.wait(Duration::from_millis(PAUSE_MS)).await;
    }

    /// Proposes twice as much as fits.
    async fn fill_with_own_data(&mut self) {
        self.perform(Step::FillDisk(Who::All, FREE_SEGMENTS * self.env.config.segment_bytes)).await;
        for _ in 0..4 * FREE_SEGMENTS {
            self.write_half_a_segment().await;
        }
        self.env.count(Event::FilledWithOwnData);
        self.restart_blocked_nodes().await;
    }

    /// While an append waits for space, openraft can neither build a snapshot nor purge. The adapter can only purge up to a snapshot
    /// that is in the store. So if the application keeps its Raft, the operator may have to restart it.
    async fn restart_blocked_nodes(&mut self) {
        let config = &self.env.config;
        let mut nodes = self.running_members(self.group);
        nodes.retain(|id| config.framework != Framework::RaftRs && config.habits(*id).keeps_raft);
        if nodes.is_empty() {
            return;
        }
        self.wait(COMPACTION_TIMEOUT).await;
        for id in nodes {
            let view = self.env.process(id).and_then(|it| it.application.view(self.group));
            let cannot_purge = self.env.config.has_own_snapshots(id) || self.has_purged_all_it_can(id);
            if cannot_purge && view.is_some_and(|view| view.waiting.is_some()) {
                self.crash(id, Exit::Kill, Some(Duration::ZERO));
            }
        }
    }

    /// Whether a node has purged all that its stored snapshot covers.
    fn has_purged_all_it_can(&self, id: u64) -> bool {
        let config = &self.env.config;
        let snapshot =
            self.stored(id, config.snapshot_group(self.group).0).and_then(|status| status.snapshot);
        let covered = snapshot.map_or(0, |pointer| config.covered_by(pointer));
        self.stored(id, self.group).is_some_and(|status| status.purged.index.0 >= covered)
    }

    fn starts(&self, node: u64) -> u64 {
        self.env.process(node).and_then(|it| it.application.view(self.group)).map_or(0, |view| view.starts)
    }

    /// The clients write a command at a time, and only while no member is low on space.
    async fn fill_with_pauses(&mut self) {
        let segment_bytes = self.env.config.segment_bytes;
        let members = self.running_members(self.group);
        let starts = |world: &Self| Vec::from_iter(members.iter().map(|id| world.starts(*id)));
        let has_space = |world: &Self| {
            members
                .iter()
                .filter_map(|id| world.env.process(*id))
                .all(|it| !it.application.engine().is_low_on_space())
        };
        self.is_background_client_paused = true;
        // The reserve grows with the first large entry, which is not what this checks.
        self.write_half_a_segment().await;
        self.settle().await;
        let before = starts(self);
        self.perform(Step::FillDisk(Who::All, FREE_SEGMENTS * segment_bytes)).await;
        for _ in 0..2 * FREE_SEGMENTS * WRITES_PER_SEGMENT {
            if !self.until(COMPACTION_TIMEOUT, has_space).await {
                return self.env.fail(Kind::SpaceNotFreed, "a member stays low on space");
            }
            self.write(self.group, (segment_bytes / WRITES_PER_SEGMENT) as usize);
            self.wait(Duration::from_millis(PAUSE_MS)).await;
        }
        // The store keeps room for one snapshot, and not for the first ones of several groups.
        if starts(self) != before && self.groups.len() == 1 {
            self.env.fail(Kind::NeedlessRestart, "Raft has stopped although the clients paused");
        }
        self.env.count(Event::FilledWithOwnData);
    }

    /// Another program takes all the space that the leader frees.
    async fn fill_leader(&mut self) {
        let group = self.group;
        let Some(full) = self.leader(group) else { return };
        if !self.env.members(group).is_quorum(&(&self.running_members(group) - &Nodes::from([full]))) {
            return;
        }
        self.env.trace(format_args!("the disk of node {full} stays full"));
        let enough = self.acknowledged(group) + 4 * FREE_SEGMENTS * WRITES_PER_SEGMENT;
        let deadline = self.env.now() + HANDOVER_TIMEOUT;
        let most_starts = self.starts(full) + MAX_RESTARTS_OF_FULL_LEADER;
        while self.leader(group).is_none_or(|leader| leader == full) && !self.env.has_ended() {
            self.nodes[&full].disk.fill(0);
            self.write_half_a_segment().await;
            if self.acknowledged(group) > enough {
                // It reuses its segments fast enough, and need not hand over.
                return self.perform(Step::FreeResources).await;
            } else if self.env.now() > deadline {
                self.env.fail(
                    Kind::NoHandover,
                    format_args!("no node takes over group {group} from node {full}"),
                );
            }
        }
        if self.starts(full) > most_starts {
            self.env.fail(
                Kind::NeedlessRestart,
                format_args!("node {full} keeps restarting, and winning elections"),
            );
        }
        self.env.count(Event::FullLeaderReplaced);
        self.perform(Step::FreeResources).await;
    }
}
