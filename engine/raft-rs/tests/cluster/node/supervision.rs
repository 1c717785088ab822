//! Steps a group's supervisor over the simulated network, does what it returns, and counts what it has repaired.

use seawall::replica::Fault;
use seawall::{GroupId, GroupStatus, Lost};
use seawall_raft::{Action, Running, Wait};

use super::{Replica, SHARED, Turn};
use crate::judge::Event;
use crate::{Cluster, slot};

/// What has changed the group's status within one step.
fn remedy(before: &GroupStatus, after: &GroupStatus) -> Option<Event> {
    let has_snapshot = |status: &GroupStatus| status.lost.iter().all(|it| matches!(it, Lost::Entries { .. }));
    Some(match () {
        () if before.recovering && !after.recovering => Event::Rejoined,
        () if before.lost.is_empty() || !after.lost.is_empty() => return None,
        () if before.snapshot != after.snapshot => Event::RepairedWithSnapshot,
        () if !has_snapshot(before) => Event::RepairedWithChunk,
        () if before.purged != after.purged => Event::RepairedByCompaction,
        () => Event::RepairedWithEntry,
    })
}

impl Cluster {
    /// A local group is stepped only while it is stopped, corrupt or low on space, because each step scrubs the store.
    pub(crate) fn step(&mut self, id: u64, group: u64) {
        let Self { rng, judge, nodes, isolated, has_faults, .. } = self;
        let (node, nth) = (&nodes[slot(id)], usize::from(group != SHARED));
        let Some(process) = node.process.as_ref().filter(|_| !node.disk.is_dead()) else { return };
        let (replica, status) = (&process.replicas[nth], || process.engine.group(GroupId(group)).unwrap());
        let before = status();
        if group != SHARED
            && replica.raw.is_some()
            && before.lost.is_empty()
            && !process.engine.is_low_on_space()
        {
            return;
        }
        let action = replica.supervisor.step(replica.raw.as_ref().map(Running::of), |to, request| {
            assert_eq!(group, SHARED, "a local group has no peers");
            let is_cut = *isolated == Some(id) || *isolated == Some(to) || node.disk.is_dead();
            let reply = nodes[slot(to)].shared().filter(|_| !is_cut)?.supervisor.serve(request);
            (!nodes[slot(to)].disk.is_dead() && (!*has_faults || rng.u8(..30) > 0)).then_some(reply)
        });
        remedy(&before, &status()).inspect(|event| judge.count(*event));
        let node = &mut nodes[slot(id)];
        match action {
            _ if node.disk.is_dead() => {}
            // No peer can repair the local group.
            Err(Fault::Unrepairable { .. }) | Ok(Action::Wait(Wait::CatchingUp { .. }))
                if group != SHARED =>
            {
                assert!(node.has_zeroed_sector, "the local group of node {id} is lost");
                node.replace_store(judge);
            }
            // The node stays up, because it may be added again.
            Err(Fault::Removed) => {
                assert!(judge.was_removed(group, id, before.commit.0), "node {id} is still a member");
            }
            Err(fault) => panic!("node {id} must stop: {fault}"),
            Ok(action) => {
                let mut turn = Turn { disk: &node.disk, judge, out: Vec::new(), out_of_space: false };
                node.process.as_mut().unwrap().replicas[nth].act(id, action, &mut turn);
            }
        }
    }
}

impl Replica {
    fn act(&mut self, node: u64, action: Action, turn: &mut Turn<'_>) {
        let done = match action {
            Action::Start => self.start(node, turn.judge),
            Action::Wait(Wait::Failed(error)) => Err(error),
            Action::Wait(_) | Action::Continue => Ok(()),
            Action::Stop => return self.stop(),
            Action::Snapshot => {
                if self.group.snapshot_wanted().is_some() {
                    turn.judge.count(Event::SnapshotWanted);
                }
                self.snapshot(0)
            }
            Action::TransferLeader(to) => {
                self.raw.as_mut().unwrap().transfer_leader(to);
                return turn.judge.count(Event::LeadershipHandedOver);
            }
            Action::Propose(token) => {
                // Raft drops a proposal while it hands the leadership over.
                drop(self.raw.as_mut().unwrap().propose(token, Vec::new()));
                return turn.judge.count(Event::TokenProposed);
            }
        };
        turn.check(self, done);
    }
}
