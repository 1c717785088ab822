//! The interface between the world and a node's application. It has no type of any framework, so the world is compiled once.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use seawall::replica::Fault;
use seawall::replica::supervised::{is_stale, raw};
use seawall::vfs::mem::MemVfs;
use seawall::{
    Builder, CreateOptions, Engine, Founding, GroupId, GroupStatus, Index, RecoveryReport, SalvageReport,
};

use crate::config::{Config, Framework, Habits};
use crate::disk::Disk;
use crate::env::Env;
use crate::state::{Members, Nodes};

/// The key of the application record that [`Request::WriteRecord`] writes.
pub(crate) const COUNTER_KEY: &str = "counter";

/// What the parts of one process share.
pub(crate) struct Context {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: u64,
    pub(crate) node: u64,
    pub(crate) disk: Disk,
    pub(crate) is_supervised: bool,
    pub(crate) started_at: Duration,
}

impl Context {
    /// Nothing that a dead process does reaches its disk, a peer or a client.
    pub(crate) fn is_alive(&self) -> bool {
        !self.disk.is_dead()
    }

    pub(crate) fn habits(&self) -> Habits {
        self.env.config.habits(self.node)
    }
}

/// One node from its start to its exit.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) context: Arc<Context>,
    pub(crate) application: Arc<dyn Application>,
}

impl Process {
    pub(crate) fn downcast<A: Application>(&self) -> &A {
        (&*self.application as &dyn Any).downcast_ref().expect("all nodes run the same application")
    }

    pub(crate) fn stored(&self, group: u64) -> Option<GroupStatus> {
        self.application.engine().group(GroupId(group)).ok()
    }

    pub(crate) fn is_stale(&self, group: u64) -> bool {
        is_stale(raw(self.application.engine()), GroupId(group))
    }

    pub(crate) fn has_diverged(&self, group: u64) -> bool {
        let history = self.application.engine().record(GroupId(group), "seawall/history");
        history.is_ok_and(|record| record.is_some_and(|it| it.starts_with(&[0; 8])))
    }

    pub(crate) fn term(&self, group: u64, index: u64) -> Option<u64> {
        self.application.engine().term(GroupId(group), Index(index)).ok().map(|term| term.0)
    }
}

/// The state of an open group.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) is_running: bool,
    /// How often Raft was started since the group was opened.
    pub(crate) starts: u64,
    /// How often corruption was repaired since then. Only openraft's supervisor counts that.
    pub(crate) repairs: u64,
    /// The term in which the node considers itself the leader.
    pub(crate) leads: Option<u64>,
    /// The index of the state machine in memory, or 0 if there is none.
    pub(crate) applied: u64,
    /// The index of the snapshot that a raft-rs follower has requested, or 0.
    pub(crate) requested_snapshot: u64,
    /// Why the supervisor does not start Raft.
    pub(crate) waiting: Option<String>,
    /// The supervisor has given up.
    pub(crate) end: Option<End>,
}

#[derive(Clone, Debug)]
pub(crate) enum End {
    Fault(Fault),
    /// The Raft that the application keeps has stopped, or did not start.
    RaftFailed(String),
    Error(String),
}

/// A request of a client or the operator. It has no reply, because the oracle watches the state machines.
pub(crate) enum Request {
    Write { bytes: usize },
    Read,
    WriteRecord,
    Snapshot,
    AskForSnapshot,
    Change(Reconfiguration),
}

/// One change of membership.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reconfiguration {
    pub(crate) voter: Option<u64>,
    pub(crate) learner: Option<u64>,
    pub(crate) removed: Option<u64>,
}

impl Reconfiguration {
    /// The node that will not vote afterwards.
    pub(crate) fn leaving(self) -> Option<u64> {
        self.removed.or(self.learner)
    }

    pub(crate) fn voters_after(self, members: &Members) -> Nodes {
        members
            .voters
            .iter()
            .copied()
            .filter(|node| Some(*node) != self.leaving())
            .chain(self.voter)
            .collect()
    }
}

/// An application on an open store.
pub(crate) trait Application: Any + Send + Sync {
    fn engine(&self) -> &Arc<Engine<MemVfs>>;
    /// `first_voters` is empty on a node that joins an existing group.
    fn open_group(&self, group: u64, first_voters: &Nodes) -> anyhow::Result<()>;
    /// Tasks may hold the group's handles for a little longer.
    fn close_group(&self, group: u64);
    /// `None` if the group is not open.
    fn view(&self, group: u64) -> Option<View>;
    fn request(&self, group: u64, request: Request);
    /// Does the work of one tick of the world, including that of the engine's commit thread.
    fn turn(&self);
}

pub(crate) struct Opened {
    pub(crate) application: Arc<dyn Application>,
    pub(crate) report: RecoveryReport,
}

/// The entry points of an application.
pub(crate) struct Program {
    /// The node id for a new store.
    pub(crate) store_node: fn(&Context) -> u64,
    pub(crate) open: Open,
    pub(crate) found: Found,
}

/// Opens the store. With options, it uses the automatic intent.
type Open = fn(&Arc<Context>, &Builder, Option<&CreateOptions>) -> seawall::Result<Opened>;

/// Writes the first store of a cluster in which all nodes vote.
type Found = fn(&Arc<Context>, &Founding<MemVfs>, &MemVfs) -> seawall::Result<SalvageReport>;

impl Program {
    pub(crate) fn of(config: &Config) -> Self {
        match config.framework {
            Framework::RaftRs => crate::raft_rs::PROGRAM,
            _ => crate::openraft::program(config),
        }
    }
}

/// Commits all queued batches. After an error the store is poisoned, which the next call reports.
pub(crate) fn flush(engine: &Engine<MemVfs>) {
    while let Ok(Some(frame)) = engine.begin_flush() {
        drop(frame.sync().acknowledge());
    }
}
