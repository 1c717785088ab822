//! Creates a group's `RawNode`, with `Group::start` or with the calls that preceded it.

use std::io::{self, BufRead};

use raft::eraftpb::{ConfState, SnapshotMetadata};
use raft::{Config, RawNode, Storage};
use seawall::vfs::mem::MemVfs;
use seawall::{Error, GroupId, Index};
use seawall_raft::{Group, StateMachine, UsageError, usage_error};

use super::machine::{Machine, members_of};
use super::replica::{ELECTION_TICKS, Replica};
use crate::state::State;

impl Replica {
    pub(super) fn start(&mut self) -> raft::Result<()> {
        if self.context.disk.saved_index(self.id) > self.machine.state.applied {
            self.machine = Machine::saved(&self.context, self.id);
        }
        let config = Config {
            id: self.context.node,
            election_tick: ELECTION_TICKS as usize,
            heartbeat_tick: 1,
            max_size_per_msg: 3000,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = if self.context.env.config.uses_group_start && self.context.node.is_multiple_of(2) {
            self.group.clone().start(&config, self, &logger).map_err(as_from_old_calls)?
        } else {
            let group = self.resume_by_old_calls()?;
            RawNode::new(&Config { applied: group.applied()?, ..config }, group, &logger)?
        };
        let applied = raw.raft.raft_log.applied;
        assert_eq!(applied, self.machine.state.applied, "Raft does not start where the state machine is");
        let conf = raw.raft.prs().conf().to_conf_state();
        self.context.observe(self.id, self.machine.state, &members_of(&conf));
        self.raw = Some(raw);
        self.starts += 1;
        Ok(())
    }

    /// Does what a program does that was written before `Group::start`.
    fn resume_by_old_calls(&mut self) -> raft::Result<Group<MemVfs>> {
        let applied = self.machine.state.applied;
        // If so, nothing but the store tells Raft where to start.
        let is_stored = applied == 0 || (self.starts == 0 && applied == self.group.applied()?);
        let group = self.group.clone();
        let group = if is_stored { group } else { group.resume_at(applied, &self.machine.conf)? };
        let conf = group.initial_state()?.conf_state;
        if group.must_load_snapshot()? {
            self.load(group.applied()?, conf)?;
        }
        Ok(group)
    }
}

/// The oracle knows a state machine that is ahead of the log by the engine's error.
fn as_from_old_calls(error: raft::Error) -> raft::Error {
    let Some(&UsageError::StateMachineAhead { group, applied, last }) = usage_error(&error) else {
        return error;
    };
    let last = Index(last);
    let error =
        Error::CommitOutOfRange { group: GroupId(group), offered: Index(applied), present: last, last };
    raft::StorageError::Other(Box::new(error)).into()
}

impl StateMachine for Replica {
    fn applied(&self) -> (u64, ConfState) {
        (self.machine.state.applied, self.machine.conf.clone())
    }

    fn applied_term(&self) -> Option<u64> {
        Some(self.machine.state.term)
    }

    fn load(&mut self, metadata: &SnapshotMetadata, data: &mut dyn BufRead) -> io::Result<()> {
        let mut bytes = Vec::new();
        data.read_to_end(&mut bytes)?;
        let state = State::from_snapshot(self.id, &bytes);
        assert_eq!((state.applied, state.term), (metadata.index, metadata.term), "the snapshot is another");
        self.machine = Machine { state, conf: metadata.get_conf_state().clone() };
        self.on_new_state();
        Ok(())
    }
}
