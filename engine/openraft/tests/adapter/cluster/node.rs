//! One node from its start to its crash, as a client or an operator sees it.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use seawall::replica::Fault;
use seawall::vfs::mem::MemVfs;
use seawall::{GroupId, GroupStatus};
use seawall_openraft::Node;
use tokio::time::{sleep, timeout};

use crate::cluster::group::{Context, GROUP, Group, RaftCall, View, lock};
use crate::cluster::history::Command;

/// How long a client or an operator waits for one node.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_millis(400);

pub(crate) struct Process {
    pub(crate) id: u64,
    pub(crate) context: Arc<Context>,
    pub(crate) group: Box<dyn Group>,
    pub(crate) store: Node<MemVfs>,
    /// What the supervisor has returned.
    pub(crate) end: OnceLock<io::Result<()>>,
}

impl Process {
    pub(crate) fn fault(&self) -> Option<&Fault> {
        self.end.get()?.as_ref().err()?.get_ref()?.downcast_ref()
    }

    pub(crate) fn starts(&self) -> u64 {
        self.context.starts.load(Ordering::Relaxed)
    }

    pub(crate) fn has_restarted(&self) -> bool {
        self.starts() > 1
    }

    pub(crate) fn is_running(&self) -> bool {
        self.group.view().is_some()
    }

    pub(crate) fn stored(&self) -> GroupStatus {
        self.store.engine().group(GroupId(GROUP)).unwrap()
    }

    /// The ids of the commands that the state machine has.
    pub(crate) fn applied(&self) -> BTreeSet<u64> {
        lock(&lock(&self.context.applied)).clone()
    }

    pub(crate) fn has_applied(&self, id: u64) -> bool {
        lock(&lock(&self.context.applied)).contains(&id)
    }

    /// Returns whether the call succeeded in time.
    async fn call(&self, call: RaftCall) -> bool {
        matches!(timeout(CALL_TIMEOUT, self.group.raft(call)).await, Ok(Ok(()))) && self.context.is_alive()
    }

    /// Returns whether the command was acknowledged.
    pub(crate) async fn write(&self, command: Command) -> bool {
        let id = command.id;
        let is_acknowledged = self.call(RaftCall::Write(command)).await;
        if is_acknowledged {
            self.context.history.acknowledged(id);
        }
        is_acknowledged
    }

    /// Does a linearizable read and checks it. Returns whether the node served it.
    pub(crate) async fn read(&self) -> bool {
        let promised = self.context.history.promised();
        let is_served = self.call(RaftCall::ConfirmLeadership).await;
        if is_served {
            self.context.history.read(self.id, &promised, &self.applied());
        }
        is_served
    }

    /// Makes a call, and waits for its effect. `None` if the node has stopped or does not answer.
    async fn trigger(&self, call: RaftCall, is_done: impl Fn(View) -> bool) -> Option<()> {
        self.group.raft(call).await.ok()?;
        let wait = async {
            while !is_done(self.group.view()?) {
                sleep(Duration::from_millis(1)).await;
            }
            Some(())
        };
        timeout(CALL_TIMEOUT, wait).await.ok()?
    }

    /// Builds a snapshot of what is applied, and returns how many entries it covers.
    pub(crate) async fn snapshot(&self) -> Option<u64> {
        let applied = self.group.view().filter(|view| view.applied > 0)?.applied;
        self.trigger(RaftCall::Snapshot, |view| view.snapshot >= applied).await.map(|()| applied)
    }

    /// Builds a snapshot and purges the log up to it.
    pub(crate) async fn compact(&self) {
        let Some(count) = self.snapshot().await else { return };
        self.trigger(RaftCall::Purge(count), |view| view.purged >= count).await;
    }
}
