//! One running node: its store, state machine and network. Compiled once for each version of openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use seawall::vfs::mem::MemVfs;
use seawall_openraft::Node;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::openraft::{EntryPayload, LogIdOptionExt};
use super::{Entry, Log, LogId, Membership, Raft, Snapshots, confirm_leadership, metrics};
use crate::cluster::history::{Command, Event, History};

/// How long a client or an operator waits for one node.
const CALL_TIMEOUT: Duration = Duration::from_millis(400);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) applied: Option<LogId>,
    pub(super) membership: Membership,
    pub(super) ids: BTreeSet<u64>,
}

/// A set of command ids, kept in memory.
#[derive(Clone)]
pub(super) struct Machine {
    pub(super) snapshots: Snapshots,
    pub(super) history: History,
    alive: Arc<AtomicBool>,
    state: Arc<Mutex<State>>,
}

impl Machine {
    pub(super) fn restore(
        snapshots: &Snapshots,
        history: &History,
        alive: &Arc<AtomicBool>,
    ) -> anyhow::Result<Self> {
        let state = snapshots.load()?.map(|(_, content)| serde_json::from_slice(&content)).transpose()?;
        let state = Arc::new(Mutex::new(state.unwrap_or_default()));
        Ok(Self { snapshots: snapshots.clone(), history: history.clone(), alive: alive.clone(), state })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn apply_one(&self, entry: Entry) {
        let (mut state, id) = (self.state(), entry.log_id);
        if state.applied.next_index() != id.index {
            self.history.violation(format!("{id} was applied after {:?}", state.applied));
        }
        state.applied = Some(id);
        let command = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(command) => Some(command),
            EntryPayload::Membership(members) => {
                state.membership = Membership::new(Some(id), members);
                None
            }
        };
        state.ids.extend(command.as_ref().map(|command| command.id));
        // The crash may be placed before this moment, and undo the fsync that committed the entry.
        if self.alive.load(Ordering::Relaxed) {
            self.history.applied(id.index, id.leader_id.term, command.as_ref());
        }
    }

    /// A full disk may stop a node, but must always leave room for its snapshot.
    pub(super) fn build_failed(&self, error: &impl ToString) {
        if error.to_string().to_lowercase().contains("space") {
            self.history.violation(format!("no room for a snapshot: {}", error.to_string()));
        }
    }

    /// Takes the state of a leader's snapshot, which has been stored.
    pub(super) fn installed(&self, content: &[u8]) {
        *self.state() = serde_json::from_slice(content).unwrap();
        self.history.count(Event::SnapshotInstalled);
    }
}

/// A node from one start to its crash.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) id: u64,
    pub(super) raft: Raft,
    pub(super) store: Node<MemVfs>,
    pub(super) log: Log,
    pub(super) machine: Machine,
    /// Cleared when a crash begins. From then on nothing that the node does reaches a peer or a client.
    pub(super) alive: Arc<AtomicBool>,
}

impl Process {
    fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Relaxed)
    }

    /// Why openraft has stopped, if it has.
    pub(super) fn failure(&self) -> Option<String> {
        metrics(&self.raft, |m| m.running_state.as_ref().err().map(ToString::to_string))
    }

    pub(super) fn has_applied(&self, id: u64) -> bool {
        self.machine.state().ids.contains(&id)
    }

    /// Returns whether the command was acknowledged.
    pub(super) async fn write(&self, command: Command) -> bool {
        let id = command.id;
        let answer = timeout(CALL_TIMEOUT, self.raft.client_write(command)).await;
        let acknowledged = matches!(answer, Ok(Ok(_))) && self.is_alive();
        if acknowledged {
            self.machine.history.acknowledged(id);
        }
        acknowledged
    }

    /// Does a linearizable read and checks it. Returns whether the node served it.
    pub(super) async fn read(&self) -> bool {
        let promised = self.machine.history.promised();
        let served =
            timeout(CALL_TIMEOUT, confirm_leadership(&self.raft)).await == Ok(true) && self.is_alive();
        if served {
            self.machine.history.read(self.id, &promised, &self.machine.state().ids);
        }
        served
    }

    /// Builds a snapshot of what is applied. Returns its last index, unless the node has stopped or does not answer.
    pub(super) async fn snapshot(&self) -> Option<u64> {
        let applied = self.machine.state().applied?;
        self.raft.trigger().snapshot().await.ok()?;
        let wait = self.raft.wait(Some(CALL_TIMEOUT));
        wait.metrics(|m| m.snapshot >= Some(applied), "a snapshot").await.ok().map(|_| applied.index)
    }

    /// Builds a snapshot and purges the log up to it.
    pub(super) async fn compact(&self) {
        let Some(index) = self.snapshot().await else { return };
        let (_, wait) = (self.raft.trigger().purge_log(index).await, self.raft.wait(Some(CALL_TIMEOUT)));
        if wait.metrics(|m| m.purged.next_index() > index, "a purge").await.is_ok() {
            self.machine.history.count(Event::Purge);
        }
    }
}

#[derive(Default)]
pub(super) struct Routes {
    pub(super) processes: BTreeMap<u64, Process>,
    /// A node that reaches no peer, but still serves clients.
    pub(super) partitioned: Option<u64>,
}

/// The connection from one process to one node.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) routes: Arc<Mutex<Routes>>,
    pub(super) history: History,
    pub(super) alive: Arc<AtomicBool>,
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Link {
    /// Makes a call after a random delay. `None` if it failed, or if the request or the response was lost.
    pub(super) async fn call<T, E, F>(&self, call: impl FnOnce(Raft) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, E>>,
    {
        sleep(Duration::from_millis(self.history.random(1..4))).await;
        let (raft, alive) = {
            let routes = self.routes.lock().unwrap();
            let cut = routes.partitioned.is_some_and(|id| id == self.from || id == self.to);
            let peer =
                routes.processes.get(&self.to).filter(|_| !cut && self.alive.load(Ordering::Relaxed))?;
            (peer.raft.clone(), peer.alive.clone())
        };
        call(raft).await.ok().filter(|_| alive.load(Ordering::Relaxed) && self.alive.load(Ordering::Relaxed))
    }
}
