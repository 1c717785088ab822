//! A node's Raft group without openraft's types, so that the faults and the scenarios are compiled only once.

use std::any::Any;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::{BoxFuture, LocalBoxFuture};
use seawall::backup::Backup;
use seawall::vfs::mem::MemVfs;
use seawall::{Builder, Founding, Lost, SalvageReport};
use seawall_openraft::{Intent, Node, SupervisorStatus};

use crate::cluster::disk::OwnStore;
use crate::cluster::history::{Command, History};
use crate::cluster::network::Link;
use crate::cluster::settings::Settings;

pub(crate) const GROUP: u64 = 1;

type Start = fn(&Builder, MemVfs, Intent, u64, &Context) -> seawall::Result<Node<MemVfs>>;
type Open = fn(&Node<MemVfs>, &Arc<Context>, Vec<u64>) -> seawall::Result<Box<dyn Group>>;
type Found = fn(Source<'_>, &MemVfs, &Arc<Context>, &[u64]) -> seawall::Result<SalvageReport>;

/// The entry points of one version of openraft with one type of node id.
pub(crate) struct Build {
    /// Opens the store of a node of the given cluster.
    pub(crate) start: Start,
    /// Opens its group, with the given nodes as seeds.
    pub(crate) open: Open,
    /// Writes the first store of a cluster with the given members.
    pub(crate) found: Found,
}

pub(crate) enum Source<'a> {
    Disk(&'a Founding<MemVfs>),
    /// With the id of the new cluster.
    Backup(&'a Backup, u64),
}

/// What the parts of one process share.
pub(crate) struct Context {
    pub(crate) id: u64,
    pub(crate) settings: Settings,
    pub(crate) history: History,
    pub(crate) own: OwnStore,
    /// Set when a crash begins. From then on nothing that the node does reaches a peer or a client.
    pub(crate) has_crashed: AtomicBool,
    /// How often the supervisor has tried to start Raft.
    pub(crate) starts: AtomicU64,
    /// The command ids in the newest state machine.
    pub(crate) applied: Mutex<Arc<Mutex<BTreeSet<u64>>>>,
}

impl Context {
    pub(crate) fn new(id: u64, settings: Settings, history: &History, own: &OwnStore) -> Arc<Self> {
        let (has_crashed, starts, applied) = Default::default();
        Arc::new(Self {
            id,
            settings,
            history: history.clone(),
            own: own.clone(),
            has_crashed,
            starts,
            applied,
        })
    }

    pub(crate) fn is_alive(&self) -> bool {
        !self.has_crashed.load(Ordering::Relaxed)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap()
}

/// The metrics of a running Raft. Each position is a number of entries, like the engine's indexes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View {
    pub(crate) leads: bool,
    pub(crate) term: u64,
    pub(crate) applied: u64,
    pub(crate) snapshot: u64,
    pub(crate) purged: u64,
}

/// A call that needs a running Raft.
pub(crate) enum RaftCall {
    Initialize(Vec<u64>),
    Write(Command),
    ConfirmLeadership,
    /// Sets the voters. The flag keeps the others as learners.
    ChangeVoters(Vec<u64>, bool),
    Snapshot,
    /// Purges this many entries.
    Purge(u64),
    Shutdown,
}

/// A call of the adapter.
pub(crate) enum StoreCall {
    ReadLog,
    CheckRemoval(u64),
    WaitForRaft,
    Shutdown,
    /// Passes the running Raft to `Supervisor::watch`.
    Watch,
    Rejoin(Link),
    RepairFrom(Link),
}

pub(crate) trait Group: Any + Send + Sync {
    /// Runs the supervisor.
    fn run(&self, link: Link) -> LocalBoxFuture<'_, io::Result<()>>;
    fn status(&self) -> SupervisorStatus;
    fn view(&self) -> Option<View>;
    fn lost(&self) -> Vec<Lost>;
    fn raft(&self, call: RaftCall) -> LocalBoxFuture<'_, anyhow::Result<()>>;
    fn store(&self, call: StoreCall) -> LocalBoxFuture<'_, io::Result<()>>;
    /// Answers with `Log::serve` if `is_plain`, and otherwise with `Supervisor::serve`.
    fn serve(&self, request: Vec<u8>, is_plain: bool) -> BoxFuture<'_, io::Result<Vec<u8>>>;
    fn check_peer(&self, link: Link) -> BoxFuture<'_, io::Result<()>>;
}
