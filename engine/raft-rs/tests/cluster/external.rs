//! The store of an application that keeps its own snapshots. Its writes are atomic and survive crashes.

use std::sync::{Mutex, MutexGuard};

use raft::StorageError;
use raft::eraftpb::Snapshot;
use seawall_raft::ExternalSnapshots;

use crate::disk::Fuse;
use crate::judge::Machine;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) durable: Machine,
    /// The running state machine, if snapshots are built from it on demand. Otherwise the durable one is sent.
    pub(crate) live: Option<Machine>,
    /// The index that raft is waiting for.
    pub(crate) wanted: u64,
    /// Kills the process in the next install, after the install has taken effect if this holds `true`.
    pub(crate) dies_after_install: Option<bool>,
    pub(crate) served: u64,
}

pub(crate) struct OwnStore {
    group: u64,
    fuse: Fuse,
    state: Mutex<State>,
}

impl OwnStore {
    pub(crate) fn new(group: u64, fuse: Fuse, on_demand: bool) -> Self {
        Self {
            group,
            fuse,
            state: State { live: on_demand.then(Machine::default), ..State::default() }.into(),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The process may die before or after the write.
    pub(crate) fn save(&self, machine: Machine) -> raft::Result<()> {
        self.fuse.count_write()?;
        self.state().durable = machine;
        Ok(self.fuse.count_write()?)
    }
}

impl ExternalSnapshots for OwnStore {
    fn snapshot(&self, min_index: u64, _: u64) -> raft::Result<Snapshot> {
        let mut state = self.state();
        let machine = state.live.as_ref().unwrap_or(&state.durable).clone();
        if machine.applied < min_index {
            state.wanted = min_index;
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        state.served += 1;
        let mut snapshot =
            Snapshot { data: machine.to_bytes(self.group).into_iter().collect(), ..Snapshot::default() };
        snapshot.mut_metadata().index = machine.applied;
        snapshot.mut_metadata().set_conf_state(machine.conf);
        Ok(snapshot)
    }

    fn install(&self, snapshot: &Snapshot) -> raft::Result<()> {
        if let Some(after) = self.state().dies_after_install.take() {
            self.fuse.die_at(1 + u64::from(after));
        }
        let metadata = snapshot.get_metadata();
        self.save(Machine::from_bytes(
            self.group,
            metadata.index,
            metadata.get_conf_state().clone(),
            &snapshot.data,
        ))
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(self.state().durable.applied)
    }
}
