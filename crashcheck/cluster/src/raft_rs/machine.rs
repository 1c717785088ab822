//! The state machine of the raft-rs application, and the snapshots that it keeps outside the store.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use protobuf::Message as _;
use raft::StorageError;
use raft::eraftpb::{ConfState, Snapshot};
use seawall_raft::ExternalSnapshots;

use crate::application::Context;
use crate::disk::Saved;
use crate::env::lock;
use crate::state::{Members, State};

#[derive(Clone, Default)]
pub(super) struct Machine {
    pub(super) state: State,
    pub(super) conf: ConfState,
}

impl Machine {
    pub(super) fn encode(&self) -> Vec<u8> {
        let conf = self.conf.write_to_bytes().expect("numbers can be serialized");
        postcard::to_vec(&(self.state, conf)).expect("numbers can be serialized")
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        let (state, conf) = postcard::from_bytes(bytes).expect("a state machine was read back changed");
        Self {
            state,
            conf: ConfState::parse_from_bytes(conf).expect("a configuration was read back changed"),
        }
    }

    pub(super) fn to_saved(&self) -> Saved {
        Saved { index: self.state.applied, bytes: self.encode().into() }
    }

    /// The state machine in the application's own storage, or an empty one.
    pub(super) fn saved(context: &Context, group: u64) -> Self {
        context.disk.saved(group).map(|saved| Self::decode(&saved.bytes)).unwrap_or_default()
    }
}

pub(super) fn members_of(conf: &ConfState) -> Members {
    Members {
        voters: conf.voters.iter().copied().collect(),
        outgoing: conf.voters_outgoing.iter().copied().collect(),
        learners: conf.learners.iter().copied().collect(),
    }
}

pub(super) struct External {
    pub(super) context: Arc<Context>,
    pub(super) group: u64,
    /// The running state machine, if snapshots are built from it on demand.
    pub(super) live: Mutex<Option<Machine>>,
    /// The index that Raft is waiting for.
    pub(super) wanted: AtomicU64,
}

impl ExternalSnapshots for External {
    fn snapshot(&self, min_index: u64, _: u64) -> raft::Result<Snapshot> {
        let saved = Machine::saved(&self.context, self.group);
        let live = lock(&self.live).clone().filter(|live| live.state.applied > saved.state.applied);
        let Machine { state, conf } = live.unwrap_or(saved);
        if state.applied < min_index.max(1) {
            self.wanted.store(min_index, Relaxed);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let data = state.to_snapshot(self.group, self.context.env.config.snapshot_bytes);
        let mut snapshot = Snapshot { data: data.into(), ..Snapshot::default() };
        snapshot.mut_metadata().index = state.applied;
        snapshot.mut_metadata().set_conf_state(conf);
        Ok(snapshot)
    }

    fn install(&self, snapshot: &Snapshot) -> raft::Result<()> {
        let state = State::from_snapshot(self.group, &snapshot.data);
        let machine = Machine { state, conf: snapshot.get_metadata().get_conf_state().clone() };
        Ok(self.context.disk.install(self.group, machine.to_saved())?)
    }

    fn installed_index(&self) -> raft::Result<u64> {
        Ok(self.context.disk.saved_index(self.group))
    }
}
