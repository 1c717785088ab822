//! Serves the requests of clients and of the operator on a raft-rs group.

use raft::ProgressState;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};
use seawall::Error;
use seawall_raft::{Writer, engine_error};

use super::Replica;
use super::machine::members_of;
use crate::application::{COUNTER_KEY, Reconfiguration, Request};
use crate::report::Event;
use crate::state::text;

impl Replica {
    pub(super) fn handle(&mut self, request: Request) {
        let Some(raw) = &mut self.raw else { return };
        let env = &self.context.env;
        match request {
            Request::Write { bytes } => self.propose(bytes),
            Request::Read => {
                // Raft needs a unique context for each read.
                raw.read_index(
                    [env.acknowledged(self.id), env.random(0..u64::MAX)].map(u64::to_le_bytes).concat(),
                );
            }
            Request::WriteRecord => _ = self.check(self.write_counter()),
            Request::Snapshot => _ = self.check(self.snapshot(env.config.kept_entries)),
            Request::AskForSnapshot => _ = self.ask_for_snapshot(),
            Request::Change(change) => self.propose_change(change),
        }
    }

    fn propose(&mut self, bytes: usize) {
        let env = &self.context.env;
        let bytes = bytes.min(self.group.engine().max_entry_bytes() as usize);
        let data = text(env.random(0..u64::MAX), bytes).into_bytes();
        match self.group.check_proposal(&[], &data).as_ref().map_err(engine_error) {
            Err(Some(Error::TooLarge { .. })) => {
                env.count(Event::OversizedProposalRefused);
                self.propose(bytes - 1);
            }
            Err(Some(Error::NoSpace { .. })) if env.config.heeds_low_space => {
                env.count(Event::LowSpaceProposalRefused)
            }
            Err(Some(Error::Blocked { .. })) => {}
            // Raft drops a proposal while there is no leader.
            _ => drop(self.raw.as_mut().map(|raw| raw.propose(Vec::new(), data))),
        }
    }

    fn write_counter(&self) -> raft::Result<()> {
        let value = self.context.counter(self.id) + 1;
        let mut writer = Writer::new(self.group.engine());
        writer.put_record(&self.group, COUNTER_KEY, value.to_le_bytes())?;
        writer.submit()?.wait().map(|()| self.context.acknowledge_counter(self.id, value))
    }

    /// The follower must be up to date: raft-rs would also accept an older snapshot that is already on its way, and discard
    /// entries that it has acknowledged.
    fn ask_for_snapshot(&mut self) -> Option<()> {
        // It accepts no entry until it has a snapshot of its whole log, which the others may be unable to commit without it.
        // That includes entries that are committed now, because a leader may forget its commit index in a restart.
        self.raw.as_ref().filter(|raw| raw.raft.raft_log.committed == raw.raft.raft_log.last_index())?;
        let members = members_of(&self.machine.conf);
        let others =
            members.voters.union(&members.outgoing).copied().filter(|node| *node != self.context.node);
        members.is_quorum(&others.collect()).then_some(())?;
        self.with_peer(self.raw.as_ref()?.raft.leader_id, |leader| {
            let raft = &leader.raw.as_ref()?.raft;
            let progress = raft.prs().get(self.context.node)?;
            (progress.state == ProgressState::Replicate && progress.matched >= raft.raft_log.last_index())
                .then_some(())
        })?;
        self.raw.as_mut()?.request_snapshot().ok().map(|()| self.context.env.count(Event::SnapshotRequested))
    }

    fn propose_change(&mut self, change: Reconfiguration) {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let members = members_of(&self.machine.conf);
        let Some(raw) = self.raw.as_mut().filter(|raw| !raw.raft.has_pending_conf()) else { return };
        if change.voters_after(&members).is_empty() || !members.outgoing.is_empty() {
            return;
        }
        if self.supervisor.as_ref().zip(change.leaving()).is_some_and(|(it, node)| !it.can_remove(node)) {
            return self.context.env.count(Event::RemovalRefused);
        }
        self.context.propose_change(self.id, &members, change);
        let mut proposal = ConfChangeV2::default();
        for (kind, node) in
            [(AddNode, change.voter), (AddLearnerNode, change.learner), (RemoveNode, change.removed)]
        {
            let Some(node_id) = node else { continue };
            let mut single = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
            single.set_change_type(kind);
            proposal.changes.push(single);
        }
        drop(raw.propose_conf_change(Vec::new(), proposal));
    }
}
